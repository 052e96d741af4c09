//! An abstract Raft, behind the checks of `raft/lineage.rs` and `raft/append_check.rs`.
//!
//! A request and its response are one step. Each method returns `None` if its step is not possible.

use super::cluster::{Cluster, Machine};
use super::disk::{Contents, Payload, Target, writes_in};
use super::watcher::Hold;
use crate::timeline::history::recency;
use crate::timeline::jump::is_fenced;
use crate::timeline::relation::{Relation, lacks_applied, relation};
use quorate_proto::fleet_v1::{LogPosition, Standing};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Rules {
    Timelines,
    /// With members of `dbd96eca`, which record neither expiry nor retirement, and campaign as soon as they start.
    FirstTimelines,
    /// Those of `e691c067`: the cluster ID, the jump in the log, and one check of each append.
    Released,
}

impl Rules {
    fn admit(self, receiver: &Machine, sender: &Machine) -> bool {
        let [own, theirs] = [receiver, sender].map(|machine| machine.disk.standing());
        let relation = match self {
            Self::Timelines | Self::FirstTimelines => relation(own, theirs),
            Self::Released if own.cluster_id == theirs.cluster_id => Relation::Same,
            Self::Released => Relation::Unrelated,
        };
        match relation {
            Relation::Same => {
                receiver.is_in_group() && !is_fenced(own.applied.unwrap_or_default().index, sender.disk.last().index)
            }
            // A member of another cluster is expelled instead.
            Relation::Successor | Relation::Winner => {
                own.cluster_id == theirs.cluster_id && receiver.hold == Some(Hold::Following(sender.disk.fork_id()))
            }
            Relation::Superseded | Relation::Rival | Relation::Unrelated => false,
        }
    }

    fn refuse_entries(self, entries: &[LogPosition], own: &Standing) -> bool {
        let applied = own.applied.unwrap_or_default();
        match self {
            Self::Timelines | Self::FirstTimelines => lacks_applied(entries, own),
            Self::Released => entries.iter().any(|entry| entry.index <= applied.index && entry.term > applied.term),
        }
    }
}

impl Cluster {
    /// A sole voter passes itself as `voter`.
    pub fn campaign(&mut self, rules: Rules, me: usize, voter: usize) -> Option<()> {
        let [candidate, other] = [&self.machines[me], &self.machines[voter]];
        let is_majority = candidate.disk.sole_voter().map_or(voter != me, |sole| sole == me && voter == me);
        let is_up_to_date = recency(Some(candidate.disk.last())) >= recency(Some(other.disk.last()));
        (is_majority && is_up_to_date && candidate.is_in_group() && rules.admit(other, candidate)).then_some(())?;
        let is_newer = |peer: &Machine| recency(Some(peer.disk.last())) > recency(Some(candidate.disk.last()));
        (!candidate.defers || !self.machines.iter().any(is_newer)).then_some(())?;
        let term = candidate.term.max(other.term) + 1;
        self.machines[voter].lose_leader();
        self.machines[voter].term = term;
        self.lead(me, term, 10 + u64::from(self.budget.elections));
        Some(())
    }

    pub fn lead(&mut self, me: usize, term: u64, nonce: u64) {
        let leader = &mut self.machines[me];
        leader.term = term;
        leader.is_leader = true;
        leader.has_leader = true;
        self.propose(me, Payload::Blank { nonce });
    }

    pub fn write(&mut self, me: usize, target: Target) {
        let write = self.facts.proposed + 1;
        self.facts.proposed |= write;
        self.propose(me, Payload::Write(write, target));
    }

    pub fn move_replica(&mut self, me: usize) {
        self.propose(me, Payload::Placement);
    }

    pub fn expire_lease(&mut self, rules: Rules, me: usize) {
        self.propose(me, Payload::Expiry { is_recorded: rules == Rules::Timelines });
    }

    fn propose(&mut self, me: usize, payload: Payload) {
        let leader = &mut self.machines[me];
        leader.disk.edit(|disk| disk.push(leader.term, payload));
        if leader.disk.sole_voter().is_some() {
            self.commit(me);
        }
    }

    fn commit(&mut self, me: usize) {
        let leader = &mut self.machines[me];
        let writes = writes_in(&leader.disk.entries[leader.disk.applied_len..]) & !self.facts.acknowledged;
        leader.disk.edit(Contents::apply_all);
        leader.has_acknowledged_write |= writes != 0 && leader.hold.is_none();
        self.facts.acknowledged |= writes;
    }

    /// Sends the leader's whole log and its commit index, or a snapshot. The follower thus applies a step later.
    pub fn replicate(&mut self, rules: Rules, me: usize, to: usize) -> Option<()> {
        let [leader, follower] = [&self.machines[me], &self.machines[to]];
        (follower.term <= leader.term && rules.admit(follower, leader)).then_some(())?;
        let term = leader.term;
        let sent = leader.disk.clone();
        let start = |disk: &Contents| disk.base().last().map(|fork| fork.position);
        if start(&sent) == start(&follower.disk) && follower.is_in_group() {
            self.append(rules, &sent, to)?;
            self.commit(me);
        } else {
            // Raft ignores a snapshot that is not ahead.
            (recency(sent.standing().applied) > recency(follower.disk.standing().applied)).then_some(())?;
            self.overwrite(to, sent.clone());
            self.machines[to] = Machine::new(sent);
        }
        let follower = &mut self.machines[to];
        follower.term = term;
        follower.is_leader = false;
        follower.has_leader = true;
        follower.defers = false;
        Some(())
    }

    fn append(&mut self, rules: Rules, leader: &Contents, to: usize) -> Option<()> {
        let mut disk = self.machines[to].disk.clone();
        let sent = &leader.entries[leader.base().len()..];
        let positions: Vec<_> = sent.iter().map(|entry| entry.position).collect();
        (!rules.refuse_entries(&positions, disk.standing())).then_some(())?;
        disk.edit(|disk| {
            // Raft compares only terms and indexes.
            let base = disk.base().len();
            let pairs = disk.entries[base..].iter().zip(sent);
            let matching = pairs.take_while(|(ours, theirs)| ours.position == theirs.position).count();
            if matching < sent.len() {
                disk.entries.splice(base + matching.., sent[matching..].iter().cloned());
            }
            let committed = base + leader.applied_len - leader.base().len();
            disk.applied_len = disk.applied_len.max(committed).min(disk.entries.len());
        });
        self.facts.has_mixed_logs |=
            disk.entries != leader.entries || !disk.entries.starts_with(self.machines[to].disk.applied());
        self.overwrite(to, disk);
        Some(())
    }

    /// Loses the last applied entry from the engine, which is written after the response. The log still has it.
    pub fn cut_power(&mut self, me: usize) -> Option<()> {
        let machine = &mut self.machines[me];
        let flushed = machine.disk.base().len().max(2);
        (machine.disk.applied_len > flushed && machine.disk.unfinished_fork.is_none()).then_some(())?;
        machine.disk.edit(|disk| disk.applied_len -= 1);
        machine.restart();
        Some(())
    }
}
