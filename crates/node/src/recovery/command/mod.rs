//! Coordinates `quorate recover` from the member that the operator has called.
//!
//! It keeps no state. Each step leaves the members in a state from which a new plan finishes the work, so the command
//! can be interrupted and repeated.

use super::Recovery;
use super::archive_plan::ArchivePlan;
use super::picture::{Picture, View};
use super::plan::cluster::plan;
use super::plan::{Plan, first_revision};
use super::rpc::BULK_TIMEOUT;
use super::survivor::highest;
use crate::common::error::Error;
use crate::env::blocking;
use crate::fleet::KeyspaceError;
use crate::timeline::history::recency;
use crate::timeline::relation::{Relation, relation};
use futures::future::BoxFuture;
use futures::future::join_all;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::{
    ClusterState, Discard, ForkOrder, Pause, ReplicaState, Row, SurvivorChoices, ViewRequest,
};
use quorate_proto::quorate_v1::{KeyspaceRecovery, RecoverRequest, RecoverResponse};
use quorate_storage::{REVISION_BUMP, bump_to};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How many election timeouts the plan waits for elections to end.
const SETTLE_ELECTIONS: u32 = 4;

const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the command waits for one more keyspace to serve, and how often it looks.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long it then waits for the other members to follow. With much data, they finish in the background.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(5);

impl Recovery {
    pub fn recover(&self, request: RecoverRequest) -> BoxFuture<'_, Result<RecoverResponse, KeyspaceError>> {
        // Unboxed, this would be compiled again in each crate that awaits it.
        Box::pin(self.coordinate(request))
    }

    async fn coordinate(&self, request: RecoverRequest) -> Result<RecoverResponse, KeyspaceError> {
        let _coordinating = self.coordinating.lock().await;
        let is_restore = !request.from_url.is_empty();
        let (picture, mut plan) = self.settled_plan(if is_restore { &[] } else { &request.keep }).await?;
        if is_restore {
            plan = self.plan_from(&request, &picture, &plan).await?;
        } else {
            self.consult_archive(&picture, &mut plan).await;
        }
        plan.seal();
        if request.dry_run {
            return Ok(plan.response);
        }
        if plan.survivor.is_none() && plan.choices.is_empty() {
            self.retire_restored(&mut plan.response).await;
            return Ok(plan.response);
        }
        if !request.plan_id.is_empty() && request.plan_id != plan.response.plan_id {
            return Err(KeyspaceError::Placement(
                "the cluster has changed since that plan; run the command again".into(),
            ));
        }
        let reads_archive = !plan.archive.takes.is_empty();
        self.fetch(&picture, &mut plan).await?;
        if reads_archive && !is_restore {
            self.check_still_needed(&request.keep, &plan).await?;
        }
        let is_relative = |view: &&View| relation(&picture.own().standing, &view.standing) != Relation::Unrelated;
        let relatives: Vec<&View> = picture.views.iter().filter(is_relative).collect();
        if let Some(survivor) = plan.survivor.map(|survivor| &picture.views[survivor])
            && let Err(error) = self.recover_default(&relatives, survivor, &plan).await
        {
            let answered = relatives.iter().filter(|view| view.has_answered);
            // A member that misses this resumes by itself.
            join_all(answered.map(|view| self.step(view, Step::Resume(survivor.member.id), STEP_TIMEOUT))).await;
            return Err(error);
        }
        let newest = &picture.views[plan.newest];
        let answered = relatives.into_iter().filter(|view| view.has_answered);
        let (members, outsiders): (Vec<_>, Vec<_>) = answered.partition(|view| newest.includes(view));
        if !plan.choices.is_empty() {
            self.submit_choices(&members, SurvivorChoices { choices: plan.choices }).await?;
        }
        self.wait_until_served(&members, &mut plan.response.keyspaces).await;
        if plan.ends_split_brain {
            self.wait_until_gone(outsiders).await;
        }
        self.retire_restored(&mut plan.response).await;
        Ok(plan.response)
    }

    /// A fetch can take long enough for lost members to return.
    async fn check_still_needed(&self, keep: &[String], plan: &Plan) -> Result<(), KeyspaceError> {
        let (_, now) = self.settled_plan(keep).await?;
        let is_needed =
            |id: u32| now.without_survivor.contains(&id) || now.choices.iter().any(|choice| choice.keyspace_id == id);
        if now.response.unreachable_members == plan.response.unreachable_members
            && plan.choices.iter().all(|choice| is_needed(choice.keyspace_id))
        {
            return Ok(());
        }
        Err(KeyspaceError::Placement("the cluster changed while the backup was read; run the command again".into()))
    }

    async fn settled_plan(&self, keep: &[String]) -> Result<(Picture, Plan), KeyspaceError> {
        let election = self.fleet.config.election_timeout;
        let deadline = Instant::now() + election * SETTLE_ELECTIONS;
        loop {
            let is_last = Instant::now() >= deadline;
            let answers = self.ask_everyone().await?;
            if let Some(earlier) = answers.of_earlier_versions.first() {
                return Err(KeyspaceError::Placement(format!(
                    "the member at {} runs a version without `quorate recover`; upgrade it first, which needs no quorum",
                    earlier.member.name
                )));
            }
            let picture = self.picture(answers.views, true)?;
            let plan = blocking(|| plan(&picture, keep, self.fleet.env().wall_clock_ms()))?;
            if !plan.is_unsettled || is_last {
                return Ok((picture, plan));
            }
            tokio::time::sleep(election / 2).await;
        }
    }

    /// Returns the member's view, if the step has one.
    async fn step(&self, to: &View, step: Step, timeout: Duration) -> Result<Option<View>, KeyspaceError> {
        let view = self.call(to.standing.cluster_id, &to.member, step, timeout).await?.view;
        Ok(view.map(|view| View::decode(view, Some(to.member.peer_urls.clone()))).transpose()?)
    }

    async fn recover_default(&self, relatives: &[&View], planned: &View, plan: &Plan) -> Result<(), KeyspaceError> {
        let ends_split_brain = plan.ends_split_brain;
        let pauses = relatives.iter().filter(|view| view.has_answered).map(|view| {
            let pause = Pause { survivor_id: planned.member.id, ends_split_brain, fork_id: view.fork_id() };
            self.step(view, Step::Pause(pause), STEP_TIMEOUT)
        });
        let paused = join_all(pauses).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        let remembered = relatives.iter().copied().filter(|view| !view.has_answered);
        let views: Vec<&View> = paused.iter().flatten().chain(remembered).collect();
        let order = fork_order(&views, planned, ends_split_brain, &plan.archive, self.fleet.env().wall_clock_ms());
        let (survivor, order) = order
            .ok_or_else(|| KeyspaceError::Placement("the survivor has just failed; run the command again".into()))?;
        self.step(survivor, Step::Fork(Box::new(order)), BULK_TIMEOUT).await.map(drop)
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
        losers.retain(|loser| loser.member.peer_urls != self.fleet.config.initial_advertise_peer_urls);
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
    (is_bumped && report.is_serving && replica.leader_id == view.member.id).then_some(report.revision)
}

fn has_rejoined(view: &View) -> bool {
    let awaits_promotion = view.raft_members.iter().any(|member| member.node.promote && !member.voter);
    // A lost member can be removed only once its replicas are no longer listed.
    let mut replicas = view.catalog.keyspaces().flat_map(|record| &record.replicas);
    let awaits_release = replicas.any(|replica| replica.state() == ReplicaState::Retired);
    view.default.leader_id != 0 && !awaits_promotion && !awaits_release && !view.sees_split_brain()
}

/// Chooses the survivor again on the `planned` one's timeline, now that no log grows, and says what it has to do.
fn fork_order<'a>(
    views: &[&'a View],
    planned: &View,
    ends_split_brain: bool,
    archive: &ArchivePlan,
    now_ms: u64,
) -> Option<(&'a View, ForkOrder)> {
    let kept = || {
        views
            .iter()
            .copied()
            .filter(|view| view.has_answered && relation(&planned.standing, &view.standing) == Relation::Same)
    };
    let merit = |view: &&View| {
        (!view.standing.is_catalog_only, recency(view.standing.last_log), view.member.id == planned.member.id)
    };
    let has_source = |view: &View| archive.default_fetch_id == 0 || view.member.id == planned.member.id;
    let survivor = kept().filter(|view| view.is_intact() && has_source(view)).max_by_key(merit)?;
    let newest = kept().max_by_key(|view| recency(view.standing.applied))?;
    let mut discards = BTreeMap::new();
    for view in views.iter().filter(|_| ends_split_brain) {
        let known = discards.entry((view.standing.cluster_id, view.fork_id())).or_insert(0);
        *known = view.standing.writes.max(*known);
    }
    let votes =
        |view: &&&View| view.raft_members.iter().any(|member| member.voter && member.id.get() == view.member.id);
    let same_cluster = views.iter().filter(|view| view.standing.cluster_id == survivor.standing.cluster_id);
    let order = ForkOrder {
        parent: survivor.fork_id(),
        highest: Some(highest(views.iter().map(|view| &view.standing))),
        revision_bump: bump_to(first_revision(
            views.iter().map(|view| view.standing.revision).fold(archive.default_revision, i64::max),
            now_ms,
        )),
        fetch_id: archive.default_fetch_id,
        discards: discards
            .into_iter()
            .map(|((cluster_id, fork_id), writes)| Discard { cluster_id, fork_id, writes })
            .collect(),
        next_id: views.iter().map(|view| view.catalog.next_id()).max()?,
        newest: Some(ClusterState {
            applied: newest.standing.applied,
            membership: newest.membership.clone(),
            catalog: newest.catalog.rows().iter().map(|(id, value)| Row { id: *id, value: value.clone() }).collect(),
            ..ClusterState::default()
        }),
        voter_ids: same_cluster.filter(votes).map(|view| view.member.id).collect(),
    };
    Some((survivor, order))
}
