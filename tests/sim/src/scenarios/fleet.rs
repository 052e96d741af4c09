//! Simulated machines that run autopilot.

use crate::cluster::{Cluster, address, autopilot};
use futures::FutureExt;
use quorate_core::{ClusterId, KeyRange, Op, Put, RangeRequest, Txn};
use quorate_node::Node;
use std::time::Duration;

/// Several times what forming a cluster or replacing a member takes.
pub const LONG: Duration = Duration::from_secs(15);
const STEP: Duration = Duration::from_millis(100);

/// Machines with identical options, under a supervisor that handles a removal as `quorate server` does.
pub struct Fleet {
    pub cluster: Cluster,
    /// The one cluster that may ever exist.
    pub cluster_id: Option<ClusterId>,
    acknowledged: Vec<String>,
}

impl Fleet {
    /// One machine for each letter, which is its zone. They are off, and DNS lists them all.
    pub fn new(zones: &str, size: usize, seed: u64) -> Self {
        let mut cluster = Cluster::new(zones.len(), super::config(), seed);
        for (machine, zone) in cluster.machines.iter_mut().zip(zones.chars()) {
            machine.options.autopilot = Some(autopilot(size));
            machine.options.zone = Some(zone.into());
        }
        let mut fleet = Self { cluster, cluster_id: None, acknowledged: Vec::new() };
        let all: Vec<_> = (0..zones.len()).collect();
        all.iter().for_each(|machine| fleet.cluster.set_address(*machine, address(*machine)));
        fleet.set_dns(&all, &all);
        fleet
    }

    /// Forms a cluster of the first three machines, which are all that DNS lists, and writes a key.
    pub fn formed(zones: &str) -> Self {
        let mut fleet = Self::new(zones, 3, 1);
        fleet.set_dns(&(0..zones.len()).collect::<Vec<_>>(), &[0, 1, 2]);
        fleet.boot(&[0, 1, 2]);
        fleet.wait_voters(&[0, 1, 2]);
        fleet.write();
        fleet
    }

    pub fn set_dns(&self, machines: &[usize], listed: &[usize]) {
        for machine in machines {
            self.cluster.network.set_dns(*machine, listed.iter().copied().map(address).collect());
        }
    }

    pub fn boot(&mut self, machines: &[usize]) {
        machines.iter().for_each(|machine| self.cluster.boot(*machine));
    }

    pub fn boot_stopped(&mut self, machines: &[usize]) {
        let stopped: Vec<_> = machines.iter().copied().filter(|it| !self.cluster.machines[*it].is_up()).collect();
        self.boot(&stopped);
    }

    pub fn nodes(&self) -> Vec<(usize, Node)> {
        self.cluster
            .handles
            .iter()
            .enumerate()
            .filter_map(|(machine, handle)| Some((machine, handle.node()?)))
            .collect()
    }

    pub fn run_for(&mut self, length: Duration) {
        let end = self.cluster.now + length;
        while self.cluster.now < end {
            self.cluster.run_for(STEP);
            self.supervise();
        }
    }

    /// Restarts removed members with an empty disk, and checks that no other member has stopped.
    pub fn supervise(&mut self) {
        for (index, node) in self.nodes() {
            assert_eq!(*self.cluster_id.get_or_insert(node.cluster_id()), node.cluster_id(), "a second cluster formed");
            if node.should_rejoin() {
                self.cluster.reset(index);
                self.cluster.boot(index);
            }
        }
        assert!(self.cluster.failures().iter().all(Option::is_none), "{:?}", self.cluster.failures());
    }

    pub fn leader(&self) -> Option<(usize, Node)> {
        self.nodes().into_iter().find(|(machine, node)| node.leads() && self.cluster.machines[*machine].has_leader())
    }

    /// The machines of the voters and of the learners. `None` for a member whose process is not running.
    pub fn membership(&self) -> Option<[Vec<Option<usize>>; 2]> {
        let members = self.leader()?.1.members(false).now_or_never()?.ok()?.body;
        let nodes = self.nodes();
        Some([false, true].map(|learners| {
            let machine = |id| nodes.iter().find(|(_, node)| node.member_id() == id).map(|(machine, _)| *machine);
            let mut machines: Vec<_> =
                members.iter().filter(|m| m.is_learner == learners).map(|m| machine(m.id)).collect();
            machines.sort();
            machines
        }))
    }

    #[track_caller]
    pub fn wait(&mut self, what: &str, done: impl Fn(&[Option<usize>], &[Option<usize>]) -> bool) {
        let deadline = self.cluster.now + LONG * 6;
        while !self.membership().is_some_and(|[voters, learners]| done(&voters, &learners)) {
            assert!(self.cluster.now < deadline, "timed out waiting for {what}: {:?}", self.membership());
            self.run_for(STEP);
        }
    }

    #[track_caller]
    pub fn wait_voters(&mut self, expected: &[usize]) {
        self.wait("the voters", |voters, _| voters.iter().copied().eq(expected.iter().copied().map(Some)));
    }

    /// Waits until every machine runs a member, and `size` of them vote.
    #[track_caller]
    pub fn wait_converged(&mut self, size: usize) {
        let machines = self.cluster.machines.len();
        self.wait("convergence", |voters, learners| {
            (voters.len(), learners.len()) == (size, machines - size)
                && voters.iter().chain(learners).all(Option::is_some)
        });
    }

    /// Writes a new key if there is a leader, and remembers it if that is acknowledged soon.
    pub fn write(&mut self) {
        let Some((leader, _)) = self.leader() else { return };
        let key = format!("{:?}", self.cluster.now);
        let put = Put { key: key.clone().into(), ..Put::default() };
        let mut result =
            self.cluster.spawn(leader, |node| async move { node.local().execute(Txn::of(Op::Put(put))).await });
        self.run_for(STEP * 3);
        if matches!(result.try_recv(), Ok(Ok(_))) {
            self.acknowledged.push(key);
        }
    }

    pub fn assert_no_write_lost(&mut self) {
        assert!(!self.acknowledged.is_empty());
        let everything = RangeRequest::new(KeyRange::From { start: vec![0].into() });
        let leader = self.leader().unwrap().0;
        let stored =
            self.cluster.call(leader, |node| async move { node.local().range(everything).await }).unwrap().body.kvs;
        for key in &self.acknowledged {
            assert!(stored.iter().any(|kv| kv.key == key.as_bytes()), "lost {key}");
        }
    }
}
