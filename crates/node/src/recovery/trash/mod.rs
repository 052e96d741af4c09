//! Lists, restores and purges the trash of all members.

use super::Recovery;
use super::rpc::BULK_TIMEOUT;
use super::trash_listing::listed_id;
use crate::cluster::catalog::{Catalog, Deleted};
use crate::common::error::Error;
use crate::env::blocking;
use crate::fleet::{KeyspaceError, Relay};
use crate::snapshot::{HashedSnapshot, SnapshotReader};
use quorate_core::ClusterId;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::{Purge, TrashRestore, UploadBegin};
use quorate_proto::quorate_v1::{TrashListResponse, TrashPurgeResponse};

impl Recovery {
    pub async fn list_trash(&self) -> Result<TrashListResponse, Error> {
        let listing = self.listing().await?;
        let catalog = self.fleet.catalog()?;
        let mut response = TrashListResponse::default();
        response.deleted_keyspaces =
            catalog.deleted().map(|deleted| listing.describe(self.identity.cluster_id, deleted)).collect();
        response.entries = listing.entries.into_iter().map(|(_, entry)| entry).collect();
        response.entries.retain(|entry| self.fleet.trash.deleted_id(&catalog, entry).is_none());
        response.unreachable_members = listing.silent;
        Ok(response)
    }

    pub async fn restore_from_trash(&self, request: TrashRestore) -> Result<(), KeyspaceError> {
        if let Some(deleted) = find_deleted(&*self.fleet.catalog()?, self.identity.cluster_id, &request.id) {
            let command = format!("quorate keyspace undelete {} --id {}", deleted.record.name, request.id);
            return Err(KeyspaceError::Invalid(format!("that is a deleted keyspace; bring it back with `{command}`")));
        }
        let listing = self.listing().await?;
        let (member, entry) = listing.find(&request.id)?;
        let step = Step::RestoreTrash(TrashRestore { id: entry.id.clone(), ..request });
        self.call(self.identity.cluster_id.get(), member, step, BULK_TIMEOUT).await.map(drop)
    }

    pub async fn purge_trash(&self, ids: &[String]) -> Result<TrashPurgeResponse, KeyspaceError> {
        let listing = self.listing().await?;
        let catalog = self.fleet.catalog()?;
        let cluster = self.identity.cluster_id;
        let mut response = TrashPurgeResponse::default();
        let mut purge = Purge::default();
        for id in ids {
            if let Some(deleted) = find_deleted(&catalog, cluster, id) {
                purge.keyspace_ids.push(deleted.record.id);
                response.purged_keyspaces.push(listing.describe(cluster, deleted));
            } else {
                listing.find(id)?;
            }
        }
        if !purge.keyspace_ids.is_empty() {
            self.fleet.submit(Kind::Purge(purge)).await?;
        }
        // A member that handed over its trash may have been added again with it.
        let mut found = listing.entries;
        found.retain(|(_, entry)| ids.iter().any(|id| entry.id.eq_ignore_ascii_case(id)));
        for (member, entry) in &found {
            self.call(self.identity.cluster_id.get(), member, Step::PurgeTrash(entry.id.clone()), BULK_TIMEOUT).await?;
        }
        response.purged = found.into_iter().map(|(_, entry)| entry).collect();
        Ok(response)
    }

    /// Restores an entry of this member's trash as it would a snapshot file.
    pub(super) async fn upload_entry(&self, request: TrashRestore) -> Result<(), KeyspaceError> {
        let _turn = self.restoring.lock().await;
        if !self.fleet.trash.has(&request.id) {
            return Err(KeyspaceError::Invalid(format!("entry {:?} has just been purged or undeleted", request.id)));
        }
        let store = blocking(|| self.fleet.trash.read(&request.id))?;
        let export = blocking(|| store.export());
        let upload = UploadBegin { revision_times: export.meta().encode_times(), ..request.upload.unwrap_or_default() };
        let mut reader = HashedSnapshot::new(blocking(|| SnapshotReader::new(export, &|| false))?);
        let mut relay = Relay::begin(self.fleet.clone(), upload).await?;
        while let Some(chunk) = reader.next().await? {
            relay.write(&chunk).await?;
        }
        relay.finish(request.root_password_hash).await.map(drop)
    }
}

fn find_deleted<'a>(catalog: &'a Catalog, cluster: ClusterId, id: &str) -> Option<Deleted<'a>> {
    catalog.deleted().find(|deleted| listed_id(cluster, deleted.record).eq_ignore_ascii_case(id))
}
