//! The control loop of the default keyspace's leader, for voters, replicas, drains and scale-down.
//!
//! Each round observes, plans and executes. The [`observer`] turns one survey into one view of the members. Two pure
//! planners, [`voters`] and [`replicas`], compare that view with the catalog's desired state. Their steps run one after
//! the other in this task, so no member is removed while it is being given a replica.

pub(crate) mod completion;
mod creations;
mod observer;
mod replica_steps;
mod replicas;
mod rest;
mod voter_steps;
mod voters;

use crate::cluster::autopilot::Agent;
use crate::cluster::{catch_up, membership};
use crate::common::error::Error;
use crate::common::options::Autopilot;
use crate::condition::{Suitability, choose_successor};
use crate::fleet::survey::Survey;
use crate::fleet::{Fleet, KeyspaceError};
use crate::keyspace::Group;
use observer::Observer;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::Replica;
use replica_steps::Outcome;
use rest::Rest;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};
use voters::{Step, View};

pub(crate) struct Reconciler {
    fleet: Weak<Fleet>,
    /// Without it, only a scale-down changes the cluster's membership.
    autopilot: Option<Arc<Agent>>,
    dead_member_timeout: Duration,
    /// `None` unless this member leads.
    observer: Option<Observer>,
    rest: Option<Rest>,
}

impl Reconciler {
    pub fn new(fleet: &Arc<Fleet>, autopilot: Option<Arc<Agent>>) -> Self {
        let dead_member_timeout =
            fleet.config.options.autopilot.as_ref().map_or(Autopilot::DEAD_MEMBER_TIMEOUT, |it| it.dead_member_timeout);
        Self { fleet: Arc::downgrade(fleet), autopilot, dead_member_timeout, observer: None, rest: None }
    }

    /// Runs until the fleet is dropped.
    pub async fn run(mut self) {
        let Some((config, edited)) = self.fleet.upgrade().map(|it| (it.config.clone(), it.edited.clone())) else {
            return;
        };
        let mut is_busy = false;
        loop {
            let delay = if is_busy { config.heartbeat_interval } else { config.election_timeout };
            let due = Instant::now() + delay;
            let is_edited = loop {
                let is_edited =
                    timeout_at(due.min(Instant::now() + completion::INTERVAL), edited.notified()).await.is_ok();
                let Some(cluster) = self.fleet.upgrade().map(|fleet| fleet.cluster().clone()) else { return };
                completion::run(cluster, &config).await;
                if is_edited || Instant::now() >= due {
                    break is_edited;
                }
            };
            let Some(fleet) = self.fleet.upgrade() else { return };
            if is_edited && let Err(error) = creations::open_new_keyspaces(&fleet).await {
                tracing::debug!(%error, "cannot open a new keyspace yet");
            }
            is_busy = self.round(&fleet).await.unwrap_or_else(|error| {
                tracing::info!(%error, "placement deferred");
                false
            });
        }
    }

    /// Returns whether more steps will follow soon.
    async fn round(&mut self, fleet: &Fleet) -> Result<bool, KeyspaceError> {
        let cluster = fleet.cluster();
        let role = cluster.role();
        let leads = role.is_leader && cluster.has_leader();
        self.observer.take_if(|observer| !leads || observer.term != role.term);
        fleet.deletions.expire_deleted(leads).await?;
        let catalog = fleet.catalog()?;
        if let Some(rest) = self.rest.take().filter(|_| self.observer.is_some()) {
            self.rest = rest.skip_round(cluster, &fleet.config, &catalog)?;
        }
        if !leads || self.rest.is_some() || (self.autopilot.is_none() && catalog.is_unused()) {
            return Ok(false);
        }
        let rest = Rest::new(cluster, &catalog);
        // Until the first keyspace, members may run a version that has no reports.
        let needs_survey = catalog.keyspaces().len() > 0 || catalog.default_leader_zone().is_some();
        let mut survey = if needs_survey { fleet.surveyor.survey(None).await? } else { Survey::default() };
        let observer = self.observer.get_or_insert_with(|| Observer::new(role.term, self.dead_member_timeout));
        let may_rebalance = observer.observe(cluster, &fleet.config, &mut survey)?;
        let has_changed_members = change_members(fleet, self.autopilot.as_deref(), observer, &survey).await;
        let has_changed_members = has_changed_members.unwrap_or_else(|error| {
            tracing::warn!(%error, "autopilot: membership change failed");
            false
        });
        if let Some(zone) = catalog.default_leader_zone().filter(|_| may_rebalance && !has_changed_members) {
            let view = observer.view(cluster, &fleet.config, &*fleet.catalog()?, self.autopilot.as_deref(), &survey)?;
            if move_leader_to_zone(cluster, zone, &view, &survey).await {
                return Ok(false);
            }
        }
        // The survey may include a member that is now gone.
        if has_changed_members {
            return Ok(true);
        }
        let outcome = replica_steps::run(fleet, &catalog, &survey, may_rebalance).await?;
        // The next member may be in its drain delay, whose end changes nothing that would end the rest.
        let is_scaling_down = catalog.leaving().iter().any(|id| membership::find(cluster, MemberId::new(*id)).is_ok());
        self.rest = (outcome == Outcome::Settled && may_rebalance && observer.are_all_stable() && !is_scaling_down)
            .then_some(rest);
        Ok(outcome == Outcome::Busy)
    }
}

/// Makes the next change to the cluster's membership. Returns whether there was one.
async fn change_members(
    fleet: &Fleet,
    autopilot: Option<&Agent>,
    observer: &Observer,
    survey: &Survey,
) -> Result<bool, Error> {
    let cluster = fleet.cluster();
    let plan = || {
        let view = observer.view(cluster, &fleet.config, &*fleet.catalog()?, autopilot, survey)?;
        Ok::<_, Error>(voters::next_step(&view))
    };
    if plan()?.is_none() {
        return Ok(false);
    }
    // Plan again on a membership that is known to be current and cannot change meanwhile.
    let changing = cluster.changing.lock().await;
    cluster.linearize().await?;
    if cluster.role().term != observer.term || membership::is_joint(cluster)? {
        return Ok(false);
    }
    match plan()? {
        None => Ok(false),
        Some(Step::Change(change)) => {
            if let Some(learner) = change.promoted()
                && !catch_up::may_vote(cluster, &fleet.config, learner).await
            {
                return Ok(false);
            }
            voter_steps::execute(cluster, change).await
        }
        Some(Step::Retire(member)) => {
            drop(changing);
            if fleet.announce_removal(member).await {
                return Ok(false);
            }
            voter_steps::retire(fleet, autopilot, member).await.map(|()| true)
        }
    }
}

/// Gives the default keyspace's leadership to a voter in `zone`, unless this member is there. Returns whether it did.
async fn move_leader_to_zone(cluster: &Group, zone: &str, view: &View, survey: &Survey) -> bool {
    let suitability = |id: MemberId| survey.suitability(&Replica { member_id: id.get(), ..Replica::default() });
    let voters = voters::transferees_in_zone(view, zone).map(|id| (id, suitability(id)));
    let Some(transferee) = choose_successor(voters, Suitability::Fit) else { return false };
    tracing::info!(to = survey.name(transferee.get()), zone, "transferring leadership to the leader zone");
    cluster.record_handover(transferee, "it is outside the leader zone");
    membership::move_leader(cluster, transferee, membership::STEP_DOWN_TIMEOUT).await
}
