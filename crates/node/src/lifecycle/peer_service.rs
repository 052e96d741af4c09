//! Handles requests from peers.

use super::snapshot_receiver::{Incoming, SnapshotReceiver};
use crate::cluster::autopilot::{self, Agent};
use crate::cluster::expulsion::{removed_message, wiped_message};
use crate::cluster::health::{self, Reporter};
use crate::cluster::membership::{self, ChangeOutcome};
use crate::common::error::{Context, Error};
use crate::common::error_code;
use crate::common::ids::{KeyspaceId, Recipient, ReplicaId};
use crate::common::settings::Settings;
use crate::common::version::{API_VERSION, version_json};
use crate::data_dir::identity::DataIdentity;
use crate::env::{ByteStream, blocking};
use crate::fleet::Fleet;
use crate::integrity::corruption;
use crate::integrity::rebuild::{Outgoing, PullServer, RebuildPermit};
use crate::keyspace::Group;
use crate::peer::error::{AppendFailure, ProtocolError};
use crate::peer::{Compression, PROTOCOL_VERSION, PeerService, Traffic, Witness, no_replica};
use crate::raft::{Hold, ProposeError};
use crate::recovery::keyspace_command::serve_keyspace_recovery;
use crate::recovery::steps::Steps;
use crate::replica::Replica;
use crate::snapshot::member_json;
use bytes::Bytes;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use prost::Message;
use quorate_core::{MemberId, Revision, Term};
use quorate_proto::autopilot_v1::Envelope;
use quorate_proto::fleet_v1;
use quorate_proto::peer as pb;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::mpsc;

/// How long a lagging member waits to reach the revision that it is asked to hash.
const REVISION_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a cluster info request waits for the leader to confirm that the local membership is current.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// Takes the connections on which other members forward client calls. The node does not interpret them.
pub(crate) type TunnelHandler = OnceLock<Box<dyn Fn(Box<dyn ByteStream>) + Send + Sync>>;

/// Dispatches peer requests to this member's groups.
pub(crate) struct Service {
    pub(crate) config: Arc<Settings>,
    pub(crate) identity: DataIdentity,
    /// The default keyspace's group.
    pub(crate) group: Arc<Group>,
    pub(crate) fleet: Arc<Fleet>,
    pub(crate) recovery: Arc<Steps>,
    pub(crate) tunnel_handler: Arc<TunnelHandler>,
    pub(crate) rebuild_permit: RebuildPermit,
    pub(crate) pulls: PullServer,
    pub(crate) snapshots: SnapshotReceiver,
    pub(crate) autopilot: Option<Arc<Agent>>,
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) witness: Arc<Witness>,
}

impl Service {
    async fn serve_fleet(&self, request: Bytes) -> Result<Bytes, Error> {
        let request = fleet_v1::Request::decode(request).context("cannot decode a fleet request")?;
        let response = match request.kind.ok_or(Error::NotCapable)? {
            fleet_v1::request::Kind::Recover(request) => serve_keyspace_recovery(&self.fleet, request).await,
            request => self.fleet.execute(request).await,
        };
        Ok(response?.encode_to_vec().into())
    }

    fn replica(&self, id: Recipient) -> Option<Arc<Replica>> {
        let replicas = &self.fleet.replicas;
        replicas.get(ReplicaId::new(id.get())).or_else(|| replicas.of_keyspace(KeyspaceId::new(id.get())))
    }

    fn group(&self, id: Recipient) -> Result<Arc<Group>, pb::Failure> {
        self.replica(id).map(|replica| replica.group.clone()).ok_or_else(|| no_replica(id))
    }

    fn check_hello(&self, hello: &pb::Hello) -> Option<(pb::Refusal, String)> {
        let member = MemberId::new(hello.member_id);
        let store = &self.group.state.store;
        if hello.protocol_version != PROTOCOL_VERSION {
            let text = format!(
                "peer protocol mismatch: this member uses version {PROTOCOL_VERSION}, the caller uses {}; run \
                 adjacent releases",
                hello.protocol_version
            );
            return Some((pb::Refusal::Version, text));
        }
        if hello.cluster_id == 0 {
            return None;
        }
        if hello.cluster_id != self.identity.cluster_id.get() {
            let text = format!(
                "cluster ID mismatch: this is cluster {:x}, the caller is in cluster {:x}",
                self.identity.cluster_id.get(),
                hello.cluster_id
            );
            return Some((pb::Refusal::Cluster, text));
        }
        // The timeline that this member is leaving may have removed the members of the one that it follows.
        let is_followed = self.group.raft.lineage.hold() == Some(Hold::Following { fork_id: Some(hello.timeline) });
        // Check this before the target id, because a removed member may be dialing members that have also left.
        if store.is_member_removed(member) && !is_followed {
            return Some((pb::Refusal::Removed, removed_message(member)));
        }
        if hello.to_member_id != 0 && hello.to_member_id != self.identity.member_id.get() {
            let text = format!("this is member {:x}, not {:x}", self.identity.member_id, hello.to_member_id);
            return Some((pb::Refusal::NotMe, text));
        }
        // INVARIANT(identity): a member id is accepted only with the data directory that it has published.
        match membership::published_attributes(store).get(&member) {
            Some(attributes) if attributes.data_dir_id != hello.data_dir_id => {
                Some((pb::Refusal::Wiped, wiped_message(member)))
            }
            Some(_) | None => None,
        }
    }

    /// Rare requests with large futures are boxed, because every request copies the largest.
    async fn dispatch(&self, replica: &Replica, request: PeerRequest) -> Result<PeerResponse, Error> {
        let group = &replica.group;
        match request {
            PeerRequest::Vote(request) => {
                self.check_candidate(group, &request)?;
                Ok(PeerResponse::Vote(Box::pin(group.raft.vote(request, false)).await?))
            }
            PeerRequest::PreVote(request) => {
                self.check_candidate(group, &request)?;
                Ok(PeerResponse::Vote(Box::pin(group.raft.vote(request, true)).await?))
            }
            PeerRequest::LeaderDurable(announcement) => {
                group.raft.handle_leader_durable(announcement);
                Ok(PeerResponse::LeaderDurable(pb::LeaderDurableReply {}))
            }
            PeerRequest::TransferLeader(request) => {
                let error = Box::pin(group.raft.handle_transfer(request)).await?;
                Ok(PeerResponse::TransferLeader(pb::TransferLeaderReply { error }))
            }
            PeerRequest::Probe(probe) => {
                Ok(PeerResponse::Condition(group.peers().conditions.report_for(MemberId::new(probe.member_id))))
            }
            PeerRequest::LeaderCheck(check) => Ok(PeerResponse::LeaderCheck(group.raft.check_leader(check))),
            PeerRequest::TermCheck(_) => group.raft.replica_term().map(PeerResponse::Term).ok_or(Error::Stopped),
            PeerRequest::ReadIndex(request) => match group.raft.read_index(request.reader).await {
                Ok(id) => Ok(PeerResponse::ReadIndex(pb::ReadIndexReply { log_id: Some(id.into()) })),
                Err(_) => Err(Error::NotLeader),
            },
            PeerRequest::Forward(forward) if group.lacks_space_for(&forward.batch).await => {
                Ok(PeerResponse::Forward(pb::ForwardReply { not_leader: true, no_space: true }))
            }
            PeerRequest::Forward(forward) => match group.accept_forwarded(forward.batch, Term::new(forward.term)).await
            {
                Ok(()) => Ok(PeerResponse::Forward(pb::ForwardReply { not_leader: false, no_space: false })),
                Err(ProposeError::NotLeader) => {
                    Ok(PeerResponse::Forward(pb::ForwardReply { not_leader: true, no_space: false }))
                }
                Err(_) => Err(Error::LeaderChanged),
            },
            request @ (PeerRequest::LeaseRenew(_) | PeerRequest::LeaseRemaining(_) | PeerRequest::LeaseList(_)) => {
                Box::pin(group.lease_as_leader(&request)).await.ok_or(Error::NotLeader)
            }
            PeerRequest::MemberChange(pb::MemberChange { change: Some(change) }) => {
                if !group.role().is_leader {
                    return Err(Error::NotLeader);
                }
                let ChangeOutcome { added, index } = Box::pin(self.fleet.members.change_membership(change)).await?;
                Ok(PeerResponse::MemberChange(pb::MemberChangeReply { added: added.map_or(0, MemberId::get), index }))
            }
            PeerRequest::ClusterInfo(request) => {
                let confirmed = request.confirm
                    && matches!(Box::pin(tokio::time::timeout(CONFIRM_TIMEOUT, group.linearize())).await, Ok(Ok(())));
                self.cluster_info(confirmed).map(PeerResponse::ClusterInfo)
            }
            PeerRequest::Hash(request) => Box::pin(Self::hash(replica, request)).await.map(PeerResponse::Hash),
            PeerRequest::Fleet(request) => Box::pin(self.serve_fleet(request)).await.map(PeerResponse::Fleet),
            PeerRequest::Recovery(request) => Box::pin(self.recovery.serve(request)).await.map(PeerResponse::Recovery),
            // The report asks the file system for its size, which can block, and that must not stall Raft.
            PeerRequest::Status(request) => Ok(PeerResponse::Status(blocking(|| {
                let Reporter { health, activity } = &*self.reporter;
                let report = health.get().filter(|_| request.with_report).map(|it| it(&replica.keyspace));
                let activity = activity.get().filter(|_| request.with_activity).map(|it| it(&replica.keyspace));
                pb::MemberStatus { report: report.unwrap_or_default(), activity, ..health::local(group, &self.config) }
            }))),
            PeerRequest::Recall(request) => {
                Ok(PeerResponse::Recall(blocking(|| group.peers().journal.recall(request))))
            }
            PeerRequest::Event(event) => {
                group.peers().journal.keep_copy(event);
                Ok(PeerResponse::Event(pb::EventReply {}))
            }
            PeerRequest::Rebuild(request) => {
                let rebuild_permit =
                    Box::pin(self.rebuild_permit.request(group, MemberId::new(request.member_id), &self.config)).await;
                let refusal = rebuild_permit.err().map(|denial| denial.to_string()).unwrap_or_default();
                Ok(PeerResponse::Rebuild(pb::RebuildReply { refusal }))
            }
            PeerRequest::MemberChange(_)
            | PeerRequest::PullBegin(_)
            | PeerRequest::PullNext(_)
            | PeerRequest::Append(_)
            | PeerRequest::SnapshotBegin(_)
            | PeerRequest::SnapshotChunk(_)
            | PeerRequest::SnapshotEnd(_) => Err(ProtocolError::UnexpectedRequest.into()),
        }
    }

    /// Raft does not notify a removed member, so it starts campaigning. If it is on this timeline, the error reports the
    /// removal to it.
    fn check_candidate(&self, group: &Group, request: &pb::VoteRequest) -> Result<(), Error> {
        group.raft.admit_candidate(request)?;
        let candidate = request.vote.map_or(0, |vote| vote.node_id);
        if self.group.state.store.is_member_removed(MemberId::new(candidate)) {
            return Err(Error::Removed(removed_message(MemberId::new(candidate))));
        }
        Ok(())
    }

    async fn hash(replica: &Replica, request: pb::HashRequest) -> Result<pb::HashReply, Error> {
        let Replica { group, hashing, .. } = replica;
        group.state.check_has_data()?;
        // The hash of another timeline would pass for corruption.
        group.check_not_held()?;
        let revision = Revision::new(request.revision);
        if request.at_once {
            return hashing.unthrottled(revision).await.map(corruption::to_reply);
        }
        let mut applied = group.state.watch_applied();
        let mut failure = group.state.watch_failure();
        let reached = applied.wait_for(|_| group.state.store.revision() >= revision);
        // If the revision does not arrive, the hash fails with that error.
        tokio::select! {
            biased;
            // A failed replica cannot restart while this request holds its store.
            _ = failure.wait_for(Option::is_some) => return Err(Error::Stopped),
            _ = tokio::time::timeout(REVISION_TIMEOUT, reached) => {}
        }
        hashing.throttled(revision).await.map(corruption::to_reply)
    }

    fn cluster_info(&self, confirmed: bool) -> Result<pb::ClusterInfoReply, Error> {
        let attributes = membership::published_attributes(&self.group.state.store);
        let members = membership::members(&self.group)?.into_iter().map(|member| {
            let published = attributes.get(&member.id);
            pb::ClusterMember {
                id: member.id.get(),
                peer_urls: member.peer_urls,
                learner: member.is_learner,
                started: published.is_some(),
                name: member.name,
                data_dir_id: published.map_or(0, |a| a.data_dir_id),
            }
        });
        Ok(pb::ClusterInfoReply {
            cluster_id: self.identity.cluster_id.get(),
            members: members.collect(),
            confirmed,
            is_encrypted: self.identity.data_key.is_some(),
        })
    }
}

fn failure(error: &Error) -> pb::Failure {
    pb::Failure { code: error_code::to_code(error), text: error.to_string() }
}

impl PeerService for Service {
    type Incoming = Incoming;
    type Outgoing = Outgoing;

    fn hello(&self, hello: &pb::Hello) -> pb::HelloReply {
        let (mut reason, mut refusal) = self.check_hello(hello).unwrap_or((pb::Refusal::None, String::new()));
        let peers = self.group.peers();
        if peers.is_other_timeline(hello.timeline) {
            peers.timeline_alert.notify_one();
            // The caller would leave its own cluster over what is true only in this one.
            if matches!(reason, pb::Refusal::Removed | pb::Refusal::Wiped) {
                reason = pb::Refusal::Cluster;
                refusal = "this member is on another timeline, of which the caller is not a member".into();
            }
        }
        pb::HelloReply {
            cluster_id: self.identity.cluster_id.get(),
            member_id: self.identity.member_id.get(),
            refusal,
            reason: reason.into(),
            data_dir_id: self.identity.data_dir_id,
            ..pb::HelloReply::default()
        }
    }

    fn witness(&self) -> Option<&Witness> {
        Some(&self.witness)
    }

    fn compression(&self) -> Option<&Compression> {
        Some(self.group.peers().compression())
    }

    async fn autopilot(&self, request: Envelope) -> Envelope {
        match &self.autopilot {
            Some(agent) => agent.serve(&self.group, request).await,
            None => autopilot::rejection("this member runs without --join"),
        }
    }

    fn tunnel(&self, stream: Box<dyn ByteStream>) {
        if let Some(handler) = self.tunnel_handler.get() {
            handler(stream);
        }
    }

    fn members(&self) -> io::Result<String> {
        let published = membership::published_attributes(&self.group.state.store);
        let members = membership::members(&self.group).map_err(io::Error::other)?;
        let members = members.iter().map(|member| {
            member_json(member.id.get(), &member.peer_urls, member.is_learner, published.get(&member.id))
        });
        Ok(format!("[{}]", members.collect::<Vec<_>>().join(",")))
    }

    fn version(&self) -> String {
        let agreed = self.group.state.store.versions().current;
        version_json(&format!("{}.0", agreed.unwrap_or(API_VERSION)))
    }

    fn traffic(&self, member: MemberId) -> Arc<Traffic> {
        self.group.peers().traffic(member)
    }

    fn appends(
        &self,
        group: Recipient,
        reply: Box<dyn Fn(u64, Result<pb::AppendReply, AppendFailure>) + Send>,
    ) -> Option<mpsc::Sender<(u64, pb::Append)>> {
        self.group(group).ok().filter(|group| !group.role().stopped).map(|group| group.raft.append_stream(reply))
    }

    async fn handle(&self, group: Recipient, request: PeerRequest) -> PeerResponse {
        let Some(replica) = self.replica(group) else { return PeerResponse::Failure(no_replica(group)) };
        match self.dispatch(&replica, request).await {
            Ok(response) => response,
            Err(error) => PeerResponse::Failure(failure(&error)),
        }
    }

    async fn snapshot(
        &self,
        group: Recipient,
        incoming: Option<Incoming>,
        request: PeerRequest,
    ) -> Result<(Option<Incoming>, pb::SnapshotReply), pb::Failure> {
        let group = &self.group(group)?;
        match (request, incoming) {
            (PeerRequest::SnapshotBegin(begin), _) => {
                let (incoming, records) = self.snapshots.begin(group, begin).map_err(|e| failure(&e))?;
                Ok((Some(incoming), pb::SnapshotReply { vote: None, records, accepts_compressed: true }))
            }
            (PeerRequest::SnapshotChunk(chunk), Some(incoming)) => {
                blocking(|| incoming.push_chunk(chunk)).map_err(|e| failure(&e))?;
                Ok((Some(incoming), pb::SnapshotReply::default()))
            }
            (PeerRequest::SnapshotEnd(end), Some(incoming)) => {
                let vote = incoming.end(group, end).await.map_err(|e| failure(&e))?;
                Ok((None, pb::SnapshotReply { vote: Some(vote), ..pb::SnapshotReply::default() }))
            }
            (PeerRequest::SnapshotChunk(_) | PeerRequest::SnapshotEnd(_), None) => {
                Err(failure(&ProtocolError::SnapshotNotBegun.into()))
            }
            (
                PeerRequest::Append(_)
                | PeerRequest::Vote(_)
                | PeerRequest::PreVote(_)
                | PeerRequest::TransferLeader(_)
                | PeerRequest::ReadIndex(_)
                | PeerRequest::TermCheck(_)
                | PeerRequest::Probe(_)
                | PeerRequest::LeaderCheck(_)
                | PeerRequest::LeaderDurable(_)
                | PeerRequest::Forward(_)
                | PeerRequest::LeaseRenew(_)
                | PeerRequest::LeaseRemaining(_)
                | PeerRequest::LeaseList(_)
                | PeerRequest::MemberChange(_)
                | PeerRequest::ClusterInfo(_)
                | PeerRequest::Status(_)
                | PeerRequest::Rebuild(_)
                | PeerRequest::PullBegin(_)
                | PeerRequest::PullNext(_)
                | PeerRequest::Recall(_)
                | PeerRequest::Event(_)
                | PeerRequest::Hash(_)
                | PeerRequest::Fleet(_)
                | PeerRequest::Recovery(_),
                _,
            ) => Err(failure(&ProtocolError::RequestDuringSnapshot.into())),
        }
    }

    fn pull(
        &self,
        group: Recipient,
        outgoing: Option<Outgoing>,
        request: PeerRequest,
    ) -> Result<(Option<Outgoing>, PeerResponse), pb::Failure> {
        let group = &self.group(group)?;
        blocking(|| self.pulls.next(group, outgoing, request)).map_err(|error| failure(&error))
    }
}
