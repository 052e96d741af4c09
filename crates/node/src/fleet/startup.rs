//! Tells whether a member that has just started has rejoined its keyspaces.
//!
//! A rolling restart that stopped the next member earlier would cost those keyspaces their quorum.

use super::Fleet;
use quorate_core::GroupId;
use quorate_proto::fleet_v1::{Replica, ReplicaState};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// One keyspace without a quorum must not keep the member from serving the others.
const WAIT_MAX: Duration = Duration::from_secs(30);

impl Fleet {
    /// A keyspace that this member has not rejoined since it started. Once this returns `None`, it always does.
    pub fn rejoining_keyspace(&self) -> Option<String> {
        let is_waiting = !self.has_rejoined.load(Ordering::Relaxed) && self.started.elapsed() < WAIT_MAX;
        let keyspace = is_waiting.then(|| self.find_rejoining()).flatten();
        self.has_rejoined.fetch_or(keyspace.is_none(), Ordering::Relaxed);
        keyspace
    }

    fn find_rejoining(&self) -> Option<String> {
        let catalog = self.catalog().ok()?;
        let failures = self.failures();
        let is_rejoining = |listed: &Replica| {
            let votes = listed.member_id == self.me() && !listed.is_joining && listed.state() != ReplicaState::Retired;
            let has_rejoined =
                || self.replica(GroupId::new(listed.id)).is_some_and(|it| it.can_serve() && it.group.has_leader());
            votes && !failures.contains_key(&listed.id) && !has_rejoined()
        };
        let mut records = catalog.keyspaces().filter(|record| record.is_ready);
        records.find(|record| record.replicas.iter().any(is_rejoining)).map(|record| record.name.clone())
    }
}
