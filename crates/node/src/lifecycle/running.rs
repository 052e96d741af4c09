//! The resources of a running node, and their orderly shutdown.

use super::events::record_stop;
use super::peer_service::TunnelHandler;
use super::wal::{SHUTDOWN_TIMEOUT, close_wal};
use crate::cluster::autopilot::Agent;
use crate::cluster::health::Reporter;
use crate::common::error::Error;
use crate::common::settings::Settings;
use crate::data_dir::identity::DataIdentity;
use crate::env::{Env, in_real_time};
use crate::fleet::Fleet;
use crate::keyspace::Group;
use crate::recovery::Recovery;
use crate::snapshot::archive_reader::EarlierCluster;
use parking_lot::Mutex;
use quorate_wal::Wal;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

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
    pub(crate) recovery: Recovery,
    pub(crate) tunnel_handler: Arc<TunnelHandler>,
    pub(crate) earlier_cluster: watch::Sender<EarlierCluster>,
    #[cfg(feature = "store")]
    pub(crate) update_queues: quorate_client::store::provider::UpdateQueues,
    pub(crate) wal: Wal,
    pub(crate) stopped: watch::Sender<Option<Error>>,
    /// The runtime that runs the node's tasks.
    pub(crate) runtime: Handle,
    pub(super) log_ended: watch::Receiver<bool>,
    pub(super) _log_retries: JoinSet<()>,
    pub(super) tasks: Mutex<Vec<JoinHandle<()>>>,
    /// Held during a shutdown.
    pub(super) has_shut_down: tokio::sync::Mutex<bool>,
    pub(super) _lock: Arc<dyn Send + Sync>,
}

/// Shuts a node down when it is dropped, unless the node has been handed to a caller that can do so.
pub(crate) struct ShutdownGuard(Option<Arc<Running>>);

impl ShutdownGuard {
    pub fn new(running: Arc<Running>) -> Self {
        Self(Some(running))
    }

    pub fn disarm(mut self) -> Arc<Running> {
        self.0.take().expect("only this method and `drop` take it")
    }
}

impl Drop for ShutdownGuard {
    fn drop(&mut self) {
        drop(self.0.take().map(Running::begin_shutdown));
    }
}

impl Running {
    /// Transfers leadership if possible, stops Raft, flushes the engine and closes the log.
    /// This continues if the caller stops waiting for it.
    pub(crate) async fn shutdown(self: &Arc<Self>) {
        // An error means that the runtime has ended, and the node's tasks with it.
        let _ = in_real_time(self.env.as_ref(), self.clone().begin_shutdown()).await;
    }

    /// Shuts the node down as soon as it fails. Otherwise it could stay the leader until its owner notices.
    pub(crate) fn shut_down_on_failure(self: &Arc<Self>) {
        let running = Arc::downgrade(self);
        let mut stopped = self.stopped.subscribe();
        self.spawn("shutdown on failure", async move {
            if stopped.wait_for(Option::is_some).await.is_ok_and(|reason| *reason != Some(Error::Stopped)) {
                drop(running.upgrade().map(Self::begin_shutdown));
            }
        });
    }

    fn begin_shutdown(self: Arc<Self>) -> JoinHandle<()> {
        self.runtime.clone().spawn(async move {
            let mut has_shut_down = self.has_shut_down.lock().await;
            if !std::mem::replace(&mut *has_shut_down, true) {
                self.stop_everything().await;
            }
        })
    }

    async fn stop_everything(&self) {
        self.group.peers().stop_notice.announce_shutdown();
        record_stop(&self.group, self.stopped.borrow().clone());
        let mut stopped = self.stopped.subscribe();
        tokio::select! {
            biased;
            // A failed member must not stay leader while it waits for a transferee, even if it fails during the
            // transfer.
            _ = stopped.wait_for(Option::is_some) => {}
            () = self.fleet.replicas.step_down(&self.config) => {}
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
