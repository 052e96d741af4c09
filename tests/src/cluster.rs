//! A cluster of real server processes on this machine.
//!
//! Dropping the cluster kills the processes and removes their data. If the test failed, it keeps the data and prints
//! the tail of each log.

use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_proto::etcdserverpb::{DowngradeRequest, MemberListRequest};
use quorate_testkit::relay::{Delay, Relay};
use quorate_testkit::{Process, Server, Signal, log_tail, read_log};
use tempfile::TempDir;

use crate::client::Client;
use crate::clock::Clock;
use crate::disk::{DISK_MIB, Disk};
use crate::engines::Engines;
use crate::http;
use crate::memory::MemoryGroup;
use crate::network::{Namespaces, Network, NetworkKind};
use crate::pki;
use crate::poll::eventually;
use crate::replicas;
use crate::tools::{scratch_dir, skip};

/// How long a test waits for a running cluster to react.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// How long to wait for a member to start or catch up, or for an election. This depends on the machine's load.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The configuration of a test cluster.
#[derive(Clone, Debug)]
pub struct ClusterSpec {
    /// The number of members.
    pub nodes: usize,
    /// Storage engines. Quorate only.
    pub engines: Engines,
    /// Extra flags for every member.
    pub flags: Vec<String>,
    /// Extra flags that are passed only to Quorate.
    pub quorate_flags: Vec<String>,
    /// Discovery flags. If empty, members bootstrap with `--initial-cluster`.
    pub discovery_flags: Vec<String>,
    /// The network that members listen on.
    pub network: NetworkKind,
    /// Whether all ports require mutual TLS, with the certificates of [`pki`].
    pub tls: bool,
    /// Whether auth is enabled from the start, so that readiness must be checked through `/health`.
    pub auth_enabled: bool,
    /// The size of each member's dedicated disk, which supports power cuts and filling. `None` uses a plain directory.
    pub disk_mib: Option<u32>,
    /// Whether each member has an adjustable wall clock.
    pub clocks: bool,
    /// The cgroup memory limit of each member, including page cache. The kernel kills a member that exceeds it.
    pub memory_mib: Option<u32>,
    /// The initial one-way delay between members. `None` connects them directly, without relays.
    pub peer_delay: Option<Duration>,
    /// The zones that members get in rotation. Quorate only.
    pub zones: Vec<String>,
    /// The keyspaces that have their own client port on every member. Quorate only.
    pub keyspace_listeners: Vec<String>,
}

impl ClusterSpec {
    /// `nodes` members on loopback, with both engines among them.
    pub fn new(nodes: usize) -> ClusterSpec {
        ClusterSpec {
            nodes,
            engines: Engines::Mixed,
            flags: Vec::new(),
            quorate_flags: Vec::new(),
            discovery_flags: Vec::new(),
            network: NetworkKind::Loopback,
            tls: false,
            auth_enabled: false,
            disk_mib: None,
            clocks: false,
            memory_mib: None,
            peer_delay: None,
            zones: Vec::new(),
            keyspace_listeners: Vec::new(),
        }
    }

    fn url(&self, address: &str) -> String {
        format!("{}://{address}", if self.tls { "https" } else { "http" })
    }

    /// Adds a one-way `delay` between members, which [`Cluster::set_peer_delay`] can change.
    pub fn with_peer_delay(mut self, delay: Duration) -> ClusterSpec {
        self.peer_delay = Some(delay);
        self
    }

    /// Gives each member an adjustable wall clock.
    pub fn with_clocks(mut self) -> ClusterSpec {
        self.clocks = true;
        self
    }

    /// Limits each member to `mib` MiB of memory.
    pub fn with_memory_limit(mut self, mib: u32) -> ClusterSpec {
        self.memory_mib = Some(mib);
        self
    }

    /// Declares that the initial data has auth enabled.
    pub fn auth_enabled(mut self) -> ClusterSpec {
        self.auth_enabled = true;
        self
    }

    /// Lengthens the election timeout, so that a busy machine does not replace the leader that a test relies on.
    pub fn with_stable_leader(self) -> ClusterSpec {
        self.flag("--election-timeout=3000")
    }

    /// Adds a flag.
    pub fn flag(mut self, flag: &str) -> ClusterSpec {
        self.flags.push(flag.to_owned());
        self
    }

    /// Adds a flag that is passed only to Quorate.
    pub fn quorate_flag(mut self, flag: &str) -> ClusterSpec {
        self.quorate_flags.push(flag.to_owned());
        self
    }

    /// Selects the storage engines.
    pub fn on(mut self, engines: Engines) -> ClusterSpec {
        self.engines = engines;
        self
    }

    /// Gives each member a dedicated disk.
    pub fn on_disks(self) -> ClusterSpec {
        self.on_disks_of(DISK_MIB)
    }

    /// Gives each member a dedicated disk of `mib` MiB.
    pub fn on_disks_of(mut self, mib: u32) -> ClusterSpec {
        self.disk_mib = Some(mib);
        self
    }

    /// Runs each member in its own network namespace.
    pub fn in_namespaces(mut self) -> ClusterSpec {
        self.network = NetworkKind::Namespaces;
        self
    }
}

#[derive(Debug)]
struct Member {
    client: String,
    peer: String,
    /// The addresses for [`ClusterSpec::keyspace_listeners`], in the same order.
    keyspace_addresses: Vec<String>,
    /// `--initial-cluster` and `--initial-cluster-state` of its first start.
    join: [String; 2],
    process: Option<Process>,
    paused: bool,
    disk: Option<Disk>,
    clock: Option<Clock>,
    memory: Option<MemoryGroup>,
    relay: Option<Relay>,
    /// Overrides the cluster's server binary.
    server: Option<Server>,
}

/// A running cluster.
#[derive(Debug)]
pub struct Cluster {
    server: Server,
    spec: ClusterSpec,
    members: Vec<Member>,
    dir: Option<TempDir>,
    peer_delay: Delay,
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

    /// A new cluster commits its version shortly after it starts to serve. That entry would otherwise change hashes,
    /// log indexes and sync counts in the middle of a test.
    async fn wait_cluster_version(&self, leader: usize) {
        if self.is_quorate() {
            let client = self.client(leader);
            // Validation changes nothing, and waits for the version before it rejects this target.
            let request = DowngradeRequest { version: "0.0".into(), ..DowngradeRequest::default() };
            let _ = client.with_deadline(client.maintenance().downgrade(request)).await;
        }
    }

    /// Waits until every member reports healthy on `/health`, which needs no credentials.
    async fn wait_healthy(&self) {
        let deadline = Instant::now() + READY_TIMEOUT;
        for member in self.running() {
            let address = &self.members[member].client;
            while !http::request(address, "GET /health").await.is_ok_and(|response| response.body.contains("\"true\""))
            {
                self.assert_not_exited(member);
                assert!(Instant::now() < deadline, "m{member} is not healthy after {READY_TIMEOUT:?}");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }

    fn create(server: Server, spec: ClusterSpec, dir: TempDir) -> Result<Cluster> {
        let mut network = Network::new(spec.network)?;
        let addresses: Vec<_> = (0..spec.nodes).map(|index| network.add(index)).collect::<Result<_>>()?;
        let all: Vec<String> =
            addresses.iter().enumerate().map(|(index, (_, peer))| format!("m{index}={}", spec.url(peer))).collect();
        let peer_delay = Delay::default();
        peer_delay.set(spec.peer_delay.unwrap_or_default());
        let mut cluster = Cluster { server, spec, members: Vec::new(), dir: Some(dir), peer_delay, network };
        for (client, peer) in addresses {
            cluster.push(client, peer, [all.join(","), "new".to_owned()])?;
        }
        Ok(cluster)
    }

    fn push(&mut self, client: String, peer: String, join: [String; 2]) -> Result<()> {
        let index = self.len();
        let disk = self.spec.disk_mib.map(|mib| Disk::new(&self.member_dir(index), mib)).transpose()?;
        let clock = self.spec.clocks.then(|| Clock::new(&self.dir().join(format!("m{index}.clock")))).transpose()?;
        let memory = self.spec.memory_mib.map(MemoryGroup::new).transpose()?;
        let relay =
            self.spec.peer_delay.map(|_| self.network.relay(index, &peer, self.peer_delay.clone())).transpose()?;
        let process = None;
        self.members.push(Member {
            client,
            peer,
            keyspace_addresses: self.network.extra_addresses(index, self.spec.keyspace_listeners.len()),
            join,
            process,
            paused: false,
            disk,
            clock,
            memory,
            relay,
            server: None,
        });
        Ok(())
    }

    /// The number of members, including removed ones.
    pub fn len(&self) -> usize {
        self.members.len()
    }

    /// Whether a member was started and has not been seen to exit.
    pub fn is_running(&self, member: usize) -> bool {
        self.members[member].process.is_some()
    }

    /// Whether the cluster has no members.
    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether the members run Quorate, not etcd.
    pub fn is_quorate(&self) -> bool {
        self.server.is_quorate()
    }

    /// The client URL of a member.
    pub fn endpoint(&self, member: usize) -> String {
        self.spec.url(&self.members[member].client)
    }

    /// The client URLs of all members.
    pub fn endpoints(&self) -> Vec<String> {
        (0..self.len()).map(|member| self.endpoint(member)).collect()
    }

    /// The URL at which a member serves only `keyspace`.
    ///
    /// # Panics
    /// Unless the keyspace is in [`ClusterSpec::keyspace_listeners`].
    pub fn keyspace_endpoint(&self, member: usize, keyspace: &str) -> String {
        let index = self.spec.keyspace_listeners.iter().position(|name| name == keyspace).expect("a listener");
        self.spec.url(&self.members[member].keyspace_addresses[index])
    }

    /// The zone of a member, if members have zones.
    pub fn zone(&self, member: usize) -> Option<&str> {
        self.spec.zones.iter().cycle().nth(member).map(String::as_str)
    }

    /// The peer URL of a member.
    pub fn peer_url(&self, member: usize) -> String {
        self.spec.url(&self.members[member].peer)
    }

    /// A client of one member with a deadline of five seconds.
    pub fn client(&self, member: usize) -> Client {
        Client::new(&self.endpoint(member), Duration::from_secs(5))
    }

    /// The links between the members.
    ///
    /// # Panics
    /// Unless the cluster was started in namespaces.
    pub fn links(&self) -> &Namespaces {
        self.network.namespaces()
    }

    /// Sets the one-way delay of all links between members.
    ///
    /// # Panics
    /// Unless the cluster was started [`with_peer_delay`](ClusterSpec::with_peer_delay).
    pub fn set_peer_delay(&self, delay: Duration) {
        assert!(self.spec.peer_delay.is_some(), "a test that delays links needs `with_peer_delay`");
        self.peer_delay.set(delay);
    }

    /// The directory for data, logs and the test's own files.
    ///
    /// # Panics
    /// After [`keep`](Self::keep).
    pub fn dir(&self) -> &Path {
        self.dir.as_ref().expect("the directory lives as long as the cluster").path()
    }

    /// The data directory of a member.
    pub fn data_dir(&self, member: usize) -> PathBuf {
        let dir = self.member_dir(member);
        // A new file system contains `lost+found`, so etcd would reject its root as a data directory.
        if self.spec.disk_mib.is_some() { dir.join("data") } else { dir }
    }

    fn member_dir(&self, member: usize) -> PathBuf {
        self.dir().join(format!("m{member}"))
    }

    fn log_path(&self, member: usize) -> PathBuf {
        self.dir().join(format!("m{member}.log"))
    }

    /// The flags that identify a member: name, data directory, cluster and, for Quorate, storage engine.
    pub fn identity_flags(&self, member: usize) -> Vec<String> {
        let Member { peer, join: [initial_cluster, _], .. } = &self.members[member];
        let mut flags = vec![
            format!("--name=m{member}"),
            format!("--data-dir={}", self.data_dir(member).display()),
            format!("--initial-advertise-peer-urls={}", self.spec.url(peer)),
            "--initial-cluster-token=test".to_owned(),
        ];
        if self.spec.discovery_flags.is_empty() {
            flags.push(format!("--initial-cluster={initial_cluster}"));
        }
        flags.extend(self.spec.discovery_flags.iter().cloned());
        if self.server.is_quorate() {
            flags.push(format!("--storage-engine={}", self.spec.engines.of(member)));
        }
        flags
    }

    fn spawn(&mut self, member: usize, extra_flags: &[&str]) -> Result<()> {
        let Member { client, peer, join: [_, state], server, clock, memory, relay, .. } = &self.members[member];
        let peer = relay.as_ref().map_or(peer.as_str(), Relay::target);
        let mut command = server.as_ref().unwrap_or(&self.server).command();
        command
            .args(self.identity_flags(member))
            .args(["--listen-client-urls", &self.spec.url(client)])
            .args(["--advertise-client-urls", &self.spec.url(client)])
            .args(["--listen-peer-urls", &self.spec.url(peer)])
            .args(["--initial-cluster-state", state])
            .args(&self.spec.flags)
            .args(extra_flags);
        if self.spec.tls {
            let (host, _) = client.rsplit_once(':').context("an address has a port")?;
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
        let mut command = self.network.inside(member, command);
        if let Some(memory) = memory {
            command = memory.inside(&command);
        }
        self.members[member].process = Some(Process::start(command, self.log_path(member))?);
        Ok(())
    }

    /// Kills a member with SIGKILL.
    ///
    /// # Panics
    /// When the member is not running.
    pub fn kill9(&mut self, member: usize) {
        self.members[member].process.take().expect("a running member").kill();
        self.members[member].paused = false;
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
        self.members[member].process = None;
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

    /// Undoes [`fill_disk`](Self::fill_disk).
    ///
    /// # Panics
    /// When the member has no dedicated disk or the disk was not filled.
    pub fn free_disk_space(&self, member: usize) {
        self.disk(member).free_disk_space().expect("free disk space");
    }

    fn disk(&self, member: usize) -> &Disk {
        self.members[member].disk.as_ref().expect("the test needs `on_disks`")
    }

    /// Sets a member's wall clock. See [`Clock::set`] for the format.
    ///
    /// # Panics
    /// Without [`ClusterSpec::with_clocks`].
    pub fn set_clock(&self, member: usize, to: &str) {
        let clock = self.members[member].clock.as_ref().expect("the test needs `with_clocks`");
        clock.set(to).expect("set the clock");
    }

    /// A member's memory cgroup.
    ///
    /// # Panics
    /// Without [`ClusterSpec::with_memory_limit`].
    pub fn memory(&self, member: usize) -> &MemoryGroup {
        self.members[member].memory.as_ref().expect("the test needs `with_memory_limit`")
    }

    /// The process ID of a member.
    ///
    /// # Panics
    /// When the member is not running.
    pub fn pid(&self, member: usize) -> u32 {
        self.process(member).id()
    }

    fn process(&self, member: usize) -> &Process {
        self.members[member].process.as_ref().expect("a running member")
    }

    /// Pauses a member with SIGSTOP. Its connections stay open.
    ///
    /// # Panics
    /// When the member is not running.
    pub fn stop(&mut self, member: usize) {
        self.process(member).pause();
        self.members[member].paused = true;
    }

    /// Resumes a paused member.
    ///
    /// # Panics
    /// When the member is not running.
    pub fn cont(&mut self, member: usize) {
        self.process(member).signal(Signal::CONT);
        self.members[member].paused = false;
    }

    /// Sends SIGTERM to a member and waits for it to exit.
    ///
    /// # Panics
    /// When the member is not running or does not exit in time.
    pub async fn terminate(&mut self, member: usize) -> ExitStatus {
        self.process(member).signal(Signal::TERM);
        self.wait_exit(member, WAIT_TIMEOUT).await.expect("the member exits on SIGTERM")
    }

    /// Waits for a member to exit. Returns `None` on timeout.
    ///
    /// # Panics
    /// When the member was not running.
    pub async fn wait_exit(&mut self, member: usize, timeout: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            if let Some(status) = self.process(member).exit_status() {
                self.members[member].process = None;
                return Some(status);
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        None
    }

    /// Returns a member's exit status if it has exited since the last check.
    pub fn try_exit(&mut self, member: usize) -> Option<ExitStatus> {
        let status = self.members[member].process.as_ref()?.exit_status()?;
        self.members[member].process = None;
        Some(status)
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
        assert!(self.members[member].process.is_none(), "m{member} is still running");
        self.spawn(member, flags).expect("a member starts");
    }

    /// Deletes a stopped member's data and configures it to join `others` as a new member at the same addresses.
    ///
    /// # Panics
    /// When the member is still running.
    pub fn rejoin(&mut self, member: usize, others: &[usize]) {
        assert!(self.members[member].process.is_none(), "m{member} is still running");
        // The directory does not exist if the member never started.
        let _ = std::fs::remove_dir_all(self.data_dir(member));
        let all = others.iter().chain([&member]);
        let all: Vec<String> = all.map(|&index| format!("m{index}={}", self.peer_url(index))).collect();
        self.members[member].join = [all.join(","), "existing".to_owned()];
    }

    /// Keeps the data and logs after the cluster is dropped, and returns their directory.
    pub fn keep(&mut self) -> Option<PathBuf> {
        self.dir.take().map(TempDir::keep)
    }

    /// Sets the binary that a member runs from its next start.
    pub fn set_server(&mut self, member: usize, server: Server) {
        self.members[member].server = Some(server);
    }

    /// Returns a member's log, across all restarts.
    pub fn log(&self, member: usize) -> String {
        read_log(&self.log_path(member))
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
        let (client, peer) = self.network.add(index).expect("an address");
        let others = (0..index).filter(|&other| is_member(other));
        let mut all: Vec<String> = others.map(|other| format!("m{other}={}", self.peer_url(other))).collect();
        all.push(format!("m{index}={}", self.spec.url(&peer)));
        let join = [all.join(","), "existing".to_owned()];
        self.push(client, peer, join).expect("a disk");
        index
    }

    /// The members that are running and not paused.
    pub fn running(&self) -> Vec<usize> {
        let runs = |member: &Member| member.process.is_some() && !member.paused;
        self.members.iter().enumerate().filter(|(_, member)| runs(member)).map(|(index, _)| index).collect()
    }

    /// Returns the running member that reports itself as leader, if any.
    pub async fn leader(&self) -> Option<usize> {
        let mut leader = None;
        for member in self.running() {
            let client = Client::new(&self.endpoint(member), Duration::from_secs(1));
            let Ok(status) = client.status().await else { continue };
            let Some(header) = status.header else { continue };
            if status.leader != 0 && status.leader == header.member_id {
                // If two members claim leadership, the higher term wins.
                leader = leader.max(Some((header.raft_term, member)));
            }
        }
        leader.map(|(_, member)| member)
    }

    /// Waits for a leader and returns its index.
    ///
    /// # Panics
    /// On timeout.
    pub async fn wait_leader(&self) -> usize {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            if let Some(leader) = self.leader().await {
                return leader;
            }
            assert!(Instant::now() < deadline, "no leader among {:?} after {READY_TIMEOUT:?}", self.running());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits until every running member serves a linearizable read.
    ///
    /// # Panics
    /// On timeout.
    pub async fn wait_serving(&self) {
        for member in self.running() {
            self.wait_member_serving(member).await;
        }
    }

    /// Waits until one member serves a linearizable read.
    ///
    /// # Panics
    /// On timeout, or as soon as the member has exited.
    pub async fn wait_member_serving(&self, member: usize) {
        let deadline = Instant::now() + READY_TIMEOUT;
        let client = Client::new(&self.endpoint(member), Duration::from_secs(2));
        loop {
            match client.get("probe", false).await {
                Ok(_) => return,
                Err(status) => assert!(Instant::now() < deadline, "m{member} after {READY_TIMEOUT:?}: {status}"),
            }
            self.assert_not_exited(member);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits until a member passes `/readyz`, which includes having rejoined its named keyspaces.
    ///
    /// # Panics
    /// On timeout, or as soon as the member has exited.
    pub async fn wait_member_ready(&self, member: usize) {
        let is_ready = async || {
            self.assert_not_exited(member);
            let response = http::request(&self.members[member].client, "GET /readyz").await;
            response.is_ok_and(|response| response.body == "ok\n")
        };
        eventually(&format!("m{member} is ready"), READY_TIMEOUT, is_ready).await;
    }

    fn assert_not_exited(&self, member: usize) {
        assert_eq!(self.process(member).exit_status(), None, "m{member} exited");
    }

    /// Looks up a member's ID by its peer URL.
    ///
    /// # Errors
    /// When the request to `via` fails or the member is not listed.
    pub async fn member_id(&self, via: usize, member: usize) -> Result<u64> {
        let client = self.client(via);
        let list = client.with_deadline(client.cluster().member_list(MemberListRequest { linearizable: true })).await?;
        let url = self.peer_url(member);
        let found = list.members.iter().find(|found| found.peer_urls.contains(&url));
        found.map(|found| found.id).with_context(|| format!("{url} is not in {:?}", list.members))
    }

    /// Asserts that all running members have the same hash at the same revision.
    ///
    /// # Panics
    /// When the hashes still differ or cannot be fetched at the timeout.
    pub async fn assert_replicas_equal(&self) {
        self.assert_hashes_equal(|member| self.endpoint(member)).await;
    }

    /// Like [`assert_replicas_equal`](Self::assert_replicas_equal), for a keyspace that every running member holds.
    ///
    /// # Panics
    /// As that, or unless the keyspace is in [`ClusterSpec::keyspace_listeners`].
    pub async fn assert_keyspace_replicas_equal(&self, keyspace: &str) {
        self.assert_hashes_equal(|member| self.keyspace_endpoint(member, keyspace)).await;
    }

    async fn assert_hashes_equal(&self, endpoint: impl Fn(usize) -> String) {
        let client = |member| Client::new(&endpoint(member), Duration::from_secs(5));
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            // Members apply a compaction at different times, so retry.
            let clients: Vec<_> = self.running().into_iter().map(|member| (member, client(member))).collect();
            match replicas::compare(&clients).await {
                Ok(revision) => return println!("replicas are equal at revision {revision}"),
                Err(error) => assert!(Instant::now() < deadline, "{error:#}"),
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in 0..self.len() {
            // A process prints the tail of its own log when it is dropped.
            if self.members[member].process.take().is_none() && std::thread::panicking() {
                eprintln!("{}", log_tail(&self.log_path(member)));
            }
        }
        if std::thread::panicking()
            && let Some(dir) = self.keep()
        {
            eprintln!("data and logs are kept in {}", dir.display());
        }
    }
}
