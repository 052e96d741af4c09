//! Collects the health of all members. Works on any member.

use crate::cluster::membership;
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::error_code::NO_REPLICA;
use crate::common::version::API_VERSION;
use crate::keyspace::{Group, Stall};
use crate::peer::{PeerError, Peers, await_response};
use bytes::Bytes;
use futures::future::join_all;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::{AlarmKind, LogIndex, MemberId, Revision, Term};
use quorate_proto::peer as pb;
use quorate_proto::state::{RECEIVING_SNAPSHOT, SHUTTING_DOWN, STARTING, UNFIT};
use std::sync::OnceLock;
use std::time::Duration;

/// Timeout for a member's status response.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Produce this member's reports on a keyspace, for peers that request one. The node does not interpret them.
#[derive(Default)]
pub(crate) struct Reporter {
    pub health: OnceLock<Report>,
    pub activity: OnceLock<Report>,
}

type Report = Box<dyn Fn(&str) -> Bytes + Send + Sync>;

/// The health of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberHealth {
    /// The member.
    pub id: MemberId,
    /// Empty until it has started.
    pub name: String,
    /// Whether the member is a learner, which receives the log but does not vote.
    pub is_learner: bool,
    /// The state that the member reported, or the reason it could not be queried.
    pub state: Result<MemberState, HealthError>,
}

/// Why a member could not be queried.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(transparent)]
pub struct HealthError(QueryError);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum QueryError {
    #[error(transparent)]
    Peer(PeerError),
    #[error("unexpected response from member")]
    UnexpectedResponse,
    #[error("{}", STARTING)]
    Starting,
}

/// The state that a member reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberState {
    /// Whether it is the leader.
    pub is_leader: bool,
    /// Its term.
    pub term: Term,
    /// Last log index that it has applied.
    pub applied_index: LogIndex,
    /// Last log index that it knows to be committed.
    pub committed_index: LogIndex,
    /// Its newest revision.
    pub revision: Revision,
    /// Its oldest readable revision.
    pub compacted: Revision,
    /// Size of its engine on disk, including unused space.
    pub db_size_bytes: i64,
    /// Its storage engine.
    pub engine: String,
    /// Active alarms and other problems, in human-readable form.
    pub errors: Vec<String>,
}

/// This member's own status.
pub(crate) fn local(group: &Group, config: &Config) -> pb::MemberStatus {
    let store = &group.state.store;
    let metrics = store.metrics();
    let committed = group.raft.commit_index();
    let role = group.role();
    let mut errors = Vec::new();
    errors.extend(
        group.state.quarantine_reason().map(|reason| format!("out of service until it has rebuilt itself: {reason}")),
    );
    errors.extend(group.raft.lineage.split_brain().or_else(|| group.hold_message()));
    if group.is_receiving_snapshot() && !role.is_learner {
        errors.push(RECEIVING_SNAPSHOT.to_owned());
    }
    if group.peers().stop_notice.is_stopping() {
        errors.push(SHUTTING_DOWN.to_owned());
    }
    let has_leader = group.has_leader();
    if !has_leader {
        errors.push(Error::NoLeader.to_string());
    }
    let stall = group.stall();
    if let Some(stall) = stall.filter(|stall| *stall != Stall::NoLeader) {
        errors.push(format!("stalled: {stall}"));
    }
    if let Some(fault) = group.condition().fault.filter(|_| stall != Some(Stall::DiskFull)) {
        errors.push(format!("{UNFIT}{fault}"));
    }
    if let Some(failure) = group.state.failure() {
        errors.push(failure.to_string());
    }
    for alarm in store.alarms().into_iter().filter(|alarm| alarm.member == group.state.member) {
        errors.push(match alarm.kind {
            AlarmKind::NoSpace => "alarm:NOSPACE".into(),
            AlarmKind::Corrupt => "alarm:CORRUPT".into(),
        });
    }
    pb::MemberStatus {
        is_leader: role.is_leader && has_leader,
        term: role.term.get(),
        applied_index: group.state.applied().index,
        committed_index: committed,
        revision: metrics.revision.get(),
        compacted_revision: metrics.compacted.get(),
        db_size: i64::try_from(store.last_engine_usage().file_bytes).unwrap_or(i64::MAX),
        engine: config.engine.name().into(),
        errors,
        has_spare_disk: group.has_spare_disk(),
        compression: Some(group.peers().compression().describe()),
        api_major: API_VERSION.major,
        api_minor: API_VERSION.minor,
        is_newer_than_0_4: true,
        // Version 0.4.0 waits for this before it enables request IDs.
        supports_request_ids: true,
        ..pb::MemberStatus::default()
    }
}

fn state(status: pb::MemberStatus) -> MemberState {
    MemberState {
        is_leader: status.is_leader,
        term: Term::new(status.term),
        applied_index: LogIndex::new(status.applied_index),
        committed_index: LogIndex::new(status.committed_index),
        revision: Revision::new(status.revision),
        compacted: Revision::new(status.compacted_revision),
        db_size_bytes: status.db_size,
        engine: status.engine,
        errors: status.errors,
    }
}

/// Whether every member can decode the log entries that 0.5.0 added. For one that is down, its last response to
/// [`query_all`] counts.
pub(crate) async fn is_every_member_newer_than_0_4(group: &Group, config: &Config) -> Result<bool, Error> {
    let members = query_all(group, config, pb::StatusRequest::default()).await?;
    let is_newer = group.peers().is_newer_than_0_4.lock();
    Ok(members.iter().all(|(member, _)| is_newer.get(&member.id) == Some(&true)))
}

/// Queries all members concurrently. The result is sorted by member id. If `request` asks for one of the reports,
/// it includes that of each other member that has it.
pub(crate) async fn query_all(
    group: &Group,
    config: &Config,
    request: pb::StatusRequest,
) -> Result<Vec<(MemberHealth, Option<Bytes>)>, Error> {
    let me = group.state.member;
    let queries = membership::members(group)?.into_iter().map(|member| async move {
        let status = if member.id == me {
            Ok(local(group, config))
        } else {
            // A plain status is small. If it waited behind this member's entries, healthy peers would seem to be down.
            let send = if request.with_report || request.with_activity { Peers::send } else { Peers::send_heartbeat };
            let response = send(group.peers(), member.id, group.state.keyspace_id.into(), PeerRequest::Status(request));
            match await_response(response, TIMEOUT).await {
                Ok(PeerResponse::Status(status)) => Ok(status),
                Ok(_) => Err(QueryError::UnexpectedResponse),
                Err(PeerError::Failed(failure)) if failure.code == NO_REPLICA => Err(QueryError::Starting),
                Err(error) => Err(QueryError::Peer(error)),
            }
        };
        if let Ok(status) = &status {
            group.peers().is_newer_than_0_4.lock().insert(member.id, status.is_newer_than_0_4);
        }
        let report = status.as_ref().ok().and_then(|status| {
            if status.report.is_empty() { status.activity.clone() } else { Some(status.report.clone()) }
        });
        let state = status.map(state).map_err(HealthError);
        (MemberHealth { id: member.id, name: member.name, is_learner: member.is_learner, state }, report)
    });
    Ok(join_all(queries).await)
}
