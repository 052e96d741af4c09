//! Keeps a replica that has just started from campaigning while another voter has a newer log.
//!
//! Raft elects any log that is as new as a majority's, which is enough unless disks have gone back. After all machines
//! were restored from copies of different ages, the two older ones could elect a leader that lacks entries which the
//! third has applied. A replica that defers still votes, and it defers for a limited time only.

use super::codec;
use super::elections::spread;
use super::types::Vote;
use super::view::RaftView;
use crate::common::error_code::NO_REPLICA;
use crate::common::ids::ReplicaId;
use crate::peer::PeerError;
use crate::timeline::history::recency;
use futures::future::join_all;
use prost::Message;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::Standing;
use quorate_proto::peer::request::Kind as PeerRequest;
use quorate_proto::peer::response::Kind as PeerResponse;
use quorate_proto::peer::{LogId, VoteRequest};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// How many election timeouts a replica waits for a voter that does not answer, as while its member starts.
const SILENT_ELECTIONS: u32 = 2;

/// How many it waits for a newer one, which may be unable to win.
const NEWER_ELECTIONS: u32 = 5;

const QUESTIONS_PER_ELECTION: u32 = 4;

#[derive(Clone, Copy, PartialEq)]
enum Answer {
    /// Its log is newer, or its member is up and has yet to open it.
    MayBeNewer,
    /// Its log is not newer, it is on another timeline or out of service, or it has been waited for already.
    NoBetter,
    Silent,
}

/// Returns once the replica may campaign.
pub(super) async fn defer_to_newer_voters(view: &RaftView, election: Duration) {
    let silence_ends = Instant::now() + election * SILENT_ELECTIONS + spread(election);
    let membership = view.membership();
    let voters =
        membership.nodes().filter(|(id, _)| **id != view.id && membership.voter_ids().any(|voter| voter == **id));
    let mut pending: Vec<_> = voters.map(|(id, node)| (*id, ReplicaId::new(node.replica))).collect();
    let has_heard_from_leader = || view.contact.commit_index() > 0 || view.liveness.since_pulse().is_some();
    let deferral = async {
        while !pending.is_empty() && !has_heard_from_leader() {
            // A log that cannot be read stops the replica anyway.
            let Ok(own) = view.lineage.stored().brief_standing() else { return };
            let questions = pending.iter().map(|(voter, replica)| ask(view, &own, *voter, *replica, election / 2));
            let mut answers = join_all(questions).await.into_iter();
            pending.retain(|_| match answers.next() {
                Some(Answer::MayBeNewer) => true,
                Some(Answer::Silent) => Instant::now() < silence_ends,
                Some(Answer::NoBetter) | None => false,
            });
            if !pending.is_empty() {
                sleep(election / QUESTIONS_PER_ELECTION).await;
            }
        }
    };
    if timeout(election * NEWER_ELECTIONS, deferral).await.is_err() {
        tracing::warn!("campaigning although another replica may have a newer log");
    }
}

/// Asks with a pre-vote, which changes nothing, and whose reply has the end of the voter's log.
async fn ask(view: &RaftView, own: &Standing, voter: MemberId, replica: ReplicaId, timeout: Duration) -> Answer {
    // The member's start has waited for a peer whose packets are dropped.
    if view.peers.is_silent(voter) {
        return Answer::NoBetter;
    }
    let request = VoteRequest {
        vote: Some(codec::vote_to_pb(&Vote::new(0, view.id))),
        last_log_id: own.last_log.map(|last| LogId { term: last.term, index: last.index }),
        leadership_transfer: false,
        standing: Some(own.encode_to_vec().into()),
    };
    let is_newer = |last: LogId| (last.term, last.index) > recency(own.last_log);
    match view.peers.call(voter, replica.into(), PeerRequest::PreVote(request), timeout).await {
        Ok(PeerResponse::Vote(reply)) if reply.last_log_id.is_some_and(is_newer) => Answer::MayBeNewer,
        Err(PeerError::Failed(failure)) if failure.code == NO_REPLICA => Answer::MayBeNewer,
        Ok(_) | Err(PeerError::Failed(_) | PeerError::Refused(_)) => Answer::NoBetter,
        Err(PeerError::NotConnected(_) | PeerError::Lost | PeerError::Timeout | PeerError::Overloaded) => {
            Answer::Silent
        }
    }
}
