//! [`ReplicaTable`]: the running replicas of a member's named keyspaces.
//!
//! An idle replica's memory is rarely in the processor's cache, so reaching it costs more than whatever is done with
//! it. The table keeps each replica's [`Liveness`] at hand, which is all that the frequent loops read of an idle one.

use crate::common::ids::{KeyspaceId, ReplicaId};
use crate::raft::Liveness;
use crate::replica::Replica;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct ReplicaTable {
    by_id: BTreeMap<ReplicaId, Row>,
    of_keyspace: BTreeMap<KeyspaceId, ReplicaId>,
}

pub(super) struct Row {
    pub replica: Arc<Replica>,
    pub liveness: Arc<Liveness>,
}

impl ReplicaTable {
    pub fn insert(&mut self, replica: Arc<Replica>) {
        let id = ReplicaId::new(replica.id);
        self.of_keyspace.insert(replica.group.state.keyspace_id, id);
        self.by_id.insert(id, Row { liveness: replica.group.raft.liveness(), replica });
    }

    pub fn remove(&mut self, id: ReplicaId) {
        self.by_id.remove(&id);
        self.of_keyspace.retain(|_, replica| *replica != id);
    }

    pub fn get(&self, id: ReplicaId) -> Option<&Row> {
        self.by_id.get(&id)
    }

    pub fn id_of(&self, keyspace: KeyspaceId) -> Option<ReplicaId> {
        self.of_keyspace.get(&keyspace).copied()
    }

    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        self.by_id.values()
    }
}
