//! Selects among the replicas that the catalog lists for a keyspace.

use quorate_proto::fleet_v1::{KeyspaceRecord, Replica, ReplicaState};

pub(crate) fn staying(record: &KeyspaceRecord) -> impl Iterator<Item = &Replica> {
    record.replicas.iter().filter(|replica| replica.state() == ReplicaState::Staying)
}

/// The replicas to which the catalog lets clients go.
pub(crate) fn active_replicas(record: &KeyspaceRecord) -> impl Iterator<Item = &Replica> {
    record.replicas.iter().filter(|replica| record.is_ready && replica.state() != ReplicaState::Retired)
}
