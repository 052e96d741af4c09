//! The state of the model: three machines, and the facts that the properties need.

use super::disk::{Contents, Disk, Payload, Target, Writes, writes_in};
use super::watcher::{Hold, View};

pub const MEMBERS: usize = 3;

/// A set of members, with one bit for each.
pub type Members = u8;

pub const ALL: Members = (1 << MEMBERS) - 1;

pub fn each(members: Members) -> impl Iterator<Item = usize> + Clone {
    (0..MEMBERS).filter(move |member| members & (1 << member) != 0)
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Machine {
    pub disk: Disk,
    pub term: u64,
    pub is_leader: bool,
    /// Stays set until the machine notices that its leader or quorum is gone, which can take any time.
    pub has_leader: bool,
    pub has_acknowledged_write: bool,
    /// Whether it lets a voter with a newer log campaign first, as in `raft/deferral.rs`.
    pub defers: bool,
    pub hold: Option<Hold>,
    /// The RIVALS file.
    pub remembered: [Option<View>; MEMBERS],
}

impl Machine {
    pub fn new(disk: Disk) -> Self {
        Self {
            term: disk.last().term,
            disk,
            is_leader: false,
            has_leader: false,
            has_acknowledged_write: false,
            defers: false,
            hold: None,
            remembered: Default::default(),
        }
    }

    pub fn lose_leader(&mut self) {
        self.is_leader = false;
        self.has_leader = false;
    }

    pub fn restart(&mut self) {
        self.lose_leader();
        self.has_acknowledged_write = false;
        self.hold = Some(if self.is_in_group() { Hold::Unchecked } else { Hold::Out(self.activity()) });
    }

    pub fn is_in_group(&self) -> bool {
        matches!(self.hold, None | Some(Hold::Unchecked))
    }
}

/// How often each kind of step may still happen. All other steps are unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
pub struct Budget {
    pub writes: u8,
    pub expiries: u8,
    pub placements: u8,
    pub elections: u8,
    /// Crashes and election timeouts.
    pub failures: u8,
    pub copies: u8,
    pub incidents: u8,
}

/// What has happened, which no machine knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
pub struct Facts {
    pub proposed: Writes,
    pub acknowledged: Writes,
    /// Those that were proposed before an operator chose a side.
    pub given_up: Writes,
    pub trashed: Writes,
    pub has_rolled_back: bool,
    pub has_restored_backup: bool,
    /// Acknowledged writes that a replica dropped without a copy in the trash.
    pub destroyed: Writes,
    /// Acknowledged writes that a replica served and then dropped, although no operator gave them up.
    pub replaced: Writes,
    pub has_mixed_logs: bool,
    pub has_left_participant_behind: bool,
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Cluster {
    pub machines: [Machine; MEMBERS],
    /// A second disk for each machine, with the term of its vote: a copy, or the one that a copy has replaced.
    pub spares: [(Disk, u64); MEMBERS],
    pub budget: Budget,
    pub facts: Facts,
}

impl Cluster {
    /// A healthy cluster with one write. Member 0 leads it.
    pub fn new(budget: Budget) -> Self {
        let mut contents = Contents { entries: Vec::new(), applied_len: 0, unfinished_fork: None };
        contents.push(1, Payload::Blank { nonce: 1 });
        contents.push(1, Payload::Write(1, Target::Key));
        contents.apply_all();
        let disk = Disk::new(contents);
        Self {
            machines: std::array::from_fn(|id| Machine {
                is_leader: id == 0,
                has_leader: true,
                ..Machine::new(disk.clone())
            }),
            spares: std::array::from_fn(|_| (disk.clone(), 1)),
            budget,
            facts: Facts { proposed: 1, acknowledged: 1, ..Facts::default() },
        }
    }

    /// The acknowledged writes that a replica must not drop. See the assumption about rollbacks in [`super`].
    pub fn protected_writes(&self, disk: &Disk) -> Writes {
        writes_in(if self.facts.has_rolled_back { disk.applied() } else { &disk.entries }) & self.facts.acknowledged
    }

    /// Replaces a replica's data with what a leader has sent, and records what that drops.
    pub fn overwrite(&mut self, member: usize, disk: Disk) {
        let kept = writes_in(&disk.entries);
        let old = std::mem::replace(&mut self.machines[member].disk, disk);
        let dropped = self.protected_writes(&old) & !kept;
        self.facts.destroyed |= dropped & !self.facts.trashed;
        self.facts.replaced |= dropped & writes_in(old.applied()) & !self.facts.given_up;
    }
}
