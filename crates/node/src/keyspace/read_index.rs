//! Batches linearizable reads behind one ReadIndex request.
//!
//! A read never joins a round that is already in flight, because that index may predate a write the caller has seen.
//! On a local network, one round is in flight at a time, so a thousand concurrent reads cost two. Between distant
//! members, rounds overlap.

use super::GroupOptions;
use super::state::GroupState;
use crate::common::error::Error;
use crate::peer::{Peers, Pipeline, Slot};
use crate::raft::{LogId, ProposeError, RaftGroup, Role};
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_endpoint::Backoff;
use quorate_proto::peer as pb;
use quorate_sabotage::rarely;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// A round that takes longer than this is counted as slow.
const SLOW_ROUND: Duration = Duration::from_secs(1);

type PendingRead = oneshot::Sender<Result<LogId, Error>>;

/// A handle for requesting a read index.
pub(super) struct ReadIndex {
    requests: mpsc::Sender<PendingRead>,
}

impl ReadIndex {
    pub(super) fn spawn(
        state: Arc<GroupState>,
        raft: Arc<RaftGroup<GroupState>>,
        peers: Arc<Peers>,
        role: watch::Receiver<Role>,
        options: &GroupOptions,
    ) -> Self {
        let (requests, receiver) = mpsc::channel(options.waiting_max);
        let supervisor = state.supervisor();
        supervisor.spawn(
            "read index",
            ReadIndexBatcher { state, raft, peers, role, timeout: options.read_timeout }.run(receiver),
        );
        Self { requests }
    }

    /// Returns the entry that the local state must reach before the read.
    pub(super) async fn request(&self) -> Result<LogId, Error> {
        let (sender, receiver) = oneshot::channel();
        match self.requests.try_send(sender) {
            Ok(()) => receiver.await.unwrap_or(Err(Error::Stopped)),
            Err(mpsc::error::TrySendError::Full(_)) => Err(Error::TooManyWaiting),
            Err(mpsc::error::TrySendError::Closed(_)) => Err(Error::Stopped),
        }
    }
}

/// The task that starts the rounds. Ends when the handle is dropped.
struct ReadIndexBatcher {
    state: Arc<GroupState>,
    raft: Arc<RaftGroup<GroupState>>,
    peers: Arc<Peers>,
    role: watch::Receiver<Role>,
    timeout: Duration,
}

impl ReadIndexBatcher {
    async fn run(self, mut requests: mpsc::Receiver<PendingRead>) {
        let batcher = Arc::new(self);
        let mut pipeline = Pipeline::new(1);
        while let Some((pending, slot)) = pipeline.next_batch(&mut requests, || batcher.raft.transit_time()).await {
            tokio::spawn(batcher.clone().serve(pending, slot));
        }
    }

    /// Runs one round for reads that have all arrived.
    async fn serve(self: Arc<Self>, pending: Vec<PendingRead>, _slot: Slot) {
        let began = Instant::now();
        let result = self.round().await;
        if began.elapsed() > SLOW_ROUND {
            self.state.metrics.slow_read_indexes.fetch_add(1, Ordering::Relaxed);
        }
        if result.is_err() {
            self.state.metrics.read_indexes_failed.fetch_add(pending.len() as u64, Ordering::Relaxed);
        }
        for sender in pending {
            // The caller may have given up.
            let _ = sender.send(result.clone());
        }
    }

    async fn round(&self) -> Result<LogId, Error> {
        let deadline = Instant::now() + self.timeout;
        let mut roles = self.role.clone();
        let mut backoff = Backoff::URGENT;
        loop {
            if let Some(error) = self.state.failure() {
                return Err(error);
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Err(Error::Timeout);
            }
            let role = roles.borrow_and_update().clone();
            let asked = role.leader;
            let has_new_leader = |role: &Role| role.leader.is_some() && role.leader != asked;
            let index = tokio::select! {
                biased;
                index = tokio::time::timeout(remaining, self.attempt(role)) => index.map_err(|_| Error::Timeout)?,
                // A frozen leader would hold the round up long after its successor serves.
                true = async { roles.wait_for(has_new_leader).await.is_ok() } => continue,
            };
            if let Some(index) = index {
                return Ok(index);
            }
            let _ = tokio::time::timeout(backoff.advance().min(remaining), roles.changed()).await;
        }
    }

    /// Returns `None` if the presumed leader is unreachable or no longer the leader. Retrying is always safe.
    async fn attempt(&self, role: Role) -> Option<LogId> {
        if rarely!(ReadRoundFails) {
            return None;
        }
        if role.is_leader {
            return match tokio::time::timeout(self.timeout / 4, self.raft.read_index(None)).await {
                Ok(Ok(id)) => Some(id),
                Ok(Err(
                    ProposeError::NotLeader
                    | ProposeError::Unknown
                    | ProposeError::Stopped
                    | ProposeError::ChangeInProgress
                    | ProposeError::BadChange(_),
                ))
                | Err(_) => None,
            };
        }
        let leader = role.leader?;
        let request = PeerRequest::ReadIndex(pb::ReadIndex { reader: self.raft.replica_term() });
        match self.peers.call(leader, self.state.keyspace_id.into(), request, self.timeout / 4).await {
            Ok(PeerResponse::ReadIndex(pb::ReadIndexReply { log_id: Some(log_id) })) => Some(log_id.into()),
            Ok(_) | Err(_) => None,
        }
    }
}
