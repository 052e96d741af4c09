//! The `quorate.v1.Overview` service: the health check of the whole cluster, run by one member.

use super::{Rpc, extension};
use crate::grpc::context::RequestContext;
use crate::grpc::report;
use crate::request::status::status;
use prost::Message;
use quorate_client::health::{self, Finding, Liveness, MemberObservation, Observation, Report, Thresholds};
use quorate_node::{Error, MemberHealth, Node};
use quorate_proto::limit::fullest;
use quorate_proto::quorate_v1 as pb;
use quorate_proto::state::without_alarms;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// How long to wait for the quorum and for this member's disks. The node waits as long for each peer.
const TIMEOUT: Duration = Duration::from_secs(1);

pub async fn cluster_overview(
    ctx: &RequestContext,
    request: pb::ClusterOverviewRequest,
) -> Rpc<pb::ClusterOverviewResponse> {
    assess(ctx, request.with_keyspaces).await
}

pub async fn assess(ctx: &RequestContext, with_keyspaces: bool) -> Result<pb::ClusterOverviewResponse, Status> {
    let (peers, own_report, quorum, keyspaces) = tokio::join!(
        ctx.node.cluster_reports(),
        timeout(TIMEOUT, report::collect(ctx)),
        check_quorum(&ctx.node),
        ctx.node.keyspace_health()
    );
    let mut peers = peers.map_err(status)?;
    peers.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
    let members = ctx.members(false).await.map_err(status)?.body;
    let own_report = own_report.map_or_else(|_| Ok(Report::Failed("timed out".into())), |r| r.map(Report::Received))?;

    let mut response = pb::ClusterOverviewResponse::default();
    response.cluster_id = ctx.node.cluster_id().get();
    response.member_id = ctx.node.member_id().get();
    response.user = ctx.user().unwrap_or_default().to_owned();
    response.has_quorum = quorum.is_ok();
    let mut observation = Observation::unavailable("");
    observation.quorum_error = quorum.err().map(|error| error.to_string());
    // A named keyspace's overview leaves out the others, and a member that is out of service reports that itself.
    let keyspaces = keyspaces.unwrap_or_default();
    if with_keyspaces {
        response.keyspaces.clone_from(&keyspaces);
    }
    observation.keyspaces = Ok(keyspaces);
    for (health, encoded) in peers {
        let report = match encoded {
            _ if health.id == ctx.node.member_id() => own_report.clone(),
            _ if health.state.is_err() => Report::NotRequested,
            Some(encoded) => match Message::decode(encoded) {
                Ok(received) => Report::Received(report::redact(ctx, received)),
                Err(error) => Report::Failed(error.to_string()),
            },
            None => Report::Unsupported,
        };
        let mut member = pb::MemberOverview::default();
        member.is_up = health.state.is_ok();
        member.client_urls = members.iter().filter(|m| m.id == health.id).flat_map(|m| m.client_urls.clone()).collect();
        if let Report::Received(report) = &report {
            member.report = Some(report.clone());
        }
        observation.members.push(observe(&health, report));
        member.health = Some(extension::member(health));
        response.members.push(member);
    }
    for alarm in ctx.node.alarms() {
        let mut active = pb::ActiveAlarm::default();
        active.member_id = alarm.member.get();
        active.alarm = alarm.kind.name().into();
        observation.alarms.push((active.member_id, active.alarm.clone()));
        response.alarms.push(active);
    }
    let assessment = health::evaluate(&observation, &Thresholds::default());
    response.limits = limits(&observation.members);
    response.severity = assessment.severity.to_string();
    response.summary = assessment.summary;
    response.findings = assessment.findings.into_iter().map(finding).collect();
    Ok(response)
}

/// Confirms a read with a majority.
async fn check_quorum(node: &Node) -> Result<(), Error> {
    if !node.has_leader() {
        return Err(Error::NoLeader);
    }
    timeout(TIMEOUT, node.local().catch_up()).await.unwrap_or(Err(Error::Timeout))
}

fn observe(health: &MemberHealth, report: Report) -> MemberObservation {
    let mut observed = MemberObservation::default();
    observed.id = health.id.get();
    observed.name.clone_from(&health.name);
    observed.is_learner = health.is_learner;
    observed.report = report;
    match &health.state {
        Ok(state) => {
            observed.liveness = Liveness::Up;
            observed.is_leader = state.is_leader;
            observed.committed_index = state.committed_index.get();
            observed.applied_index = state.applied_index.get();
            // Alarms are findings of their own.
            observed.errors = without_alarms(&state.errors);
        }
        Err(reason) => observed.liveness = Liveness::Down(reason.to_string()),
    }
    observed
}

fn limits(members: &[MemberObservation]) -> Vec<pb::LimitOverview> {
    let usages = members.iter().flat_map(|member| member.limits().iter().map(move |usage| (member, usage)));
    let usages = usages.filter(|(_, usage)| usage.max > 0 || usage.is_reached);
    let mut overviews = Vec::new();
    for (limit, (member, usage)) in fullest(usages, |(_, usage)| *usage) {
        let mut overview = pb::LimitOverview::default();
        overview.member_name = member.label();
        overview.usage = Some(usage.clone());
        overview.resource = limit.description().resource.to_owned();
        overview.amount = usage.describe_amount().unwrap_or_default();
        overview.holder = usage.describe_holder().unwrap_or_default();
        overview.remedy = usage.remedy().to_owned();
        overviews.push(overview);
    }
    overviews
}

fn finding(finding: Finding) -> pb::HealthFinding {
    let mut converted = pb::HealthFinding::default();
    converted.severity = finding.severity.to_string();
    converted.check = finding.check.to_string();
    converted.cause = finding.cause.to_string();
    converted.impact = finding.impact.to_owned();
    converted.keyspaces = finding.keyspaces;
    converted.message = finding.message;
    converted.remedy = finding.remedy.to_owned();
    converted
}
