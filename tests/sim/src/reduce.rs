//! Reduces a plan to fewer faults, clients and members and a shorter run, to isolate the cause of a failure.

use crate::plan::{Fault, Load, Plan};
use std::time::Duration;

/// What to remove from a plan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reduction {
    /// Indexes of the faults to skip.
    pub without: Vec<usize>,
    /// Maximum number of clients of each kind.
    pub clients_max: Option<usize>,
    /// Number of voters to keep. Other members and their faults are dropped.
    pub members: Option<usize>,
    /// Maximum duration of faults and load, in milliseconds.
    pub length_ms: Option<u64>,
}

impl Reduction {
    /// The equivalent command-line arguments.
    pub fn to_args(&self) -> Vec<String> {
        let mut args = Vec::new();
        let mut push = |name: &str, value: Option<String>| {
            args.extend(value.into_iter().flat_map(|value| [name.to_owned(), value]));
        };
        push("--members", self.members.map(|members| members.to_string()));
        push("--clients-max", self.clients_max.map(|max| max.to_string()));
        push("--length-ms", self.length_ms.map(|length| length.to_string()));
        let indexes: Vec<String> = self.without.iter().map(usize::to_string).collect();
        push("--without", (!indexes.is_empty()).then(|| indexes.join(",")));
        args
    }
}

impl Plan {
    /// Applies `reduction` to the plan.
    #[must_use]
    pub fn reduced(mut self, reduction: &Reduction) -> Plan {
        let mut index = 0;
        self.faults.retain(|_| {
            index += 1;
            !reduction.without.contains(&(index - 1))
        });
        if let Some(max) = reduction.clients_max {
            self.load.clients_of_each_kind().into_iter().for_each(|count| *count = max.min(*count));
        }
        if let Some(members) = reduction.members.filter(|members| (1..=self.members).contains(members)) {
            self.keep_members(members);
        }
        if let Some(length) = reduction.length_ms.map(Duration::from_millis) {
            self.length = self.length.min(length);
            self.faults.retain(|(at, _)| *at < length);
        }
        self
    }

    fn keep_members(&mut self, members: usize) {
        let clients = self.members + self.learners;
        // The client machine's index follows the members'.
        let remap = |old: usize| if old == clients { Some(members) } else { Some(old).filter(|old| *old < members) };
        let faults = std::mem::take(&mut self.faults);
        self.faults = faults.into_iter().filter_map(|(at, fault)| Some((at, fault.remapped(remap)?))).collect();
        self.members = members;
        self.learners = 0;
        self.self_rebuild &= members > 2;
        self.incidents.retain(|_| members > 2);
        self.divergent_member = self.divergent_member.filter(|member| *member < members);
    }
}

impl Load {
    pub(crate) fn clients_of_each_kind(&mut self) -> [&mut usize; 15] {
        [
            &mut self.clients,
            &mut self.lease_clients,
            &mut self.watchers,
            &mut self.account_clients,
            &mut self.list_clients,
            &mut self.set_clients,
            &mut self.lock_clients,
            &mut self.object_clients,
            &mut self.txn_clients,
            &mut self.election_clients,
            &mut self.slow_readers,
            &mut self.quiet_watchers,
            &mut self.late_watchers,
            &mut self.register_clients,
            &mut self.recipe_clients,
        ]
    }
}

impl Fault {
    /// Remaps the fault's machine indexes. Returns `None` if it targets a machine that was dropped.
    fn remapped(mut self, remap: impl Fn(usize) -> Option<usize>) -> Option<Fault> {
        match &mut self {
            Fault::Kill { machine, .. }
            | Fault::PowerCut { machine, .. }
            | Fault::PowerCutAtWrite { machine, .. }
            | Fault::PowerCutAtTerm { machine, .. }
            | Fault::Pause { machine, .. }
            | Fault::Drift { machine, .. }
            | Fault::FailSync { machine }
            | Fault::FailSyncInSnapshot { machine }
            | Fault::Replace { machine }
            | Fault::Defragment { machine }
            | Fault::Restart { machine }
            | Fault::FullDisk { machine, .. }
            | Fault::WallClock { machine, .. }
            | Fault::LoseDisk { machine, .. }
            | Fault::CrashAfterPurge { machine }
            | Fault::MisdirectedWrite { machine, .. }
            | Fault::Corruption { machine, .. }
            | Fault::SlowDisk { machine, .. }
            | Fault::SickLinks { machine, .. }
            | Fault::SlowClients { machine, .. }
            | Fault::CrashLoop { machine, .. }
            | Fault::CrashInCompaction { machine }
            | Fault::ReturnRemoved { machine } => *machine = remap(*machine)?,
            Fault::Reset { one, other } | Fault::Slow { one, other, .. } => {
                (*one, *other) = (remap(*one)?, remap(*other)?);
            }
            Fault::Partition { cut, .. } => {
                *cut = cut.iter().filter_map(|(from, to)| Some((remap(*from)?, remap(*to)?))).collect();
                if cut.is_empty() {
                    return None;
                }
            }
            Fault::StoreOutage { machine: Some(machine), .. } => *machine = remap(*machine)?,
            Fault::Promote => return None,
            Fault::KillAll { .. }
            | Fault::PowerCutAll { .. }
            | Fault::MoveLeader
            | Fault::StoreOutage { machine: None, .. }
            | Fault::IsolateLeader { .. }
            | Fault::StallLeader { .. } => {}
        }
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Mode;

    #[test]
    fn dropping_members_drops_their_faults() {
        for seed in 1..200 {
            let plan = Plan::new(seed, Mode::Full);
            let clients_before = plan.members + plan.learners;
            let reduced = plan.clone().reduced(&Reduction { members: Some(1), ..Reduction::default() });
            assert_eq!((reduced.members, reduced.learners), (1, 0));
            for (_, fault) in &reduced.faults {
                let text = format!("{fault:?}");
                assert!(!text.contains("machine: ") || text.contains("machine: 0"), "{text}");
                // The client machine now has index 1.
                if let Fault::Reset { one, other } | Fault::Slow { one, other, .. } = fault {
                    assert_eq!((*one, *other), (0, 1), "{text}, where clients were {clients_before}");
                }
            }
        }
    }

    #[test]
    fn a_reduction_limits_the_plan_and_converts_to_arguments() {
        let reduction = Reduction { without: vec![0, 3], clients_max: Some(2), members: Some(3), length_ms: Some(900) };
        assert_eq!(reduction.to_args().join(" "), "--members 3 --clients-max 2 --length-ms 900 --without 0,3");
        let plan = Plan::new(7, Mode::Full);
        let reduced = plan.clone().reduced(&reduction);
        assert!(reduced.length <= Duration::from_millis(900) && reduced.load.clients <= 2);
        assert!(reduced.faults.iter().all(|(at, _)| *at < Duration::from_millis(900)));
        assert!(Reduction::default().to_args().is_empty());
        assert_eq!(format!("{:?}", plan.clone().reduced(&Reduction::default())), format!("{plan:?}"));
    }
}
