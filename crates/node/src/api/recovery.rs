//! Recovers the cluster from a lost quorum or a split brain, and manages the trash.

use crate::api::{Confirmation, KeyspaceRestore, Node};
use crate::common::error::Error;
use crate::fleet::KeyspaceError;
use quorate_proto::fleet_v1::{TrashRestore, UploadBegin};
use quorate_proto::quorate_v1::{
    KeyspaceStatus, RecoverRequest, RecoverResponse, TrashListResponse, TrashPurgeResponse,
};
use quorate_proto::settings::BUMP_BY_CLOCK;

impl Node {
    /// Brings back every keyspace that has lost its quorum, from the most recent replica that responds, and waits until
    /// they serve. It needs no leader, changes nothing in a healthy cluster, and can be repeated.
    ///
    /// Writes that only the unreachable members have are left out. If those members return with such writes, they stay
    /// out of service until a call with [`keep`](RecoverRequest::keep) moves one side to the [trash](Node::trash).
    ///
    /// If an archiver of `quorate-backup` runs on the members, a keyspace comes from the archive where that has more.
    /// [`from_url`](RecoverRequest::from_url) restores an earlier cluster from there.
    ///
    /// A recovery that has begun continues if the future is dropped.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// let node = quorate_node::Node::open(dir.path()).await?;
    /// let mut request = quorate_node::RecoverRequest::default();
    /// request.dry_run = true;
    /// let plan = node.recover(request).await?;
    /// assert!(plan.keyspaces.is_empty(), "this cluster needs no recovery");
    /// # node.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The caller lacks the root role; [`KeyspaceError::Invalid`] for an unknown side; [`KeyspaceError::Placement`]
    /// if the members changed meanwhile. A keyspace that cannot be recovered is no error, but has an
    /// [obstacle](crate::KeyspaceRecovery::obstacle).
    pub async fn recover(&self, request: RecoverRequest) -> Result<RecoverResponse, KeyspaceError> {
        self.check_observer(Confirmation::Preferred).await?;
        let coordinator = self.running().recovery.coordinator.clone();
        let mut stopped = self.running().stopped.subscribe();
        let task = self.running().runtime.spawn(async move {
            tokio::select! {
                biased;
                _ = stopped.wait_for(Option::is_some) => Err(Error::Stopped.into()),
                outcome = coordinator.recover(request) => outcome,
            }
        });
        task.await.map_err(|_| Error::Stopped)?
    }

    /// The deleted keyspaces, and the copies of replicas which lost a recovery. Works without a leader.
    ///
    /// # Errors
    /// The caller lacks the root role.
    pub async fn trash(&self) -> Result<TrashListResponse, KeyspaceError> {
        self.check_observer(Confirmation::IfStale).await?;
        self.refresh_catalog().await;
        Ok(self.running().recovery.trash.list().await?)
    }

    /// Creates the keyspace `name` from an entry, which stays in the trash. By default, it keeps the entry's revision
    /// and history, and has the zones of the entry's keyspace.
    ///
    /// # Errors
    /// As [`Node::restore_keyspace`]; [`KeyspaceError::Invalid`] if no member that responds has the entry.
    pub async fn restore_from_trash(
        &self,
        id: &str,
        name: &str,
        restore: KeyspaceRestore,
    ) -> Result<KeyspaceStatus, KeyspaceError> {
        self.check_manager().await?;
        let KeyspaceRestore { settings, root_password, revision_bump, skip_hash_check, may_exceed_quota } = restore;
        let request = TrashRestore {
            id: id.to_owned(),
            upload: Some(UploadBegin {
                name: name.to_owned(),
                settings: Some(settings),
                revision_bump: if revision_bump == BUMP_BY_CLOCK { 0 } else { revision_bump },
                skip_hash_check,
                may_exceed_quota,
                ..UploadBegin::default()
            }),
            root_password_hash: root_password.map(|hash| hash.expose().to_owned().into()).unwrap_or_default(),
        };
        self.running().recovery.trash.restore(request).await?;
        self.keyspace_status(name).await
    }

    /// Erases entries and deleted keyspaces from the trash, and returns them.
    ///
    /// # Errors
    /// The caller lacks the root role; [`KeyspaceError::Invalid`] if an entry is not found, and then none is purged.
    pub async fn purge_trash(&self, ids: &[String]) -> Result<TrashPurgeResponse, KeyspaceError> {
        self.check_observer(Confirmation::Preferred).await?;
        self.refresh_catalog().await;
        self.running().recovery.trash.purge(ids).await
    }
}
