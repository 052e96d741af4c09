//! Implements openraft's network over peer connections: pipelined appends, votes, and snapshots.

mod appends;
#[cfg(test)]
mod tests;

use super::catalog_only::Filter;
use super::codec;
use super::follower_acks::FollowerAcks;
use super::follower_matches::FollowerMatches;
use super::lineage::Lineage;
use super::liveness::Liveness;
use super::options::RaftOptions;
use super::purge::PurgeTarget;
use super::snapshot_sender::{END_TIMEOUT, SendError, SnapshotSender};
use super::sole_voter::SoleVoter;
use super::state_machine::{SmSnapshot, SnapshotHandle};
use super::types::{MemberNode, Types, Vote};
use crate::common::error_code::{NO_REPLICA, REMOVED};
use crate::common::ids::ReplicaId;
use crate::env::blocking;
use crate::peer::{PeerError, Peers, Traffic};
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream};
use openraft::OptionalSend;
use openraft::base::BoxFuture;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use parking_lot::Mutex;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::MemberId;
use quorate_proto::peer as pb;
use quorate_storage::Store;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::watch;

type RpcResult<T> = Result<T, RPCError<Types>>;

/// The delay for a member that answers no pulses, in election timeouts. Its next answer normally ends that early.
const SUSPENSION_ELECTIONS: u32 = 2;

/// What snapshots are made from.
#[derive(Clone)]
pub(super) struct SnapshotSource {
    pub store: Arc<Store>,
    /// See [`ApplyHooks::hold_log`](super::state_machine::ApplyHooks::hold_log).
    pub hold_log: Arc<dyn Fn(u64) -> Box<dyn Send> + Send + Sync>,
}

/// Creates a [`Network`] for each member.
pub(super) struct NetworkFactory {
    peers: Arc<Peers>,
    source: SnapshotSource,
    timeout: Duration,
    heartbeat_interval: Duration,
    purge_target: Arc<PurgeTarget>,
    followers: Arc<FollowerAcks>,
    pub(super) matches: Arc<FollowerMatches>,
    pub(super) sole_voter: Arc<SoleVoter>,
    /// Ends the streams that are open.
    pub(super) leadership_ended: watch::Sender<()>,
    pub(super) liveness: Arc<Liveness>,
    /// Without it, messages are those of a version before timelines.
    pub(super) lineage: Option<Arc<Lineage>>,
}

impl NetworkFactory {
    pub(super) fn new(
        peers: Arc<Peers>,
        source: SnapshotSource,
        options: &RaftOptions,
        purge_target: Arc<PurgeTarget>,
        followers: Arc<FollowerAcks>,
    ) -> Self {
        let timeout = options.election;
        let heartbeat_interval = options.heartbeat;
        Self {
            peers,
            source,
            timeout,
            heartbeat_interval,
            purge_target,
            followers,
            matches: Arc::default(),
            sole_voter: Arc::default(),
            leadership_ended: watch::Sender::default(),
            liveness: Arc::default(),
            lineage: None,
        }
    }

    fn client(&self, target: MemberId, node: &MemberNode, is_heartbeat: bool) -> Network {
        let group = ReplicaId::new(node.replica);
        if group.kind().represents_member() {
            self.peers.set_urls(target, node.peer_urls.clone());
        }
        Network {
            peers: self.peers.clone(),
            source: self.source.clone(),
            group,
            target,
            filter: Mutex::new(Filter::new(self.source.store.clone(), target, node.catalog_only)),
            traffic: self.peers.traffic(target),
            timeout: self.timeout,
            heartbeat_interval: self.heartbeat_interval,
            purge_target: self.purge_target.clone(),
            followers: self.followers.clone(),
            matches: self.matches.clone(),
            sole_voter: self.sole_voter.clone(),
            leadership_ended: self.leadership_ended.clone(),
            liveness: self.liveness.clone(),
            lineage: self.lineage.clone(),
            is_introduced: AtomicBool::new(false),
            is_heartbeat,
            timed_out_bytes: AtomicUsize::default(),
        }
    }
}

impl RaftNetworkFactory<Types> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: MemberId, node: &MemberNode) -> Network {
        self.client(target, node, false)
    }

    async fn new_heartbeat_client(&mut self, target: MemberId, node: &MemberNode) -> Network {
        self.client(target, node, true)
    }
}

/// The RPC client for one member and one group.
pub(super) struct Network {
    peers: Arc<Peers>,
    source: SnapshotSource,
    group: ReplicaId,
    target: MemberId,
    filter: Mutex<Filter>,
    traffic: Arc<Traffic>,
    timeout: Duration,
    heartbeat_interval: Duration,
    purge_target: Arc<PurgeTarget>,
    followers: Arc<FollowerAcks>,
    matches: Arc<FollowerMatches>,
    sole_voter: Arc<SoleVoter>,
    leadership_ended: watch::Sender<()>,
    liveness: Arc<Liveness>,
    lineage: Option<Arc<Lineage>>,
    /// Whether the follower has accepted this leader's standing.
    is_introduced: AtomicBool,
    /// Whether this client sends only heartbeats.
    is_heartbeat: bool,
    /// Bytes of appends that timed out. They may still be queued on the link, ahead of new requests.
    timed_out_bytes: AtomicUsize,
}

impl Network {
    async fn call(&self, request: PeerRequest, timeout: Duration) -> RpcResult<PeerResponse> {
        let result = self.peers.call(self.target, self.group.into(), request, timeout).await;
        if let Err(PeerError::Failed(failure)) = &result
            && failure.code == REMOVED
        {
            self.peers.report_rejection(pb::Refusal::Removed, &failure.text);
        }
        result.map_err(rpc_error)
    }

    /// The standing for a message; empty unless it `is_needed`. Fails if the replica has left its group.
    fn standing(&self, is_needed: bool) -> RpcResult<Option<Bytes>> {
        let Some(lineage) = &self.lineage else { return Ok(None) };
        if lineage.has_left_group() {
            return Err(RPCError::Unreachable(Unreachable::from_string("this replica is out of service")));
        }
        let standing = if is_needed { lineage.introduction() } else { Ok(Bytes::new()) };
        standing.map(Some).map_err(|error| network_error(error.to_string()))
    }

    fn encode_vote(&self, request: &VoteRequest<Types>) -> RpcResult<pb::VoteRequest> {
        if self.liveness.yields_elections.load(Ordering::Relaxed) && request.leadership_transfer_from.is_none() {
            return Err(RPCError::Unreachable(Unreachable::from_string("this replica lets another one win")));
        }
        Ok(pb::VoteRequest { standing: self.standing(true)?, ..codec::vote_request_to_pb(request) })
    }

    fn unexpected_response(&self, request: &str) -> RPCError<Types> {
        network_error(format!("member {:x} sent an unexpected response to {request}", self.target))
    }
}

fn network_error(text: String) -> RPCError<Types> {
    RPCError::Network(NetworkError::from_string(text))
}

fn rpc_error(error: PeerError) -> RPCError<Types> {
    match error {
        // Back off, because redialing immediately would only waste CPU.
        PeerError::NotConnected(_) | PeerError::Refused(_) => RPCError::Unreachable(Unreachable::new(&error)),
        PeerError::Failed(ref failure) if failure.code == NO_REPLICA => RPCError::Unreachable(Unreachable::new(&error)),
        PeerError::Lost | PeerError::Timeout | PeerError::Overloaded | PeerError::Failed(_) => {
            RPCError::Network(NetworkError::new(&error))
        }
    }
}

impl RaftNetworkV2<Types> for Network {
    type SnapshotData = SnapshotHandle;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> RpcResult<AppendResult<Types>> {
        let response = self.call(PeerRequest::Append(self.encode_append(&request)?), self.timeout).await?;
        self.append_result(request.vote, response).await
    }

    /// Keeps several requests in flight; the peer responds in order.
    ///
    /// Ends the stream with an error if the follower blocks a forced purge. openraft then runs the deferred purge and
    /// sends a snapshot.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, RpcResult<AppendResult<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let results = appends::pipeline(self, input);
        async move { Ok(results) }.boxed()
    }

    async fn vote(&mut self, request: VoteRequest<Types>, _option: RPCOption) -> RpcResult<VoteResponse<Types>> {
        let response = self.call(PeerRequest::Vote(self.encode_vote(&request)?), self.timeout).await?;
        let PeerResponse::Vote(reply) = response else { return Err(self.unexpected_response("a vote request")) };
        codec::vote_response_from_pb(reply).map_err(|error| network_error(error.to_string()))
    }

    async fn pre_vote(&mut self, request: VoteRequest<Types>, _option: RPCOption) -> RpcResult<VoteResponse<Types>> {
        let response = self.call(PeerRequest::PreVote(self.encode_vote(&request)?), self.timeout).await?;
        let PeerResponse::Vote(reply) = response else { return Err(self.unexpected_response("a pre-vote request")) };
        codec::vote_response_from_pb(reply).map_err(|error| network_error(error.to_string()))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SmSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let SnapshotHandle::Export { store, floor } = snapshot.snapshot else {
            return Err(StreamingError::from(network_error("cannot forward a received snapshot".into())));
        };
        let transfer = self.send_snapshot(vote, &store);
        let result = tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            result = transfer => result.map_err(StreamingError::from),
        };
        drop(floor);
        result
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<Types>> {
        let request = PeerRequest::TransferLeader(pb::TransferLeader {
            from_leader: Some(codec::vote_to_pb(request.from_leader())),
            to_node_id: request.to_node_id().get(),
            last_log_id: request.last_log_id().map(codec::log_id_to_pb),
        });
        let response = self.call(request, self.timeout).await?;
        let PeerResponse::TransferLeader(reply) = response else {
            return Err(self.unexpected_response("a leader transfer"));
        };
        // The caller only logs the error. The transferee declined, so the current leader stays.
        if reply.error.is_empty() { Ok(Ok(())) } else { Err(network_error(reply.error)) }
    }

    fn backoff(&self) -> Option<Backoff> {
        let liveness = self.liveness.clone();
        let target = self.target;
        let suspension = self.timeout * SUSPENSION_ELECTIONS;
        let delay = move || {
            if liveness.try_suspend_replication(target) {
                suspension
            } else {
                quorate_endpoint::Backoff::URGENT.longest()
            }
        };
        Some(Backoff::new(std::iter::repeat_with(delay)))
    }
}

impl Network {
    async fn send_snapshot(&self, vote: Vote, store: &Store) -> RpcResult<SnapshotResponse<Types>> {
        self.standing(false)?;
        // Connect first, because an export scans the index, and openraft keeps trying a follower that is down.
        let connection = self.peers.connect_for_snapshot(self.target, END_TIMEOUT).await.map_err(rpc_error)?;
        let mut export = blocking(|| store.export());
        self.filter.lock().snapshot(&mut export).map_err(|error| network_error(error.to_string()))?;
        match SnapshotSender::new(&self.peers, self.target, self.group, export).send(connection, vote).await {
            Ok(vote) => Ok(SnapshotResponse::new(vote)),
            // A follower on another timeline refuses every attempt, and each export scans the index.
            Err(error @ SendError::Peer(PeerError::Failed(_))) => {
                tokio::time::sleep(self.timeout / 4).await;
                Err(network_error(error.to_string()))
            }
            Err(SendError::Peer(error)) => Err(rpc_error(error)),
            Err(error) => Err(network_error(error.to_string())),
        }
    }
}
