//! The follower's side of replication: passes one connection's appends to Raft.

use super::append_check::AppendCheck;
use super::catalog_only::Gate;
use super::codec;
use super::early_commit::EarlyCommit;
use super::lineage::Refusal;
use super::state_machine::{ApplyHooks, StateMachine};
use super::types::Types;
use super::view::RaftView;
use crate::peer::error::AppendFailure;
use futures::StreamExt;
use openraft::Raft;
use openraft::raft::AppendError;
use openraft::type_config::async_runtime::watch::WatchReceiver;
use quorate_core::Term;
use quorate_proto::peer as pb;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Maximum appends per stream that Raft has received but not yet responded to.
const INFLIGHT_MAX: usize = 16;

/// Maximum appends per stream that wait for Raft. A distant leader's pipeline arrives at once after a lost packet.
const QUEUED_MAX: usize = 128;

pub(super) struct AppendStream<H: ApplyHooks> {
    pub raft: Raft<Types, StateMachine<H>>,
    pub view: Arc<RaftView>,
    pub early_commit: Arc<EarlyCommit>,
    pub gate: Gate,
}

impl<H: ApplyHooks> AppendStream<H> {
    /// Runs until the returned sender is dropped, or Raft stops.
    pub fn spawn(
        self,
        reply: impl Fn(u64, Result<pb::AppendReply, AppendFailure>) + Send + 'static,
    ) -> mpsc::Sender<(u64, pb::Append)> {
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        let mut role = self.view.role.clone();
        tokio::spawn(async move {
            // The connection outlives a replica that is deleted.
            tokio::select! {
                biased;
                () = run(self, receiver, reply) => {}
                _ = role.wait_for(|role| role.stopped) => {}
            }
        });
        sender
    }
}

/// Feeds appends to Raft and delivers its replies in order. openraft ends its stream after a rejection, so later
/// requests start a new one.
async fn run<H: ApplyHooks>(
    AppendStream { raft, view, early_commit, mut gate }: AppendStream<H>,
    mut requests: mpsc::Receiver<(u64, pb::Append)>,
    reply: impl Fn(u64, Result<pb::AppendReply, AppendFailure>) + Send + 'static,
) {
    let metrics = raft.server_metrics();
    let mut check = AppendCheck::new(view.lineage.clone());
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
                    let (id, term): (u64, Term) = inflight.pop_front().unwrap_or_default();
                    match result {
                        Some(Ok(Ok(log_id))) => {
                            let matching = pb::Matching { log_id: log_id.as_ref().map(codec::log_id_to_pb) };
                            reply(id, Ok(append_reply(pb::append_reply::Result::Matching(matching))));
                            if let Some(log_id) = log_id {
                                early_commit.record_acknowledged(term, log_id.into());
                            }
                        }
                        Some(Ok(Err(AppendError::Conflict { log_id, hint: _ }))) => {
                            let conflict = codec::log_id_to_pb(&log_id);
                            reply(id, Ok(append_reply(pb::append_reply::Result::Conflict(conflict))));
                            break false;
                        }
                        Some(Ok(Err(AppendError::HigherVote(vote)))) => {
                            let vote = codec::vote_to_pb(&vote);
                            reply(id, Ok(append_reply(pb::append_reply::Result::HigherVote(vote))));
                            break false;
                        }
                        Some(Err(fatal)) => {
                            reply(id, Err(AppendFailure::Raft(fatal.into())));
                            break true;
                        }
                        None => {
                            reply(id, Err(AppendFailure::StreamEnded));
                            break false;
                        }
                    }
                }
                request = requests.recv(), if inflight.len() < INFLIGHT_MAX => {
                    let Some((id, mut append)) = request else { return };
                    let commit_index = append.leader_commit.map_or(0, |commit| commit.index);
                    let term = metrics.borrow_watched().vote.leader_id().term;
                    if let Err(refusal) = check.check(&append, term) {
                        reply(id, Ok(refusal_reply(&refusal)));
                        continue;
                    }
                    match gate.check(&mut append).and_then(|needed| Ok((needed, codec::append_from_pb(append)?))) {
                        Ok((Some(index), _)) => {
                            reply(id, Ok(append_reply(pb::append_reply::Result::NeedsSnapshot(index))));
                        }
                        Ok((None, append)) => {
                            // Record the contact on arrival, because the reply waits for the disk. `RoleWatcher`
                            // records contact with a new leader.
                            if append.vote == metrics.borrow_watched().vote {
                                view.contact.record();
                                view.liveness.record_append();
                                view.contact.record_commit_index(commit_index);
                            }
                            inflight.push_back((id, Term::new(append.vote.leader_id().term)));
                            if input.send(append).await.is_err() {
                                break false;
                            }
                        }
                        Err(error) => reply(id, Err(AppendFailure::Invalid(error))),
                    }
                }
            }
        };
        for (id, _) in inflight {
            reply(id, Err(AppendFailure::EarlierRejected));
        }
        if failed {
            return;
        }
    }
}

fn refusal_reply(refusal: &Refusal) -> pb::AppendReply {
    append_reply(pb::append_reply::Result::Refused(matches!(refusal, Refusal::OtherTimeline | Refusal::LostEntries)))
}

fn append_reply(result: pb::append_reply::Result) -> pb::AppendReply {
    pb::AppendReply { result: Some(result) }
}
