//! What a test cluster is made of.

use std::time::Duration;

use quorate_testkit::Url;

use crate::disk::DISK_MIB;
use crate::engines::Engines;
use crate::network::NetworkKind;

/// The configuration of a test cluster.
#[derive(Clone, Debug)]
pub struct ClusterSpec {
    /// The number of members.
    pub nodes: usize,
    /// Storage engines. Quorate only.
    pub engines: Engines,
    /// Whether members get [`quorate_testkit::STABLE_LEADER`] instead of the default election timeout.
    pub has_stable_leader: bool,
    /// Extra flags for every member.
    pub flags: Vec<String>,
    /// Extra flags that are passed only to Quorate.
    pub quorate_flags: Vec<String>,
    /// Discovery flags. If empty, members bootstrap with `--initial-cluster`.
    pub discovery_flags: Vec<String>,
    /// The network that members listen on.
    pub network: NetworkKind,
    /// Whether all ports require mutual TLS, with the certificates of [`crate::pki`].
    pub tls: bool,
    /// Whether auth is enabled from the start, so that readiness must be checked through `/health`.
    pub auth_enabled: bool,
    /// The size of each member's dedicated disk, which supports power cuts and filling. `None` uses a plain directory.
    pub disk_mib: Option<u32>,
    /// Whether each member's WAL is outside its data directory, and so not on its dedicated disk.
    pub has_separate_wal: bool,
    /// Whether each member has an adjustable wall clock.
    pub clocks: bool,
    /// The cgroup memory limit of each member, including page cache. The kernel kills a member that exceeds it.
    pub memory_mib: Option<u32>,
    /// The initial one-way delay between members. `None` connects them directly, without relays.
    pub peer_delay: Option<Duration>,
    /// Whether members find each other through name servers. Needs namespaces and a peer delay.
    pub peer_names: bool,
    /// The zones that members get in rotation. Quorate only.
    pub zones: Vec<String>,
    /// The keyspaces that have their own client port on every member. Quorate only.
    pub keyspace_listeners: Vec<String>,
}

impl ClusterSpec {
    /// `nodes` members on loopback, with both engines among them, and with a stable leader if there are several.
    pub fn new(nodes: usize) -> ClusterSpec {
        ClusterSpec {
            nodes,
            engines: Engines::Mixed,
            has_stable_leader: nodes > 1,
            flags: Vec::new(),
            quorate_flags: Vec::new(),
            discovery_flags: Vec::new(),
            network: NetworkKind::Loopback,
            tls: false,
            auth_enabled: false,
            disk_mib: None,
            has_separate_wal: false,
            clocks: false,
            memory_mib: None,
            peer_delay: None,
            peer_names: false,
            zones: Vec::new(),
            keyspace_listeners: Vec::new(),
        }
    }

    pub(super) fn url(&self, address: &str) -> Url {
        Url { scheme: if self.tls { "https" } else { "http" }, address: address.to_owned() }
    }

    /// Adds a one-way `delay` between members, which [`Cluster::set_peer_delay`](super::Cluster::set_peer_delay) can change.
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

    /// Keeps the default election timeout, for a test that waits for several elections and tolerates additional ones.
    pub fn with_fast_elections(mut self) -> ClusterSpec {
        self.has_stable_leader = false;
        self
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
