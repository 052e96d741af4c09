//! The control loop of the default keyspace's leader: surveys the members, and executes the steps that
//! [`plan`](super::plan) chooses.

use super::plan::{Planner, Step};
use super::survey::Survey;
use super::{Fleet, KeyspaceError};
use crate::cluster::catalog::Catalog;
use crate::{Autopilot, Error};
use futures::{StreamExt, stream};
use quorate_proto::fleet_v1::request::Kind;
use quorate_proto::fleet_v1::{GroupAction, GroupChange, KeyspaceRecord};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The most group changes in flight. Each has its own connection.
const CHANGES_MAX: usize = 16;

/// Rebalancing waits until no member has come up or gone down for this many election timeouts.
const STABLE_ELECTIONS: u32 = 3;

pub(crate) struct Controller {
    fleet: Weak<Fleet>,
    /// `None` unless this member leads.
    history: Option<History>,
}

/// What this member has observed since it became the leader.
struct History {
    last_round: Instant,
    next_rebalance: Instant,
    /// For each member, how long it has been unreachable, or `None` if it is up.
    downtimes: BTreeMap<u64, Option<Duration>>,
}

impl Controller {
    pub fn new(fleet: &Arc<Fleet>) -> Self {
        Self { fleet: Arc::downgrade(fleet), history: None }
    }

    /// Runs until the fleet is dropped.
    pub async fn run(mut self) {
        let Some((config, edited)) = self.fleet.upgrade().map(|it| (it.config.clone(), it.edited.clone())) else {
            return;
        };
        let mut is_busy = false;
        loop {
            let delay = if is_busy { config.heartbeat_interval } else { config.election_timeout };
            // A timeout is the normal case.
            let _ = tokio::time::timeout(delay, edited.notified()).await;
            let Some(fleet) = self.fleet.upgrade() else { return };
            is_busy = self.round(&fleet).await.unwrap_or_else(|error| {
                tracing::info!(%error, "placement deferred");
                false
            });
        }
    }

    /// Returns whether more steps will follow soon.
    async fn round(&mut self, fleet: &Fleet) -> Result<bool, KeyspaceError> {
        if !fleet.cluster().role().is_leader || fleet.catalog()?.keyspaces().len() == 0 {
            self.history = None;
            return Ok(false);
        }
        let catalog = fleet.catalog()?;
        let mut survey = fleet.survey(None).await?;
        let rebalance = self.observe(fleet, &mut survey);
        let mut planner = Planner::new(&catalog, &survey);
        let steps = planner.steps(rebalance);
        if steps.is_empty() {
            return Ok(planner.is_busy());
        }
        // A group that is newer than the catalog would seem to have stray replicas.
        fleet.cluster().linearize().await?;
        let current = fleet.catalog()?;
        let steps = steps.into_iter().filter(|(id, _)| current.get(*id) == catalog.get(*id));
        let sent = steps.filter_map(|(id, step)| Some(send(fleet, catalog.get(id)?, step, &survey)));
        let sent: Vec<_> = stream::iter(sent.collect::<Vec<_>>()).buffer_unordered(CHANGES_MAX).collect().await;
        let done: Vec<_> = sent.into_iter().flatten().collect();
        if done.iter().any(|(_, step)| step.changes_record()) {
            record(fleet, &catalog, &done).await?;
        }
        Ok(!done.is_empty() || planner.is_busy())
    }

    /// Marks dead members, and returns whether this round may rebalance.
    fn observe(&mut self, fleet: &Fleet, survey: &mut Survey) -> bool {
        let (now, election) = (Instant::now(), fleet.config.election_timeout);
        let autopilot = fleet.options.autopilot.as_ref();
        let timeout = autopilot.map_or(Autopilot::DEAD_MEMBER_TIMEOUT, |autopilot| autopilot.dead_member_timeout);
        let history = self.history.get_or_insert_with(|| History {
            last_round: now,
            next_rebalance: now,
            downtimes: BTreeMap::new(),
        });
        // Capped, so that a pause of this member does not make the others look dead.
        let elapsed = (now - std::mem::replace(&mut history.last_round, now)).min(election * STABLE_ELECTIONS);
        let before = std::mem::take(&mut history.downtimes);
        for (id, member) in &mut survey.members {
            let previous = before.get(id).copied();
            let downtime =
                (!member.is_up()).then(|| previous.flatten().map_or(Duration::ZERO, |so_far| so_far + elapsed));
            member.is_dead = !timeout.is_zero() && downtime.is_some_and(|downtime| downtime >= timeout);
            if previous.map(|previous| previous.is_some()) != Some(downtime.is_some()) {
                history.next_rebalance = now + election * STABLE_ELECTIONS;
            }
            history.downtimes.insert(*id, downtime);
        }
        (now >= history.next_rebalance).then(|| history.next_rebalance = now + election).is_some()
    }
}

/// Has the keyspace's leader do its part of a step, if there is one. Returns `None` if that fails.
async fn send(fleet: &Fleet, record: &KeyspaceRecord, step: Step, survey: &Survey) -> Option<(u32, Step)> {
    let (action, replica) = match step {
        Step::Group(action, replica) => (action, Some(replica)),
        Step::Release(_) => (GroupAction::Confirm, None),
        Step::Open | Step::Add { .. } | Step::SetState(..) => {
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
        Step::Release(id) => tracing::info!(keyspace, from = holder(id), "removed a replica"),
        Step::Open | Step::SetState(..) | Step::Group(..) => tracing::debug!(keyspace, ?step, "placement step"),
    }
}

/// Writes the steps to the catalog, except those whose keyspace or target has changed since `planned`.
async fn record(fleet: &Fleet, planned: &Catalog, steps: &[(u32, Step)]) -> Result<u64, KeyspaceError> {
    fleet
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
