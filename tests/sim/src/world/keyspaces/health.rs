//! Checks that a keyspace which is reported as healthy is current on all of its replicas.

use quorate_node::KeyspaceStatus;
use std::collections::BTreeMap;
use std::time::Duration;

/// A replica that makes no progress must be reported within this time.
const REPORTED_WITHIN: Duration = Duration::from_secs(30);

/// The revisions that surveys have shown, by cluster ID.
#[derive(Default)]
pub struct Revisions(BTreeMap<u64, Vec<Sample>>);

struct Sample {
    at: Duration,
    /// The leader's.
    revision: i64,
    /// That of each member's replica.
    replicas: BTreeMap<u64, i64>,
}

impl Revisions {
    /// Records one keyspace's status. Describes a replica that has long been stuck behind, if that is called healthy.
    pub fn check(&mut self, at: Duration, status: &KeyspaceStatus) -> Option<String> {
        let samples = self.0.entry(status.cluster_id).or_default();
        let replicas = status.replicas.iter().map(|replica| (replica.member_id, replica.revision)).collect();
        samples.push(Sample { at, revision: status.revision, replicas });
        let old =
            samples.iter().rfind(|sample| sample.at + REPORTED_WITHIN <= at).filter(|_| status.state == "healthy")?;
        let stuck = status
            .replicas
            .iter()
            .find(|it| it.revision < old.revision && old.replicas.get(&it.member_id) == Some(&it.revision))?;
        Some(format!(
            "{} is healthy, but {} has been at revision {} since the leader was at {}",
            status.name, stuck.member_name, stuck.revision, old.revision
        ))
    }
}
