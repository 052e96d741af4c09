//! The steps that scripts share.

use crate::cluster::Cluster;
use quorate_core::{Op, Put, Txn};
use quorate_node::{Config, Node};

impl Cluster {
    /// Starts `size` voters and waits until they are ready.
    pub fn start(size: usize, base: Config) -> Self {
        Self::new(size, base, 1).started()
    }

    /// For tests that depend on the size of what [`fill`](Self::fill) writes.
    pub fn start_uncompressed(size: usize, base: Config) -> Self {
        let mut cluster = Self::new(size, base, 1);
        cluster.machines.iter_mut().for_each(|machine| machine.options.disable_compression = true);
        cluster.started()
    }

    fn started(mut self) -> Self {
        let members = 0..self.machines.len();
        members.clone().for_each(|member| self.boot(member));
        members.for_each(|member| self.wait_ready(member));
        self
    }

    pub fn wait_ready(&mut self, member: usize) {
        self.call(member, |node| async move { node.wait_ready().await }).unwrap();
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
            self.call(member, |node| async move { node.local().execute(Txn::of(Op::Put(put))).await }).unwrap();
        }
    }

    pub fn revision(&self, member: usize) -> i64 {
        self.handles[member].node().map_or(0, |node| node.local().header().revision.get())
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
