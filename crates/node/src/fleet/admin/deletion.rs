//! Deletes keyspaces from the catalog, and ends their time in the trash. Runs on the leader of the default keyspace.
//!
//! A deletion replaces the keyspace's record with a tombstone. Members keep their copies for as long as that exists, so
//! a purge also reaches a member that is down. The catalog remembers the name even after that.

use super::checks::named;
use super::expiry::Expiry;
use crate::cluster::catalog::{CatalogEdit, Deleted, votes};
use crate::common::options::NodeOptions;
use crate::common::settings::Settings;
use crate::data_dir::identity::keyspace_cluster_id;
use crate::env::Env;
use crate::fleet::error::KeyspaceError;
use crate::fleet::local_catalog::{Edited, LocalCatalog};
use crate::fleet::settings::{invalid, zones};
use crate::fleet::survey::{Survey, Surveyor};
use crate::trash::Trash;
use parking_lot::Mutex;
use quorate_core::ClusterId;
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::{KeyspaceRecord, Replica, SurveyedDelete};
use quorate_proto::quorate_v1::{KeyspaceDeleteRequest, KeyspaceDeleteResponse, KeyspaceSettings};
use std::sync::Arc;
use tokio::time::Instant;

pub(crate) struct Deletions {
    pub config: Arc<Settings>,
    pub env: Arc<dyn Env>,
    pub cluster_id: ClusterId,
    pub catalog: Arc<LocalCatalog>,
    pub surveyor: Arc<Surveyor>,
    pub trash: Arc<Trash>,
    pub(in crate::fleet) expiry: Mutex<Expiry>,
}

impl Deletions {
    /// `is_auth_enabled` is recorded in the tombstone.
    pub async fn delete(
        &self,
        request: &KeyspaceDeleteRequest,
        is_auth_enabled: Option<bool>,
        response: &mut KeyspaceDeleteResponse,
    ) -> Edited {
        let name = request.name.as_str();
        let remembers = self.surveyor.is_newer_than_0_4().await?;
        self.catalog
            .edit(|edit| {
                edit.mark_requested();
                let catalog = edit.base;
                let earlier: Vec<_> = catalog.deleted().filter(|deleted| deleted.record.name == name).collect();
                if request.purge() && request.cluster_id == 0 && catalog.find(name).is_none() && !earlier.is_empty() {
                    earlier.into_iter().for_each(|deleted| purge(edit, deleted, remembers));
                    return Ok(());
                }
                response.kept_seconds =
                    self.remove(edit, named(catalog, name)?, request, is_auth_enabled, remembers)?;
                response.earlier_deletions = earlier.len() as u32;
                Ok(())
            })
            .await
    }

    /// Adds the deletion of a running keyspace to `edit`. Returns for how many seconds the trash keeps it.
    pub(super) fn remove(
        &self,
        edit: &mut CatalogEdit,
        record: &KeyspaceRecord,
        request: &KeyspaceDeleteRequest,
        is_auth_enabled: Option<bool>,
        remembers: bool,
    ) -> Result<u64, KeyspaceError> {
        self.check_deletable(record, request)?;
        edit.delete(record.id);
        if remembers && record.is_ready {
            edit.remember(&record.name, zones(record));
        }
        // A keyspace that is not ready has acknowledged no write.
        let kept_seconds = if request.purge() || !record.is_ready { 0 } else { self.retention_seconds() };
        if kept_seconds > 0 {
            let now_ms = self.env.wall_clock_ms();
            let expires_ms = now_ms.saturating_add(kept_seconds.saturating_mul(1000));
            edit.add_tombstone(record, now_ms, expires_ms, is_auth_enabled);
        }
        tracing::warn!(keyspace = record.name, kept_seconds, "deleting a keyspace");
        Ok(kept_seconds)
    }

    pub fn check_deletable(
        &self,
        record: &KeyspaceRecord,
        request: &KeyspaceDeleteRequest,
    ) -> Result<(), KeyspaceError> {
        let name = &record.name;
        if request.cluster_id != 0 && request.cluster_id != keyspace_cluster_id(self.cluster_id, record.id).get() {
            return invalid(format!("another keyspace has taken the name {name:?} meanwhile; nothing was deleted"));
        }
        if record.settings.as_ref().is_some_and(KeyspaceSettings::protect) {
            let command = format!("quorate keyspace update {name} --protect=false");
            return invalid(format!("keyspace {name:?} is protected from deletion; lift that with `{command}`"));
        }
        Ok(())
    }

    /// Fails if a deletion would promise an undelete that the members which responded cannot give.
    ///
    /// A member keeps a copy only with half of its reserve spare. Its reserve is taken to be `reserve_bytes`.
    pub fn check_keepable(
        &self,
        record: &KeyspaceRecord,
        survey: &Survey,
        reserve_bytes: u64,
    ) -> Result<(), KeyspaceError> {
        if self.retention_seconds() == 0 {
            return Ok(());
        }
        let has_space = |replica: &Replica| survey.has_disk_space(replica.member_id, reserve_bytes / 2);
        if votes(record, has_space).has_quorum() {
            return Ok(());
        }
        let name = &record.name;
        Err(KeyspaceError::Placement(format!(
            "keyspace {name:?} could not be undeleted, because its members are short of disk space; nothing was \
             deleted. To erase it for good, run `quorate keyspace delete {name} --purge`"
        )))
    }

    /// 0 if a deletion erases the data at once.
    pub fn retention_seconds(&self) -> u64 {
        if !self.trash.is_durable() {
            return 0;
        }
        let retention = self.config.options.trash_retention.unwrap_or(NodeOptions::TRASH_RETENTION);
        retention.as_secs().saturating_add((retention.subsec_nanos() > 0).into())
    }

    pub async fn purge_deleted(&self, ids: &[u32]) -> Edited {
        self.purge_tombstones(ids, true).await
    }

    async fn purge_tombstones(&self, ids: &[u32], is_requested: bool) -> Edited {
        let remembers = self.surveyor.is_newer_than_0_4().await?;
        self.catalog
            .edit(|edit| {
                if is_requested {
                    edit.mark_requested();
                }
                let catalog = edit.base;
                for deleted in ids.iter().filter_map(|id| catalog.get_deleted(*id)) {
                    purge(edit, deleted, remembers);
                }
                Ok(())
            })
            .await
    }

    /// Purges the keyspaces whose time is up, except those that are being undeleted. Followers call this too, so that
    /// they know how long each has been in the trash when they are elected.
    pub async fn expire_deleted(&self, is_leader: bool) -> Result<(), KeyspaceError> {
        let catalog = self.catalog.current()?;
        let expired = self.expiry.lock().observe(&catalog, self.env.wall_clock_ms(), Instant::now());
        if is_leader && !expired.is_empty() {
            self.purge_tombstones(&expired, false).await?;
        }
        Ok(())
    }
}

fn purge(edit: &mut CatalogEdit, deleted: Deleted, remembers: bool) {
    // If version 0.4.0 deleted the keyspace, only the tombstone has its name.
    let catalog = edit.base;
    if let Some(zones) = catalog.former_zones(&deleted.record.name).filter(|_| remembers) {
        edit.remember(&deleted.record.name, zones);
    }
    tracing::info!(keyspace = deleted.record.name, keyspace_id = deleted.record.id, "purging a deleted keyspace");
    edit.drop_tombstone(deleted.record.id);
}

/// The request for the leader. It tells whether the keyspace has authentication on, once every member can record that.
pub(crate) fn surveyed_deletion(request: KeyspaceDeleteRequest, record: &KeyspaceRecord, survey: &Survey) -> Kind {
    if !survey.is_newer_than_0_4() {
        return Kind::Delete(request);
    }
    Kind::SurveyedDelete(with_auth_switch(request, record, survey))
}

pub(crate) fn with_auth_switch(
    request: KeyspaceDeleteRequest,
    record: &KeyspaceRecord,
    survey: &Survey,
) -> SurveyedDelete {
    // Replicas that are down may return with their copies, which are then better protected needlessly than not at all.
    let is_auth_enabled = survey.is_auth_enabled(record).unwrap_or(true);
    SurveyedDelete { request: Some(request), is_auth_enabled }
}
