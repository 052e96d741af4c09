//! Simulated machines under the control of a script.

use crate::machine::{Machine, MachineHandles, ProcessKind};
use crate::network::{Link, Network};
use crate::random::Random;
use quorate_node::{Autopilot, Config, InitialClusterState, KEYSPACES_DIR, KeyspaceStatus, Node};
use quorate_wal::Disk;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

pub const DEAD_MEMBER_TIMEOUT: Duration = Duration::from_secs(6);
const TICK: Duration = Duration::from_millis(5);
/// Several ticks, so that a script can act while a message is in flight.
pub const LINK_DELAY_MS: u64 = 15;
/// In simulated time.
#[cfg(test)]
const TIMEOUT: Duration = Duration::from_secs(30);

pub struct Cluster {
    pub machines: Vec<Machine>,
    pub handles: MachineHandles,
    pub now: Duration,
    pub network: Network,
}

impl Cluster {
    /// Machines that are still off. With `RUST_LOG`, their logs are part of the test's output.
    pub fn new(size: usize, base: Config, seed: u64) -> Self {
        if cfg!(test)
            && let Ok(filter) = tracing_subscriber::EnvFilter::try_from_default_env()
        {
            // Fails only if an earlier cluster of this process has done it.
            let _ = tracing_subscriber::fmt().with_env_filter(filter).without_time().with_test_writer().try_init();
        }
        quorate_node::env::seed_thread(Some(seed));
        let link = Link::with_delay((LINK_DELAY_MS, LINK_DELAY_MS));
        let network = Network::new(size, &link, Random::new(seed));
        let handles: MachineHandles = Arc::new((0..size).map(|_| Arc::default()).collect());
        let peers: Vec<_> = (0..size).map(|index| (format!("m{index}"), format!("http://m{index}:2380"))).collect();
        let machines = peers.iter().enumerate().map(|(index, (name, url))| {
            let config = Config {
                name: name.clone(),
                data_dir: format!("/{name}").into(),
                listen_peer_urls: vec![url.clone()],
                initial_advertise_peer_urls: vec![url.clone()],
                initial_cluster: peers.clone(),
                ..base.clone()
            };
            Machine::new(
                index,
                network.clone(),
                handles.clone(),
                config,
                ProcessKind::Node,
                seed.wrapping_sub(1).wrapping_mul(100).wrapping_add(index as u64),
            )
        });
        Self { machines: machines.collect(), handles, now: Duration::ZERO, network }
    }

    pub fn boot(&mut self, member: usize) {
        self.machines[member].start(self.now);
    }

    #[cfg(test)]
    #[track_caller]
    pub fn run_until(&mut self, what: &str, mut done: impl FnMut(&mut Self) -> bool) {
        let deadline = self.now + TIMEOUT;
        while !done(self) {
            assert!(self.now < deadline, "timed out waiting for {what}; failures: {:?}", self.failures());
            self.tick();
        }
    }

    fn tick(&mut self) {
        crate::determinism::set_clock(self.now);
        for machine in &mut self.machines {
            tracing::error_span!("machine", index = machine.index).in_scope(|| machine.tick(self.now, TICK));
        }
        self.now += TICK;
    }

    pub fn run_for(&mut self, length: Duration) {
        let end = self.now + length;
        while self.now < end {
            self.tick();
        }
    }

    /// Why each member stopped, if it did.
    pub fn failures(&self) -> Vec<Option<String>> {
        self.handles.iter().map(|handle| handle.failure().or(handle.fatal())).collect()
    }

    /// Runs `job` on a member's runtime once its node has started.
    pub fn spawn<F>(&self, member: usize, job: impl FnOnce(Node) -> F + Send + 'static) -> oneshot::Receiver<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let sent =
            self.handles[member].send(Box::new(|node| Box::pin(async move { drop(sender.send(job(node).await)) })));
        assert!(sent, "m{member} is down; failures: {:?}", self.failures());
        receiver
    }

    /// Cuts the links between `side` and the rest. An empty side heals the network.
    pub fn partition(&self, side: &[usize]) {
        let machines = 0..self.machines.len();
        for (from, to) in machines.clone().flat_map(|from| machines.clone().map(move |to| (from, to))) {
            self.network.set_link(from, to, |link| link.blocked = side.contains(&from) != side.contains(&to));
        }
    }

    /// Applies from the machine's next start.
    pub fn set_address(&mut self, machine: usize, address: SocketAddr) {
        let config = self.machines[machine].config_mut();
        config.listen_peer_urls = vec![format!("http://{address}")];
        config.initial_advertise_peer_urls = config.listen_peer_urls.clone();
    }

    /// Leaves a member off, with nothing but its trash, and ready to join.
    pub fn reset(&mut self, index: usize) {
        let machine = &mut self.machines[index];
        machine.kill();
        let trash = machine.data_dir().join("trash");
        for file in machine.disk.files().iter().filter(|file| !file.starts_with(&trash)) {
            machine.disk.remove(file).and_then(|()| machine.disk.sync_dir(file.parent().unwrap())).unwrap();
        }
        machine.config_mut().initial_cluster_state = InitialClusterState::Existing;
    }
}

pub fn address(machine: usize) -> SocketAddr {
    ([10, 0, 0, machine as u8 + 1], 2380).into()
}

pub fn autopilot(cluster_size: usize) -> Autopilot {
    let mut autopilot = Autopilot::new(["http://peers:2380"]);
    autopilot.cluster_size = cluster_size;
    autopilot.join_token = Some("token".into());
    autopilot.dead_member_timeout = DEAD_MEMBER_TIMEOUT;
    autopilot
}

/// The files of a machine's replicas, relative to their directory.
pub fn replica_files(machine: &Machine) -> BTreeSet<String> {
    let dir = format!("/m{}/{KEYSPACES_DIR}/", machine.index);
    machine.disk.files().iter().filter_map(|file| Some(file.to_str()?.strip_prefix(&dir)?.to_owned())).collect()
}

/// Checks that a member runs exactly its replicas of these named keyspaces, and has the files of no others.
pub fn check_local_replicas(machine: &Machine, node: &Node, statuses: &[KeyspaceStatus]) -> Result<(), String> {
    let replicas = node.local_replicas();
    let mut running: Vec<_> = replicas.iter().map(|(_, replica)| replica.keyspace_name()).collect();
    running.sort_unstable();
    let is_here =
        |status: &&KeyspaceStatus| status.replicas.iter().any(|replica| replica.member_id == node.member_id().get());
    let listed: Vec<_> = statuses.iter().filter(is_here).map(|status| status.name.as_str()).collect();
    if running != listed {
        return Err(format!("m{} runs {running:?} instead of {listed:?}", machine.index));
    }
    let expected: BTreeSet<_> =
        replicas.iter().flat_map(|(id, _)| [format!("{id}.replica"), format!("{id}/engine.redb")]).collect();
    let mut files = replica_files(machine);
    // An engine that came out of the trash has brought its entry along.
    files.retain(|file| !replicas.iter().any(|(id, _)| *file == format!("{id}/ENTRY")));
    if files != expected {
        return Err(format!("m{} has the files {files:?} instead of {expected:?}", machine.index));
    }
    Ok(())
}
