//! [`LocalCatalog`]: this member's copy of the catalog, which it edits while it leads the default keyspace.

use super::catalog_watch::CatalogWatch;
use super::error::KeyspaceError;
use super::listed::active_replicas;
use crate::cluster::catalog::{Catalog, CatalogEdit};
use crate::cluster::membership;
use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use crate::env::blocking;
use crate::keyspace::Group;
use crate::raft;
use parking_lot::Mutex;
use quorate_core::MemberId;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The log index of a change.
pub(super) type Edited = Result<u64, KeyspaceError>;

pub(crate) struct LocalCatalog {
    cluster: Arc<Group>,
    /// The latest version that was decoded.
    latest: Mutex<Arc<Catalog>>,
    watch: Mutex<CatalogWatch>,
    /// Held from reading the catalog until the change to it is applied or abandoned.
    editing: Arc<tokio::sync::Mutex<()>>,
}

impl LocalCatalog {
    pub(super) fn new(cluster: Arc<Group>) -> Self {
        Self { cluster, latest: Mutex::default(), watch: Mutex::default(), editing: Arc::default() }
    }

    /// The catalog as this member has applied it.
    pub fn current(&self) -> Result<Arc<Catalog>, Error> {
        let mut catalog = self.latest.lock();
        let rows = self.cluster.state.store.catalog();
        if !catalog.is_decoded_from(&rows) {
            *catalog = Arc::new(catalog.next(rows)?);
        }
        Ok(catalog.clone())
    }

    /// As [`Self::current`], and records what has changed since the last call as events.
    pub(super) fn observe(&self, has_caught_up: bool) -> Result<Arc<Catalog>, Error> {
        let mut watch = self.watch.lock();
        let catalog = self.current()?;
        watch.observe(&self.cluster, catalog.clone(), has_caught_up);
        Ok(catalog)
    }

    /// Keeps a crash from setting the catalog back.
    pub fn make_durable(&self) -> Result<(), Error> {
        let state = &self.cluster.state;
        blocking(|| state.store.flush()).inspect_err(|error| {
            if !error.is_disk_full() {
                state.fail_storage(error);
            }
        })?;
        Ok(())
    }

    /// The members that should serve a keyspace, if it exists.
    pub fn holders(&self, keyspace: KeyspaceId) -> Result<Option<Vec<MemberId>>, Error> {
        if !keyspace.kind().is_in_catalog() {
            let voters = membership::raft_members(&self.cluster)?.into_iter().filter(|member| member.voter);
            return Ok(Some(voters.map(|member| member.id).collect()));
        }
        let catalog = self.current()?;
        let replicas = catalog.get(keyspace.get()).map(|record| active_replicas(record));
        Ok(replicas.map(|replicas| replicas.map(|replica| MemberId::new(replica.member_id)).collect()))
    }

    /// Commits the changes that `change` makes to the current catalog.
    pub async fn edit(&self, change: impl FnOnce(&mut CatalogEdit) -> Result<(), KeyspaceError>) -> Edited {
        let editing = self.editing.clone().lock_owned().await;
        let cluster = &self.cluster;
        let role = cluster.role();
        if role.is_leader {
            cluster.linearize().await?;
        }
        // The entry is proposed only in this term, so no other leader can have changed the catalog since it was read.
        if !role.is_leader || cluster.role() != role {
            return Err(Error::NotLeader.into());
        }
        // The recorder's samples alone would miss an edit before the first of them, and one that the next edit undoes.
        let catalog = self.observe(true)?;
        let mut edit = CatalogEdit::new(&catalog);
        change(&mut edit)?;
        if let Some(change) = edit.finish() {
            let (done, outcome) = oneshot::channel();
            let finish = move |result| {
                // Released only here, even if the caller has given up.
                drop(editing);
                let _ = done.send(result);
            };
            cluster.raft.propose(raft::catalog_body(&change), role.term, finish).await;
            if outcome.await != Ok(Ok(())) {
                return Err(Error::LeaderChanged.into());
            }
            if change.is_requested {
                cluster.raft.lineage.record_acknowledged_write();
            }
        }
        Ok(cluster.state.applied().index)
    }
}
