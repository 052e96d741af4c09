//! The cluster of one run, and the roles that its members have for an incident.

use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use quorate_client::{Client, ConnectOptions, KeyspaceOptions, TlsOptions};
use quorate_proto::etcdserverpb::{AuthUserAddRequest, AuthUserGrantRoleRequest};
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};
use quorate_testkit::{Process, Server, free_address};

use crate::chaos::production::enable_auth;
use crate::cluster::{Cluster, ClusterSpec};
use crate::disk::{DISK_MIB, Disk};
use crate::engines::Engines;
use crate::tools::{program, recent_etcd, scratch_dir, skip};
use crate::{client, pki};

/// The named keyspace of the applications.
pub(super) const KEYSPACE: &str = "app";

/// The name and password with which the applications log in to a secure cluster.
pub(super) const USER: [&str; 2] = ["app", "secret"];

/// The members that hold the applications' data at first.
pub(super) const REPLICAS: [usize; 3] = [0, 1, 2];

/// The members of [`Target::NoReplica`] that the applications connect to.
const FORWARDERS: [usize; 3] = [3, 4, 5];

/// What the applications connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Target {
    /// Three members of etcd.
    Etcd,
    /// The default port of three members of Quorate.
    Default,
    /// A named keyspace's port on its three members.
    Keyspace,
    /// That port on three further members, which forward each call.
    NoReplica,
}

impl Target {
    /// The name on the command line and in file names.
    pub fn name(self) -> &'static str {
        match self {
            Target::Etcd => "etcd",
            Target::Default => "default",
            Target::Keyspace => "keyspace",
            Target::NoReplica => "no-replica",
        }
    }

    /// The heading of its column.
    pub fn title(self) -> &'static str {
        match self {
            Target::Etcd => "etcd",
            Target::Default => "Default port",
            Target::Keyspace => "Keyspace's port",
            Target::NoReplica => "Member without a replica",
        }
    }

    pub(super) fn is_named_keyspace(self) -> bool {
        matches!(self, Target::Keyspace | Target::NoReplica)
    }

    /// The binary that its members run. Reports a skip if there is none.
    ///
    /// # Panics
    /// If Quorate cannot be built.
    pub fn server(self) -> Option<Server> {
        let found = match self {
            Target::Etcd => recent_etcd("etcd").map(|path| Server::at(&path)),
            Target::Default | Target::Keyspace | Target::NoReplica => {
                Some(Server::find().expect("a server binary")).filter(Server::is_quorate)
            }
        };
        if found.is_none() {
            skip("Quorate, and etcd of Debian unstable (cargo xtask install-tools)");
        }
        found
    }
}

/// What an incident needs besides a plain cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Equipment {
    Nothing,
    /// A disk for each member.
    Disks,
    /// A disk for each member's data, with the WAL elsewhere.
    DataDisks,
    /// Host names in the peer URLs, and a name server for each member.
    PeerNames,
    /// Autopilot, on Quorate.
    Autopilot,
    /// A continuous backup on a disk of its own, on Quorate.
    Backup,
    /// A relay before each peer port, which can delay the traffic.
    Relays,
    /// The server's `gateway`, as the only endpoint of the applications.
    Gateway,
    /// The server's `grpc-proxy`, as their only endpoint.
    GrpcProxy,
}

/// The part that a member plays when an incident begins.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    /// See [`Scene::leader`].
    Leader,
    /// See [`Scene::follower`].
    Follower,
}

/// A cluster whose members have default settings and a network namespace each.
#[derive(Debug)]
pub(super) struct Scene {
    pub(super) target: Target,
    /// Whether all ports require mutual TLS, and authentication is on.
    pub(super) is_secure: bool,
    /// The member that the incident happens to, once it is chosen.
    pub(super) victim: Option<usize>,
    proxy: Option<Proxy>,
    pub(super) cluster: Cluster,
    /// The operator's client, on the default port.
    pub(super) admin: Client,
    pub(super) backup_disk: Option<BackupDisk>,
}

#[derive(Debug)]
struct Proxy {
    url: String,
    process: Process,
}

/// The disk behind the `file://` URL of a backup.
#[derive(Debug)]
pub(super) struct BackupDisk {
    pub(super) disk: Disk,
    // Declared last, because the disk is mounted in it.
    dir: tempfile::TempDir,
}

impl BackupDisk {
    fn create() -> BackupDisk {
        let dir = scratch_dir().expect("a directory");
        let disk = Disk::new(&dir.path().join("disk"), DISK_MIB).expect("a disk");
        for archive in ["cluster", KEYSPACE] {
            std::fs::create_dir(dir.path().join("disk").join(archive)).expect("a directory");
        }
        BackupDisk { disk, dir }
    }

    pub(super) fn url(&self, archive: &str) -> String {
        format!("file://{}/disk/{archive}", self.dir.path().display())
    }
}

impl Scene {
    /// Starts the cluster. Reports a skip and returns `None` if this machine cannot run it.
    pub(super) async fn start(target: Target, equipment: Equipment, is_secure: bool) -> Option<Scene> {
        let mut spec = ClusterSpec { tls: is_secure, ..spec(target) };
        let mut backup_disk = None;
        match equipment {
            Equipment::Nothing | Equipment::Gateway | Equipment::GrpcProxy => {}
            Equipment::Relays => spec = spec.with_peer_delay(Duration::ZERO),
            Equipment::Autopilot => spec = spec.quorate_flag(&format!("--join-token={:032x}", rand::random::<u128>())),
            Equipment::Disks => spec = spec.on_disks(),
            Equipment::DataDisks => spec = ClusterSpec { has_separate_wal: true, ..spec.on_disks() },
            Equipment::PeerNames => spec = ClusterSpec { peer_names: true, ..spec.with_peer_delay(Duration::ZERO) },
            Equipment::Backup => {
                let url = backup_disk.insert(BackupDisk::create()).url("cluster");
                spec = spec.quorate_flag(&format!("--backup-url={url}"));
            }
        }
        let discovery_flags = |peers: &[String], _: &[String]| {
            if equipment != Equipment::Autopilot || target == Target::Etcd {
                return Vec::new();
            }
            vec![format!("--join={}", peers.join(",")), format!("--cluster-size={}", peers.len())]
        };
        let server = target.server()?;
        let cluster = Cluster::start_server_with_discovery(server.clone(), spec, discovery_flags).await?;
        let mut options = ConnectOptions::new().timeout(WAIT_TIMEOUT);
        if is_secure {
            enable_auth(&cluster.client(0)).await.expect("authentication");
            options = options.tls(tls_options(pki::client_files(cluster.dir(), None)));
        }
        let admin = Client::connect(cluster.endpoints(), options).await.expect("a client");
        let mut scene = Scene { target, is_secure, victim: None, proxy: None, cluster, admin, backup_disk };
        if target.is_named_keyspace() {
            scene.create_keyspace().await;
        }
        if is_secure {
            scene.add_user().await;
        }
        if matches!(equipment, Equipment::Gateway | Equipment::GrpcProxy) {
            scene.proxy = Some(scene.start_proxy(&server, equipment));
        }
        Some(scene)
    }

    async fn add_user(&self) {
        let client = self.client(REPLICAS[0], WAIT_TIMEOUT);
        let [name, password] = USER.map(str::to_owned);
        let grant = AuthUserGrantRoleRequest { user: name.clone(), role: "root".into() };
        let user = AuthUserAddRequest { name, password, ..AuthUserAddRequest::default() };
        client.with_deadline(client.auth().user_add(user)).await.expect("a user");
        client.with_deadline(client.auth().user_grant_role(grant)).await.expect("a role");
    }

    /// The gateway passes TLS through. The gRPC proxy uses it only towards the members.
    fn start_proxy(&self, server: &Server, kind: Equipment) -> Proxy {
        let address = free_address();
        let is_gateway = kind == Equipment::Gateway;
        let mut command = program(server.binary());
        command.args([if is_gateway { "gateway" } else { "grpc-proxy" }, "start"]);
        command.args(["--listen-addr", &address, "--endpoints", &self.endpoints().join(",")]);
        if !is_gateway {
            // etcd's proxy dials this address for its health check, and exits if it cannot.
            command.args(["--advertise-client-url", &address]);
        }
        if let Some([ca, cert, key]) = self.client_files().filter(|_| !is_gateway) {
            command.arg("--cacert").arg(ca).arg("--cert").arg(cert).arg("--key").arg(key);
        }
        let process = Process::start(command, self.cluster.dir().join("proxy.log")).expect("a proxy");
        process.wait_until("the proxy to listen", || TcpStream::connect(&address).is_ok());
        let scheme = if self.is_secure && is_gateway { "https" } else { "http" };
        Proxy { url: format!("{scheme}://{address}"), process }
    }

    fn keyspace(&self) -> Option<&'static str> {
        self.target.is_named_keyspace().then_some(KEYSPACE)
    }

    /// The CA's certificate, and the applications' certificate and key, if the cluster is secure.
    pub(super) fn client_files(&self) -> Option<[PathBuf; 3]> {
        self.is_secure.then(|| pki::client_files(self.cluster.dir(), self.keyspace()))
    }

    /// A client of the applications' data on one member, with root's rights.
    pub(super) fn client(&self, member: usize, deadline: Duration) -> client::Client {
        let keyspace = self.keyspace().map(str::to_owned);
        client::Target { keyspace, endpoints: self.cluster.endpoints() }.client(member, deadline)
    }

    async fn create_keyspace(&self) {
        let mut options = KeyspaceOptions::new();
        if self.target == Target::NoReplica {
            options = options.zones(REPLICAS.into_iter().filter_map(|member| self.cluster.zone(member)));
            // The cluster's backup leaves out a keyspace that is limited to zones.
            if let Some(disk) = &self.backup_disk {
                options = options.backup_url(disk.url(KEYSPACE));
            }
        }
        self.admin.keyspace_create(KEYSPACE, options, None).await.expect("a keyspace");
        self.wait_keyspace_healthy().await;
    }

    /// The members that the applications connect to.
    pub(super) fn entrances(&self) -> [usize; 3] {
        if self.target == Target::NoReplica { FORWARDERS } else { REPLICAS }
    }

    /// The URLs that the applications are given.
    pub(super) fn endpoints(&self) -> Vec<String> {
        if let Some(proxy) = &self.proxy {
            return vec![proxy.url.clone()];
        }
        let endpoint = |member| match self.target {
            Target::Etcd | Target::Default => self.cluster.endpoint(member),
            Target::Keyspace | Target::NoReplica => self.cluster.keyspace_endpoint(member, KEYSPACE),
        };
        self.entrances().map(endpoint).into()
    }

    /// Whether the member list would lead a client to other addresses than [`endpoints`](Self::endpoints).
    pub(super) fn is_indirect(&self) -> bool {
        self.proxy.is_some() || self.target == Target::NoReplica
    }

    pub(super) async fn member_in(&self, role: Role) -> usize {
        match role {
            Role::Leader => self.leader().await,
            Role::Follower => self.follower().await,
        }
    }

    pub(super) fn victim(&self) -> usize {
        self.victim.expect("the incident has a victim")
    }

    pub(super) fn peers_of(&self, member: usize) -> Vec<usize> {
        (0..self.cluster.len()).filter(|other| *other != member).collect()
    }

    /// The member that leads the applications' data.
    pub(super) async fn leader(&self) -> usize {
        if !self.target.is_named_keyspace() {
            return self.cluster.wait_leader().await;
        }
        eventually("the keyspace's leader", async || {
            let replicas = self.admin.keyspace_status(KEYSPACE).await.ok()?.replicas;
            let leader = replicas.into_iter().find(|replica| replica.role == "leader")?;
            self.cluster.members().position(|member| member.name == leader.member_name)
        })
        .await
    }

    /// A member that the applications connect to, and that does not lead their data.
    pub(super) async fn follower(&self) -> usize {
        let leader = self.leader().await;
        self.entrances().into_iter().rfind(|member| *member != leader).expect("three members")
    }

    /// The two members that have a replica and do not lead.
    pub(super) async fn other_replicas(&self) -> Vec<usize> {
        let leader = self.leader().await;
        REPLICAS.into_iter().filter(|member| *member != leader).collect()
    }

    /// Drops all packets between a member and its peers. Clients still reach it.
    pub(super) fn cut_off(&self, member: usize) {
        self.cluster.links().split(&[member], &self.peers_of(member)).expect("a partition");
    }

    /// Heals the network, starts the members that are down, and waits until all are ready.
    pub(super) async fn repair(&mut self) {
        if let Some(proxy) = &self.proxy {
            proxy.process.check_running().expect("the proxy has outlasted the incident");
        }
        self.cluster.links().heal().expect("a healed network");
        for member in 0..self.cluster.len() {
            self.cluster.try_exit(member);
            if !self.cluster.is_running(member) {
                self.cluster.restart(member);
            }
        }
        // A standby never becomes ready.
        for member in REPLICAS.into_iter().chain(self.entrances()) {
            if self.is_secure {
                // The harness requests `/readyz` without TLS.
                self.cluster.wait_member_serving(member).await;
            } else {
                self.cluster.wait_member_ready(member).await;
            }
        }
    }

    pub(super) async fn wait_keyspace_healthy(&self) {
        eventually("a healthy keyspace", async || {
            let status = self.admin.with_timeout(Duration::from_secs(5)).keyspace_status(KEYSPACE).await;
            accept_if(status, |status| status.as_ref().is_ok_and(|status| status.state == "healthy")).map(drop)
        })
        .await;
    }
}

pub(super) fn tls_options([ca, cert, key]: [PathBuf; 3]) -> TlsOptions {
    TlsOptions::new().ca_file(ca).identity(cert, key)
}

fn spec(target: Target) -> ClusterSpec {
    let members = REPLICAS.len() + if target == Target::NoReplica { FORWARDERS.len() } else { 0 };
    let spec = ClusterSpec {
        // A member that is added later shares the first one's zone, and so may get a replica.
        zones: (0..members).map(|member| format!("zone-{member}")).collect(),
        keyspace_listeners: target.is_named_keyspace().then(|| KEYSPACE.to_owned()).into_iter().collect(),
        ..ClusterSpec::new(members)
    };
    // As kubeadm sets it for etcd, and as the manual asks for Kubernetes.
    let progress = "--experimental-watch-progress-notify-interval=5s";
    spec.on(Engines::Redb).in_namespaces().with_fast_elections().flag(progress)
}
