//! Deletes a keyspace, after its backup has had the time to archive the last writes.

use crate::{KeyspaceError, Node};
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::quorate_v1::KeyspaceDeleteRequest;
use std::time::Duration;
use tokio::time::Instant;

/// How long a deletion waits for the keyspace's backups. It is below the clients' usual timeout of 5 s.
const BACKUP_WAIT_MAX: Duration = Duration::from_secs(3);
const BACKUP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How much the reported lag of a backup can be below the true one.
const LAG_ERROR_MAX: Duration = Duration::from_millis(600);

/// Waits until the keyspace's backups have every write from before this call, so that a deletion can be undone.
async fn wait_for_backups(node: &Node, name: &str) {
    let began = Instant::now();
    loop {
        let waited = began.elapsed();
        // The deletion reports the same error.
        let Ok(status) = node.keyspace_status(name).await else { return };
        if status.backups.iter().all(|backup| Duration::from_millis(backup.lag_millis) + LAG_ERROR_MAX < waited) {
            return;
        }
        tokio::time::sleep(BACKUP_POLL_INTERVAL).await;
    }
}

impl Node {
    /// Deletes a keyspace. Each member then deletes its data, and fails the handles to it with
    /// [`Error::Stopped`](crate::Error::Stopped). First waits up to three seconds for its backups to catch up.
    ///
    /// # Errors
    /// [`KeyspaceError::NotFound`]; [`KeyspaceError::Invalid`] for the default keyspace; no leader in time.
    pub async fn delete_keyspace(&self, name: &str) -> Result<(), KeyspaceError> {
        self.check_manager()?;
        // A backup that is failing must not prevent the deletion.
        let _ = tokio::time::timeout(BACKUP_WAIT_MAX, wait_for_backups(self, name)).await;
        let mut request = KeyspaceDeleteRequest::default();
        name.clone_into(&mut request.name);
        self.fleet().submit(Kind::Delete(request)).await.map(drop)
    }
}
