//! Lists, restores and purges the trash of all members, and undeletes keyspaces from it.

mod listing;

use super::rpc::BULK_TIMEOUT;
use super::steps::Steps;
use super::views::member_addresses;
use crate::cluster::catalog::{Catalog, Deleted};
use crate::common::error::Error;
use crate::fleet::admin::checks::check_undeletable;
use crate::fleet::{Fleet, KeyspaceError, settings};
use listing::{Listing, listed_id};
use quorate_core::ClusterId;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::{Purge, TrashRestore, UploadBegin};
use quorate_proto::quorate_v1::{DeletedKeyspace, KeyspaceUndeleteRequest, TrashListResponse, TrashPurgeResponse};
use quorate_proto::settings::zone_list;
use quorate_storage::REVISION_BUMP;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long an undelete waits for members that are still moving their replicas to the trash.
const COPY_WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The operator's commands on the trash of all members.
pub(crate) struct TrashCommands {
    pub(super) fleet: Arc<Fleet>,
    pub(super) cluster_id: ClusterId,
    pub(super) steps: Arc<Steps>,
}

impl TrashCommands {
    async fn listing(&self) -> Result<Listing, Error> {
        Ok(Listing::gather(&self.steps, self.cluster_id, member_addresses(self.fleet.cluster())?).await)
    }

    pub async fn list(&self) -> Result<TrashListResponse, Error> {
        let listing = self.listing().await?;
        let catalog = self.fleet.catalog()?;
        let mut response = TrashListResponse::default();
        response.deleted_keyspaces =
            catalog.deleted().map(|deleted| listing.describe(self.cluster_id, deleted)).collect();
        response.entries = listing.entries.into_iter().map(|(_, entry)| entry).collect();
        response.entries.retain(|entry| self.fleet.trash.deleted_id(&catalog, entry).is_none());
        response.unreachable_members = listing.silent;
        Ok(response)
    }

    pub async fn restore(&self, mut request: TrashRestore) -> Result<(), KeyspaceError> {
        if let Some(deleted) = find_deleted(&*self.fleet.catalog()?, self.cluster_id, &request.id) {
            let command = format!("quorate keyspace undelete {} --id {}", deleted.record.name, request.id);
            return Err(KeyspaceError::Invalid(format!("that is a deleted keyspace; bring it back with `{command}`")));
        }
        let listing = self.listing().await?;
        let (member, entry) = listing.find(&request.id)?;
        if let Some(upload) = &mut request.upload {
            let catalog = self.fleet.catalog()?;
            let source = catalog.find(&entry.keyspace).map(|record| settings::zones(record));
            let zones = source.or_else(|| catalog.former_zones(&entry.keyspace)).filter(|zones| !zones.is_empty());
            let given = upload.settings.get_or_insert_default();
            given.zones = given.zones.take().or_else(|| zones.map(|zones| zone_list(zones.to_vec())));
            given.reuse_name.get_or_insert(upload.name == entry.keyspace);
        }
        let step = Step::RestoreTrash(TrashRestore { id: entry.id.clone(), ..request });
        self.steps.call(self.cluster_id.get(), member, step, BULK_TIMEOUT).await.map(drop)
    }

    pub async fn purge(&self, ids: &[String]) -> Result<TrashPurgeResponse, KeyspaceError> {
        let listing = self.listing().await?;
        let catalog = self.fleet.catalog()?;
        let cluster = self.cluster_id;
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
            self.steps.call(self.cluster_id.get(), member, Step::PurgeTrash(entry.id.clone()), BULK_TIMEOUT).await?;
        }
        response.purged = found.into_iter().map(|(_, entry)| entry).collect();
        Ok(response)
    }

    /// Brings a deleted keyspace back as `request.new_name`, by restoring its most recent copy as a new Raft group.
    ///
    /// The copies return to the trash unless that group becomes ready, so an interrupted undelete can be repeated.
    pub async fn undelete(&self, request: &KeyspaceUndeleteRequest) -> Result<DeletedKeyspace, KeyspaceError> {
        let KeyspaceUndeleteRequest { name, id, new_name, .. } = request;
        settings::check_name(name)?;
        settings::check_name(new_name)?;
        self.fleet.cluster().linearize().await?;
        let catalog = self.fleet.catalog()?;
        let cluster = self.cluster_id;
        let has_id = |deleted: &Deleted| id.is_empty() || listed_id(cluster, deleted.record).eq_ignore_ascii_case(id);
        let Some(deleted) = catalog.deleted().rfind(|deleted| deleted.record.name == *name && has_id(deleted)) else {
            let with_id = if id.is_empty() { String::new() } else { format!(" with ID {id:?}") };
            let running = if catalog.id_of(name).is_some() { ", but one of that name is running" } else { "" };
            return settings::invalid(format!(
                "the trash has no keyspace {name:?}{with_id}{running}; see `quorate trash list`, whose IDs go in --id"
            ));
        };
        if catalog.id_of(new_name).is_some() {
            return Err(KeyspaceError::Exists(new_name.clone()));
        }
        let old_settings = deleted.record.settings.clone().unwrap_or_default();
        let given = request.settings.clone().unwrap_or_default();
        let had_name = new_name == name || deleted.record.predecessors.iter().any(|earlier| earlier.name == *new_name);
        let may_reuse_name = had_name || given.reuse_name();
        let mut settings = settings::merge(&old_settings, given)?;
        settings.reuse_name = Some(may_reuse_name);
        let was_open = deleted.tombstone.is_auth_enabled == Some(false);
        if was_open && !settings.open() && self.fleet.cluster().state.store.auth().enabled() {
            return settings::invalid(format!(
                "keyspace {name:?} has authentication off, although the default keyspace has it on; add --open to bring \
                 it back so, and then turn it on there"
            ));
        }

        let (listing, source) = self.wait_for_copies(deleted).await?;
        let refusal = |advice| {
            KeyspaceError::Placement(format!("cannot undelete keyspace {name:?}: {}{advice}", source.obstacle))
        };
        let best = source.copies.first().ok_or_else(|| refusal(""))?;
        let is_complete = source.obstacle.is_empty();
        if !is_complete && !request.allow_data_loss {
            return Err(refusal(
                ", so acknowledged writes may be missing; try again when a majority is available, or add --allow-data-loss",
            ));
        }
        let upload = UploadBegin {
            name: new_name.clone(),
            settings: Some(settings),
            // Clients may have seen revisions that an incomplete copy lacks.
            revision_bump: if is_complete { 0 } else { REVISION_BUMP },
            undeletes: Some(deleted.record.id),
            ..UploadBegin::default()
        };
        tracing::info!(keyspace = name, new_name, member = best.member_name, is_complete, "undeleting a keyspace");
        let (member, _) = listing.find(&best.id)?;
        let restore = TrashRestore { id: best.id.clone(), upload: Some(upload), ..TrashRestore::default() };
        self.steps.call(cluster.get(), member, Step::RestoreTrash(restore), BULK_TIMEOUT).await?;
        Ok(source)
    }

    async fn wait_for_copies(&self, deleted: Deleted<'_>) -> Result<(Listing, DeletedKeyspace), KeyspaceError> {
        let deadline = Instant::now() + COPY_WAIT_MAX;
        loop {
            let listing = self.listing().await?;
            // After the listing, because another undelete may have taken copies out of the trash.
            self.fleet.cluster().linearize().await?;
            let catalog = self.fleet.catalog()?;
            check_undeletable(&catalog, deleted.record.id)?;
            let keyspace = listing.describe(self.cluster_id, deleted);
            let expects_copy = listing.expects_copy(deleted.record) || listing.expects_return(&catalog, deleted);
            if keyspace.obstacle.is_empty() || !expects_copy || Instant::now() >= deadline {
                return Ok((listing, keyspace));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn find_deleted<'a>(catalog: &'a Catalog, cluster: ClusterId, id: &str) -> Option<Deleted<'a>> {
    catalog.deleted().find(|deleted| listed_id(cluster, deleted.record).eq_ignore_ascii_case(id))
}
