//! `quorate keyspace recover`: recovers one named keyspace, while the default keyspace has a quorum.

use super::plan::quorum::choose_survivor;
use super::plan::survivor_choice;
use super::steps::catalog::record_survivors;
use crate::common::error::Error;
use crate::common::keyspace_kind::KeyspaceKind;
use crate::fleet::admin::final_backup::has_backup;
use crate::fleet::settings::invalid;
use crate::fleet::survey::{Condition, Survey};
use crate::fleet::{Fleet, KeyspaceError, describe_replica, named};
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::{self as pb, KeyspaceRecord, Replica};
use quorate_proto::quorate_v1::{KeyspaceRecoverRequest, KeyspaceRecoverResponse};
use quorate_storage::REVISION_BUMP;

/// Leaves room for thousands of recoveries, and for the writes between them.
const REVISION_BUMP_MAX: u64 = 1_000_000_000_000_000;

/// Has the leader of the default keyspace run `quorate keyspace recover`.
pub(crate) async fn recover_keyspace(
    fleet: &Fleet,
    request: &KeyspaceRecoverRequest,
) -> Result<KeyspaceRecoverResponse, KeyspaceError> {
    let send = |leader| async move {
        if leader == fleet.me() {
            serve_keyspace_recovery(fleet, request.clone()).await
        } else {
            fleet.call(leader, Kind::Recover(request.clone())).await
        }
    };
    Ok(fleet.submit_with(send).await?.recovery.unwrap_or_default())
}

/// Released versions send this request in the fleet's protocol.
pub(crate) async fn serve_keyspace_recovery(
    fleet: &Fleet,
    request: KeyspaceRecoverRequest,
) -> Result<pb::Response, Error> {
    Ok(match choose_and_record(fleet, request).await {
        Ok((index, description)) => pb::Response { index, recovery: Some(description), ..Default::default() },
        Err(error) => pb::Response { rejection: Some(error.into_rejection()?), ..Default::default() },
    })
}

/// Returns the log index of the change and its description. Leader of the default keyspace only.
async fn choose_and_record(
    fleet: &Fleet,
    request: KeyspaceRecoverRequest,
) -> Result<(u64, KeyspaceRecoverResponse), KeyspaceError> {
    if !KeyspaceKind::of_name(&request.name).is_in_catalog() {
        return invalid("the default keyspace is recovered with `quorate recover`");
    }
    let revision_bump = request.revision_bump.unwrap_or(REVISION_BUMP);
    if revision_bump > REVISION_BUMP_MAX {
        return invalid(format!("the revision bump must be at most {REVISION_BUMP_MAX}"));
    }
    let surveyed = named(&*fleet.catalog()?, &request.name)?.clone();
    let survey = fleet.surveyor.survey(Some(surveyed.id)).await?;
    let (survivor, last_log) = choose_survivor(&surveyed, &survey)
        .map_err(|obstacle| KeyspaceError::Invalid(obstacle.describe(&request.name)))?;
    let mut reports = surveyed.replicas.iter().filter_map(|replica| survey.report(replica));
    if let Some(report) = reports.find(|report| !report.split_brain.is_empty()) {
        return invalid(report.split_brain.clone());
    }
    if ![0, survivor.member_id].contains(&request.survivor_member_id) {
        let name = survey.name(survivor.member_id);
        return invalid(format!("the most advanced survivor is now on member {name}; review the recovery again"));
    }
    let mut description = describe(&surveyed, survivor, &survey);
    if has_backup(&surveyed, &fleet.config.options) {
        let warning = "the continuous backup may have later writes; compare the revision in `quorate backup list`";
        description.warnings.push(warning.into());
    }
    if request.dry_run {
        return Ok((0, description));
    }
    let choice = survivor_choice(&surveyed, survivor.id, last_log, revision_bump);
    let survivors = pb::SurvivorChoices { choices: vec![choice], ..Default::default() };
    Ok((record_survivors(fleet.cluster(), &fleet.catalog, &fleet.edited, &survivors).await?, description))
}

fn describe(record: &KeyspaceRecord, survivor: &Replica, survey: &Survey) -> KeyspaceRecoverResponse {
    let mut response = KeyspaceRecoverResponse::default();
    response.survivor = Some(describe_replica(survivor, false, survey));
    let name = survey.name(survivor.member_id);
    let report = survey.report(survivor).cloned().unwrap_or_default();
    response.warnings.push(match report.failure.as_str() {
        "" => format!("acknowledged writes after revision {} are lost unless they reached {name}", report.revision),
        failure => format!("the replica on {name} may lack any number of acknowledged writes: {failure}"),
    });
    for replica in record.replicas.iter().filter(|replica| replica.id != survivor.id) {
        response.discarded.push(describe_replica(replica, false, survey));
        if survey.condition(replica) == Condition::Unreachable {
            let other = survey.name(replica.member_id);
            response.warnings.push(format!("{other} may have such writes, which go to the trash if it returns"));
        }
    }
    response
}
