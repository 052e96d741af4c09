//! Streams a snapshot to a client.
//!
//! A snapshot keeps compaction from removing the history that it has yet to send. A client that stops reading would
//! therefore fill the quota, so its download is ended once a compaction waits for it.

use crate::grpc::context::RequestContext;
use crate::grpc::session::Session;
use crate::grpc::stream::{Outbox, Refusal, ResponseStream, body};
use crate::request::connection::Remote;
use crate::request::status::status;
use crate::transport::Body;
use crate::version;
use bytes::Bytes;
use quorate_core::Revision;
use quorate_node::{Error, HashedSnapshot};
use quorate_proto::etcdserverpb as pb;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

/// How long a client may accept no data while a compaction waits.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A stall is counted in this many checks. If this process is paused, that costs the client only one of them.
const STALL_CHECKS: u32 = 6;

/// How often the log names a download that makes progress but delays a compaction.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Sends a snapshot of the keyspace, and its SHA-256 at the end.
pub async fn snapshot(session: Session, _: pb::SnapshotRequest) -> Result<Body, Refusal> {
    let compacted = session.ctx.node.status().compacted;
    let reader = match session.ctx.node.snapshot().await {
        Ok(reader) => HashedSnapshot::new(reader),
        Err(error) => return Err(Box::new((session, snapshot_error(&error)))),
    };
    let download = Download {
        ctx: session.ctx.clone(),
        remote: session.tracker.requester.connection.as_ref().map(|connection| connection.remote),
        reader,
        compacted,
    };
    let (sender, chunks) = mpsc::channel(1);
    let reading = session.ctx.spawn_list(download.run(sender));
    Ok(body(SnapshotResponses { session, chunks, reading, start: Instant::now() }))
}

/// Converts a snapshot error. A read failure is permanent, so it maps to `DataLoss`; with a retryable code, clients
/// would retry forever.
fn snapshot_error(error: &Error) -> Status {
    let Error::Fatal(what) = error else { return status(error) };
    tracing::error!(what, "failed to read data for a snapshot");
    Status::data_loss(format!("the data of this member cannot be read; try another member: {what}"))
}

struct Chunk {
    blob: Bytes,
    remaining_bytes: u64,
}

/// Reads one chunk ahead of the connection. It is a task of its own, because the connection does not poll the response
/// of a stalled client.
struct Download {
    ctx: RequestContext,
    remote: Option<Remote>,
    reader: HashedSnapshot,
    /// The compacted revision when the download began.
    compacted: Revision,
}

impl Download {
    async fn run(mut self, chunks: mpsc::Sender<Chunk>) -> Result<(), Status> {
        let mut next_warning = Instant::now() + WARNING_INTERVAL;
        while let Some(blob) = self.reader.next().await.map_err(|error| snapshot_error(&error))? {
            let remaining_bytes = self.reader.remaining_bytes();
            // This fails only if the response was dropped, which also cancels this task.
            let _ = chunks.try_send(Chunk { blob, remaining_bytes });
            self.wait_for_client(&chunks).await?;
            if Instant::now() >= next_warning && self.delays_compaction() {
                next_warning = Instant::now() + WARNING_INTERVAL;
                tracing::warn!(
                    remote = self.remote.map(tracing::field::display),
                    keyspace = self.ctx.node.keyspace_name(),
                    remaining_bytes,
                    "a slow snapshot download delays compaction, so old revisions keep using space"
                );
            }
        }
        Ok(())
    }

    /// Waits until the connection has taken the last chunk.
    async fn wait_for_client(&mut self, chunks: &mpsc::Sender<Chunk>) -> Result<(), Status> {
        let mut checks = 0;
        while timeout(STALL_TIMEOUT / STALL_CHECKS, chunks.reserve()).await.is_err() {
            checks += 1;
            if checks >= STALL_CHECKS && self.delays_compaction() {
                self.ctx.metrics.snapshots_stalled.increment();
                tracing::warn!(
                    remote = self.remote.map(tracing::field::display),
                    keyspace = self.ctx.node.keyspace_name(),
                    remaining_bytes = self.reader.remaining_bytes(),
                    "ending a snapshot download, because its client has stopped reading and blocks compaction"
                );
                return Err(Status::aborted(format!(
                    "the snapshot was not read for {STALL_TIMEOUT:?} and blocked a compaction; download it again"
                )));
            }
        }
        Ok(())
    }

    fn delays_compaction(&self) -> bool {
        self.ctx.node.status().compacted > self.compacted
    }
}

struct SnapshotResponses {
    session: Session,
    chunks: mpsc::Receiver<Chunk>,
    /// The task of the [`Download`].
    reading: AbortOnDropHandle<Result<(), Status>>,
    start: Instant,
}

impl ResponseStream for SnapshotResponses {
    fn session(&mut self) -> &mut Session {
        &mut self.session
    }

    async fn next(&mut self, out: &mut Outbox) -> Result<bool, Status> {
        let Some(Chunk { blob, remaining_bytes }) = self.chunks.recv().await else {
            (&mut self.reading).await.map_err(|_| status(Error::Stopped))??;
            self.session.ctx.metrics.snapshots.observe(self.start.elapsed());
            return Ok(false);
        };
        out.push(&pb::SnapshotResponse {
            header: None,
            remaining_bytes,
            blob,
            version: version::ETCD_STORAGE.to_owned(),
        });
        Ok(true)
    }
}
