//! Simulated machines under the control of a test script.

use crate::machine::{Machine, MachineHandles, ProcessKind};
use crate::network::{Link, Network};
use crate::random::Random;
use quorate_core::Put;
use quorate_node::{Config, Node};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

const TICK: Duration = Duration::from_millis(5);
/// Several ticks, so that a script can act while a message is in flight.
pub const LINK_DELAY_MS: u64 = 15;
/// In simulated time.
const TIMEOUT: Duration = Duration::from_secs(30);

pub struct Cluster {
    pub machines: Vec<Machine>,
    pub handles: MachineHandles,
    pub now: Duration,
    pub network: Network,
}

impl Cluster {
    /// Starts `size` voters and waits until they are ready.
    pub fn start(size: usize, base: Config) -> Self {
        let mut cluster = Self::new(size, base, 1);
        (0..size).for_each(|member| cluster.boot(member));
        (0..size).for_each(|member| cluster.wait_ready(member));
        cluster
    }

    /// Machines that are still off. With `RUST_LOG`, their logs are part of the test's output.
    pub fn new(size: usize, base: Config, seed: u64) -> Self {
        if let Ok(filter) = tracing_subscriber::EnvFilter::try_from_default_env() {
            // Fails only if an earlier cluster of this process has done it.
            let _ = tracing_subscriber::fmt().with_env_filter(filter).without_time().with_test_writer().try_init();
        }
        quorate_node::env::seed_thread(Some(seed));
        let link = Link { blocked: false, delay_ms: (LINK_DELAY_MS, LINK_DELAY_MS), loss: 0 };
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
                (seed - 1) * 100 + index as u64,
            )
        });
        Self { machines: machines.collect(), handles, now: Duration::ZERO, network }
    }

    pub fn boot(&mut self, member: usize) {
        self.machines[member].start(self.now);
    }

    pub fn wait_ready(&mut self, member: usize) {
        self.call(member, |node| async move { node.wait_ready().await }).unwrap();
    }

    #[track_caller]
    pub fn run_until(&mut self, what: &str, mut done: impl FnMut(&mut Self) -> bool) {
        let deadline = self.now + TIMEOUT;
        while !done(self) {
            assert!(self.now < deadline, "timed out waiting for {what}; failures: {:?}", self.failures());
            crate::determinism::set_clock(self.now);
            for machine in &mut self.machines {
                tracing::error_span!("machine", index = machine.index).in_scope(|| machine.tick(self.now, TICK));
            }
            self.now += TICK;
        }
    }

    pub fn run_for(&mut self, length: Duration) {
        let end = self.now + length;
        self.run_until("time to pass", |cluster| cluster.now >= end);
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

    /// Like [`spawn`](Self::spawn), and runs the cluster until the job returns.
    #[track_caller]
    pub fn call<F>(&mut self, member: usize, job: impl FnOnce(Node) -> F + Send + 'static) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let mut output = self.spawn(member, job);
        self.run_until("a response", |_| !output.is_empty());
        output.try_recv().unwrap()
    }

    /// Writes `count` keys, one log entry each.
    pub fn fill(&mut self, member: usize, count: usize, value_bytes: usize) {
        for key in 0..count {
            let put = Put { key: key.to_string().into(), value: vec![7; value_bytes].into(), ..Put::default() };
            self.call(member, |node| async move { node.put(put).await }).unwrap();
        }
    }

    pub fn revision(&self, member: usize) -> i64 {
        self.handles[member].node().map_or(0, |node| node.header().revision.get())
    }

    pub fn leader(&mut self) -> usize {
        (0..self.machines.len()).find(|member| self.call(*member, |node| async move { node.leads() })).unwrap()
    }

    /// Blocks or unblocks a member's links. Messages in flight are lost.
    pub fn set_isolated(&self, member: usize, isolated: bool) {
        for other in 0..self.machines.len() {
            self.network.reset(member, other);
            self.network.set_link(member, other, |link| link.blocked = isolated);
            self.network.set_link(other, member, |link| link.blocked = isolated);
        }
    }
}
