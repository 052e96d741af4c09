//! Makes the state of a named keyspace's backup available to the metrics and to the keyspace's health check.

use crate::grpc::SharedState;
use quorate_proto::quorate_v1::BackupReport;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// Publishes `reporter` until `stop` is cancelled.
pub(super) async fn publish(
    shared: &SharedState,
    keyspace: &str,
    reporter: impl Fn() -> BackupReport + Send + Sync + 'static,
    stop: CancellationToken,
) {
    let reporter: Arc<dyn Fn() -> BackupReport + Send + Sync> = Arc::new(reporter);
    shared.keyspace_backups.lock().insert(keyspace.to_owned(), Arc::downgrade(&reporter));
    stop.cancelled().await;
    drop(reporter);
    shared.keyspace_backups.lock().retain(|_, reporter| reporter.strong_count() > 0);
}

/// Publishes the keyspace's part of the cluster's backup, which runs by itself.
pub(super) async fn publish_cluster_backup(shared: Arc<SharedState>, keyspace: String, stop: CancellationToken) {
    let state = Arc::downgrade(&shared);
    let name = keyspace.clone();
    let report = move || Some(state.upgrade()?.keyspace_in_backup.get()?(&name));
    publish(&shared, &keyspace, move || report().unwrap_or_default(), stop).await;
}
