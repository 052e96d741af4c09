//! Checks that run after every tick: process exits, failed fsyncs and Raft invariants.

use super::tenant::DEFAULT;
use super::{Deferred, SYNC_FAILURE_MAX, World};
use crate::oracle::Rule;
use quorate_node::{DEFAULT_KEYSPACE, KEYSPACES_DIR, Node};
use std::path::PathBuf;
use std::time::Duration;

/// The terms that one replica has reported.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Terms {
    /// At the last check.
    last: u64,
    /// The highest that was observed at two checks.
    confirmed: u64,
}

impl World {
    pub(super) fn monitor(&mut self) {
        self.advance_replacement();
        self.monitor_replicas();
        self.monitor_backup();
        for index in 0..self.machines.len() {
            if !self.machines[index].is_up() {
                self.states[index].sync_failed_at = None;
                self.states[index].failed_syncs = self.machines[index].disk.failed_syncs();
                continue;
            }
            let handle = self.handles[index].clone();
            let ended =
                handle.fatal().map(|text| ("fatal", text)).or_else(|| handle.failure().map(|text| ("stopped", text)));
            if let Some((how, text)) = ended {
                self.handle_exit(index, how, &text, handle.node().is_some());
                continue;
            }
            self.check_disk(index);
            match handle.node() {
                Some(node) => self.check_node(index, &node),
                // Startup retries indefinitely, so the process would not exit by itself.
                None if self.machines[index].disk.is_off() => {
                    self.log(format!("m{index} lost power during startup"));
                    let seed = self.random.number();
                    self.states[index].expected_exits = self.states[index].expected_exits.saturating_sub(1);
                    self.power_cut(index, Duration::from_millis(500), seed);
                }
                None => {}
            }
        }
    }

    /// Checks that an injected fault explains a process exit, and schedules a restart as a supervisor would.
    fn handle_exit(&mut self, index: usize, how: &str, text: &str, was_up: bool) {
        self.log(format!("m{index} {how}: {text}"));
        if self.should_rejoin(index, text) {
            return self.replace_disk(index, Duration::from_millis(500));
        }
        let was_removed = self.record_removal_exit(index, text);
        let has_failed = self.machines[index].disk.failed_syncs() > 0;
        let state = &mut self.states[index];
        // A joining member exits if it contacts a peer that has not learned of the addition yet.
        let early = state.has_joined
            && ["has no member with the peer URLs", "has already been bootstrapped", "reaches no leader"]
                .iter()
                .any(|fragment| text.contains(fragment));
        // It also gives up after 20 seconds without reaching any peer.
        let cut_off =
            state.has_joined && self.healed.is_none() && text.contains("no member of --initial-cluster responds");
        // One exit can use up the allowance for two faults, while the failed sync is still to come.
        let injected = text.contains("injected sync failure");
        // Startup needs free space. An engine that runs out of space during a write must be reopened: the real one
        // checks ahead, but the simulated one cannot.
        let disk_full = state.is_full && (!was_up || text.contains("no storage space"));
        // A failed startup closes its WAL before exiting, and space may be freed meanwhile.
        let just_freed = state.space_freed_at.is_some_and(|since| self.now <= since + SYNC_FAILURE_MAX);
        // redb keeps reporting an earlier I/O error even after space is freed.
        let had_io_error = state.is_full || state.space_freed_at.is_some() || has_failed;
        let no_space = disk_full
            || just_freed && text.contains("no storage space")
            || had_io_error && text.contains("Previous I/O error occurred");
        // The member exits in order to rebuild from its peers. The scrubber may find corruption that startup missed.
        let rebuilds = state.rebuilds && text.contains("is corrupt")
            || (state.was_corrupted || state.was_rolled_back) && text.contains("rebuilds itself from the others");
        let expected = state.expected_exits > 0
            || early
            || cut_off
            || injected
            || no_space
            || state.needs_replacement
            || rebuilds
            || was_removed;
        state.expected_exits = state.expected_exits.saturating_sub(1);
        let needs_replacement = state.needs_replacement;
        if !expected && !self.is_leaving(index) {
            self.violation(Rule::Process, format!("m{index} exited unexpectedly ({how}): {text}"));
        }
        // A disk that stopped at a given operation simulates either a power cut or a kill at that point.
        if self.machines[index].disk.is_off() && self.random.chance(600) {
            let seed = self.random.number();
            self.machines[index].power_cut(seed);
        } else {
            self.machines[index].kill();
        }
        // The process may restart before the next check.
        self.states[index].failed_syncs = self.machines[index].disk.failed_syncs();
        if needs_replacement {
            // The member detected the corruption, so the operator replaces it.
            self.replace(index);
        }
        self.deferred.push((self.now + Duration::from_millis(500), Deferred::Start(index)));
    }

    /// A rebuild repairs divergence caused by a bug as well as disk corruption, and would hide the bug.
    pub(super) fn check_unexpected_rebuilds(&mut self) {
        for index in 0..self.machines.len() {
            let has_cause = self.states[index].was_corrupted || self.states[index].was_rolled_back;
            if let Some(record) = self.machines[index].rebuild_record().filter(|_| !has_cause) {
                let text = format!("m{index} rebuilt itself without injected corruption: {record:?}");
                self.violation(Rule::Process, text);
            }
        }
    }

    /// A process must exit after a failed fsync, unless the file belongs to a named keyspace or to its copy in the trash.
    fn check_disk(&mut self, index: usize) {
        let failed = self.machines[index].disk.failed_syncs();
        let is_named = |file: PathBuf| {
            file.components().any(|part| part.as_os_str() == KEYSPACES_DIR || part.as_os_str() == "trash")
        };
        // A rebuild may discard its temporary files and fetch the data again.
        if self.states[index].rebuilds || self.machines[index].disk.last_failed_sync().is_some_and(is_named) {
            self.states[index].failed_syncs = failed;
        }
        if failed == self.states[index].failed_syncs || self.machines[index].is_paused() {
            return;
        }
        let since = *self.states[index].sync_failed_at.get_or_insert(self.now);
        if self.now > since + SYNC_FAILURE_MAX {
            self.states[index].failed_syncs = failed;
            self.states[index].sync_failed_at = None;
            let file = self.machines[index].disk.last_failed_sync().unwrap_or_default();
            self.violation(Rule::Process, format!("m{index} kept running after a failed fsync of {}", file.display()));
        }
    }

    /// Checks that each term has at most one leader, that terms never decrease, and that wiped or removed members do
    /// not participate.
    fn check_node(&mut self, index: usize, node: &Node) {
        let header = node.local().header();
        let leads = node.leads();
        let term = header.raft_term.get();
        let state = &mut self.states[index];
        state.member = Some(node.member_id());
        state.revision = header.revision.get();
        if state.rebuilds && node.out_of_service().is_none() && !state.corrupted_live {
            // A member only enters service after it has read and verified all of its data.
            state.rebuilds = false;
        }
        let mut terms = state.terms;
        self.check_term(index, &mut terms, term, DEFAULT_KEYSPACE);
        self.states[index].terms = terms;
        if self.must_not_participate(index) && self.machines[index].has_leader() {
            self.violation(Rule::Membership, format!("m{index} participates after losing its disk"));
        }
        if !leads {
            return;
        }
        if self.has_returned(index) {
            self.violation(Rule::Membership, format!("m{index} was removed, but leads in term {term}"));
        }
        // Lease timers restart when a leader is elected or regains its quorum.
        if !self.leaders.contains_key(&term) || !self.machines[index].has_leader() {
            self.tenants[DEFAULT].settled = self.now;
        }
        let name = format!("m{index}");
        match self.leaders.get(&term) {
            None => {
                self.log(format!("{name} leads in term {term}"));
                self.leaders.insert(term, name);
            }
            Some(other) if *other != name => {
                let text = format!("{name} and {other} both lead in term {term}");
                self.violation(Rule::Leadership, text);
            }
            Some(_) => {}
        }
    }

    /// Checks that a replica's term never decreases, and triggers a power cut that waits for a new term.
    pub(super) fn check_term(&mut self, index: usize, terms: &mut Terms, term: u64, keyspace: &str) {
        let Terms { last, confirmed } = *terms;
        if !self.machines[index].disk.is_off() {
            *terms = Terms { last: term, confirmed: confirmed.max(last.min(term)) };
        }
        if last > 0
            && term > last
            && let Some((down, seed)) = self.states[index].cut_at_term.take()
        {
            let ticks = self.random.between(1, 3) as u32;
            self.deferred.push((self.now + self.plan.tick * ticks, Deferred::PowerCut(index, down, seed)));
        }
        // A replica reports term 0 right after startup.
        if term > 0 && term < confirmed {
            terms.confirmed = 0;
            self.violation(
                Rule::Leadership,
                format!("m{index} went back from term {confirmed} to {term} in {keyspace}"),
            );
        }
    }
}
