//! Final verification: reads every member's data, compares the replicas and runs the oracle.

use super::restore::restore_snapshot;
use super::tenant::DEFAULT;
use super::{Report, World};
use crate::client::{event, key_state};
use crate::determinism::TraceHash;
use crate::history::{Event, KeyState, Outcome};
use crate::oracle::{self, LeaseTimes, Ledger, Rule};
use crate::timeline;
use quorate_core::{KeyRange, RangeRequest, Revision};
use quorate_node::{Node, WatchCreate, WatchMessage};
use std::collections::BTreeMap;
use std::time::Duration;

impl World {
    pub(super) fn verify(mut self) -> Report {
        let revision = (0..self.tenants.len()).map(|tenant| self.verify_tenant(tenant)).sum();
        let mut calls = (0, 0);
        let mut holds = 0;
        let mut call_lines = Vec::new();
        let mut hash = TraceHash::default();
        hash.add_u64(self.network.wire_hash());
        for tenant in &self.tenants {
            let history = tenant.history.lock();
            calls.0 += history.entries.len();
            calls.1 += history.entries.iter().filter(|entry| entry.outcome != Outcome::Unknown).count();
            holds += history.holds.len();
            call_lines.extend(timeline::calls(&history));
            for entry in &history.entries {
                hash.add(oracle::show(entry).as_bytes());
                hash.add(format!("{:?}", entry.outcome).as_bytes());
            }
        }
        self.timeline.iter().for_each(|(_, line)| hash.add(line.as_bytes()));
        Report {
            violations: self.violations,
            hash: hash.value(),
            calls,
            holds,
            revision,
            simulated: self.now,
            timeline: self.timeline,
            call_lines,
        }
    }

    /// Returns the tenant's final revision.
    fn verify_tenant(&mut self, index: usize) -> i64 {
        let before = self.violations.len();
        let ledger = self.read_ledger(index);
        // If the ledger could not be read, that violation is already recorded and the oracle cannot run.
        if ledger.newest > 0 {
            let snapshot = self.tenants[index].backup.lock().take();
            let from_snapshot = snapshot.map(|snapshot| restore_snapshot(&snapshot, &self.plan));
            let from_archive = std::mem::take(&mut self.tenants[index].restored).into_iter().map(Ok);
            for restored in from_snapshot.into_iter().chain(from_archive) {
                if let Err(text) = restored.and_then(|restored| restored.check(&ledger)) {
                    self.violation(Rule::Backup, text);
                }
            }
            let tenant = &mut self.tenants[index];
            let leases = LeaseTimes {
                ttl_factor_min: 1.0 / self.plan.rate_max,
                ttl_factor_max: self.plan.rate_max,
                settled: tenant.settled,
                last_seen: std::mem::take(&mut tenant.last_seen),
            };
            self.violations.extend(oracle::check(&ledger, &tenant.history.lock(), &leases));
        }
        for violation in self.violations[before..].iter_mut().filter(|_| index != DEFAULT) {
            *violation = violation.replacen(": ", &format!(": in {}: ", self.tenants[index].keyspace), 1);
        }
        ledger.newest
    }

    /// Builds the ledger from the members' final state, which must be the same on all of them.
    fn read_ledger(&mut self, tenant: usize) -> Ledger {
        let mut ledger = Ledger::default();
        let all = || RangeRequest::new(KeyRange::From { start: "".into() });
        let first = self
            .wait_for(tenant, self.first_replica(tenant), move |node| async move { node.local().range(all()).await });
        let newest = match first {
            Some(Ok(response)) => response.header.revision.get(),
            other => {
                self.violation(Rule::Recovery, format!("final read failed: {:?}", other.map(|r| r.map(|_| ()))));
                return ledger;
            }
        };
        let mut dumps = Vec::new();
        for member in self.replicas(tenant) {
            if let Some(dump) = self
                .wait_for(tenant, member, move |node| dump_member(node, newest))
                .and_then(|dump| dump.map_err(|text| self.violation(Rule::Replicas, format!("m{member}: {text}"))).ok())
            {
                dumps.push((member, dump));
            }
        }
        if let Some((one, dump)) = dumps.first() {
            for (other, other_dump) in &dumps[1..] {
                if other_dump.hash != dump.hash || other_dump.hash_compacted != dump.hash_compacted {
                    self.violation(Rule::Replicas, format!(
                        "m{one} and m{other} differ at revision {newest}: hash {:08x} (compacted {}) and {:08x} ({})",
                        dump.hash, dump.hash_compacted, other_dump.hash, other_dump.hash_compacted
                    ));
                }
            }
        }
        ledger.newest = newest;
        self.compare_tables(&dumps);
        let mut lost = None;
        let recorder = self.tenants[tenant].recorder.lock();
        for (_, event) in &recorder.events {
            ledger.revisions.entry(event.revision()).or_default().push(event.clone());
        }
        if let Some((from, to)) = recorder.gaps.last() {
            lost = Some((*from, *to));
            ledger.compacted = *to;
        }
        drop(recorder);
        if let Some((from, to)) = lost {
            self.violation(Rule::Ledger, format!("the recorder lost revisions {from} to {to} to a compaction"));
        }
        // The members' events are authoritative. Where the recorder overlaps, it is checked like any other watcher.
        for (_, dump) in dumps.iter().take(1) {
            let mut by_revision: BTreeMap<i64, Vec<Event>> = BTreeMap::new();
            for event in &dump.events {
                by_revision.entry(event.revision()).or_default().push(event.clone());
            }
            ledger.revisions.retain(|revision, _| *revision <= dump.compacted);
            ledger.revisions.append(&mut by_revision);
            for kv in dump.state.iter().filter(|kv| kv.mod_revision <= dump.compacted) {
                let events = ledger.revisions.entry(kv.mod_revision).or_default();
                if !events.iter().any(|event| matches!(event, Event::Put(put) if put == kv)) {
                    self.violation(Rule::Ledger, format!("{kv:?} is in the state, but has no event"));
                    events.push(Event::Put(kv.clone()));
                }
            }
        }
        self.check_hash(tenant, &ledger, &dumps);
        ledger
    }

    /// System tables have no revisions, so the hash does not cover them.
    fn compare_tables(&mut self, dumps: &[(usize, MemberDump)]) {
        let Some((one, first)) = dumps.first() else { return };
        for (other, dump) in &dumps[1..] {
            if dump.tables != first.tables {
                let text = format!("m{one} and m{other} differ: {} and {}", first.tables, dump.tables);
                self.violation(Rule::Replicas, text);
            }
        }
    }

    /// The members' hash must match the one computed from the ledger.
    fn check_hash(&mut self, tenant: usize, ledger: &Ledger, dumps: &[(usize, MemberDump)]) {
        for (member, dump) in dumps.iter().take(1) {
            let expected = oracle::hash_kv(ledger, dump.hash_compacted);
            if expected.is_some_and(|hash| hash != dump.hash) {
                let first = self.first_difference(tenant, *member, ledger, dump.hash_compacted);
                let text = format!(
                    "m{member} has hash {:08x} at revision {} (compacted {}), expected {expected:08x?}; {first}",
                    dump.hash, ledger.newest, dump.hash_compacted
                );
                self.violation(Rule::Replicas, text);
            }
        }
    }

    /// Describes the first revision at which a member's hash differs from the ledger's.
    fn first_difference(&mut self, tenant: usize, member: usize, ledger: &Ledger, compacted: i64) -> String {
        for revision in compacted.max(1)..=ledger.newest {
            let before = Ledger {
                newest: revision,
                revisions: ledger.revisions.range(..=revision).map(|(at, events)| (*at, events.clone())).collect(),
                ..Ledger::default()
            };
            let hash =
                self.wait_for(tenant, member, move |node| async move { node.hash_kv(Revision::new(revision)).await });
            let hash = hash.and_then(Result::ok).map(|response| response.body.hash);
            if hash != oracle::hash_kv(&before, compacted) {
                return format!("first difference at {revision}: {:?}", ledger.revisions.get(&revision));
            }
        }
        "no individual revision differs".into()
    }
}

/// One member's data at the end of the run.
pub(super) struct MemberDump {
    /// Events after the compacted revision, up to the newest.
    pub events: Vec<Event>,
    pub compacted: i64,
    pub state: Vec<KeyState>,
    hash: u32,
    hash_compacted: i64,
    /// Leases, users, members and alarms, formatted for comparison.
    tables: String,
}

pub(super) async fn dump_member(node: Node, newest: i64) -> Result<MemberDump, String> {
    let compacted = node.status().compacted.get();
    let (control, mut stream) = node.local().watch_stream();
    control.create(WatchCreate {
        watch_id: 0,
        range: KeyRange::From { start: "".into() },
        start_revision: Revision::new(compacted + 1),
        progress_notify: false,
        no_put: false,
        no_delete: false,
        prev_kv: false,
    });
    let mut events = Vec::new();
    while events.last().map_or(compacted.max(1), Event::revision) < newest {
        match tokio::time::timeout(Duration::from_secs(5), stream.next()).await {
            Ok(Some(WatchMessage::Events { events: batch, .. })) => {
                events.extend(batch.iter().map(|item| event(&item.record)));
            }
            Ok(Some(WatchMessage::Created { .. } | WatchMessage::Progress { .. })) => {}
            Ok(Some(WatchMessage::Canceled { .. } | WatchMessage::Refused { .. }) | None) | Err(_) => {
                let last = events.last().map_or(0, Event::revision);
                return Err(format!("a watch from {} ended at {last}, before final revision {newest}", compacted + 1));
            }
        }
    }
    // Read after the watch, because a learner may only just have caught up.
    let all = RangeRequest { serializable: true, ..RangeRequest::new(KeyRange::From { start: "".into() }) };
    let state = node.local().range(all).await.map_err(|error| error.to_string())?;
    let state = state.body.kvs.iter().map(key_state).collect();
    let hash = node.hash_kv(Revision::new(newest)).await.map_err(|error| error.to_string())?.body;
    let members = node.members(false).await.map_err(|error| error.to_string())?.body;
    let auth = node.auth();
    let tables = format!(
        "{} leases, auth {} at {} with {:?}, members {members:?}, alarms {:?}",
        node.local().lease_count(),
        auth.enabled(),
        auth.revision(),
        auth.users().keys(),
        node.alarms()
    );
    Ok(MemberDump { events, compacted, state, hash: hash.hash, hash_compacted: hash.compact_revision.get(), tables })
}
