//! The zones of the members, and the settings of the keyspaces.

use crate::cluster::ClusterSpec;

/// The cluster size. Members get the zones in rotation, so only m2 and a temporary learner are in the last.
pub const MEMBERS: usize = 5;
const ZONES: [&str; 3] = ["a", "b", "c"];
/// These have four members, so a keyspace with three replicas can leave any one of them.
const RESTRICTED_ZONES: [&str; 2] = ["a", "b"];
/// The number of replicas, except during a resize.
pub(super) const REPLICAS: u32 = 3;
/// The named keyspaces that have a workload. Any others form the [crowd](super::Crowd).
pub const WORKLOADS_MAX: usize = 8;

/// The named keyspaces of an episode.
#[derive(Clone, Debug)]
pub struct Layout {
    pub(super) keyspaces: Vec<Keyspace>,
    pub(super) crowd: Vec<String>,
}

#[derive(Clone, Debug)]
pub(super) struct Keyspace {
    pub name: String,
    /// Empty for all.
    pub zones: &'static [&'static str],
}

impl Layout {
    /// `count` keyspaces named `ks1`, `ks2` and so on. The odd ones with a workload are restricted to two of the
    /// three zones.
    pub fn new(count: usize) -> Layout {
        let keyspace = |number: usize| Keyspace {
            name: format!("ks{number}"),
            zones: if number.is_multiple_of(2) { &[] } else { &RESTRICTED_ZONES },
        };
        Layout {
            keyspaces: (1..=count.min(WORKLOADS_MAX)).map(keyspace).collect(),
            crowd: (WORKLOADS_MAX + 1..=count).map(|number| format!("ks{number}")).collect(),
        }
    }

    /// Gives the members their zones, and a port for each keyspace.
    pub fn configure(&self, spec: &mut ClusterSpec) {
        spec.zones = ZONES.map(str::to_owned).to_vec();
        spec.keyspace_listeners = self.keyspaces.iter().map(|keyspace| keyspace.name.clone()).collect();
    }
}

impl Keyspace {
    pub fn allows(&self, zone: Option<&str>) -> bool {
        self.zones.is_empty() || zone.is_some_and(|zone| self.zones.contains(&zone))
    }

    /// The other numbers of replicas that leave one of the allowed members free.
    pub fn other_sizes(&self) -> &'static [u32] {
        if self.zones.is_empty() { &[4, 1, 2] } else { &[1, 2] }
    }
}
