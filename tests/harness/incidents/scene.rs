//! The cluster of one run, and the roles that its members have for an incident.

use std::time::Duration;

use clap::ValueEnum;
use quorate_client::{Client, ConnectOptions, KeyspaceOptions};
use quorate_testkit::Server;
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};

use crate::cluster::{Cluster, ClusterSpec};
use crate::disk::{DISK_MIB, Disk};
use crate::engines::Engines;
use crate::tools::{recent_etcd, scratch_dir, skip};

/// The named keyspace of the applications.
pub(super) const KEYSPACE: &str = "app";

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
}

/// A cluster whose members have default settings and a network namespace each.
#[derive(Debug)]
pub(super) struct Scene {
    pub(super) target: Target,
    pub(super) cluster: Cluster,
    /// The operator's client, on the default port.
    pub(super) admin: Client,
    pub(super) backup_disk: Option<BackupDisk>,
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
    pub(super) async fn start(target: Target, equipment: Equipment) -> Option<Scene> {
        let mut spec = spec(target);
        let mut backup_disk = None;
        match equipment {
            Equipment::Nothing => {}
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
        let cluster = Cluster::start_server_with_discovery(target.server()?, spec, discovery_flags).await?;
        let admin = Client::connect(cluster.endpoints(), ConnectOptions::new().timeout(WAIT_TIMEOUT)).await;
        let scene = Scene { target, cluster, admin: admin.expect("a client"), backup_disk };
        if target.is_named_keyspace() {
            scene.create_keyspace().await;
        }
        Some(scene)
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
    fn entrances(&self) -> [usize; 3] {
        if self.target == Target::NoReplica { FORWARDERS } else { REPLICAS }
    }

    /// The URLs that the applications are given.
    pub(super) fn endpoints(&self) -> Vec<String> {
        let endpoint = |member| match self.target {
            Target::Etcd | Target::Default => self.cluster.endpoint(member),
            Target::Keyspace | Target::NoReplica => self.cluster.keyspace_endpoint(member, KEYSPACE),
        };
        self.entrances().map(endpoint).into()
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
        let others: Vec<usize> = (0..self.cluster.len()).filter(|other| *other != member).collect();
        self.cluster.links().split(&[member], &others).expect("a partition");
    }

    /// Heals the network, starts the members that are down, and waits until all are ready.
    pub(super) async fn repair(&mut self) {
        self.cluster.links().heal().expect("a healed network");
        for member in 0..self.cluster.len() {
            self.cluster.try_exit(member);
            if !self.cluster.is_running(member) {
                self.cluster.restart(member);
            }
        }
        // A standby never becomes ready.
        for member in REPLICAS.into_iter().chain(self.entrances()) {
            self.cluster.wait_member_ready(member).await;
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
