//! Deletes, undeletes and purges keyspaces.

use crate::api::Node;
use crate::env::in_real_time;
use crate::fleet::KeyspaceError;
use crate::fleet::admin::deletion::surveyed_deletion;
use crate::fleet::admin::final_backup::{complete_backups, has_backup};
use crate::fleet::survey::Survey;
use quorate_proto::fleet_v1::KeyspaceRecord;
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::quorate_v1::KeyspaceDeleteRequest;
use quorate_proto::quorate_v1::{KeyspaceDeleteResponse, KeyspaceUndeleteRequest, KeyspaceUndeleteResponse};
use tokio::time::Instant;

fn deletion(name: &str, purge: bool) -> KeyspaceDeleteRequest {
    let mut request = KeyspaceDeleteRequest::default();
    request.name = name.to_owned();
    request.purge = Some(purge);
    request
}

impl Node {
    /// Moves a keyspace to the trash for [a while](crate::NodeOptions::trash_retention). The handles
    /// to it then fail with [`Error::Stopped`](crate::Error::Stopped). If it has a continuous backup, this first pauses
    /// its writes, and waits up to three seconds for the backup to catch up.
    ///
    /// # Errors
    /// [`KeyspaceError::NotFound`]; [`KeyspaceError::Invalid`] for the default keyspace or a
    /// [protected](crate::KeyspaceSettings::protect()) one; [`KeyspaceError::Placement`] if its members lack the disk
    /// space to keep it, or they keep no trash and its backup is behind, so that it can only be
    /// [purged](Node::purge_keyspace); no leader in time.
    pub async fn delete_keyspace(&self, name: &str) -> Result<(), KeyspaceError> {
        self.delete_keyspace_with(deletion(name, false)).await.map(drop)
    }

    /// Deletes a keyspace, and has the members erase its data at once. If no keyspace has this name, they erase the
    /// deleted ones that had it. Backups are not erased.
    ///
    /// # Errors
    /// As [`Node::delete_keyspace`].
    pub async fn purge_keyspace(&self, name: &str) -> Result<KeyspaceDeleteResponse, KeyspaceError> {
        self.delete_keyspace_with(deletion(name, true)).await
    }

    /// As [`Node::delete_keyspace`], with a choice of options. Tells how long the data is kept, and whether the backup is
    /// complete.
    ///
    /// # Errors
    /// As [`Node::delete_keyspace`].
    pub async fn delete_keyspace_with(
        &self,
        mut request: KeyspaceDeleteRequest,
    ) -> Result<KeyspaceDeleteResponse, KeyspaceError> {
        self.check_manager().await?;
        let fleet = self.fleet();
        // A leader of version 0.4.0 takes a missing field for a purge.
        request.purge = Some(request.purge());
        // A deletion that is bound to fail must not pause the keyspace.
        fleet.cluster().linearize().await?;
        let Some(record) = fleet.catalog()?.find(&request.name).filter(|record| record.is_ready).cloned() else {
            return Ok(fleet.submit(Kind::Delete(request)).await?.deletion.unwrap_or_default());
        };
        fleet.deletions.check_deletable(&record, &request)?;
        let is_purge = request.purge();
        let deletion = if is_purge {
            Kind::Delete(request)
        } else {
            surveyed_deletion(request, &record, &self.survey_for_trash(&record).await?)
        };
        let has_backup = has_backup(&record, &fleet.config.options);
        let call = |member, request| fleet.call(member, request);
        let complete_until = if has_backup { Box::pin(complete_backups(&record, call)).await } else { None };
        let is_backup_behind = has_backup && complete_until.is_none();
        if is_backup_behind && !is_purge && fleet.deletions.retention_seconds() == 0 {
            let name = &record.name;
            return Err(KeyspaceError::Placement(format!(
                "the backup of keyspace {name:?} has not received its last writes, and the members keep no trash; \
                 nothing was deleted. See `quorate keyspace status {name}`, or erase those writes too with `quorate \
                 keyspace delete {name} --purge`"
            )));
        }
        let mut response = fleet.submit(deletion).await?.deletion.unwrap_or_default();
        response.is_backup_behind = has_backup && complete_until.is_none_or(|until| until <= Instant::now());
        if response.is_backup_behind {
            tracing::warn!(keyspace = record.name, "the backup of a deleted keyspace may lack its last writes");
        }
        Ok(response)
    }

    /// Surveys the keyspace's replicas, and fails if their members could not keep them in the trash.
    pub(super) async fn survey_for_trash(&self, record: &KeyspaceRecord) -> Result<Survey, KeyspaceError> {
        let fleet = self.fleet();
        let survey = Box::pin(fleet.surveyor.survey(Some(record.id))).await?;
        let reserve_bytes = fleet.cluster().state.store.last_engine_disk().map_or(0, |disk| disk.reserve_bytes());
        fleet.deletions.check_keepable(record, &survey, reserve_bytes)?;
        Ok(survey)
    }

    /// Brings back the keyspace with this name that was deleted last, with every acknowledged write, its history, users,
    /// leases and settings. Waits until it serves requests. Handles from before the deletion stay closed.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// let node = quorate_node::Node::open(dir.path()).await?;
    /// node.create_keyspace("orders", Default::default(), None).await?;
    /// node.open_keyspace("orders").await?.put("k", "v").await?;
    /// node.delete_keyspace("orders").await?;
    ///
    /// node.undelete_keyspace("orders").await?;
    /// assert!(node.open_keyspace("orders").await?.get("k").await?.is_some());
    /// # node.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`KeyspaceError::Exists`] if the name is in use; [`KeyspaceError::Invalid`] if the trash has no such keyspace;
    /// [`KeyspaceError::Placement`] unless a majority of its copies are available; as [`Node::restore_keyspace`].
    pub async fn undelete_keyspace(&self, name: &str) -> Result<KeyspaceUndeleteResponse, KeyspaceError> {
        let mut request = KeyspaceUndeleteRequest::default();
        name.clone_into(&mut request.name);
        self.undelete_keyspace_with(request).await
    }

    /// As [`Node::undelete_keyspace`], with a choice of the deletion, the new name and the settings.
    ///
    /// # Errors
    /// As [`Node::undelete_keyspace`].
    pub async fn undelete_keyspace_with(
        &self,
        mut request: KeyspaceUndeleteRequest,
    ) -> Result<KeyspaceUndeleteResponse, KeyspaceError> {
        self.check_manager().await?;
        if request.new_name.is_empty() {
            request.new_name.clone_from(&request.name);
        }
        let undelete = Box::pin(self.running().recovery.trash.undelete(&request));
        let mut response = KeyspaceUndeleteResponse::default();
        response.source = Some(in_real_time(self.running().env.as_ref(), undelete).await?);
        response.keyspace = Some(self.keyspace_status(&request.new_name).await?);
        Ok(response)
    }
}
