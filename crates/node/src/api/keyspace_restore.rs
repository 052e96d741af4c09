//! Restores a snapshot file into a new keyspace of the running cluster.

use crate::api::Node;
use crate::common::revision_clock::revision_at;
use crate::fleet::admin::deletion::with_auth_switch;
use crate::fleet::{KeyspaceError, Relay};
use quorate_core::auth::PasswordHash;
use quorate_proto::fleet_v1::{KeyspaceRecord, SurveyedDelete, UploadBegin};
use quorate_proto::quorate_v1::{KeyspaceDeleteRequest, KeyspaceSettings, KeyspaceStatus};
use quorate_proto::settings::BUMP_BY_CLOCK;
use quorate_storage::bump_to;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};

const READ_BYTES: usize = 256 << 10;

/// Parameters of [`Node::restore_keyspace`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct KeyspaceRestore {
    /// As for [`Node::create_keyspace`]. The quota also limits the size of the file. The zones default to those of the
    /// last keyspace that had the name.
    pub settings: KeyspaceSettings,
    /// Turns authentication on, unless the snapshot has it on. Otherwise required if the default keyspace has it on.
    pub root_password: Option<PasswordHash>,
    /// How many revisions to skip ahead of the snapshot. If nonzero, all earlier revisions count as compacted.
    /// The default derives the new revision from the clock, so that it exceeds every one that clients have seen.
    pub revision_bump: u64,
    /// Accepts a file whose trailing SHA-256 is missing or wrong. Embedded checksums are still verified.
    pub skip_hash_check: bool,
    /// Accepts a file of any size, although the keyspace gets the quota in `settings`.
    pub may_exceed_quota: bool,
}

impl Default for KeyspaceRestore {
    fn default() -> Self {
        Self {
            settings: KeyspaceSettings::default(),
            root_password: None,
            revision_bump: BUMP_BY_CLOCK,
            skip_hash_check: false,
            may_exceed_quota: false,
        }
    }
}

/// The keyspace that a migration's restore takes the place of, and the revision at which it must still be.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Replaced {
    pub cluster_id: u64,
    pub revision: i64,
}

/// The result of [`Node::restore_keyspace`].
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct RestoredKeyspace {
    /// The keyspace, which serves requests.
    pub status: KeyspaceStatus,
    /// Whether the snapshot had authentication on. Its passwords then apply, and not the given one.
    pub has_backup_auth: bool,
}

/// A restore that is receiving its snapshot. It is canceled if it is dropped, or gets less than 1 MiB in a minute.
pub struct KeyspaceUpload {
    node: Node,
    name: String,
    root_password: Option<PasswordHash>,
    replaced: Option<Replaced>,
    relay: Relay,
}

impl Node {
    /// Creates a keyspace from an unencrypted snapshot file of Quorate or etcd, with its leases, users and
    /// roles. Returns once a quorum of its replicas holds the data and it serves requests.
    ///
    /// ```no_run
    /// # async fn example(node: quorate_node::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let snapshot = std::fs::read("orders.db")?;
    /// node.restore_keyspace("orders", quorate_node::KeyspaceRestore::default(), snapshot.as_slice()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Node::begin_keyspace_restore`] and [`KeyspaceUpload::finish`]; [`KeyspaceError::Upload`] if reading fails.
    pub async fn restore_keyspace(
        &self,
        name: &str,
        restore: KeyspaceRestore,
        mut snapshot: impl AsyncRead + Unpin,
    ) -> Result<RestoredKeyspace, KeyspaceError> {
        let mut upload = self.begin_keyspace_restore(name, restore).await?;
        let mut buffer = vec![0; READ_BYTES];
        loop {
            match snapshot.read(&mut buffer).await {
                Ok(0) => return upload.finish().await,
                Ok(count) => upload.write(&buffer[..count]).await?,
                Err(error) => return Err(KeyspaceError::Upload(format!("cannot read the snapshot: {error}"))),
            }
        }
    }

    /// Like [`Node::restore_keyspace`], for a caller that has the snapshot in pieces.
    ///
    /// # Errors
    /// As [`Node::create_keyspace`]; [`KeyspaceError::Upload`].
    pub async fn begin_keyspace_restore(
        &self,
        name: &str,
        restore: KeyspaceRestore,
    ) -> Result<KeyspaceUpload, KeyspaceError> {
        self.begin_upload(name, restore, false).await
    }

    /// Like [`Node::begin_keyspace_restore`], for `quorate migrate`: the keyspace starts with its leases on hold.
    #[doc(hidden)]
    pub async fn begin_migration(
        &self,
        name: &str,
        mut restore: KeyspaceRestore,
        replaced: Option<Replaced>,
    ) -> Result<KeyspaceUpload, KeyspaceError> {
        if let Some(replaced) = replaced {
            self.check_manager().await?;
            restore.settings = self.record_of_replaced(name, replaced).await?.settings.clone().unwrap_or_default();
            restore.settings.reuse_name = Some(true);
        }
        Ok(KeyspaceUpload { replaced, ..self.begin_upload(name, restore, true).await? })
    }

    async fn begin_upload(
        &self,
        name: &str,
        restore: KeyspaceRestore,
        is_migration: bool,
    ) -> Result<KeyspaceUpload, KeyspaceError> {
        self.check_manager().await?;
        self.default.check_not_lost().await?;
        let KeyspaceRestore { mut settings, root_password, revision_bump, skip_hash_check, may_exceed_quota } = restore;
        // A restore usually brings the deleted keyspace back, whereas a migration brings in another database.
        settings.reuse_name.get_or_insert(!is_migration);
        let revision_bump = if revision_bump == BUMP_BY_CLOCK {
            bump_to(revision_at(Duration::from_millis(self.running().env.wall_clock_ms())))
        } else {
            revision_bump
        };
        let request = UploadBegin {
            name: name.to_owned(),
            settings: Some(settings),
            revision_bump,
            skip_hash_check,
            is_migration,
            may_exceed_quota,
            ..Default::default()
        };
        let relay = Relay::begin(self.running().fleet.clone(), request).await?;
        Ok(KeyspaceUpload { node: self.clone(), name: name.to_owned(), root_password, replaced: None, relay })
    }

    /// Fails if the keyspace has changed, or may not be deleted.
    async fn record_of_replaced(&self, name: &str, replaced: Replaced) -> Result<Arc<KeyspaceRecord>, KeyspaceError> {
        let status = self.status_of(name).await?;
        if status.cluster_id != replaced.cluster_id || status.revision != replaced.revision {
            return Err(KeyspaceError::Invalid(format!(
                "another client has written to keyspace {name:?}, so it stays"
            )));
        }
        let catalog = self.fleet().catalog()?;
        let record = catalog.find(name).ok_or_else(|| KeyspaceError::NotFound(name.to_owned()))?;
        self.fleet().deletions.check_deletable(record, &deletion(name, replaced))?;
        Ok(record.clone())
    }

    /// Does not wait for the keyspace's backup, because the migration's source has all of its data.
    async fn deletion_of_replaced(&self, name: &str, replaced: Replaced) -> Result<SurveyedDelete, KeyspaceError> {
        self.check_manager().await?;
        let record = self.record_of_replaced(name, replaced).await?;
        let survey = self.survey_for_trash(&record).await?;
        Ok(with_auth_switch(deletion(name, replaced), &record, &survey))
    }
}

fn deletion(name: &str, replaced: Replaced) -> KeyspaceDeleteRequest {
    let mut request = KeyspaceDeleteRequest::default();
    request.name = name.to_owned();
    request.purge = Some(false);
    request.cluster_id = replaced.cluster_id;
    request
}

impl KeyspaceUpload {
    /// Adds the next bytes of the file. If this fails or is canceled, all later calls fail.
    ///
    /// # Errors
    /// [`KeyspaceError::Invalid`] if the file is encrypted or exceeds the quota; [`KeyspaceError::Upload`].
    pub async fn write(&mut self, data: &[u8]) -> Result<(), KeyspaceError> {
        self.relay.write(data).await
    }

    /// Validates the file, creates the keyspace, and waits until a quorum of its replicas holds the data.
    ///
    /// # Errors
    /// As [`KeyspaceUpload::write`] and [`Node::create_keyspace`]; [`KeyspaceError::Invalid`] if the file is corrupt or
    /// truncated; [`KeyspaceError::RestoreStalled`].
    pub async fn finish(mut self) -> Result<RestoredKeyspace, KeyspaceError> {
        let mut replaces = None;
        if let Some(replaced) = self.replaced {
            self.relay.build().await?;
            replaces = Some(Box::pin(self.node.deletion_of_replaced(&self.name, replaced)).await?);
        }
        let hash = self.root_password.map(|hash| hash.expose().to_owned().into()).unwrap_or_default();
        let has_backup_auth = self.relay.finish(hash, replaces).await?;
        Ok(RestoredKeyspace { status: self.node.status_of(&self.name).await?, has_backup_auth })
    }
}

impl std::fmt::Debug for KeyspaceUpload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyspaceUpload").field("name", &self.name).finish_non_exhaustive()
    }
}
