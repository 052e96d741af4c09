//! A [`ProcessCluster`] with a gRPC client, and with disks, clocks, cgroups and links that a test can make fail.

mod spec;
mod waits;

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_testkit::relay::{Delay, Relay};
use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_testkit::{Member, ProcessCluster, STABLE_LEADER, Server, Signal};
use tempfile::TempDir;

pub use self::spec::ClusterSpec;
use crate::client::Client;
use crate::clock::Clock;
use crate::disk::Disk;
use crate::dns::{self, NameServer};
use crate::memory::MemoryGroup;
use crate::network::{Namespaces, Network, NetworkKind};
use crate::pki;
use crate::tools::{scratch_dir, skip};

/// What one member runs on.
#[derive(Debug)]
struct Machine {
    /// The addresses for [`ClusterSpec::keyspace_listeners`], in the same order.
    keyspace_addresses: Vec<String>,
    /// The members in its `--initial-cluster`.
    initial_members: Vec<usize>,
    /// Whether those have already formed a cluster.
    joins: bool,
    disk: Option<Disk>,
    clock: Option<Clock>,
    memory: Option<MemoryGroup>,
    _relay: Option<Relay>,
    name_server: Option<NameServer>,
    /// Overrides the cluster's server binary.
    server: Option<Server>,
}

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    server: Server,
    spec: ClusterSpec,
    machines: Vec<Machine>,
    // Declared after the machines, whose disks are mounted in its directory.
    processes: ProcessCluster,
    peer_delay: Delay,
    /// The file that members see as `/etc/resolv.conf`, if not the machine's.
    resolv_conf: Option<PathBuf>,
    // Declared last, so that it is dropped after the processes.
    network: Network,
}

impl Cluster {
    /// Starts a cluster and waits for a leader. Reports a skip and returns `None` if this machine cannot run it.
    ///
    /// # Panics
    /// When the cluster fails to start.
    pub async fn start(spec: ClusterSpec) -> Option<Cluster> {
        Cluster::start_on(spec, |_, _| ()).await
    }

    /// Like [`start`](Self::start), but bootstraps with the flags that `discovery_flags` builds from the peer and
    /// client URLs.
    ///
    /// # Panics
    /// When the cluster fails to start.
    pub async fn start_with_discovery(
        spec: ClusterSpec,
        discovery_flags: impl FnOnce(&[String], &[String]) -> Vec<String>,
    ) -> Option<Cluster> {
        Cluster::start_server_with_discovery(Server::find().expect("a server binary"), spec, discovery_flags).await
    }

    /// Like [`start_with_discovery`](Self::start_with_discovery), with the given server binary.
    ///
    /// # Panics
    /// When the cluster fails to start.
    pub async fn start_server_with_discovery(
        server: Server,
        spec: ClusterSpec,
        discovery_flags: impl FnOnce(&[String], &[String]) -> Vec<String>,
    ) -> Option<Cluster> {
        let mut cluster = Cluster::prepare_with(server, spec)?;
        let peers: Vec<String> = (0..cluster.len()).map(|member| cluster.peer_url(member)).collect();
        cluster.spec.discovery_flags = discovery_flags(&peers, &cluster.endpoints());
        Some(cluster.launch().await)
    }

    /// Like [`start`](Self::start), but first lets `configure` adjust the spec to the cluster's directory and peer
    /// URLs.
    ///
    /// # Panics
    /// When the cluster fails to start.
    pub async fn start_configured(
        spec: ClusterSpec,
        configure: impl FnOnce(&mut ClusterSpec, &Path, &[String]),
    ) -> Option<Cluster> {
        let mut cluster = Cluster::prepare(spec)?;
        let peers: Vec<String> = (0..cluster.len()).map(|member| cluster.peer_url(member)).collect();
        let dir = cluster.dir().to_owned();
        configure(&mut cluster.spec, &dir, &peers);
        Some(cluster.launch().await)
    }

    /// Like [`start`](Self::start), but first calls `prepare` for each member to populate its data directory.
    ///
    /// # Panics
    /// When the cluster fails to start.
    pub async fn start_on(spec: ClusterSpec, prepare: impl Fn(&Cluster, usize)) -> Option<Cluster> {
        let cluster = Cluster::prepare(spec)?;
        (0..cluster.len()).for_each(|member| prepare(&cluster, member));
        Some(cluster.launch().await)
    }

    /// Like [`start`](Self::start), with the given server binary.
    ///
    /// # Panics
    /// When the cluster fails to start.
    pub async fn start_with(server: Server, spec: ClusterSpec) -> Option<Cluster> {
        Some(Cluster::prepare_with(server, spec)?.launch().await)
    }

    /// Like [`start_on`](Self::start_on), with the given server binary.
    ///
    /// # Panics
    /// When the cluster fails to start.
    pub async fn start_with_on(
        server: Server,
        spec: ClusterSpec,
        prepare: impl Fn(&Cluster, usize),
    ) -> Option<Cluster> {
        let cluster = Cluster::prepare_with(server, spec)?;
        (0..cluster.len()).for_each(|member| prepare(&cluster, member));
        Some(cluster.launch().await)
    }

    /// Allocates directories and addresses without starting any process.
    fn prepare(spec: ClusterSpec) -> Option<Cluster> {
        Cluster::prepare_with(Server::find().expect("a server binary"), spec)
    }

    fn prepare_with(server: Server, spec: ClusterSpec) -> Option<Cluster> {
        if spec.network == NetworkKind::Namespaces
            && let Err(error) = Namespaces::permitted()
        {
            skip(&format!("network namespaces (root, Debian iproute2): {error:#}"));
            return None;
        }
        let dir = scratch_dir().expect("a directory");
        if spec.disk_mib.is_some()
            && let Err(error) = Disk::permitted(dir.path())
        {
            skip(&format!("loop mounts of ext4 (root, Debian e2fsprogs, python3): {error:#}"));
            return None;
        }
        if spec.clocks && Clock::library().is_none() {
            skip("libfaketime (Debian faketime)");
            return None;
        }
        if spec.memory_mib.is_some()
            && let Err(error) = MemoryGroup::permitted()
        {
            skip(&format!("cgroups with a memory limit (root): {error:#}"));
            return None;
        }
        Some(Cluster::create(server, spec, dir).expect("a cluster"))
    }

    async fn launch(mut self) -> Cluster {
        for member in 0..self.len() {
            self.spawn(member, &[]).expect("a member starts");
        }
        if self.spec.auth_enabled {
            self.wait_healthy().await;
        } else {
            let leader = self.wait_leader().await;
            self.wait_member_serving(leader).await;
            self.wait_cluster_version(leader).await;
            self.wait_serving().await;
        }
        self
    }

    fn create(server: Server, spec: ClusterSpec, dir: TempDir) -> Result<Cluster> {
        let network = Network::new(spec.network)?;
        let peer_delay = Delay::default();
        peer_delay.set(spec.peer_delay.unwrap_or_default());
        let founders = 0..spec.nodes;
        let processes = ProcessCluster::new(dir);
        let mut cluster =
            Cluster { server, spec, machines: Vec::new(), processes, peer_delay, resolv_conf: None, network };
        for _ in founders.clone() {
            cluster.add_machine(founders.clone().collect(), false)?;
        }
        Ok(cluster)
    }

    fn add_machine(&mut self, initial_members: Vec<usize>, joins: bool) -> Result<()> {
        let index = self.len();
        let (client, peer) = self.network.add(index)?;
        let mut member = Member::at(self.dir(), &format!("m{index}"), self.spec.url(&client), self.spec.url(&peer));
        let disk = self.spec.disk_mib.map(|mib| Disk::new(&member.data_dir, mib)).transpose()?;
        if disk.is_some() {
            // A new file system contains `lost+found`, so etcd would reject its root as a data directory.
            member.data_dir.push("data");
        }
        let clock = self.spec.clocks.then(|| Clock::new(&self.dir().join(format!("m{index}.clock")))).transpose()?;
        let memory = self.spec.memory_mib.map(MemoryGroup::new).transpose()?;
        let relay =
            self.spec.peer_delay.map(|_| self.network.relay(index, &peer, self.peer_delay.clone())).transpose()?;
        member.relay_target = relay.as_ref().map(|relay| relay.target().to_owned());
        let name_server = self.spec.peer_names.then(|| self.links().start_name_server(index)).transpose()?;
        if let Some((host, port)) = peer.rsplit_once(':').filter(|_| self.spec.peer_names) {
            member.peer.address = format!("{}:{port}", dns::name_of(host));
        }
        self.processes.add(member);
        self.machines.push(Machine {
            keyspace_addresses: self.network.extra_addresses(index, self.spec.keyspace_listeners.len()),
            initial_members,
            joins,
            disk,
            clock,
            memory,
            _relay: relay,
            name_server,
            server: None,
        });
        Ok(())
    }

    /// Whether the members run Quorate, not etcd.
    pub fn is_quorate(&self) -> bool {
        self.server.is_quorate()
    }

    /// The URL at which a member serves only `keyspace`.
    ///
    /// # Panics
    /// Unless the keyspace is in [`ClusterSpec::keyspace_listeners`].
    pub fn keyspace_endpoint(&self, member: usize, keyspace: &str) -> String {
        let index = self.spec.keyspace_listeners.iter().position(|name| name == keyspace).expect("a listener");
        self.spec.url(&self.machines[member].keyspace_addresses[index]).to_string()
    }

    /// The zone of a member, if members have zones.
    pub fn zone(&self, member: usize) -> Option<&str> {
        self.spec.zones.iter().cycle().nth(member).map(String::as_str)
    }

    /// A client of one member for requests that should get a response.
    pub fn client(&self, member: usize) -> Client {
        Client::new(&self.endpoint(member), WAIT_TIMEOUT)
    }

    /// The links between the members.
    ///
    /// # Panics
    /// Unless the cluster was started in namespaces.
    pub fn links(&self) -> &Namespaces {
        self.network.namespaces()
    }

    /// Wraps `command` to run in a member's network.
    pub fn inside(&self, member: usize, command: Command) -> Command {
        self.network.inside(member, command)
    }

    /// Sets the one-way delay of all links between members.
    ///
    /// # Panics
    /// Unless the cluster was started [`with_peer_delay`](ClusterSpec::with_peer_delay).
    pub fn set_peer_delay(&self, delay: Duration) {
        assert!(self.spec.peer_delay.is_some(), "a test that delays links needs `with_peer_delay`");
        self.peer_delay.set(delay);
    }

    /// Sets the one-way delay of one member's links, and removes that of the others. Call it once.
    ///
    /// # Panics
    /// Unless the cluster was started in namespaces and [`with_peer_delay`](ClusterSpec::with_peer_delay).
    pub fn move_away(&self, member: usize, delay: Duration) {
        self.peer_delay.limit_to(self.links().address(member).parse().expect("an IP address"));
        self.set_peer_delay(delay);
    }

    /// Closes the relayed connections between members, and holds each new one up for `set_up`.
    pub fn reconnect_peers(&self, set_up: Duration) {
        self.peer_delay.reconnect(set_up);
    }

    /// The name server that a member asks.
    ///
    /// # Panics
    /// Without [`ClusterSpec::peer_names`].
    pub fn name_server(&self, member: usize) -> &NameServer {
        self.machines[member].name_server.as_ref().expect("the test needs `peer_names`")
    }

    /// Sets the content of `/etc/resolv.conf` for the members that start after the first call. Needs root.
    ///
    /// # Panics
    /// When the file cannot be written.
    pub fn set_resolv_conf(&mut self, text: &str) {
        let path = self.dir().join("resolv.conf");
        std::fs::write(self.resolv_conf.insert(path), text).expect("a file");
    }

    /// Restores the delay that the cluster was started with.
    pub fn reset_peer_delay(&self) {
        self.set_peer_delay(self.spec.peer_delay.unwrap_or_default());
    }

    /// The flags that identify a member: name, data directory, cluster and, for Quorate, storage engine.
    pub fn identity_flags(&self, member: usize) -> Vec<String> {
        let mut flags = self.member(member).identity_flags();
        flags.push("--initial-cluster-token=test".to_owned());
        if self.spec.discovery_flags.is_empty() {
            flags.push(self.initial_cluster_flag(self.machines[member].initial_members.clone()));
        }
        flags.extend(self.spec.discovery_flags.iter().cloned());
        if self.server.is_quorate() {
            flags.push(format!("--storage-engine={}", self.spec.engines.of(member)));
        }
        flags
    }

    fn spawn(&mut self, member: usize, extra_flags: &[&str]) -> Result<()> {
        let Machine { joins, server, clock, memory, .. } = &self.machines[member];
        let mut command = server.as_ref().unwrap_or(&self.server).command();
        command
            .args(self.identity_flags(member))
            .args(self.member(member).serving_flags())
            .args(["--initial-cluster-state", if *joins { "existing" } else { "new" }])
            .args(self.spec.has_stable_leader.then_some(STABLE_LEADER))
            .args(&self.spec.flags)
            .args(extra_flags);
        if self.spec.has_separate_wal {
            command.arg("--wal-dir").arg(self.dir().join(format!("m{member}-wal")));
        }
        if self.spec.tls {
            let (host, _) = self.member(member).client.address.rsplit_once(':').context("an address has a port")?;
            command.args(pki::member_flags(self.dir(), &format!("m{member}"), host));
        }
        if self.server.is_quorate() {
            command.args(&self.spec.quorate_flags).args(self.zone(member).map(|zone| format!("--zone={zone}")));
            let listener = |name: &String| format!("{name}={}", self.keyspace_endpoint(member, name));
            let listeners: Vec<String> = self.spec.keyspace_listeners.iter().map(listener).collect();
            if !listeners.is_empty() {
                command.args(["--listen-keyspace-urls", &listeners.join(",")]);
            }
            if self.spec.network == NetworkKind::Namespaces && !self.spec.tls && self.server.knows("--insecure") {
                // Plaintext on non-loopback addresses requires this flag.
                command.arg("--insecure");
            }
        }
        if let Some(clock) = clock {
            clock.apply(&mut command);
        }
        if let Some(path) = &self.resolv_conf {
            command = dns::with_resolv_conf(path, &command);
        }
        let mut command = self.network.inside(member, command);
        if let Some(memory) = memory {
            MemoryGroup::exclude(self.server.binary())?;
            command = memory.inside(&command);
        }
        self.processes.run(member, command)
    }

    /// Kills all members, then restarts them.
    ///
    /// # Panics
    /// When a member is not running or fails to start.
    pub fn crash_all(&mut self) {
        (0..self.len()).for_each(|member| self.kill9(member));
        (0..self.len()).for_each(|member| self.restart(member));
    }

    /// Cuts a member's power, which discards its unsynced writes and kills its process.
    ///
    /// # Panics
    /// When the member has no dedicated disk or the cut fails.
    pub fn cut_power(&mut self, member: usize) {
        self.disk(member).cut().expect("a power cut");
        self.kill_if_running(member);
    }

    /// Remounts a member's disk after a power cut. Call [`restart`](Self::restart) to start the process.
    ///
    /// # Panics
    /// When the member has no dedicated disk or the mount fails.
    pub fn restore_power(&mut self, member: usize) {
        self.disk(member).restore().expect("the disk is mounted again");
    }

    /// Syncs everything on a member's disk.
    ///
    /// # Panics
    /// Without [`ClusterSpec::on_disks`].
    pub fn sync_disk(&self, member: usize) {
        self.disk(member).sync().expect("sync the disk");
    }

    /// Fills a member's disk completely.
    ///
    /// # Panics
    /// Without [`ClusterSpec::on_disks`].
    pub fn fill_disk(&self, member: usize) {
        self.disk(member).fill().expect("a full disk");
    }

    /// As [`fill_disk`](Self::fill_disk), but leaves `free_bytes`.
    ///
    /// # Panics
    /// Without [`ClusterSpec::on_disks`].
    pub fn fill_disk_leaving(&self, member: usize, free_bytes: u64) {
        self.disk(member).fill_leaving(free_bytes).expect("a nearly full disk");
    }

    /// Undoes [`fill_disk`](Self::fill_disk).
    ///
    /// # Panics
    /// When the member has no dedicated disk or the disk was not filled.
    pub fn free_disk_space(&self, member: usize) {
        self.disk(member).free_disk_space().expect("free disk space");
    }

    /// A member's dedicated disk.
    ///
    /// # Panics
    /// Without [`ClusterSpec::on_disks`].
    pub fn disk(&self, member: usize) -> &Disk {
        self.machines[member].disk.as_ref().expect("the test needs `on_disks`")
    }

    /// Sets a member's wall clock. See [`Clock::set`] for the format.
    ///
    /// # Panics
    /// Without [`ClusterSpec::with_clocks`].
    pub fn set_clock(&self, member: usize, to: &str) {
        let clock = self.machines[member].clock.as_ref().expect("the test needs `with_clocks`");
        clock.set(to).expect("set the clock");
    }

    /// A member's memory cgroup.
    ///
    /// # Panics
    /// Without [`ClusterSpec::with_memory_limit`].
    pub fn memory(&self, member: usize) -> &MemoryGroup {
        self.machines[member].memory.as_ref().expect("the test needs `with_memory_limit`")
    }

    /// Sends SIGTERM to a member and waits for it to exit.
    ///
    /// # Panics
    /// When the member is not running or does not exit in time.
    pub async fn terminate(&mut self, member: usize) -> ExitStatus {
        self.process(member).signal(Signal::TERM);
        self.wait_exit(member).await
    }

    /// Starts a stopped member on its existing data.
    ///
    /// # Panics
    /// When the member is still running or cannot be started.
    pub fn restart(&mut self, member: usize) {
        self.restart_with(member, &[]);
    }

    /// Like [`restart`](Self::restart), with extra flags for this start only.
    ///
    /// # Panics
    /// When the member is still running or cannot be started.
    pub fn restart_with(&mut self, member: usize, flags: &[&str]) {
        self.spawn(member, flags).expect("a member starts");
    }

    /// Deletes a stopped member's data and configures it to join `others` as a new member at the same addresses.
    ///
    /// # Panics
    /// When the member is still running.
    pub fn rejoin(&mut self, member: usize, others: &[usize]) {
        assert!(!self.is_running(member), "m{member} is still running");
        // The directory does not exist if the member never started.
        let _ = std::fs::remove_dir_all(self.data_dir(member));
        self.machines[member].initial_members = [others, &[member]].concat();
        self.machines[member].joins = true;
    }

    /// Sets the binary that a member runs from its next start.
    pub fn set_server(&mut self, member: usize, server: Server) {
        self.machines[member].server = Some(server);
    }

    /// Allocates a new member and returns its index. Add it through the membership API, then start it with
    /// [`restart`](Self::restart).
    ///
    /// # Panics
    /// When no port or namespace is available.
    pub fn prepare_member(&mut self) -> usize {
        self.prepare_to_join(&|_| true)
    }

    /// Like [`prepare_member`](Self::prepare_member), for a cluster that no longer includes `removed`.
    ///
    /// # Panics
    /// When no port or namespace is available.
    pub fn prepare_replacement(&mut self, removed: usize) -> usize {
        self.prepare_to_join(&|member| member != removed)
    }

    /// Like [`prepare_member`](Self::prepare_member), for a cluster in which only `survivor` remains.
    ///
    /// # Panics
    /// When no port or namespace is available.
    pub fn prepare_to_join_survivor(&mut self, survivor: usize) -> usize {
        self.prepare_to_join(&|member| member == survivor)
    }

    fn prepare_to_join(&mut self, is_member: &dyn Fn(usize) -> bool) -> usize {
        let index = self.len();
        let others = (0..index).filter(|&other| is_member(other));
        self.add_machine(others.chain([index]).collect(), true).expect("an address and a disk");
        index
    }
}

impl Deref for Cluster {
    type Target = ProcessCluster;

    fn deref(&self) -> &ProcessCluster {
        &self.processes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut ProcessCluster {
        &mut self.processes
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Disks and cgroups can be removed only once their processes have ended.
        (0..self.len()).for_each(|member| self.kill_if_running(member));
    }
}
