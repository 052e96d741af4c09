//! Coordinates `quorate recover` from the member that the operator has called.
//!
//! It keeps no state. Each step leaves the members in a state from which a new plan finishes the work, so the command
//! can be interrupted and repeated.

pub(super) mod archive;
mod fork_order;

use super::picture::{Picture, View};
use super::plan::cluster::plan;
use super::plan::{Plan, blocked};
use super::rpc::{BULK_TIMEOUT, STEP_TIMEOUT};
use super::steps::Steps;
use super::views::own::OwnView;
use super::views::scout::Scout;
use crate::common::error::Error;
use crate::common::settings::Settings;
use crate::env::{Env, blocking};
use crate::fleet::KeyspaceError;
use crate::timeline::relation::{Relation, relation};
use archive::ArchiveCalls;
use fork_order::fork_order;
use futures::TryFutureExt;
use futures::future::{BoxFuture, join_all};
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::{Pause, ReplicaState, SurvivorChoices, ViewRequest};
use quorate_proto::quorate_v1::{KeyspaceRecovery, RecoverRequest, RecoverResponse};
use quorate_storage::REVISION_BUMP;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How many election timeouts the plan waits for elections to end.
const SETTLE_ELECTIONS: u32 = 4;

/// How long the command waits for one more keyspace to serve, and how often it looks.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long it then waits for the other members to follow. With much data, they finish in the background.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Coordinator {
    pub(super) config: Arc<Settings>,
    pub(super) env: Arc<dyn Env>,
    pub(super) own: Arc<OwnView>,
    pub(super) scout: Arc<Scout>,
    pub(super) steps: Arc<Steps>,
    pub(super) archive: ArchiveCalls,
    /// Held while a command runs.
    pub(super) coordinating: Arc<tokio::sync::Mutex<()>>,
}

impl Coordinator {
    pub fn recover(&self, request: RecoverRequest) -> BoxFuture<'_, Result<RecoverResponse, KeyspaceError>> {
        // Unboxed, this would be compiled again in each crate that awaits it.
        Box::pin(self.coordinate(request))
    }

    async fn coordinate(&self, request: RecoverRequest) -> Result<RecoverResponse, KeyspaceError> {
        let _coordinating = self.coordinating.lock().await;
        let is_restore = !request.from_url.is_empty();
        let (picture, mut plan) = self.settled_plan(&request).await?;
        if is_restore {
            plan = self.archive.plan_from(&request, &picture, &plan).await?;
        } else {
            self.archive.consult(&picture, &mut plan).await;
        }
        plan.seal();
        if request.dry_run {
            return Ok(plan.response);
        }
        let changes_catalog = !plan.choices.is_empty() || !plan.dismissed_replica_ids.is_empty();
        if plan.survivor.is_none() && !changes_catalog {
            self.archive.retire_restored(&mut plan.response).await;
            return Ok(plan.response);
        }
        if !request.plan_id.is_empty() && request.plan_id != plan.response.plan_id {
            return Err(KeyspaceError::Placement(
                "the cluster has changed since that plan; run the command again".into(),
            ));
        }
        let copies = self.archive.fetch(&picture, &mut plan).await?;
        if copies.is_some() && !is_restore {
            self.check_still_needed(&request, &plan).await?;
        }
        let is_relative = |view: &&View| relation(&picture.own().standing, &view.standing) != Relation::Unrelated;
        let relatives: Vec<&View> = picture.views.iter().filter(is_relative).collect();
        let newest = &picture.views[plan.newest];
        let mut late_keyspaces = Vec::new();
        if let Some(survivor) = plan.survivor.map(|survivor| &picture.views[survivor]) {
            match self.recover_default(&relatives, survivor, &plan).await {
                Ok(recovered) => late_keyspaces = plan.follow_catalog(&newest.catalog, &recovered.catalog),
                Err(error) => {
                    let answered = relatives.iter().filter(|view| view.has_answered);
                    // A member that misses this resumes by itself.
                    let resume = |view| self.step(view, Step::Resume(survivor.member.id), STEP_TIMEOUT);
                    join_all(answered.copied().map(resume)).await;
                    return Err(error);
                }
            }
        }
        if let Some(copies) = copies {
            copies.keep();
        }
        let answered = relatives.into_iter().filter(|view| view.has_answered);
        let (members, outsiders): (Vec<_>, Vec<_>) = answered.partition(|view| newest.includes(view));
        let choices = SurvivorChoices { choices: plan.choices, dismissed_replica_ids: plan.dismissed_replica_ids };
        if choices != SurvivorChoices::default() {
            self.submit_choices(&members, choices).await?;
        }
        self.wait_until_served(&members, &mut plan.response.keyspaces).await;
        if plan.ends_split_brain {
            self.wait_until_gone(outsiders).await;
        }
        plan.response.keyspaces.extend(self.without_quorum(&late_keyspaces).await?);
        self.archive.retire_restored(&mut plan.response).await;
        Ok(plan.response)
    }

    /// Lists those of these keyspaces that need a recovery. The operator has not seen what that would lose.
    async fn without_quorum(&self, late_keyspaces: &[String]) -> Result<Vec<KeyspaceRecovery>, KeyspaceError> {
        if late_keyspaces.is_empty() {
            return Ok(Vec::new());
        }
        let (_, now) = self.settled_plan(&RecoverRequest::default()).await?;
        let late = now.response.keyspaces.iter().filter(|entry| late_keyspaces.contains(&entry.name));
        let obstacle = "it was created just before the loss, so the plan did not have it; run the command again";
        Ok(late.map(|entry| blocked(&entry.name, obstacle.into())).collect())
    }

    /// A fetch can take long enough for lost members to return.
    async fn check_still_needed(&self, request: &RecoverRequest, plan: &Plan) -> Result<(), KeyspaceError> {
        let (_, now) = self.settled_plan(request).await?;
        let is_needed =
            |id: u32| now.without_survivor.contains(&id) || now.choices.iter().any(|choice| choice.keyspace_id == id);
        if now.response.unreachable_members == plan.response.unreachable_members
            && plan.choices.iter().all(|choice| is_needed(choice.keyspace_id))
        {
            return Ok(());
        }
        Err(KeyspaceError::Placement("the cluster changed while the backup was read; run the command again".into()))
    }

    async fn settled_plan(&self, request: &RecoverRequest) -> Result<(Picture, Plan), KeyspaceError> {
        let election = self.config.election_timeout;
        let deadline = Instant::now() + election * SETTLE_ELECTIONS;
        loop {
            let is_last = Instant::now() >= deadline;
            let (views, ()) = tokio::try_join!(self.scout.ask_everyone().err_into(), self.scout.check_releases())?;
            let picture = self.own.picture(views, true)?;
            let plan = blocking(|| plan(&picture, request, self.env.wall_clock_ms()))?;
            if !plan.is_unsettled || is_last {
                return Ok((picture, plan));
            }
            tokio::time::sleep(election / 2).await;
        }
    }

    /// Returns the member's view, if the step has one.
    async fn step(&self, to: &View, step: Step, timeout: Duration) -> Result<Option<View>, KeyspaceError> {
        let view = self.steps.call(to.standing.cluster_id, &to.member, step, timeout).await?.view;
        Ok(view.map(|view| View::decode(view, Some(to.member.peer_urls.clone()))).transpose()?)
    }

    /// Returns the survivor's view on the new timeline.
    async fn recover_default(&self, relatives: &[&View], planned: &View, plan: &Plan) -> Result<View, KeyspaceError> {
        let ends_split_brain = plan.ends_split_brain;
        let pauses = relatives.iter().filter(|view| view.has_answered).map(|view| {
            let pause = Pause { survivor_id: planned.member.id, ends_split_brain, fork_id: view.fork_id() };
            self.step(view, Step::Pause(pause), STEP_TIMEOUT)
        });
        let paused = join_all(pauses).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        let remembered = relatives.iter().copied().filter(|view| !view.has_answered);
        let views: Vec<&View> = paused.iter().flatten().chain(remembered).collect();
        let order = fork_order(&views, planned, ends_split_brain, &plan.archive, self.env.wall_clock_ms());
        let has_failed = || KeyspaceError::Placement("the survivor has just failed; run the command again".into());
        let (survivor, mut order) = order.ok_or_else(has_failed)?;
        if plan.default_keeps_history() {
            order.revision_bump = 0;
        }
        self.step(survivor, Step::Fork(Box::new(order)), BULK_TIMEOUT).await?;
        self.step(survivor, Step::View(ViewRequest { is_detailed: true }), STEP_TIMEOUT).await?.ok_or_else(has_failed)
    }

    async fn views_of(&self, members: &[&View], is_detailed: bool) -> Vec<View> {
        let views =
            members.iter().map(|member| self.step(member, Step::View(ViewRequest { is_detailed }), STEP_TIMEOUT));
        join_all(views).await.into_iter().flatten().flatten().collect()
    }

    /// Waits for the default keyspace's leader, and has it record the named keyspaces' survivors.
    async fn submit_choices(&self, members: &[&View], choices: SurvivorChoices) -> Result<(), KeyspaceError> {
        let deadline = Instant::now() + PROGRESS_TIMEOUT;
        while Instant::now() < deadline {
            let views = self.views_of(members, false).await;
            if let Some(leader) = views.iter().find(|view| view.leads()) {
                match self.step(leader, Step::Survivors(choices.clone()), STEP_TIMEOUT).await {
                    Err(KeyspaceError::Node(Error::NotLeader)) => {}
                    outcome => return outcome.map(drop),
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(Error::NoLeader.into())
    }

    /// Gives the losers that are not members time to hand over their trash. This member leaves only afterwards.
    async fn wait_until_gone(&self, mut losers: Vec<&View>) {
        losers.retain(|loser| loser.member.peer_urls != self.config.initial_advertise_peer_urls);
        let is_loser = |view: &View| losers.iter().any(|loser| loser.member.id == view.member.id);
        let deadline = Instant::now() + FOLLOW_TIMEOUT;
        while Instant::now() < deadline && self.views_of(&losers, false).await.iter().any(is_loser) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Fills in the new revisions.
    async fn wait_until_served(&self, members: &[&View], keyspaces: &mut [KeyspaceRecovery]) {
        let is_pending = |entry: &KeyspaceRecovery| entry.obstacle.is_empty() && entry.new_revision == 0;
        let mut last_progress = Instant::now();
        loop {
            let views = self.views_of(members, true).await;
            for entry in keyspaces.iter_mut().filter(|entry| is_pending(entry)) {
                if let Some(revision) = views.iter().find_map(|view| recovered_revision(view, entry)) {
                    entry.new_revision = revision;
                    last_progress = Instant::now();
                }
            }
            let timeout = if keyspaces.iter().any(is_pending) {
                PROGRESS_TIMEOUT
            } else if views.iter().all(has_rejoined) {
                return;
            } else {
                FOLLOW_TIMEOUT
            };
            if last_progress.elapsed() >= timeout {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The keyspace's revision, if this member leads and serves it on a timeline that began after the plan.
fn recovered_revision(view: &View, entry: &KeyspaceRecovery) -> Option<i64> {
    let replica = if entry.name == view.default.keyspace { &view.default } else { view.named.get(&entry.name)? };
    let report = view.report.as_ref()?.replicas.iter().find(|report| report.id == replica.id)?;
    let highest = entry.sides.iter().map(|side| side.revision).fold(entry.revision, i64::max);
    let is_bumped = report.revision >= highest.saturating_add_unsigned(REVISION_BUMP);
    ((is_bumped || entry.keeps_history) && report.is_serving && replica.leader_id == view.member.id)
        .then_some(report.revision)
}

fn has_rejoined(view: &View) -> bool {
    let awaits_promotion = view.raft_members.iter().any(|member| member.node.promote && !member.voter);
    // A lost member can be removed only once its replicas are no longer listed.
    let mut replicas = view.catalog.keyspaces().flat_map(|record| &record.replicas);
    let awaits_release = replicas.any(|replica| replica.state() == ReplicaState::Retired);
    view.default.leader_id != 0 && !awaits_promotion && !awaits_release && !view.sees_split_brain()
}
