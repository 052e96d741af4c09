//! A careless operator, who does each of these things on any member and at any moment.

use super::cluster::{ALL, Cluster, Machine, Members, each};
use super::disk::{Entry, Payload};
use super::raft::Rules;
use super::watcher::Hold;
use crate::timeline::history::recency;
use crate::timeline::jump::fork_start;
use crate::timeline::relation::{Relation, discard_of, relation};
use quorate_proto::fleet_v1::{Activity, Discard, ForkCause, LogPosition};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Incident {
    /// `--force-new-cluster`, while no peer can be reached to refuse it.
    Force,
    /// A recovery that crashes after it has applied the log.
    ForkHalfway,
    /// `quorate recover`, with this member as the survivor.
    Recover,
    /// `quorate recover --keep`, with this member's timeline.
    Keep,
    /// Starts the machine from its spare disk. Doing it again brings the original back.
    SwapDisk,
    /// Restores a cluster of one from the spare disk's data. The machine's disk becomes the spare.
    Restore,
    /// The same for a drill elsewhere, which then gets this member's address.
    Drill,
    /// Removes this member, and uses its machine for a drill, which takes itself for a replacement.
    DrillOnRetiredMachine,
    /// Starts all machines together from their spare disks, which may be of different ages.
    SwapAllDisks,
}

impl Cluster {
    /// `reached` has the members that answer `quorate recover`.
    pub fn operate(&mut self, rules: Rules, incident: Incident, me: usize, reached: Members) -> Option<()> {
        match incident {
            Incident::Force => {
                self.fork(me, reached, ForkCause::Forced, Vec::new());
                self.machines[me].hold = Some(Hold::Unchecked);
            }
            Incident::ForkHalfway => {
                let unfinished = (self.random_id(), self.machines[me].disk.standing().writes);
                let machine = &mut self.machines[me];
                machine.disk.edit(|disk| {
                    disk.unfinished_fork.get_or_insert(unfinished);
                    disk.apply_all();
                });
                machine.restart();
                machine.hold = Some(Hold::Out(Activity::Yielded));
            }
            Incident::Recover | Incident::Keep => self.recover(me, reached, incident == Incident::Keep)?,
            Incident::SwapDisk => self.swap_disk(me),
            Incident::Restore => self.restore(me, ForkCause::Restored, false),
            Incident::Drill => self.restore(me, ForkCause::Copied, true),
            Incident::DrillOnRetiredMachine => {
                self.remove_member(rules, me)?;
                self.restore(me, ForkCause::Restored, true);
            }
            Incident::SwapAllDisks => {
                for member in each(ALL) {
                    self.swap_disk(member);
                    self.machines[member].defers = rules == Rules::Timelines;
                }
            }
        }
        Some(())
    }

    /// The two other members commit the removal in one step, so they must be level.
    fn remove_member(&mut self, rules: Rules, removed: usize) -> Option<()> {
        let mut others = self.machines.iter_mut().enumerate().filter(|(member, _)| *member != removed);
        let [(_, a), (_, b)] = [others.next()?, others.next()?];
        (a.disk == b.disk && a.term == b.term && (a.is_leader || b.is_leader)).then_some(())?;
        for machine in [a, b].into_iter().filter(|_| rules == Rules::Timelines) {
            machine.disk.edit(|disk| {
                disk.push(machine.term, Payload::Retirement(removed));
                disk.apply_all();
            });
        }
        Some(())
    }

    fn random_id(&self) -> u64 {
        100 + u64::from(self.budget.incidents)
    }

    fn recover(&mut self, me: usize, reached: Members, keeps: bool) -> Option<()> {
        let survivor = self.machines[me].disk.standing();
        let mut discards = Vec::new();
        let mut is_split = false;
        let remembered = each(!reached).filter_map(|member| self.machines[me].remembered[member].as_ref());
        for disk in each(reached).map(|member| &self.machines[member].disk).chain(remembered.map(|view| &view.disk)) {
            let other = disk.standing();
            match relation(survivor, other) {
                Relation::Same if recency(other.last_log) > recency(survivor.last_log) => return None,
                Relation::Same | Relation::Superseded => {}
                Relation::Successor | Relation::Winner | Relation::Rival => is_split = true,
                Relation::Unrelated => return None,
            }
            let discard = discard_of(other);
            if keeps && !discards.contains(&discard) {
                discards.push(discard);
            }
        }
        (keeps == is_split).then_some(())?;
        if keeps {
            self.facts.given_up = self.facts.proposed;
        }
        self.fork(me, reached, ForkCause::Recovered, discards);
        for member in each(reached).filter(|member| *member != me) {
            let relation = relation(self.machines[member].disk.standing(), self.machines[me].disk.standing());
            self.facts.has_left_participant_behind |= !matches!(relation, Relation::Successor | Relation::Winner);
            self.machines[member].lose_leader();
            self.machines[member].hold = Some(Hold::Out(self.machines[member].activity()));
        }
        Some(())
    }

    /// As `raft/fork.rs`.
    fn fork(&mut self, me: usize, reached: Members, cause: ForkCause, discards: Vec<Discard>) {
        let mut highest = LogPosition::default();
        for machine in each(reached).map(|member| &self.machines[member]) {
            highest.term = highest.term.max(machine.term);
            highest.index = highest.index.max(machine.disk.last().index);
        }
        self.begin_timeline(
            me,
            fork_start(highest, me),
            Payload::Fork { id: self.random_id(), cause, voter: me, discards, is_drill: false },
        );
    }

    fn begin_timeline(&mut self, me: usize, position: LogPosition, payload: Payload) {
        let mut disk = self.machines[me].disk.clone();
        disk.edit(|disk| {
            disk.unfinished_fork = None;
            disk.entries.push(Entry { position, payload });
            disk.apply_all();
        });
        self.machines[me] = Machine::new(disk);
        self.lead(me, position.term + 1, self.random_id());
    }

    fn swap_disk(&mut self, me: usize) {
        let machine = &mut self.machines[me];
        let (disk, term) = std::mem::replace(&mut self.spares[me], (machine.disk.clone(), machine.term));
        let hold = if disk.unfinished_fork.is_some() { Hold::Out(Activity::Yielded) } else { Hold::Unchecked };
        *machine = Machine { term, hold: Some(hold), ..Machine::new(disk) };
        self.facts.has_rolled_back = true;
    }

    fn restore(&mut self, me: usize, cause: ForkCause, is_drill: bool) {
        self.facts.has_restored_backup |= !is_drill;
        let machine = &mut self.machines[me];
        std::mem::swap(&mut machine.disk, &mut self.spares[me].0);
        self.spares[me].1 = machine.term;
        machine.disk.edit(|disk| disk.entries.truncate(disk.applied_len));
        // The ID comes from the snapshot and the new members.
        let id = machine.disk.fingerprint() ^ ((me as u64) << 8) ^ cause as u64;
        self.begin_timeline(
            me,
            LogPosition { term: 1, index: 1 },
            Payload::Fork { id, cause, voter: me, discards: Vec::new(), is_drill },
        );
        self.machines[me].hold = Some(Hold::Unchecked);
    }
}
