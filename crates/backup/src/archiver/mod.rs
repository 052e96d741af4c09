//! Writes an archive. The leader uploads; the other members only keep their logs from the archive's end, so that any of
//! them can continue without a gap.
//!
//! Nothing here is on the write path. The archiver reads entries from the log after they are applied.

mod audit;
mod bases;
mod clock;
mod context;
mod earlier_cluster;
mod encryption;
mod expected;
mod keyspaces;
mod log;
mod neighbours;
mod origin;
mod poll;
mod reader;
mod renewal;
mod resume;
mod status;
mod tip;
mod volume;

pub use status::{BackupStatus, StatusReader};

use crate::error::Result;
use crate::options::BackupOptions;
use crate::store::Location;
use context::Context;
use earlier_cluster::Search;
use keyspaces::KeyspaceArchiver;
use keyspaces::catalog::CatalogWriter;
use log::LogWriter;
use poll::{POLL_INTERVAL, until};
use quorate_node::Node;
use quorate_node::archive::ArchiveReader;
use quorate_node::env::bulkhead;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::error::Elapsed;
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};

/// How often a follower with a growing log looks up the archive's end.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(2);
/// The time allowed for the last upload, at shutdown or after losing leadership.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before the task starts again after a panic.
const RESTART_DELAY: Duration = Duration::from_secs(30);
/// In the data directory. It has a file for each keyspace with a `file://` archive, named after the keyspace's ID.
const MOUNTS_DIR: &str = "backup-mounts";

/// The backup task of one member. Dropping it stops the task in the background.
///
/// Start the node with [`NodeOptions::archive_log_bytes`](quorate_node::NodeOptions::archive_log_bytes), which is how
/// much it can write during an outage of the store without a gap in the archive.
pub struct Archiver {
    task: JoinHandle<()>,
    status: StatusReader,
    stop: DropGuard,
}

impl Archiver {
    /// Starts the task on the current runtime. An unreachable store is not an error: see [`Archiver::status`].
    ///
    /// With the handle of the default keyspace, it backs up the whole cluster, except for keyspaces that are limited to
    /// some zones. With that of a [named keyspace](Node::in_keyspace), it backs up only that one.
    ///
    /// Start it before the first read or write. If the cluster is empty and the archive holds an earlier one with its
    /// members, the node then fails those calls until that cluster is recovered or [retired](crate::Archive::retire).
    ///
    /// # Errors
    /// As [`BackupOptions::check`], or the node's handle lacks the root role.
    pub fn start(node: &Node, options: BackupOptions) -> Result<Self> {
        Self::start_at(node, options.open()?, options)
    }

    /// As [`Archiver::start`], with a store that is already open.
    #[doc(hidden)]
    pub fn start_at(node: &Node, location: Location, options: BackupOptions) -> Result<Self> {
        let source = node.archive_source()?;
        let mount_record = node.config().data_dir.join(MOUNTS_DIR).join(source.keyspace_id().get().to_string());
        let location = location.with_mount_record(mount_record).with_read_ahead(node.config().read_ahead_bytes());
        let context = Arc::new(Context::new(source, location, options));
        let reader: Arc<dyn ArchiveReader> = context.clone();
        context.source.set_reader(&reader);
        let status = context.status.clone();
        let stop = CancellationToken::new();
        let search = Search::begin(&context);
        let task = tokio::spawn(run_beside(search, supervise(context, stop.clone())));
        Ok(Self { task, status, stop: stop.drop_guard() })
    }

    /// A handle for monitoring, which does not keep the node alive.
    pub fn status(&self) -> StatusReader {
        self.status.clone()
    }

    /// Uploads the remaining entries, for up to ten seconds, and stops. Call it before [`Node::shutdown`].
    pub async fn shutdown(self) {
        drop(self.stop);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the backup task failed");
        }
    }
}

/// Runs the search for as long as `archiving` runs.
async fn run_beside(search: Option<Search>, archiving: impl Future<Output = ()>) {
    let searching = async {
        if let Some(search) = search
            && let Err(panicked) = bulkhead::run_async(Box::pin(search.run())).await
        {
            tracing::error!(%panicked, "cannot search the backup for an earlier cluster");
        }
        std::future::pending().await
    };
    tokio::select! {
        biased;
        () = archiving => {}
        () = searching => {}
    }
}

/// Reports a panic like any other failure. Everything that matters is in the archive, so the task can start afresh.
async fn supervise(context: Arc<Context>, stop: CancellationToken) {
    while let Err(panicked) = bulkhead::run_async(Box::pin(run(context.clone(), stop.clone()))).await {
        *context.expected.lock() = None;
        context.status.record(status::Task::Log, Some(&panicked.into()));
        if stop.run_until_cancelled(timeout(RESTART_DELAY, track_lag(&context))).await.is_none() {
            return;
        }
        if !context.node.leads() {
            context.status.end();
        }
    }
}

async fn run(context: Arc<Context>, stop: CancellationToken) {
    if !context.is_cluster() {
        return run_own(&context, stop).await;
    }
    let mut keyspaces = KeyspaceArchiver::new(&context);
    tokio::select! {
        () = run_own(&context, stop) => {}
        never = keyspaces.run() => match never {},
    }
    // After the default keyspace, which may only just have begun the timeline.
    log_flush(timeout(FLUSH_TIMEOUT, keyspaces.flush()).await);
}

/// Archives the keyspace that has the timeline's own objects.
async fn run_own(context: &Context, stop: CancellationToken) {
    let mut stopped = std::pin::pin!(async {
        tokio::select! {
            () = stop.cancelled() => {}
            _ = context.node.stopped() => {}
        }
    });
    tokio::select! {
        biased;
        ready = context.node.wait_ready() => if ready.is_err() { return },
        () = &mut stopped => return,
    }
    loop {
        tokio::select! {
            biased;
            () = until(|| context.node.leads()) => {}
            () = &mut stopped => return,
            never = follow(context) => match never {},
            never = audit::watch_leader(context) => match never {},
        }
        let (started, runs) = watch::channel(None);
        let mut log = LogWriter::new(context, started);
        let mut catalog = CatalogWriter::new(context, runs.clone());
        context.status.record(status::Task::Audit, None);
        context.status.begin();
        let is_stopping = tokio::select! {
            () = until(|| !context.node.leads()) => false,
            () = &mut stopped => true,
            never = log.run() => match never {},
            never = bases::run(context, runs.clone()) => match never {},
            never = neighbours::run(context, runs.clone()) => match never {},
            never = renewal::run(context, runs.clone()) => match never {},
            never = catalog.run() => match never {},
            never = keyspaces::retention::run(context, runs) => match never {},
            never = audit::run(context) => match never {},
            never = track_lag(context) => match never {},
        };
        // There may be no next leader, as when the whole cluster stops.
        let flush = async {
            log.flush().await?;
            catalog.upload().await
        };
        log_flush(timeout(FLUSH_TIMEOUT, flush).await);
        *context.expected.lock() = None;
        context.status.end();
        if is_stopping {
            return;
        }
    }
}

fn log_flush(outcome: std::result::Result<std::result::Result<(), impl Display>, Elapsed>) {
    match outcome {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%error, "cannot archive the last writes; the next leader will"),
        Err(_) => tracing::warn!("archiving the last writes timed out; the next leader will archive them"),
    }
}

/// Runs beside the uploads, so that the lag grows while one hangs.
async fn track_lag(context: &Context) -> ! {
    loop {
        context.status.applied(context.source.next_index());
        let BackupStatus { lag, last_gap, error, .. } = context.status.get();
        context.source.report(lag, last_gap, error);
        context.source.report_restorable(context.status.restorable_index());
        sleep(POLL_INTERVAL).await;
    }
}

/// Releases the entries that the leader has archived.
async fn follow(context: &Context) -> ! {
    loop {
        sleep(FOLLOW_INTERVAL).await;
        if context.source.delays_purging() {
            match resume::archived_index(context).await {
                Ok(index) => context.source.release_before(index),
                Err(error) => context.status.log_failure(&error),
            }
        }
    }
}
