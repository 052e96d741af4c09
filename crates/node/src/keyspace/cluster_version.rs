//! Waits for the members to agree on a cluster version, which some commands require.

use crate::common::error::Error;
use crate::keyspace::Group;
use quorate_core::ClusterVersion;
use std::time::Duration;

/// How long a request waits for the cluster version to be set after startup.
const AGREE_TIMEOUT: Duration = Duration::from_secs(3);

impl Group {
    /// Returns the cluster version. Waits briefly if it is unset, because a new cluster sets it soon after starting.
    pub(crate) async fn cluster_version(&self) -> Result<ClusterVersion, Error> {
        let store = &self.state.store;
        let mut applied = self.state.watch_applied();
        let agreed = applied.wait_for(|_| store.versions().current.is_some());
        // A timeout is detected by the check below.
        let _ = tokio::time::timeout(AGREE_TIMEOUT, agreed).await;
        store.versions().current.ok_or(Error::NotCapable)
    }
}
