//! Generates a fault schedule from a seed. The same seed and options give the same plan, but its execution on real
//! processes is not deterministic.

use std::fmt;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::fault::Fault;
use crate::engines::Engines;

/// Plans at least this long may include long pauses and leak checks.
const LONG: Duration = Duration::from_mins(12);

/// The target of a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    /// The leader at the time of the fault.
    Leader,
    /// A member by index.
    Member(usize),
    /// All members.
    All,
}

impl fmt::Display for Victim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Victim::Leader => write!(f, "the leader"),
            Victim::Member(member) => write!(f, "m{member}"),
            Victim::All => write!(f, "all"),
        }
    }
}

/// A change to the named keyspaces, which a fault interrupts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Drains a member. The drain is cancelled once the member is empty.
    Drain,
    /// Drains a member. The drain is cancelled right after the fault, complete or not.
    CancelledDrain,
    /// Changes a keyspace's number of replicas, and restores it once the change is complete.
    Resize,
    /// Creates the scratch keyspace and writes to it.
    CreateScratch,
    /// Deletes the scratch keyspace.
    DeleteScratch,
}

/// The operations of consecutive steps. The order is fixed, so that a short run has all of them.
const OPERATIONS: [Option<Operation>; 6] = [
    Some(Operation::CreateScratch),
    Some(Operation::Drain),
    Some(Operation::Resize),
    Some(Operation::DeleteScratch),
    Some(Operation::CancelledDrain),
    None,
];

/// One fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The fault-free time before the step.
    pub quiet: Duration,
    /// The fault to inject.
    pub fault: Fault,
    /// The target of the fault.
    pub victim: Victim,
    /// How long the fault lasts.
    pub hold: Duration,
    /// Whether a defragmentation and a snapshot download run during the fault.
    pub maintenance: bool,
    /// A kill or pause of the leader during a membership change.
    pub leader_fault: Option<Fault>,
    /// Selects among the variants of the fault.
    pub variant: usize,
    /// Begins just before the fault.
    pub operation: Option<Operation>,
}

/// A cluster configuration and its fault schedule.
#[derive(Clone, Debug)]
pub struct Plan {
    /// Members: 1, 3 or 5.
    pub members: usize,
    /// Storage engines.
    pub engines: Engines,
    /// Whether the plan keeps all processes alive, so that a leak becomes visible.
    pub is_leak_check: bool,
    /// The faults, in order.
    pub steps: Vec<Step>,
}

impl Plan {
    /// Generates a plan of about `length` from the given fault kinds. Options that are `None` are derived from the
    /// seed.
    pub fn generate(
        seed: u64,
        length: Duration,
        kinds: &[Fault],
        members: Option<usize>,
        engines: Option<Engines>,
    ) -> Plan {
        let mut random = SmallRng::seed_from_u64(seed);
        let picked = *[3, 3, 3, 5, 1].choose(&mut random).expect("not empty");
        let members = members.unwrap_or(picked);
        let picked =
            *[Engines::Mixed, Engines::Mixed, Engines::Redb, Engines::Sled].choose(&mut random).expect("not empty");
        let engines = engines.unwrap_or(picked);
        let mut kinds: Vec<Fault> = kinds.iter().copied().filter(|kind| members > 1 || !kind.needs_peers()).collect();
        // With all faults enabled a process lives at most two minutes, which is too short to reveal a leak.
        let is_leak_check =
            length >= LONG && seed.is_multiple_of(4) && kinds.iter().any(|kind| kind.keeps_processes_alive());
        kinds.retain(|kind| !is_leak_check || kind.keeps_processes_alive());
        let mut steps = Vec::new();
        let mut unused: Vec<Fault> = Vec::new();
        let mut planned = Duration::ZERO;
        while planned < length && !kinds.is_empty() {
            // Sample without replacement, so that a short run covers as many kinds as possible.
            if unused.is_empty() {
                unused.clone_from(&kinds);
            }
            let fault = unused.swap_remove(random.random_range(0..unused.len()));
            let mut step = generate_step(&mut random, fault, members);
            step.leader_fault = step.leader_fault.filter(|extra| !is_leak_check || extra.keeps_processes_alive());
            if fault == Fault::Pause && length >= LONG && random.random_ratio(1, 4) {
                step.hold = Duration::from_secs(random.random_range(10..=60));
            }
            // Allow one second for a typical recovery.
            planned += step.quiet + step.hold + Duration::from_secs(1);
            steps.push(step);
        }
        Plan { members, engines, is_leak_check, steps }
    }

    /// Adds operations on named keyspaces, and leaves the faults as they are.
    pub fn add_operations(&mut self) {
        // A replacement may drain its member, and two drains at once would leave too few members.
        // A burst requires unbroken streams, and those end when their replica moves.
        // A keyspace must serve without a blocked member, which it cannot with fewer than three replicas.
        let blocks = |fault| matches!(fault, Fault::Unkind(obstacle) if obstacle.blocks_victim());
        let steps = self
            .steps
            .iter_mut()
            .filter(|step| !matches!(step.fault, Fault::Replace | Fault::Burst) && !blocks(step.fault));
        steps.zip(OPERATIONS.iter().cycle()).for_each(|(step, operation)| step.operation = *operation);
    }
}

fn generate_step(random: &mut SmallRng, fault: Fault, members: usize) -> Step {
    let victim = match random.random_range(0..10) {
        _ if matches!(fault, Fault::DelayedLink | Fault::Unkind(_) | Fault::Overload) && fault.can_hit_all() => {
            Victim::All
        }
        0..4 => Victim::Leader,
        4..8 => Victim::Member(random.random_range(0..members)),
        _ if fault.can_hit_all() => Victim::All,
        _ => Victim::Leader,
    };
    let between = |random: &mut SmallRng, min_ms, max_ms| Duration::from_millis(random.random_range(min_ms..max_ms));
    Step {
        quiet: between(random, 300, 1500),
        fault,
        victim,
        hold: match fault {
            Fault::Kill | Fault::PowerCut => between(random, 0, 2000),
            Fault::Maintenance | Fault::Learner | Fault::Replace | Fault::RollingRestart => between(random, 500, 1500),
            // Longer than a burst that the members would only queue.
            Fault::Overload => between(random, 5000, 10_000),
            Fault::Pause
            | Fault::Starve
            | Fault::Isolate
            | Fault::OneWay
            | Fault::Chain
            | Fault::Split
            | Fault::SlowLink
            | Fault::LossyLink
            | Fault::JumbledLink
            | Fault::ClockJump
            | Fault::ClockDrift
            | Fault::DiskFull
            | Fault::SyncError
            | Fault::DelayedLink
            | Fault::Burst
            | Fault::Oversized
            | Fault::Unkind(_)
            | Fault::SlowDisk => between(random, 2000, 6000),
        },
        maintenance: random.random_range(0..4) == 0,
        leader_fault: [None, Some(Fault::Kill), Some(Fault::Pause)][random.random_range(0..3)],
        variant: random.random_range(0..1000),
        operation: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generate(seed: u64) -> Plan {
        let kinds: Vec<Fault> = Fault::all().collect();
        Plan::generate(seed, Duration::from_secs(600), &kinds, None, None)
    }

    #[test]
    fn the_seed_determines_the_plan() {
        assert_eq!(generate(7).steps, generate(7).steps);
        assert_ne!(generate(7).steps, generate(8).steps);
    }

    #[test]
    fn operations_leave_the_faults_unchanged() {
        let mut plan = generate(7);
        assert!(plan.steps.iter().all(|step| step.operation.is_none()));
        plan.add_operations();
        let scratch = plan.steps.iter().filter_map(|step| step.operation);
        let scratch: Vec<_> =
            scratch.filter(|it| matches!(it, Operation::CreateScratch | Operation::DeleteScratch)).collect();
        assert_eq!(scratch[0], Operation::CreateScratch);
        assert!(scratch.windows(2).all(|pair| pair[0] != pair[1]), "{scratch:?}");
        plan.steps.iter_mut().for_each(|step| step.operation = None);
        assert_eq!(plan.steps, generate(7).steps);
    }

    #[test]
    fn every_kind_occurs_before_any_repeats() {
        let plan = (0..20).map(generate).find(|plan| plan.members == 3).expect("most seeds have three members");
        let kinds: std::collections::BTreeSet<Fault> = plan.steps.iter().map(|step| step.fault).collect();
        assert_eq!(kinds.len(), Fault::all().count());
        let first: Vec<Fault> = plan.steps.iter().take(kinds.len()).map(|step| step.fault).collect();
        assert_eq!(first.iter().collect::<std::collections::BTreeSet<_>>().len(), kinds.len(), "{first:?}");
    }

    #[test]
    fn every_fourth_long_plan_keeps_all_processes_alive() {
        let kinds: Vec<Fault> = Fault::all().collect();
        let is_leak_check = |seed| {
            let steps = Plan::generate(seed, LONG, &kinds, Some(3), None).steps;
            steps
                .iter()
                .flat_map(|step| step.leader_fault.into_iter().chain([step.fault]))
                .all(Fault::keeps_processes_alive)
        };
        assert_eq!([1, 2, 3, 4].map(is_leak_check), [false, false, false, true]);
    }

    #[test]
    fn a_single_member_gets_no_peer_faults() {
        let kinds: Vec<Fault> = Fault::all().collect();
        let plan = Plan::generate(3, Duration::from_secs(600), &kinds, Some(1), None);
        assert!(plan.steps.iter().all(|step| !step.fault.needs_peers()));
        assert!(!plan.steps.is_empty());
    }
}
