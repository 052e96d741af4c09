//! Waits until every named keyspace is healthy, identical on its replicas, and stored nowhere else.

use super::is_allowed;
use crate::cluster::check_local_replicas;
use crate::scenarios::fleet::Fleet;
use quorate_core::Revision;
use quorate_node::{DEFAULT_KEYSPACE, KeyspaceStatus, Node};
use std::time::Duration;

/// In simulated time.
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL: Duration = Duration::from_millis(500);

fn require(holds: bool, problem: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(problem()) }
}

impl Fleet {
    /// Runs until `check` succeeds. Panics with its last error after a timeout.
    #[track_caller]
    pub fn eventually<T>(&mut self, mut check: impl FnMut(&mut Self) -> Result<T, String>) -> T {
        let deadline = self.cluster.now + TIMEOUT;
        loop {
            match check(self) {
                Ok(value) => return value,
                Err(problem) => assert!(self.cluster.now < deadline, "timed out: {problem}"),
            }
            self.run_for(POLL);
        }
    }

    /// The named keyspaces, as the leader of the default keyspace sees them.
    pub fn statuses(&mut self) -> Result<Vec<KeyspaceStatus>, String> {
        let (leader, _) = self.leader().ok_or("the default keyspace has no leader")?;
        let statuses = self.cluster.call(leader, |node| async move { node.keyspaces().await });
        Ok(statuses.map_err(|error| error.to_string())?.split_off(1))
    }

    /// Waits until `size` members vote, and every machine that is up runs a member that responds to the leader.
    #[track_caller]
    pub fn wait_formed(&mut self, size: usize) {
        let machines = self.cluster.machines.iter().filter(|machine| machine.is_up()).count();
        self.wait("all members", |voters, learners| (voters.len(), learners.len()) == (size, machines - size));
        self.eventually(|fleet| {
            let leader = fleet.wait_leader();
            let status = fleet.cluster.call(leader, |node| async move { node.keyspace_status(DEFAULT_KEYSPACE).await });
            require(status.as_ref().is_ok_and(|status| status.state == "healthy"), || format!("{status:?}"))
        });
        // A member responds to its peers before its start has returned.
        self.cluster.run_until("every start", |cluster| {
            cluster.handles.iter().filter(|handle| handle.node().is_some()).count() == machines
        });
    }

    /// The machines that serve a keyspace, each with a handle to it.
    pub fn serving(&self, name: &str) -> Vec<(usize, Node)> {
        let open = |(machine, node): (usize, Node)| Some((machine, node.in_keyspace(name).ok()?));
        self.nodes().into_iter().filter_map(open).filter(|(_, replica)| !replica.status().is_learner).collect()
    }

    #[track_caller]
    pub fn wait_healthy(&mut self) -> Vec<KeyspaceStatus> {
        self.eventually(Self::check_healthy)
    }

    pub fn check_healthy(&mut self) -> Result<Vec<KeyspaceStatus>, String> {
        let statuses = self.statuses()?;
        statuses.iter().try_for_each(|status| self.check_replicas(status))?;
        for (machine, node) in self.nodes() {
            check_local_replicas(&self.cluster.machines[machine], &node, &statuses)?;
        }
        Ok(statuses)
    }

    /// Checks that the voters have the same default keyspace, and that the learners have none of it.
    pub fn check_default_keyspace(&mut self) -> Result<(), String> {
        let [_, learners] = self.membership().ok_or("the default keyspace has no leader")?;
        for (machine, node) in self.nodes() {
            let status = node.status();
            let is_catalog_only = node.is_catalog_only();
            let is_learner = learners.contains(&Some(machine));
            require(is_learner == is_catalog_only, || format!("m{machine} is changing its role: {status:?}"))?;
            let is_empty = status.revision == Revision::INITIAL && status.keys == 0 && node.local().lease_count() == 0;
            assert!(!is_catalog_only || is_empty, "catalog-only m{machine} has data: {status:?}");
        }
        self.check_hashes(DEFAULT_KEYSPACE)
    }

    fn check_replicas(&mut self, status: &KeyspaceStatus) -> Result<(), String> {
        let name = &status.name;
        let settings = status.settings.as_ref().unwrap();
        let serving = self.serving(name);
        let is_placed = serving.len() == settings.replicas() as usize
            && serving.iter().all(|(machine, _)| is_allowed(settings, &self.cluster.machines[*machine]));
        let machines: Vec<_> = serving.iter().map(|(machine, _)| *machine).collect();
        require(status.state == "healthy" && is_placed, || format!("served by {machines:?}: {status:?}"))?;
        self.check_hashes(name)
    }

    fn check_hashes(&mut self, name: &str) -> Result<(), String> {
        let mut machines = Vec::new();
        let mut hashes = Vec::new();
        for (machine, replica) in self.serving(name) {
            machines.push(machine);
            let hash = self.cluster.call(machine, |_| async move { replica.hash_kv(Revision::new(0)).await });
            hashes.push(hash.map_err(|error| format!("cannot hash {name} on m{machine}: {error}"))?.body);
        }
        require(hashes.iter().all(|hash| *hash == hashes[0]), || format!("{name} on {machines:?}: {hashes:?}"))
    }
}
