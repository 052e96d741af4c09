//! Brings a deleted keyspace back, by restoring its most recent copy as a new Raft group.
//!
//! The copies stay until that group is ready, so an undelete that was interrupted can be repeated.

use super::Recovery;
use super::rpc::BULK_TIMEOUT;
use super::trash_listing::{Listing, listed_id};
use crate::cluster::catalog::Deleted;
use crate::common::error::Error;
use crate::fleet::{KeyspaceError, settings};
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::{TrashRestore, UploadBegin};
use quorate_proto::quorate_v1::{DeletedKeyspace, KeyspaceUndeleteRequest};
use quorate_storage::REVISION_BUMP;
use std::time::Duration;
use tokio::time::Instant;

/// How long an undelete waits for members that are still moving their replicas to the trash.
const COPY_WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Recovery {
    /// Returns what it has brought back as `request.new_name`.
    pub async fn undelete(&self, request: &KeyspaceUndeleteRequest) -> Result<DeletedKeyspace, KeyspaceError> {
        let KeyspaceUndeleteRequest { name, id, new_name, .. } = request;
        settings::check_name(name)?;
        settings::check_name(new_name)?;
        self.fleet.cluster().linearize().await?;
        let catalog = self.fleet.catalog()?;
        let cluster = self.identity.cluster_id;
        let has_id = |deleted: &Deleted| id.is_empty() || listed_id(cluster, deleted.record).eq_ignore_ascii_case(id);
        let Some(deleted) = catalog.deleted().rfind(|deleted| deleted.record.name == *name && has_id(deleted)) else {
            let with_id = if id.is_empty() { String::new() } else { format!(" with ID {id:?}") };
            return settings::invalid(format!("the trash has no keyspace {name:?}{with_id}; see `quorate trash list`"));
        };
        if catalog.id_of(new_name).is_some() {
            return Err(KeyspaceError::Exists(new_name.clone()));
        }
        let old_settings = deleted.record.settings.clone().unwrap_or_default();
        let settings = settings::merge(&old_settings, request.settings.clone().unwrap_or_default())?;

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
        self.call(cluster.get(), member, Step::RestoreTrash(restore), BULK_TIMEOUT).await?;
        Ok(source)
    }

    async fn wait_for_copies(&self, deleted: Deleted<'_>) -> Result<(Listing, DeletedKeyspace), Error> {
        let deadline = Instant::now() + COPY_WAIT_MAX;
        loop {
            let listing = self.listing().await?;
            let keyspace = listing.describe(self.identity.cluster_id, deleted);
            if keyspace.obstacle.is_empty() || !listing.expects_copy(deleted.record) || Instant::now() >= deadline {
                return Ok((listing, keyspace));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
