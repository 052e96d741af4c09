//! Streams a snapshot to a follower over a dedicated connection, and resumes if that connection breaks.
//!
//! The sender keeps its export while it reconnects, so a resumed transfer continues the same snapshot whatever has been
//! written or compacted since.

use super::codec;
use super::types::Vote;
use crate::common::ids::ReplicaId;
use crate::env::blocking;
use crate::peer::{Connection, PeerError, Peers, SNAPSHOT_RESUME_TIMEOUT, await_response};
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::MemberId;
use quorate_endpoint::Backoff;
use quorate_proto::peer as pb;
use quorate_sabotage::rarely;
use quorate_storage::{ExportPosition, Exporter, StorageError, with_low_priority};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// Record bytes in one chunk.
const CHUNK_BYTES: usize = 512 << 10;

/// Chunks that may be unacknowledged. They keep both members and a distant link busy at once.
const CHUNKS_INFLIGHT_MAX: usize = 8;

/// How long the receiver may take for one chunk before the connection is given up.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout of the final step, in which the receiver writes a row for each key and makes the snapshot durable.
pub(super) const END_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error(transparent)]
    Peer(#[from] PeerError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Membership(#[from] std::io::Error),
    #[error("the member has not kept the first part of the snapshot")]
    NotResumable,
    #[error("the member sent an unexpected response to a snapshot")]
    UnexpectedResponse,
}

/// One transfer.
pub(super) struct SnapshotSender<'a> {
    peers: &'a Peers,
    target: MemberId,
    group: ReplicaId,
    export: Exporter,
    /// Where the receiver may be: at the end of the last acknowledged chunk, or of one that was sent after it.
    positions: VecDeque<ExportPosition>,
    /// When the transfer was first interrupted since the last acknowledgement.
    interrupted: Option<Instant>,
}

impl<'a> SnapshotSender<'a> {
    pub fn new(peers: &'a Peers, target: MemberId, group: ReplicaId, export: Exporter) -> Self {
        Self { peers, target, group, positions: [export.position()].into(), export, interrupted: None }
    }

    /// Returns the receiver's vote once it has installed the snapshot.
    pub async fn send(mut self, connection: Connection, vote: Vote) -> Result<Vote, SendError> {
        let meta = self.export.meta();
        let mut begin = pb::SnapshotBegin {
            vote: Some(codec::vote_to_pb(&vote)),
            last_log_id: codec::last_of(meta.applied).map(Into::into),
            membership: Some(codec::stored_membership_to_pb(&codec::decode_membership(&meta.membership)?)),
            meta: meta.encode(),
            resume: false,
            revision_times: meta.encode_times(),
        };
        let mut outcome = self.attempt(connection, &begin).await;
        begin.resume = true;
        let mut backoff = Backoff::REQUEST;
        while let Err(SendError::Peer(error)) = &outcome
            && self.may_resume_after(error)
        {
            backoff.wait().await;
            outcome = match self.peers.connect_for_snapshot(self.target, END_TIMEOUT).await {
                Ok(connection) => self.attempt(connection, &begin).await,
                Err(error) => Err(error.into()),
            };
        }
        outcome
    }

    fn may_resume_after(&mut self, error: &PeerError) -> bool {
        let is_link_down = matches!(error, PeerError::Lost | PeerError::Timeout | PeerError::NotConnected(_));
        let has_progress = self.positions.front().is_some_and(|position| position.records() > 0);
        let interrupted = *self.interrupted.get_or_insert_with(Instant::now);
        is_link_down && has_progress && interrupted.elapsed() < SNAPSHOT_RESUME_TIMEOUT
    }

    async fn attempt(&mut self, connection: Connection, begin: &pb::SnapshotBegin) -> Result<Vote, SendError> {
        let response =
            connection.call(self.group.into(), PeerRequest::SnapshotBegin(begin.clone()), CHUNK_TIMEOUT).await?;
        let received = snapshot_reply(response)?.records;
        self.positions.retain(|position| position.records() == received);
        self.export.seek(*self.positions.front().ok_or(SendError::NotResumable)?);

        let mut acknowledgements = VecDeque::new();
        loop {
            while acknowledgements.len() < CHUNKS_INFLIGHT_MAX
                && let Some(chunk) = blocking(|| self.next_chunk())?
            {
                acknowledgements.push_back(connection.send(self.group.into(), PeerRequest::SnapshotChunk(chunk)));
                self.positions.push_back(self.export.position());
                tokio::task::yield_now().await;
            }
            let Some(oldest) = acknowledgements.pop_front() else { break };
            await_response(oldest, CHUNK_TIMEOUT).await?;
            self.positions.pop_front();
            self.interrupted = None;
        }
        let end = PeerRequest::SnapshotEnd(pb::SnapshotEnd { records: self.export.position().records() });
        let vote = snapshot_reply(connection.call(self.group.into(), end, END_TIMEOUT).await?)?.vote;
        vote.map(codec::vote_from_pb).ok_or(SendError::UnexpectedResponse)
    }

    /// Blocks on the disk.
    fn next_chunk(&mut self) -> Result<Option<pb::SnapshotChunk>, StorageError> {
        let bytes_max = if rarely!(SmallSnapshotChunk) { 1 } else { CHUNK_BYTES };
        let records = with_low_priority(|| self.export.next_encoded(bytes_max))?;
        Ok((!records.is_empty()).then_some(pb::SnapshotChunk { records }))
    }
}

fn snapshot_reply(response: PeerResponse) -> Result<pb::SnapshotReply, SendError> {
    if let PeerResponse::Snapshot(reply) = response { Ok(reply) } else { Err(SendError::UnexpectedResponse) }
}
