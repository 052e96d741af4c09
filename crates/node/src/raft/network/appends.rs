//! Sends appends to one follower without waiting for each response, and checks the responses.
//!
//! The follower responds in order, so only the oldest append has a timer. An append that only announces the commit of all
//! earlier ones gets no response, which would say nothing new. If it is lost, the next append or heartbeat has the commit.

use super::{Network, RpcResult, network_error, rpc_error};
use crate::peer::{PeerError, ResponseReceiver, extra_slots, transfer_time};
use crate::raft::codec;
use crate::raft::follower_matches::Replication;
use crate::raft::types::{RaftLogId, Types, Vote};
use futures::future::OptionFuture;
use futures::stream::{BoxStream, Stream, StreamExt};
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use prost::Message as _;
use quorate_core::Term;
use quorate_proto::peer as pb;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum appends in flight to a follower on the local network. Deeper pipelines defeat batching.
const LOCAL_APPENDS_MAX: usize = 3;

/// A distant follower gets more, up to this size. On a slow link, other requests wait behind them.
const DISTANT_APPEND_BYTES_MAX: usize = 2 << 20;

/// Sends the requests of `input`, and yields their results up to the first that is not a success.
pub(super) fn pipeline(
    network: &Network,
    input: impl Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
) -> BoxStream<'_, RpcResult<AppendResult<Types>>> {
    let ended = network.leadership_ended.subscribe();
    // Boxed, because the stream moves its state for every result.
    let appends = Box::new(Appends { network, input: Some(input), inflight: VecDeque::new(), last_entry: None });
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
    stream.boxed()
}

/// An append in flight.
pub(super) struct InflightAppend {
    pub vote: Vote,
    at: Instant,
    bytes: usize,
    is_catalog_only: bool,
    /// The index that the follower had acknowledged when this was sent.
    matched: Option<u64>,
    response: ResponseReceiver,
}

/// One stream of pipelined appends.
struct Appends<'a, S> {
    network: &'a Network,
    /// `None` once it has ended.
    input: Option<S>,
    inflight: VecDeque<InflightAppend>,
    /// The latest entry that this stream has sent whole.
    last_entry: Option<RaftLogId>,
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Appends<'_, S> {
    /// Sends requests until the oldest has its response. Returns `None` after the last.
    async fn next_result(&mut self) -> Option<RpcResult<AppendResult<Types>>> {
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
                    let response = match response {
                        Ok(Ok(response)) => response,
                        Ok(Err(_closed)) => Err(PeerError::Lost),
                        Err(_elapsed) => Err(PeerError::Timeout),
                    };
                    return Some(self.complete(&sent, response).await);
                }
                Some(request) = request => {
                    let Some(request) = request else {
                        self.input = None;
                        continue;
                    };
                    if let Err(error) = self.send(&request) {
                        return Some(Err(error));
                    }
                }
                else => return None,
            }
        }
    }

    fn send(&mut self, request: &AppendEntriesRequest<Types>) -> RpcResult<()> {
        if self.network.is_overdue(request) {
            let to = format!("{:x}", self.network.target);
            tracing::warn!(to, "follower is blocking log purge; sending it a snapshot");
            return Err(network_error("follower needs a snapshot".into()));
        }
        // While later entries are uncommitted, an announcement must take a slot, or there would be one for every entry.
        let commits_all = self.last_entry.is_some() && request.leader_commit == self.last_entry;
        if request.entries.is_empty() && commits_all && request.prev_log_id == self.last_entry {
            return self.network.announce_commit(request);
        }
        let sent = self.network.send_append(request)?;
        self.last_entry = request.entries.last().filter(|_| !sent.is_catalog_only).map(|entry| entry.log_id);
        self.inflight.push_back(sent);
        Ok(())
    }

    async fn complete(
        &mut self,
        sent: &InflightAppend,
        response: Result<PeerResponse, PeerError>,
    ) -> RpcResult<AppendResult<Types>> {
        let network = self.network;
        if matches!(response, Err(PeerError::Timeout)) {
            let bytes = sent.bytes + self.inflight.iter().map(|later| later.bytes).sum::<usize>();
            network.timed_out_bytes.fetch_add(bytes, Relaxed);
        } else {
            // Earlier requests have either arrived too or been lost with the connection.
            network.timed_out_bytes.store(0, Relaxed);
        }
        if response.is_err() {
            // The next append may take a new connection.
            network.is_introduced.store(false, Relaxed);
        }
        let result = network.append_result(sent.vote, response.map_err(rpc_error)?).await?;
        let result = network.check_match(sent, result)?;
        if let Ok(_) | Err(AppendError::Conflict { .. }) = &result {
            network.followers.record(network.target, Term::new(sent.vote.leader_id().term), sent.at);
        }
        Ok(result)
    }
}

impl Network {
    pub(super) fn encode_append(&self, request: &AppendEntriesRequest<Types>) -> RpcResult<pb::Append> {
        if self.liveness.is_muted() {
            return Err(back_off("this leader has lost its quorum"));
        }
        // If a deposed leader paired its old entries with a newer leader's commit, the follower would apply entries
        // that were overwritten. openraft has had that bug (its issue 2245).
        let term = request.vote.leader_id().term;
        if request.leader_commit.as_ref().is_some_and(|commit| commit.committed_leader_id().term > term) {
            return Err(back_off("a later leader has committed entries"));
        }
        let mut append = codec::append_to_pb(request);
        append.standing = self.standing(!self.is_introduced.load(Relaxed))?;
        self.filter.lock().append(&mut append).map_err(|error| network_error(error.to_string()))?;
        self.sole_voter.record_sent(append.entries.last().map_or(0, |entry| entry.index));
        Ok(append)
    }

    pub(super) fn send_append(&self, request: &AppendEntriesRequest<Types>) -> RpcResult<InflightAppend> {
        let vote = request.vote;
        let at = Instant::now();
        // etcd's threshold. Appends count too, because openraft omits heartbeats while it replicates.
        if self.group.kind().represents_member()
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
            self.peers.send_heartbeat(self.target, self.group.into(), request)
        } else {
            self.peers.send(self.target, self.group.into(), request)
        };
        Ok(InflightAppend { vote, at, bytes, is_catalog_only, matched, response })
    }

    fn announce_commit(&self, request: &AppendEntriesRequest<Types>) -> RpcResult<()> {
        self.peers.send_one_way(self.target, self.group.into(), PeerRequest::Append(self.encode_append(request)?));
        Ok(())
    }

    fn replication(&self, vote: Vote) -> Replication {
        Replication { term: Term::new(vote.leader_id().term), replica: self.group }
    }

    /// Fails if the follower lacks an entry that it had acknowledged before the request was sent. Such a follower
    /// counts as unreachable, so it confirms no reads and is reported as inactive.
    pub(super) fn check_match(
        &self,
        sent: &InflightAppend,
        result: AppendResult<Types>,
    ) -> RpcResult<AppendResult<Types>> {
        match &result {
            Ok(Some(id)) => self.matches.record(self.target, self.replication(sent.vote), id.index()),
            Err(AppendError::Conflict { log_id: id, .. }) if Some(id.index()) <= sent.matched => {
                self.matches.report_loss(self.target);
                return Err(back_off("follower has lost acknowledged entries"));
            }
            Ok(None) | Err(AppendError::Conflict { .. } | AppendError::HigherVote(_)) => {}
        }
        Ok(result)
    }

    /// Interprets the response to an append. If the follower needs a snapshot instead, sends one and then fails, so
    /// that openraft repeats the append. openraft itself sends snapshots only in place of purged entries.
    pub(super) async fn append_result(&self, vote: Vote, response: PeerResponse) -> RpcResult<AppendResult<Types>> {
        let PeerResponse::Append(pb::AppendReply { result: Some(result) }) = response else {
            return Err(self.unexpected_response("an append"));
        };
        self.is_introduced.store(!matches!(result, pb::append_reply::Result::Refused(_)), Relaxed);
        Ok(match result {
            pb::append_reply::Result::Refused(is_other_timeline) => {
                if is_other_timeline {
                    self.peers.timeline_alert.notify_one();
                }
                return Err(back_off("follower has not accepted this leader's timeline"));
            }
            pb::append_reply::Result::Matching(matching) => Ok(matching.log_id.map(codec::log_id_from_pb)),
            pb::append_reply::Result::Conflict(id) => {
                Err(AppendError::Conflict { log_id: codec::log_id_from_pb(id), hint: None })
            }
            pb::append_reply::Result::HigherVote(higher) => Err(AppendError::HigherVote(codec::vote_from_pb(higher))),
            pb::append_reply::Result::NeedsSnapshot(index) => {
                let applied = codec::last_of(self.source.store.applied()).unwrap_or_default();
                let can_export = applied.index >= index && applied.term.get() == vote.leader_id().term;
                if can_export {
                    // Otherwise a purge during the transfer would make openraft send a second snapshot.
                    let _log = (self.source.hold_log)(index.saturating_sub(1));
                    Box::pin(self.send_snapshot(vote, &self.source.store)).await?;
                }
                return Err(back_off("follower is changing what it stores"));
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
}

/// An error after which openraft waits before it tries again.
fn back_off(reason: &str) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(reason))
}
