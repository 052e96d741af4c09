//! The follower's side of replication: passes one connection's appends to Raft.

use super::catalog_only::Gate;
use super::codec;
use super::fence::check_not_fenced;
use super::leader_contact::LeaderContact;
use super::state_machine::{ApplyHooks, StateMachine};
use super::types::Types;
use futures::StreamExt;
use openraft::Raft;
use openraft::raft::StreamAppendError;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use quorate_proto::peer as pb;
use quorate_storage::Store;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Maximum appends per stream that Raft has received but not yet responded to.
pub(super) const INFLIGHT_MAX: usize = 16;

/// Feeds appends to Raft and delivers its replies in order. openraft ends its stream after a rejection, so later
/// requests start a new one.
pub(super) async fn run<H: ApplyHooks>(
    raft: Raft<Types, StateMachine<H>>,
    contact: LeaderContact,
    store: Arc<Store>,
    mut gate: Gate,
    mut requests: mpsc::Receiver<(u64, pb::Append)>,
    reply: impl Fn(u64, Result<pb::AppendReply, String>) + Send + 'static,
) {
    let metrics = raft.server_metrics();
    loop {
        let (input, input_rx) = mpsc::channel(INFLIGHT_MAX);
        let stream = futures::stream::unfold(input_rx, |mut rx: mpsc::Receiver<_>| async move {
            rx.recv().await.map(|request| (request, rx))
        });
        let mut output = Box::pin(raft.stream_append(stream));
        let mut inflight = std::collections::VecDeque::new();
        let failed = loop {
            tokio::select! {
                biased;
                result = output.next(), if !inflight.is_empty() => {
                    let id: u64 = inflight.pop_front().unwrap_or_default();
                    match result {
                        Some(Ok(Ok(log_id))) => {
                            let matching = pb::Matching { log_id: log_id.as_ref().map(codec::log_id_to_pb) };
                            reply(id, Ok(append_reply(pb::append_reply::Result::Matching(matching))));
                        }
                        Some(Ok(Err(StreamAppendError::Conflict(log_id)))) => {
                            let conflict = codec::log_id_to_pb(&log_id);
                            reply(id, Ok(append_reply(pb::append_reply::Result::Conflict(conflict))));
                            break false;
                        }
                        Some(Ok(Err(StreamAppendError::HigherVote(vote)))) => {
                            let vote = codec::vote_to_pb(&vote);
                            reply(id, Ok(append_reply(pb::append_reply::Result::HigherVote(vote))));
                            break false;
                        }
                        Some(Err(fatal)) => {
                            reply(id, Err(fatal.to_string()));
                            break true;
                        }
                        None => {
                            reply(id, Err("raft ended the append stream".into()));
                            break false;
                        }
                    }
                }
                request = requests.recv(), if inflight.len() < INFLIGHT_MAX => {
                    let Some((id, mut append)) = request else { return };
                    let commit_index = append.leader_commit.map_or(0, |commit| commit.index);
                    let checked = check_not_fenced(&store, highest_index(&append)).and_then(|()| gate.check(&mut append));
                    match checked.and_then(|needed| Ok((needed, codec::append_from_pb(append)?))) {
                        Ok((Some(index), _)) => {
                            reply(id, Ok(append_reply(pb::append_reply::Result::NeedsSnapshot(index))));
                        }
                        Ok((None, append)) => {
                            // Record the contact on arrival, because the reply waits for the disk. `RoleWatcher`
                            // records contact with a new leader.
                            if append.vote == metrics.borrow_watched().vote {
                                contact.record();
                                contact.record_commit_index(commit_index);
                            }
                            inflight.push_back(id);
                            if input.send(append).await.is_err() {
                                break false;
                            }
                        }
                        Err(error) => reply(id, Err(error.to_string())),
                    }
                }
            }
        };
        for id in inflight {
            reply(id, Err("an earlier append was rejected".into()));
        }
        if failed {
            return;
        }
    }
}

/// How far the sender's log reaches at least. A new leader sends no commit index until it has committed an entry.
fn highest_index(append: &pb::Append) -> u64 {
    let log_ids = append.prev.iter().chain(&append.leader_commit).map(|id| id.index);
    log_ids.chain(append.entries.last().map(|entry| entry.index)).max().unwrap_or(0)
}

fn append_reply(result: pb::append_reply::Result) -> pb::AppendReply {
    pb::AppendReply { result: Some(result) }
}
