//! The resources of a running node, and their orderly shutdown.

use super::peer_service::TunnelHandler;
use super::wal::close_wal;
use crate::Error;
use crate::cluster::autopilot::Agent;
use crate::cluster::health::Reporter;
use crate::common::settings::Settings;
use crate::data_dir::identity::DataIdentity;
use crate::env::Env;
use crate::fleet::Fleet;
use crate::keyspace::Group;
use crate::recovery::Recovery;
use parking_lot::Mutex;
use quorate_wal::Wal;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// How long shutdown waits for the final writes.
pub(super) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// A running node.
pub(crate) struct Running {
    pub(crate) config: Arc<Settings>,
    pub(crate) autopilot: Option<Arc<Agent>>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) env: Arc<dyn Env>,
    pub(crate) identity: DataIdentity,
    /// The default keyspace's group.
    pub(crate) group: Arc<Group>,
    pub(crate) fleet: Arc<Fleet>,
    pub(crate) recovery: Arc<Recovery>,
    pub(crate) tunnel_handler: Arc<TunnelHandler>,
    pub(crate) wal: Wal,
    pub(crate) stopped: watch::Sender<Option<Error>>,
    /// The runtime that runs the node's tasks.
    pub(crate) runtime: Handle,
    pub(super) log_ended: watch::Receiver<bool>,
    pub(super) _log_retries: JoinSet<()>,
    pub(super) tasks: Mutex<Vec<JoinHandle<()>>>,
    pub(super) _lock: Box<dyn Send + Sync>,
}

impl Running {
    /// Transfers leadership if possible, stops Raft, flushes the engine and closes the log.
    pub(crate) async fn shutdown(&self) {
        let mut stopped = self.stopped.subscribe();
        tokio::select! {
            biased;
            // A failed member must not stay leader while it waits for a transferee, even if it fails during the
            // transfer.
            _ = stopped.wait_for(Option::is_some) => {}
            () = self.fleet.step_down() => {}
        }
        self.stopped.send_if_modified(|reason| {
            let first = reason.is_none();
            reason.get_or_insert(Error::Stopped);
            first
        });
        self.fleet.close().await;
        let tasks: Vec<JoinHandle<()>> = self.tasks.lock().drain(..).collect();
        tasks.iter().for_each(JoinHandle::abort);
        for task in tasks {
            // An aborted task keeps its handles, including the store, until it has ended. The cancellation error is
            // expected.
            let _ = task.await;
        }
        if !self.fleet.default.stop_raft().await {
            // Raft is blocked on the log, which waits for disk space until it is closed.
            tracing::warn!("raft did not stop in time; closing its log");
            self.wal.close();
            self.group.raft.shutdown().await;
        }
        self.fleet.default.stop_maintenance(SHUTDOWN_TIMEOUT).await;
        close_wal(&self.wal, &self.log_ended).await;
    }
}
