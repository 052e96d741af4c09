//! Executes the steps that [`replicas`](super::replicas) chooses.

use super::replicas::{Planner, Step};
use crate::cluster::catalog::Catalog;
use crate::common::error::Error;
use crate::fleet::survey::Survey;
use crate::fleet::{Fleet, KeyspaceError};
use futures::{StreamExt, stream};
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::{GroupAction, GroupChange, KeyspaceRecord};

/// The most group changes in flight. Each has its own connection.
const CHANGES_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    /// No keyspace needs a step.
    Settled,
    /// More steps will follow soon.
    Busy,
    /// Every step has failed.
    Blocked,
}

/// Takes the next step of every keyspace. `catalog` must be older than `survey`.
pub(super) async fn run(
    fleet: &Fleet,
    catalog: &Catalog,
    survey: &Survey,
    rebalance: bool,
) -> Result<Outcome, KeyspaceError> {
    let mut planner = Planner::new(catalog, survey);
    let steps = planner.steps(rebalance);
    if steps.is_empty() {
        return Ok(if planner.is_busy() { Outcome::Busy } else { Outcome::Settled });
    }
    // A group that is newer than the catalog would seem to have stray replicas.
    fleet.cluster().linearize().await?;
    let current = fleet.catalog()?;
    let steps = steps.into_iter().filter(|(id, _)| current.get(*id) == catalog.get(*id));
    let sent = steps.filter_map(|(id, step)| Some(send(fleet, catalog.get(id)?, step, survey)));
    let sent: Vec<_> = stream::iter(sent.collect::<Vec<_>>()).buffer_unordered(CHANGES_MAX).collect().await;
    let done: Vec<_> = sent.into_iter().flatten().collect();
    if done.iter().any(|(_, step)| step.changes_record()) {
        record(fleet, catalog, &done).await?;
    }
    Ok(if !done.is_empty() || planner.is_busy() { Outcome::Busy } else { Outcome::Blocked })
}

/// Has the keyspace's leader do its part of a step, if there is one. Returns `None` if that fails.
async fn send(fleet: &Fleet, record: &KeyspaceRecord, step: Step, survey: &Survey) -> Option<(u32, Step)> {
    let (action, replica) = match step {
        Step::Group(action, replica) => (action, Some(replica)),
        Step::Release(_) => (GroupAction::Confirm, None),
        Step::Open | Step::Grow | Step::Add { .. } | Step::Adopt(_) | Step::SetState(..) => {
            log(record, step, survey);
            return Some((record.id, step));
        }
    };
    let (leader, leadership) = survey.leader(record)?;
    let change = GroupChange {
        keyspace_id: record.id,
        membership_index: leadership.membership_index,
        action: action.into(),
        replica,
        root_password_hash: record.root_password_hash.clone(),
    };
    match fleet.call(leader.member_id, Kind::GroupChange(change)).await {
        Ok(_) => log(record, step, survey),
        Err(error) => {
            tracing::info!(keyspace = record.name, ?action, %error, "placement step failed; planning again");
            return None;
        }
    }
    Some((record.id, step))
}

fn log(record: &KeyspaceRecord, step: Step, survey: &Survey) {
    let holder = |id| record.replicas.iter().find(|replica| replica.id == id).map(|it| survey.name(it.member_id));
    let keyspace = &record.name;
    match step {
        Step::Add { member, replaces } => {
            tracing::info!(keyspace, to = survey.name(member), from = replaces.and_then(holder), "adding a replica");
        }
        Step::Adopt(replica) => {
            tracing::warn!(
                keyspace,
                on = survey.name(replica.member_id),
                "listing a replica that the catalog had lost"
            );
        }
        Step::Grow => tracing::info!(keyspace, "raising the number of replicas, because the cluster has grown"),
        Step::Release(id) => tracing::info!(keyspace, from = holder(id), "removed a replica"),
        Step::Open | Step::SetState(..) | Step::Group(..) => tracing::debug!(keyspace, ?step, "placement step"),
    }
}

/// Writes the steps to the catalog, except those whose keyspace or target has changed since `planned`.
async fn record(fleet: &Fleet, planned: &Catalog, steps: &[(u32, Step)]) -> Result<u64, KeyspaceError> {
    fleet
        .catalog
        .edit(|edit| {
            for (id, step) in steps {
                let is_outdated = matches!(step, Step::Add { member, .. } if edit.base.is_draining(*member));
                let base = edit.base.get(*id).filter(|base| Some(*base) == planned.get(*id) && !is_outdated);
                let Some(base) = base else { continue };
                let mut record = KeyspaceRecord::clone(base);
                step.edit::<Error>(&mut record, || edit.allocate())?;
                if record != **base {
                    edit.put(&record);
                }
            }
            Ok(())
        })
        .await
}
