//! Runs `quorate recover` for `spec.recover`, at most once for each ID.
//!
//! A request is a person's decision about the outage that they saw. It is never retried or kept for later, because it
//! could then fork the cluster in an outage that would have healed.

use std::time::Duration;

use quorate_client::{KeyspaceRecovery, RecoverResponse};

use super::observe::Objects;
use crate::api::{ClusterSpec, QuorateCluster, RecoveryPhase, RecoveryRequest, RecoveryStatus};
use crate::conditions::shorten;
use crate::connection::Connection;
use crate::controller::{Pass, Progress};
use crate::error::Error;
use crate::pki::Authority;

/// Ends before the pass is canceled, unless planning was slow.
const EXECUTION_TIMEOUT: Duration = Duration::from_secs(100);

/// Keeps the resource far below Kubernetes' size limit.
const DETAILS_MAX: usize = 200;

const INTERRUPTED: &str = "the operator was interrupted; if the cluster does not serve, set a new id";
const INHERITED: &str = "ignored, because the resource was created with this request; set a new id to recover";

#[derive(Debug, PartialEq, Eq)]
enum Action {
    Run,
    Fail(&'static str),
}

/// Handles a new request. Returns `None` if there is none.
pub async fn advance(
    pass: &mut Pass<ClusterSpec>,
    objects: &Objects,
    ca: &Authority,
) -> Result<Option<Progress>, Error> {
    let Some((request, action)) = pass.resource.spec.recover.clone().zip(next_action(&pass.resource)) else {
        return Ok(None);
    };
    let status = |phase, details| Some(RecoveryStatus { id: request.id.clone(), phase, details });
    let (phase, details) = match action {
        Action::Fail(reason) => (RecoveryPhase::Failed, vec![reason.to_owned()]),
        Action::Run => {
            pass.status.recovery = status(RecoveryPhase::Running, Vec::new());
            pass.save_status().await?;
            match run(&pass.resource, objects, ca, &request).await {
                Ok(response) => (phase(&response, request.dry_run), details(&response)),
                Err(error) => (RecoveryPhase::Failed, vec![shorten(error.to_string())]),
            }
        }
    };
    pass.status.recovery = status(phase, details);
    Ok(Some(Progress::working("Recovering", format!("recovery {}: {phase:?}; see status.recovery", request.id))))
}

fn next_action(cluster: &QuorateCluster) -> Option<Action> {
    let request = cluster.spec.recover.as_ref()?;
    match cluster.status.recovery.as_ref().filter(|status| status.id == request.id).map(|status| status.phase) {
        // A manifest that is applied again would otherwise recover from whichever pod starts first.
        None if cluster.status.conditions.is_empty() => Some(Action::Fail(INHERITED)),
        None => Some(Action::Run),
        Some(RecoveryPhase::Planned) => (!request.dry_run).then_some(Action::Run),
        Some(RecoveryPhase::Running) => Some(Action::Fail(INTERRUPTED)),
        Some(RecoveryPhase::Succeeded | RecoveryPhase::Failed) => None,
    }
}

async fn run(
    cluster: &QuorateCluster,
    objects: &Objects,
    ca: &Authority,
    request: &RecoveryRequest,
) -> Result<RecoverResponse, Error> {
    let addresses = objects.running_addresses();
    if addresses.is_empty() {
        return Err(Error::blocked("NoMemberRunning", "no member is running"));
    }
    let connection = Connection::open_for_outage(cluster, ca, &addresses).await?;
    let plan = connection.client.plan_recovery(&request.keep).await?;
    if request.dry_run || !plan.has_work() {
        return Ok(plan.details().clone());
    }
    Ok(plan.execute(EXECUTION_TIMEOUT).await?)
}

fn phase(response: &RecoverResponse, dry_run: bool) -> RecoveryPhase {
    if dry_run {
        RecoveryPhase::Planned
    } else if response.keyspaces.iter().all(|keyspace| keyspace.new_revision > 0) {
        RecoveryPhase::Succeeded
    } else {
        RecoveryPhase::Failed
    }
}

fn details(response: &RecoverResponse) -> Vec<String> {
    let mut lines = response.warnings.clone();
    if !response.unreachable_members.is_empty() {
        lines.push(format!("members that do not respond: {}", response.unreachable_members.join(", ")));
    }
    if response.keyspaces.is_empty() {
        lines.push("there is nothing to recover".into());
    }
    // The keyspaces that need attention come first, in case the list is cut.
    let mut keyspaces: Vec<_> = response.keyspaces.iter().collect();
    keyspaces.sort_by_key(|keyspace| (keyspace.obstacle.is_empty(), keyspace.new_revision > 0));
    for keyspace in keyspaces {
        lines.extend(describe(keyspace).map(|line| format!("{}: {line}", keyspace.name)));
    }
    if lines.len() > DETAILS_MAX {
        let omitted = lines.split_off(DETAILS_MAX).len();
        lines.push(format!("and {omitted} more lines"));
    }
    lines.into_iter().map(shorten).collect()
}

fn describe(keyspace: &KeyspaceRecovery) -> impl Iterator<Item = String> {
    let KeyspaceRecovery { obstacle, source, revision, new_revision, .. } = keyspace;
    let outcome = if !obstacle.is_empty() {
        format!("cannot be recovered: {obstacle}")
    } else if *new_revision > 0 {
        format!("kept revision {revision} of {source}, and serves at revision {new_revision}")
    } else {
        format!("keeps revision {revision} of {source}, and is not recovered yet")
    };
    let sides = keyspace.sides.iter();
    let sides = sides.map(|side| format!("side {} on {}: {}", side.name, side.members.join(", "), side.description));
    std::iter::once(outcome).chain(sides).chain(keyspace.warnings.iter().cloned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::RecoveryPhase::{Failed, Planned, Running, Succeeded};
    use super::*;
    use crate::api::tests::cluster;
    use crate::conditions::Report;

    #[test]
    fn a_request_runs_at_most_once() {
        for (dry_run, status, expected) in [
            (false, None, Some(Action::Run)),
            (false, Some(("old", Succeeded)), Some(Action::Run)),
            (false, Some(("new", Planned)), Some(Action::Run)),
            (true, Some(("new", Planned)), None),
            (false, Some(("new", Running)), Some(Action::Fail(INTERRUPTED))),
            (false, Some(("new", Succeeded)), None),
            (false, Some(("new", Failed)), None),
        ] {
            let mut cluster = cluster(json!({ "recover": { "id": "new", "dryRun": dry_run } }));
            assert_eq!(next_action(&cluster), Some(Action::Fail(INHERITED)));
            Report::degraded(&[]).record(&mut cluster.status.conditions, None);
            cluster.status.recovery =
                status.map(|(id, phase)| RecoveryStatus { id: id.into(), phase, details: Vec::new() });
            assert_eq!(next_action(&cluster), expected, "{status:?}");
        }
        assert_eq!(next_action(&cluster(json!({}))), None);
    }

    #[test]
    fn one_obstacle_among_many_keyspaces_fails_the_request_and_is_shown() {
        let mut recovered = KeyspaceRecovery::default();
        recovered.new_revision = 7;
        let mut response = RecoverResponse::default();
        response.keyspaces = vec![recovered; 1000];
        assert_eq!(phase(&response, false), Succeeded);
        let mut lost = KeyspaceRecovery::default();
        lost.name = "orders".into();
        lost.obstacle = "no replica responds".into();
        response.keyspaces.push(lost);
        assert_eq!([phase(&response, true), phase(&response, false)], [Planned, Failed]);
        let details = details(&response);
        assert_eq!(details[0], "orders: cannot be recovered: no replica responds");
        assert_eq!(details[DETAILS_MAX..], ["and 801 more lines"]);
    }
}
