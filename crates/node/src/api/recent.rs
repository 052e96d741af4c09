//! The recent past: collects what the members' [journals](crate::journal) hold, and takes what the server observes.

use super::Node;
use crate::cluster::membership;
use crate::common::error::Error;
use crate::common::ids::{KeyspaceId, Recipient};
use crate::env::blocking;
use crate::journal::{EventKind, Journal, Problem, TrafficSample, align_clock};
use crate::peer::{PeerError, Peers, UNKNOWN_REQUEST};
use futures::future::join_all;
use quorate_core::MemberId;
use quorate_proto::peer as pb;
use quorate_proto::quorate_v1::{EventsRequest, EventsResponse, TrafficRequest, TrafficResponse};
use std::time::Duration;

/// How long to wait for each member.
const TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Recalled {
    replies: Vec<(MemberId, pb::RecallReply)>,
    /// The members that are left out, each with the reason.
    problems: Vec<String>,
}

#[doc(hidden)]
impl Node {
    /// Merges the members' events in this handle's keyspace. Only the cluster's administrator gets the errors that may
    /// name files or URLs and, in the default keyspace, the events of the named ones.
    ///
    /// # Errors
    /// [`Error::Fatal`] if this member does not know its own membership.
    pub async fn recent_events(&self, request: &EventsRequest, is_admin: bool) -> Result<EventsResponse, Error> {
        let Recalled { mut replies, problems } = self.recall(request.since_millis, false).await?;
        let is_default = self.group().state.keyspace_id == KeyspaceId::DEFAULT;
        for (_, reply) in replies.iter_mut().filter(|_| !is_admin) {
            reply.events.retain(|event| !is_default || event.keyspaces.is_empty());
            reply.events.iter_mut().filter(|event| may_quote_an_error(event)).for_each(|event| event.detail.clear());
        }
        let mut response = blocking(|| self.peers().journal.tell(request, replies));
        response.problems = problems;
        Ok(response)
    }

    /// Adds up the members' calls in this handle's keyspace, or in all keyspaces if that is the default one.
    ///
    /// # Errors
    /// As [`Node::recent_events`].
    pub async fn recent_traffic(&self, request: &TrafficRequest) -> Result<TrafficResponse, Error> {
        let asked_millis = self.peers().journal.now_millis();
        let Recalled { replies, problems } = self.recall(request.since_millis, true).await?;
        let mut response = Journal::add_up(replies, asked_millis);
        response.problems = problems;
        Ok(response)
    }

    /// The time until [`Node::record_traffic`] is due.
    pub fn until_next_traffic_sample(&self) -> Duration {
        self.peers().journal.until_next_sample()
    }

    /// Ends an interval, in which the keyspaces with these names had calls.
    pub fn record_traffic(&self, samples: Vec<(String, TrafficSample)>) {
        let by_id = |(name, sample): (String, _)| (self.keyspace_id_of(&name).unwrap_or(KeyspaceId::DEFAULT), sample);
        self.peers().journal.record_traffic(samples.into_iter().map(by_id).collect());
    }

    /// Replaces this member's problems of one kind in a keyspace, if that exists.
    pub fn report_problems(&self, keyspace: &str, kind: EventKind, problems: Vec<Problem>) {
        if let Some(keyspace) = self.keyspace_id_of(keyspace) {
            self.peers().report_problems(keyspace, kind, problems);
        }
    }

    fn peers(&self) -> &Peers {
        self.group().peers()
    }

    fn keyspace_id_of(&self, name: &str) -> Option<KeyspaceId> {
        self.running().fleet.catalog.current().ok()?.id_of(name)
    }

    /// Asks every member of the cluster, because one without a replica may have had one, or forward calls.
    async fn recall(&self, since_millis: u64, is_for_traffic: bool) -> Result<Recalled, Error> {
        let journal = &self.peers().journal;
        let members = membership::members(&self.running().group)?;
        let replicas = membership::members(self.group())?;
        journal.set_member_names(members.iter().map(|member| (member.id, member.name.clone())).collect());
        let request = pb::Recall {
            keyspace_id: self.group().state.keyspace_id.get(),
            age_millis_max: if since_millis == 0 {
                u64::MAX
            } else {
                journal.now_millis().saturating_sub(since_millis)
            },
            is_for_traffic,
        };
        let me = self.member_id();
        let mut recalled = Recalled::default();
        recalled.replies.push((me, blocking(|| journal.recall(request))));
        let others = members.iter().map(|member| member.id).filter(|member| *member != me);
        let answers = others.map(|member| async move { (member, ask(self.peers(), member, request).await) });
        for (member, answer) in join_all(answers).await {
            match answer {
                Ok(reply) => recalled.replies.push((member, reply)),
                Err(error) if replicas.iter().any(|replica| replica.id == member) => {
                    recalled.problems.push(describe(&journal.name_of(member), &error));
                }
                Err(_) => {}
            }
        }
        recalled.problems.sort();
        Ok(recalled)
    }
}

async fn ask(peers: &Peers, member: MemberId, request: pb::Recall) -> Result<pb::RecallReply, PeerError> {
    let asked_millis = peers.journal.now_millis();
    let response = peers.call(member, Recipient::DEFAULT, pb::request::Kind::Recall(request), TIMEOUT).await?;
    let pb::response::Kind::Recall(mut reply) = response else { return Err(PeerError::Lost) };
    align_clock(member, &mut reply, asked_millis..=peers.journal.now_millis());
    Ok(reply)
}

fn describe(name: &str, error: &PeerError) -> String {
    if matches!(error, PeerError::Failed(failure) if failure.text == UNKNOWN_REQUEST) {
        format!("member {name} runs a version that keeps no history")
    } else {
        format!("member {name} cannot be asked: {error}")
    }
}

fn may_quote_an_error(event: &pb::Event) -> bool {
    let is_fault = matches!(event.severity(), pb::EventSeverity::Warning | pb::EventSeverity::Critical);
    is_fault && matches!(event.kind(), EventKind::Process | EventKind::Condition | EventKind::Backup)
}
