//! Implements openraft's network over peer connections: pipelined appends, votes, and snapshots.

use super::catalog_only::Filter;
use super::codec;
use super::follower_acks::FollowerAcks;
use super::follower_matches::{FollowerMatches, Replication};
use super::handle::RaftOptions;
use super::purge::PurgeTarget;
use super::snapshot_sender::{END_TIMEOUT, SendError, SnapshotSender};
use super::state_machine::{SmSnapshot, SnapshotHandle};
use super::types::{MemberNode, Types, Vote};
use crate::common::error_code::{NO_REPLICA, REMOVED};
use crate::env::blocking;
use crate::peer::{PeerError, Peers, ResponseReceiver, Traffic, extra_slots, transfer_time};
use futures::future::OptionFuture;
use futures::stream::{BoxStream, StreamExt};
use futures::{FutureExt, Stream};
use openraft::OptionalSend;
use openraft::base::BoxFuture;
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use parking_lot::Mutex;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use prost::Message as _;
use quorate_core::{GroupId, Term};
use quorate_proto::peer as pb;
use quorate_storage::Store;
use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Maximum appends in flight to a follower on the local network. Deeper pipelines defeat batching.
const LOCAL_APPENDS_MAX: usize = 3;

/// A distant follower gets more, up to this size. On a slow link, other requests wait behind them.
const DISTANT_APPEND_BYTES_MAX: usize = 2 << 20;

/// What snapshots are made from.
#[derive(Clone)]
pub(super) struct SnapshotSource {
    pub store: Arc<Store>,
    /// See [`ApplyHooks::hold_log`](super::ApplyHooks::hold_log).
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
    /// Ends the streams that are open.
    pub(super) leadership_ended: watch::Sender<()>,
    /// Fails all appends while it is set; see [`MUTED_LEASES`](super::handle::MUTED_LEASES).
    pub(super) is_muted: Arc<AtomicBool>,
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
            leadership_ended: watch::Sender::default(),
            is_muted: Arc::default(),
        }
    }

    fn client(&self, target: u64, node: &MemberNode, is_heartbeat: bool) -> Network {
        let group = GroupId::new(node.replica);
        // Only the default keyspace's membership has URLs.
        if group == GroupId::DEFAULT {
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
            leadership_ended: self.leadership_ended.clone(),
            is_muted: self.is_muted.clone(),
            is_heartbeat,
            timed_out_bytes: AtomicUsize::default(),
        }
    }
}

impl RaftNetworkFactory<Types> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: u64, node: &MemberNode) -> Network {
        self.client(target, node, false)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &MemberNode) -> Network {
        self.client(target, node, true)
    }
}

/// The RPC client for one member and one group.
pub(super) struct Network {
    peers: Arc<Peers>,
    source: SnapshotSource,
    group: GroupId,
    target: u64,
    filter: Mutex<Filter>,
    traffic: Arc<Traffic>,
    timeout: Duration,
    heartbeat_interval: Duration,
    purge_target: Arc<PurgeTarget>,
    followers: Arc<FollowerAcks>,
    matches: Arc<FollowerMatches>,
    leadership_ended: watch::Sender<()>,
    is_muted: Arc<AtomicBool>,
    /// Whether this client sends only heartbeats.
    is_heartbeat: bool,
    /// Bytes of appends that timed out. They may still be queued on the link, ahead of new requests.
    timed_out_bytes: AtomicUsize,
}

/// An append in flight.
struct InflightAppend {
    vote: Vote,
    at: Instant,
    bytes: usize,
    is_catalog_only: bool,
    /// The index that the follower had acknowledged when this was sent.
    matched: Option<u64>,
    response: ResponseReceiver,
}

impl Network {
    async fn call(&self, request: PeerRequest, timeout: Duration) -> Result<PeerResponse, RPCError<Types>> {
        let result = self.peers.call(self.target, self.group, request, timeout).await;
        if let Err(PeerError::Failed(failure)) = &result
            && failure.code == REMOVED
        {
            self.peers.report_rejection(pb::Refusal::Removed, &failure.text);
        }
        result.map_err(rpc_error)
    }

    fn encode_append(&self, request: &AppendEntriesRequest<Types>) -> Result<pb::Append, RPCError<Types>> {
        if self.is_muted.load(Relaxed) {
            return Err(RPCError::Unreachable(Unreachable::from_string("this leader has lost its quorum")));
        }
        // If a deposed leader paired its old entries with a newer leader's commit, the follower would apply entries
        // that were overwritten. openraft has had that bug (its issue 2245).
        let term = request.vote.leader_id().term;
        if request.leader_commit.as_ref().is_some_and(|commit| commit.committed_leader_id().term > term) {
            return Err(RPCError::Unreachable(Unreachable::from_string("a later leader has committed entries")));
        }
        let mut append = codec::append_to_pb(request);
        self.filter.lock().append(&mut append).map_err(|error| network_error(error.to_string()))?;
        Ok(append)
    }

    fn send_append(&self, request: &AppendEntriesRequest<Types>) -> Result<InflightAppend, RPCError<Types>> {
        let vote = request.vote;
        let at = Instant::now();
        // etcd's threshold. Appends count too, because openraft omits heartbeats while it replicates.
        if self.group == GroupId::DEFAULT
            && self.traffic.append_sent(vote.leader_id().term, at).is_some_and(|gap| gap > 2 * self.heartbeat_interval)
        {
            self.peers.late_heartbeats.fetch_add(1, Relaxed);
        }
        let append = self.encode_append(request)?;
        let bytes = append.encoded_len();
        let is_catalog_only = append.catalog_only;
        let matched = self.matches.index(self.target, self.replication(vote));
        let request = PeerRequest::Append(append);
        let response = if self.is_heartbeat {
            self.peers.send_heartbeat(self.target, self.group, request)
        } else {
            self.peers.send(self.target, self.group, request)
        };
        Ok(InflightAppend { vote, at, bytes, is_catalog_only, matched, response })
    }

    fn replication(&self, vote: Vote) -> Replication {
        Replication { term: Term::new(vote.leader_id().term), replica: self.group }
    }

    /// Fails if the follower lacks an entry that it had acknowledged before the request was sent. Such a follower
    /// counts as unreachable, so it confirms no reads and is reported as inactive.
    fn check_match(
        &self,
        sent: &InflightAppend,
        result: AppendResult<Types>,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        match &result {
            Ok(Some(id)) => self.matches.record(self.target, self.replication(sent.vote), id.index()),
            Err(AppendError::Conflict { log_id: id, .. }) if Some(id.index()) <= sent.matched => {
                self.matches.report_loss(self.target);
                return Err(RPCError::Unreachable(Unreachable::from_string("follower has lost acknowledged entries")));
            }
            Ok(None) | Err(AppendError::Conflict { .. } | AppendError::HigherVote(_)) => {}
        }
        Ok(result)
    }

    /// Interprets the response to an append. If the follower needs a snapshot instead, sends one and then fails, so
    /// that openraft repeats the append. openraft itself sends snapshots only in place of purged entries.
    async fn append_result(&self, vote: Vote, response: PeerResponse) -> Result<AppendResult<Types>, RPCError<Types>> {
        let PeerResponse::Append(pb::AppendReply { result: Some(result) }) = response else {
            return Err(self.unexpected_response("an append"));
        };
        Ok(match result {
            pb::append_reply::Result::Matching(m) => Ok(m.log_id.map(codec::log_id_from_pb)),
            pb::append_reply::Result::Conflict(id) => {
                Err(AppendError::Conflict { log_id: codec::log_id_from_pb(id), hint: None })
            }
            pb::append_reply::Result::HigherVote(v) => Err(AppendError::HigherVote(codec::vote_from_pb(v))),
            pb::append_reply::Result::NeedsSnapshot(index) => {
                let applied = codec::last_of(self.source.store.applied()).unwrap_or_default();
                if applied.index >= index && applied.term.get() == vote.leader_id().term {
                    // Otherwise a purge during the transfer would make openraft send a second snapshot.
                    let _log = (self.source.hold_log)(index.saturating_sub(1));
                    Box::pin(self.send_snapshot(vote, &self.source.store)).await?;
                }
                return Err(RPCError::Unreachable(Unreachable::from_string("follower is changing what it stores")));
            }
        })
    }

    /// The timeout of an append of this size, counted from the response to the previous one.
    ///
    /// It allows for timed-out bytes. Otherwise, after a slow period, the same entries would be resent and time out
    /// forever.
    fn append_timeout(&self, bytes: usize) -> Duration {
        self.timeout + transfer_time(bytes + self.timed_out_bytes.load(Relaxed))
    }

    /// Whether another append may follow those in flight.
    fn has_room(&self, inflight: &VecDeque<InflightAppend>) -> bool {
        // A catalog-only member takes only entries that follow those already in its log.
        if inflight.back().is_some_and(|last| last.is_catalog_only) {
            return false;
        }
        if inflight.len() < LOCAL_APPENDS_MAX {
            return true;
        }
        let extra = extra_slots(self.traffic.network_round_trip().unwrap_or_default());
        // Each entry can take two appends: one that carries it, and one that announces its commit.
        let appends_max = 2 * (LOCAL_APPENDS_MAX + extra);
        let bytes: usize = inflight.iter().map(|sent| sent.bytes).sum();
        extra > 0 && inflight.len() < appends_max && bytes < DISTANT_APPEND_BYTES_MAX
    }

    /// Whether these entries block a forced purge.
    fn is_overdue(&self, request: &AppendEntriesRequest<Types>) -> bool {
        let before = request.prev_log_id.as_ref().map_or(0, |id| id.index());
        !request.entries.is_empty() && self.purge_target.is_overdue(before)
    }

    fn unexpected_response(&self, request: &str) -> RPCError<Types> {
        network_error(format!("member {:x} sent an unexpected response to {request}", self.target))
    }
}

/// One stream of pipelined appends.
struct Appends<'a, S> {
    network: &'a Network,
    /// `None` once it has ended.
    input: Option<S>,
    inflight: VecDeque<InflightAppend>,
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Appends<'_, S> {
    /// Sends requests until the oldest has its response. Returns `None` after the last.
    async fn next_result(&mut self) -> Option<Result<AppendResult<Types>, RPCError<Types>>> {
        let network = self.network;
        let mut deadline = None;
        loop {
            let input = self.input.as_mut().filter(|_| network.has_room(&self.inflight));
            let request = OptionFuture::from(input.map(StreamExt::next));
            let response = OptionFuture::from(self.inflight.front_mut().map(|oldest| {
                let deadline = *deadline.get_or_insert_with(|| Instant::now() + network.append_timeout(oldest.bytes));
                tokio::time::timeout_at(deadline, &mut oldest.response)
            }));
            tokio::select! {
                biased;
                Some(response) = response => {
                    let sent = self.inflight.pop_front()?;
                    let response = response.map_or(Err(PeerError::Timeout), |it| it.unwrap_or(Err(PeerError::Lost)));
                    return Some(self.complete(&sent, response).await);
                }
                Some(request) = request => match request.map(|request| self.send(&request)) {
                    Some(Ok(())) => {}
                    Some(Err(error)) => return Some(Err(error)),
                    None => self.input = None,
                },
                else => return None,
            }
        }
    }

    fn send(&mut self, request: &AppendEntriesRequest<Types>) -> Result<(), RPCError<Types>> {
        if self.network.is_overdue(request) {
            let to = format!("{:x}", self.network.target);
            tracing::warn!(to, "follower is blocking log purge; sending it a snapshot");
            return Err(network_error("follower needs a snapshot".into()));
        }
        self.inflight.push_back(self.network.send_append(request)?);
        Ok(())
    }

    async fn complete(
        &mut self,
        sent: &InflightAppend,
        response: Result<PeerResponse, PeerError>,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let network = self.network;
        if matches!(response, Err(PeerError::Timeout)) {
            let bytes = sent.bytes + self.inflight.iter().map(|later| later.bytes).sum::<usize>();
            network.timed_out_bytes.fetch_add(bytes, Relaxed);
        } else {
            // Earlier requests have either arrived too or been lost with the connection.
            network.timed_out_bytes.store(0, Relaxed);
        }
        let result = network.append_result(sent.vote, response.map_err(rpc_error)?).await?;
        let result = network.check_match(sent, result)?;
        if let Ok(_) | Err(AppendError::Conflict { .. }) = &result {
            network.followers.record(network.target, Term::new(sent.vote.leader_id().term), sent.at);
        }
        Ok(result)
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
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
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
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let ended = self.leadership_ended.subscribe();
        // Boxed, because the stream moves its state for every result.
        let appends = Box::new(Appends { network: self, input: Some(input), inflight: VecDeque::new() });
        let stream = futures::stream::unfold(Some((appends, ended)), |state| async move {
            let (mut appends, mut ended) = state?;
            // openraft polls a stream to its end even after it has stopped, which would keep the store open.
            let result = tokio::select! {
                biased;
                result = appends.next_result() => result?,
                _ = ended.changed() => Err(network_error("this member is no longer the leader".into())),
            };
            // After a rejection or an error, the rest of the pipeline is rejected too, so end the stream.
            let next = matches!(result, Ok(Ok(_))).then_some((appends, ended));
            Some((result, next))
        });
        async move { Ok(stream.boxed()) }.boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let response = self.call(PeerRequest::Vote(codec::vote_request_to_pb(&request)), self.timeout).await?;
        let PeerResponse::Vote(reply) = response else { return Err(self.unexpected_response("a vote request")) };
        codec::vote_response_from_pb(reply).map_err(|e| network_error(e.to_string()))
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let response = self.call(PeerRequest::PreVote(codec::vote_request_to_pb(&request)), self.timeout).await?;
        let PeerResponse::Vote(reply) = response else { return Err(self.unexpected_response("a pre-vote request")) };
        codec::vote_response_from_pb(reply).map_err(|e| network_error(e.to_string()))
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
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let request = PeerRequest::TransferLeader(pb::TransferLeader {
            from_leader: Some(codec::vote_to_pb(request.from_leader())),
            to_node_id: *request.to_node_id(),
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
        None
    }
}

impl Network {
    async fn send_snapshot(&self, vote: Vote, store: &Store) -> Result<SnapshotResponse<Types>, RPCError<Types>> {
        // Connect first, because an export scans the index, and openraft keeps trying a follower that is down.
        let connection = self.peers.connect_for_snapshot(self.target, END_TIMEOUT).await.map_err(rpc_error)?;
        let mut export = blocking(|| store.export());
        self.filter.lock().snapshot(&mut export).map_err(|e| network_error(e.to_string()))?;
        match SnapshotSender::new(&self.peers, self.target, self.group, export).send(connection, vote).await {
            Ok(vote) => Ok(SnapshotResponse::new(vote)),
            Err(SendError::Peer(error)) => Err(rpc_error(error)),
            Err(error) => Err(network_error(error.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::{Env, OsEnv};
    use crate::peer::{Identity, PeerService, serve};
    use quorate_proto::autopilot_v1::Envelope;
    use quorate_storage::StoreConfig;
    use quorate_storage::engine::MemoryEngine;
    use std::io;
    use tokio::sync::mpsc;

    fn options(election: Duration) -> RaftOptions {
        RaftOptions { heartbeat: election / 10, election, pre_vote: true, ticks: None }
    }

    fn empty_source() -> SnapshotSource {
        let store = Store::open(Arc::new(MemoryEngine::default()), GroupId::DEFAULT, StoreConfig::default()).unwrap();
        SnapshotSource { store: Arc::new(store), hold_log: Arc::new(|_| Box::new(())) }
    }

    /// A peer that stalls on the first append for longer than the append timeout.
    struct SlowPeer;

    impl PeerService for SlowPeer {
        type Incoming = ();
        type Outgoing = ();

        async fn autopilot(&self, _: Envelope) -> Envelope {
            Envelope::default()
        }

        fn hello(&self, _: &pb::Hello) -> pb::HelloReply {
            pb::HelloReply::default()
        }

        fn members(&self) -> io::Result<String> {
            Ok(String::new())
        }

        fn version(&self) -> String {
            String::new()
        }

        fn traffic(&self, _: u64) -> Arc<Traffic> {
            Arc::default()
        }

        fn appends(
            &self,
            _: GroupId,
            reply: Box<dyn Fn(u64, Result<pb::AppendReply, String>) + Send>,
        ) -> Option<mpsc::Sender<(u64, pb::Append)>> {
            let (sender, mut appends) = mpsc::channel(16);
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(1200)).await;
                while let Some((id, _)) = appends.recv().await {
                    let matching = pb::append_reply::Result::Matching(pb::Matching::default());
                    reply(id, Ok(pb::AppendReply { result: Some(matching) }));
                }
            });
            Some(sender)
        }

        async fn handle(&self, _: GroupId, request: PeerRequest) -> PeerResponse {
            if let PeerRequest::Hash(_) = request {
                std::future::pending::<()>().await;
            }
            PeerResponse::Failure(pb::Failure::default())
        }

        async fn snapshot(
            &self,
            _: GroupId,
            _: Option<()>,
            _: PeerRequest,
        ) -> Result<(Option<()>, pb::SnapshotReply), pb::Failure> {
            Err(pb::Failure::default())
        }

        fn pull(&self, _: GroupId, _: Option<()>, _: PeerRequest) -> Result<(Option<()>, PeerResponse), pb::Failure> {
            Err(pb::Failure::default())
        }
    }

    #[tokio::test]
    async fn retry_timeout_allows_for_timed_out_appends() {
        let dir = tempfile::tempdir().unwrap();
        let env = OsEnv::new();
        let url = format!("unix://{}", dir.path().join("peer").display());
        tokio::spawn(serve(env.listen(url.clone()).await.unwrap(), Arc::new(SlowPeer)));
        let peers = Peers::for_test(Duration::from_secs(60));
        let timeout = Duration::from_millis(100);
        let mut factory = NetworkFactory::new(peers, empty_source(), &options(timeout), Arc::default(), Arc::default());
        let mut network = factory.new_client(2, &MemberNode { peer_urls: vec![url], ..MemberNode::default() }).await;
        // Takes 400 ms on the slowest supported link.
        let body = bytes::Bytes::from(vec![codec::NORMAL; 50_000]);
        let request = AppendEntriesRequest::<Types> {
            vote: Vote::new_committed(1, 1),
            prev_log_id: None,
            entries: vec![codec::entry_from_body(1, 0, body).unwrap()],
            leader_commit: None,
        };
        for (appends, is_acknowledged) in [(3, false), (1, true)] {
            let requests = futures::stream::iter(vec![request.clone(); appends]);
            let mut responses = network.stream_append(requests, RPCOption::new(timeout)).await.unwrap();
            let response = responses.next().await.unwrap();
            assert_eq!(response.is_ok(), is_acknowledged, "{response:?}");
        }
    }

    #[tokio::test]
    async fn hash_request_is_canceled_when_its_connection_closes() {
        let dir = tempfile::tempdir().unwrap();
        let env = OsEnv::new();
        let url = format!("unix://{}", dir.path().join("peer").display());
        let peer = Arc::new(SlowPeer);
        tokio::spawn(serve(env.listen(url.clone()).await.unwrap(), peer.clone()));
        let identity = Identity { cluster_id: 1, member_id: 1, data_dir_id: 1, ..Identity::default() };
        let timeout = Duration::from_secs(10);
        let connection = Peers::connect_once(&env, &identity, &[url], timeout, timeout).await.unwrap();
        let _answer = connection.send(GroupId::DEFAULT, PeerRequest::Hash(pb::HashRequest::default()));
        let wait_for_ref_count = async |count: usize| {
            while Arc::strong_count(&peer) != count {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(timeout, wait_for_ref_count(4))
            .await
            .expect("held by the test, listener, connection and hash request");
        drop(connection);
        tokio::time::timeout(timeout, wait_for_ref_count(2)).await.expect("held by the test and the listener");
    }

    async fn unconnected_network() -> Network {
        let timeout = Duration::from_secs(1);
        let peers = Peers::for_test(timeout);
        let mut factory = NetworkFactory::new(peers, empty_source(), &options(timeout), Arc::default(), Arc::default());
        factory.new_client(2, &MemberNode::default()).await
    }

    fn heartbeat(term: u64) -> AppendEntriesRequest<Types> {
        let vote = Vote::new_committed(term, 1);
        AppendEntriesRequest::<Types> { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None }
    }

    #[tokio::test]
    async fn a_commit_of_a_later_term_is_never_sent() {
        let network = unconnected_network().await;
        for (commit_term, is_sent) in [(1, true), (2, true), (3, false)] {
            let request = AppendEntriesRequest { leader_commit: Some(codec::log_id(commit_term, 9)), ..heartbeat(2) };
            assert_eq!(network.send_append(&request).is_ok(), is_sent, "term {commit_term}");
        }
    }

    #[tokio::test]
    async fn a_conflict_at_an_acknowledged_entry_is_an_error() {
        let network = unconnected_network().await;
        let send = |term| network.send_append(&heartbeat(term)).unwrap();
        let earlier = send(1);
        network.check_match(&send(1), Ok(Some(codec::log_id(1, 5)))).unwrap().unwrap();
        for (sent, index, is_loss) in
            [(send(1), 5, true), (send(1), 6, false), (send(2), 5, false), (earlier, 5, false)]
        {
            let result =
                network.check_match(&sent, Err(AppendError::Conflict { log_id: codec::log_id(1, index), hint: None }));
            assert_eq!(result.is_err(), is_loss, "{index} with {}", sent.vote);
        }
    }

    #[tokio::test]
    async fn forced_purge_stops_appends_to_a_lagging_follower() {
        let timeout = Duration::from_secs(1);
        let purge_target = Arc::<PurgeTarget>::default();
        let peers = Peers::for_test(timeout);
        let mut factory =
            NetworkFactory::new(peers, empty_source(), &options(timeout), purge_target.clone(), Arc::default());
        // The peer has no URL, so any request that is sent fails immediately with a different error.
        let mut network = factory.new_client(2, &MemberNode::default()).await;
        purge_target.next(10, 0);
        purge_target.force();
        for (prev, entries, expected) in [(9, 1, true), (10, 1, false), (9, 0, false)] {
            let entry = |index| codec::entry_from_body(1, index, bytes::Bytes::from_static(&[0])).unwrap();
            let request = AppendEntriesRequest::<Types> {
                vote: Vote::new_committed(1, 1),
                prev_log_id: Some(codec::log_id(1, prev)),
                entries: (0..entries).map(|i| entry(prev + 1 + i)).collect(),
                leader_commit: None,
            };
            let requests = futures::stream::iter([request]);
            let mut responses = network.stream_append(requests, RPCOption::new(timeout)).await.unwrap();
            let error = responses.next().await.unwrap().unwrap_err().to_string();
            assert_eq!(error.contains("follower needs a snapshot"), expected, "{entries} after {prev}: {error}");
        }
    }
}
