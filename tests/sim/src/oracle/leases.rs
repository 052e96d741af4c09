//! Rules 7 and 9: leases expire neither early nor late, every delete has a cause, and locks are exclusive.

use super::calls::wrote;
use super::{LeaseTimes, Oracle, RECIPES};
use crate::history::{Entry, Event, History, Hold, Op, Outcome, Refusal};
use crate::model;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How late a lease may expire: one election plus one second.
const EXPIRY_DELAY_MAX: Duration = Duration::from_secs(2);

/// What clients know about a lease.
#[derive(Default)]
struct LeaseInfo {
    /// Intervals in which the lease must exist, from acknowledged grants and renewals.
    promised: Vec<(Duration, Duration)>,
    /// End of the last grant or renewal, whether or not it was acknowledged.
    last_renewal: Duration,
    ttl: Duration,
    revoked: bool,
}

impl Oracle<'_> {
    pub(super) fn check_leases(&mut self, history: &History, times: &LeaseTimes) {
        let known = lease_infos(history, times);
        for (lease, known) in &known {
            let due =
                known.last_renewal.max(times.settled) + known.ttl.mul_f64(times.ttl_factor_max) + EXPIRY_DELAY_MAX;
            if let Some(last_seen) = times.last_seen.get(lease).filter(|last_seen| due < **last_seen) {
                self.violation(format!("lease {lease:x} was due to expire by {due:?} but existed at {last_seen:?}"));
            }
        }
        for Refusal { lease, arrival, wait_max } in &history.refusals {
            let latest = *arrival + wait_max.mul_f64(times.ttl_factor_max);
            let was_in_time =
                |known: &LeaseInfo| known.promised.iter().any(|(start, end)| start < arrival && latest < *end);
            if known.get(lease).is_some_and(|known| !known.revoked && was_in_time(known)) {
                self.violation(format!(
                    "lease {lease:x} expired while its renewal of {arrival:?} waited at the leader"
                ));
            }
        }
        let deleted = Deleted::of(&history.entries);
        let mut found = Vec::new();
        for watch_log in &history.watch_logs {
            for (when, event) in &watch_log.lock().events {
                let Event::Delete { key, revision } = event else { continue };
                let lease = self.at(key, revision - 1).map_or(0, |kv| kv.lease);
                let Some(known) = known.get(&lease).filter(|known| lease != 0 && !known.revoked) else { continue };
                if !self.is_known(revision - 1) || deleted.explains(key, *revision) {
                    continue;
                }
                // A watcher cannot see an expiry before it happens, so `when` is an upper bound.
                if let Some((_, end)) = known.promised.iter().find(|(start, end)| start < when && when < end) {
                    found.push(format!("lease {lease:x} expired by {when:?}, but was valid until {end:?} ({key})"));
                }
            }
        }
        found.into_iter().for_each(|text| self.violation(text));
    }

    /// Rule 9. Locks depend on leases, so the rule only holds without clock drift.
    pub(super) fn check_holds(&mut self, holds: &[Hold], times: &LeaseTimes) {
        if times.ttl_factor_min < 1.0 {
            return;
        }
        let mut holds: Vec<&Hold> = holds.iter().collect();
        holds.sort_by(|one, other| (&one.name, one.token).cmp(&(&other.name, other.token)));
        let pairs = holds.windows(2).filter(|pair| pair[0].name == pair[1].name);
        let found: Vec<String> = pairs
            .filter(|pair| pair[1].start < pair[0].end)
            .map(|pair| format!("{:?} and {:?} overlap", pair[0], pair[1]))
            .collect();
        found.into_iter().for_each(|text| self.violation(text));
    }

    /// A key is deleted either by a request or with its lease, in which case all of the lease's keys are deleted.
    pub(super) fn check_deletes(&mut self, entries: &[Entry]) {
        let deleted = Deleted::of(entries);
        let mut found = Vec::new();
        for (&revision, events) in self.ledger.revisions.range(self.ledger.compacted + 2..) {
            for event in events {
                let Event::Delete { key, .. } = event else { continue };
                // The client library deletes its lock keys with requests that are not in the history.
                if deleted.explains(key, revision) || key.starts_with(RECIPES) {
                    continue;
                }
                let lease = self.at(key, revision - 1).map_or(0, |kv| kv.lease);
                if lease == 0 {
                    found.push(format!("{key} was deleted at {revision} without a request or a lease"));
                    continue;
                }
                let remaining =
                    self.keys.keys().filter(|key| self.at(key, revision).is_some_and(|kv| kv.lease == lease));
                let remaining: Vec<&&str> = remaining.collect();
                if !remaining.is_empty() {
                    found.push(format!("{key} expired with lease {lease:x} at {revision}, but {remaining:?} did not"));
                }
            }
        }
        found.into_iter().for_each(|text| self.violation(text));
    }
}

fn lease_infos(history: &History, times: &LeaseTimes) -> BTreeMap<i64, LeaseInfo> {
    let mut leases: BTreeMap<i64, LeaseInfo> = BTreeMap::new();
    for renewal in &history.renewals {
        let known = leases.entry(renewal.lease).or_default();
        known.last_renewal = known.last_renewal.max(renewal.end);
        known.ttl = Duration::from_secs(renewal.ttl_seconds.max(0) as u64);
        if renewal.acknowledged {
            known.promised.push((renewal.start, renewal.start + known.ttl.mul_f64(times.ttl_factor_min)));
        }
    }
    for entry in &history.entries {
        if let Op::Revoke { lease } = entry.op {
            leases.entry(lease).or_default().revoked = true;
        }
    }
    leases
}

/// Revisions at which clients may have deleted keys, and spans of deletes with an unknown outcome.
struct Deleted<'a> {
    at: BTreeSet<i64>,
    possible: Vec<&'a crate::history::Span>,
}

impl<'a> Deleted<'a> {
    fn of(entries: &'a [Entry]) -> Deleted<'a> {
        let mut deleted = Deleted { at: BTreeSet::new(), possible: Vec::new() };
        for entry in entries {
            match (&entry.op, &entry.outcome) {
                (Op::Delete { .. }, Outcome::Done { revision, deleted: 1.. }) => drop(deleted.at.insert(*revision)),
                (Op::Txn(_), Outcome::Txn { revision, responses, .. }) if wrote(responses) => {
                    deleted.at.insert(*revision);
                }
                (Op::Delete { span }, Outcome::Unknown) => deleted.possible.push(span),
                (Op::Txn(transaction), Outcome::Unknown) => deleted.possible.extend(model::deleted(transaction)),
                _ => {}
            }
        }
        deleted
    }

    fn explains(&self, key: &str, revision: i64) -> bool {
        self.at.contains(&revision) || self.possible.iter().any(|span| span.contains(key))
    }
}
