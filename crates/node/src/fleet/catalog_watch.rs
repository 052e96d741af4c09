//! Notices new and deleted keyspaces, and drains. The leader records them, because other members may apply them late.

use crate::cluster::catalog::Catalog;
use crate::common::ids::KeyspaceId;
use crate::journal::{Event, EventKind, Mention};
use crate::keyspace::Group;
use quorate_proto::fleet_v1::KeyspaceRecord;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct CatalogWatch {
    previous: Option<Arc<Catalog>>,
    /// Until then, the member applies changes from before its start.
    had_caught_up: bool,
}

impl CatalogWatch {
    pub fn observe(&mut self, cluster: &Group, current: Arc<Catalog>, has_caught_up: bool) {
        let had_caught_up = std::mem::replace(&mut self.had_caught_up, has_caught_up);
        let previous = self.previous.replace(current.clone());
        if previous.as_ref().is_some_and(|previous| Arc::ptr_eq(previous, &current)) {
            return;
        }
        let journal = &cluster.peers().journal;
        let records = previous.iter().flat_map(|previous| previous.keyspaces()).chain(current.keyspaces());
        journal.set_keyspace_names(records.map(|record| (KeyspaceId::new(record.id), record.name.clone())).collect());
        journal
            .abandon(|source| source.keyspace != KeyspaceId::DEFAULT && current.get(source.keyspace.get()).is_none());
        if let Some(previous) = previous.filter(|_| had_caught_up && cluster.role().is_leader) {
            record_changes(cluster, &previous, &current);
        }
    }
}

fn record_changes(cluster: &Group, before: &Catalog, after: &Catalog) {
    let record_for = |keyspace: &KeyspaceRecord, event| {
        cluster.peers().record_event(KeyspaceId::new(keyspace.id), EventKind::Membership, event);
    };
    for deleted in before.keyspaces().filter(|record| after.get(record.id).is_none()) {
        record_for(deleted, Event::warning("the keyspace is deleted"));
    }
    for created in after.keyspaces().filter(|record| before.get(record.id).is_none()) {
        record_for(created, Event::info("the keyspace is created"));
    }
    for member in cluster.raft.members_in_log() {
        let change = match (before.is_draining(member.get()), after.is_draining(member.get())) {
            (false, true) => "is being drained, so its replicas move to other members",
            (true, false) => "is no longer being drained",
            (false, false) | (true, true) => continue,
        };
        cluster.record_event(EventKind::Membership, Event::info(format!("{} {change}", Mention(member))));
    }
}
