//! [`ReplicaTable`]: the running replicas of a member's named keyspaces.
//!
//! An idle replica's memory is rarely in the processor's cache, so reaching it costs more than whatever is done with
//! it. The table keeps each replica's [`Liveness`] at hand, which is all that the frequent loops read of an idle one.

use crate::raft::Liveness;
use crate::replica::Replica;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct ReplicaTable {
    by_id: BTreeMap<u32, Row>,
    /// The replica ID for each keyspace ID. The catalog draws both from one sequence.
    of_keyspace: BTreeMap<u32, u32>,
}

pub(super) struct Row {
    pub replica: Arc<Replica>,
    pub liveness: Arc<Liveness>,
}

impl ReplicaTable {
    pub fn insert(&mut self, replica: Arc<Replica>) {
        self.of_keyspace.insert(replica.group.state.group.get(), replica.id);
        self.by_id.insert(replica.id, Row { liveness: replica.group.raft.liveness(), replica });
    }

    pub fn remove(&mut self, id: u32) {
        self.by_id.remove(&id);
        self.of_keyspace.retain(|_, replica| *replica != id);
    }

    /// The replica that has this ID, or belongs to the keyspace with this ID.
    pub fn get(&self, id: u32) -> Option<&Row> {
        self.by_id.get(&id).or_else(|| self.by_id.get(self.of_keyspace.get(&id)?))
    }

    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        self.by_id.values()
    }
}
