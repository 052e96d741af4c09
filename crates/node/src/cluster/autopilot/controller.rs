//! The leader's control loop: tracks each member's health and executes the steps that [`plan`](super::plan) chooses.

use super::member::Agent;
use super::plan::{Data, Health, MemberView, Role, Step, next_step};
use crate::Error;
use crate::cluster::catalog::has_keyspaces;
use crate::cluster::membership;
use crate::keyspace::Group;
use crate::raft::MemberNode;
use quorate_core::{MemberId, Term};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The consecutive ticks at which a member must be caught up to count as stable. A tick is one election timeout.
const STABLE_TICKS: u32 = 3;

/// How long a vote waits for one learner's copy of the data. The copy then continues, but another learner is tried too.
const COPY_TIMEOUT: Duration = Duration::from_secs(300);

pub(crate) struct Controller {
    agent: Arc<Agent>,
    history: History,
}

/// What this member has observed in its current term as leader.
///
/// Time is counted in ticks, so that a pause of the leader does not make the others look dead.
#[derive(Default)]
struct History {
    term: Term,
    /// The end of the log at the previous tick. A member that has reached it is caught up.
    last_index: Option<u64>,
    streaks: BTreeMap<u64, Streak>,
}

#[derive(Clone, Copy, Default)]
struct Streak {
    caught_up_ticks: u32,
    lagging_ticks: u32,
    unreachable_ticks: u32,
}

impl Controller {
    pub fn new(agent: Arc<Agent>) -> Self {
        Self { agent, history: History::default() }
    }

    /// Runs until the group is gone.
    pub async fn run(mut self) {
        loop {
            tokio::time::sleep(self.agent.config.election_timeout).await;
            let Some(group) = self.agent.group.upgrade() else { return };
            if let Err(error) = self.tick(&group).await {
                tracing::warn!(%error, "autopilot: membership change failed");
            }
        }
    }

    async fn tick(&mut self, group: &Group) -> Result<(), Error> {
        let role = group.role();
        let leads = role.is_leader && group.has_leader();
        if !leads || role.term != self.history.term {
            self.history = History { term: role.term, ..History::default() };
        }
        if !leads {
            return Ok(());
        }
        self.observe(group)?;
        if self.plan(group)?.is_none() {
            return Ok(());
        }
        // Plan again on a membership that is known to be current and cannot change meanwhile.
        let _changing = group.changing.lock().await;
        group.linearize().await?;
        if group.role().term != self.history.term || membership::is_joint(group)? {
            return Ok(());
        }
        match self.plan(group)? {
            Some(step) => execute(group, step).await,
            None => Ok(()),
        }
    }

    fn observe(&mut self, group: &Group) -> Result<(), Error> {
        let (is_active, matching) = (membership::active(group, &self.agent.config), group.raft.matching());
        let published = membership::published_attributes(&group.state.store);
        let target = self.history.last_index.replace(group.raft.last_index());
        let mut streaks = BTreeMap::new();
        for id in membership::raft_members(group)?.iter().map(|member| member.id) {
            let before = self.history.streaks.get(&id).copied().unwrap_or_default();
            // Until a member has published its data directory's ID, a wiped copy of it would go undetected.
            let caught_up = is_active(id)
                && published.contains_key(&MemberId::new(id))
                && target.is_some_and(|target| matching.get(&id).is_some_and(|index| *index >= target));
            let extend = |holds, ticks: u32| if holds { ticks.saturating_add(1) } else { 0 };
            let streak = Streak {
                caught_up_ticks: extend(caught_up, before.caught_up_ticks),
                lagging_ticks: extend(before.caught_up_ticks < STABLE_TICKS, before.lagging_ticks),
                unreachable_ticks: extend(!is_active(id), before.unreachable_ticks),
            };
            if self.is_dead(streak) && !self.is_dead(before) {
                tracing::warn!(
                    member = format!("{id:x}"),
                    "autopilot: member is past --dead-member-timeout; a voter is removed once a replacement is ready"
                );
            }
            streaks.insert(id, streak);
        }
        self.history.streaks = streaks;
        Ok(())
    }

    fn is_dead(&self, streak: Streak) -> bool {
        let timeout = self.agent.rpc.settings.dead_member_timeout;
        !timeout.is_zero() && self.agent.config.election_timeout.saturating_mul(streak.unreachable_ticks) >= timeout
    }

    fn plan(&self, group: &Group) -> Result<Option<Step>, Error> {
        let is_active = membership::active(group, &self.agent.config);
        let is_needed = |id| membership::dependent_keyspace(group, &self.agent.config, id).map(|it| it.is_some());
        // The largest size wins, so that a rolling change of the flag has one effect whichever member leads.
        let mut size = 0;
        let mut views = Vec::new();
        for member in membership::raft_members(group)? {
            let description = self.agent.description(group, member.id).filter(|_| is_active(member.id));
            size = size.max(description.as_ref().map_or(0, |description| description.cluster_size as usize));
            let streak = self.history.streaks.get(&member.id).copied().unwrap_or_default();
            // The streak may be from before the member ceased to be catalog-only.
            let is_current = member.voter || membership::has_membership(group, member.id);
            let health = match is_active(member.id) {
                true if streak.caught_up_ticks >= STABLE_TICKS && is_current => Health::Stable,
                true => Health::Reachable,
                // A removed member discards its data when it returns, which may be a keyspace's only way back.
                false if self.is_dead(streak) && !is_needed(member.id)? => Health::Dead,
                false => Health::Unreachable,
            };
            let role = match member.voter {
                true if member.id == group.state.member.get() => Role::Leader,
                true => Role::Follower,
                false if member.node.promote => Role::PendingVoter,
                false => Role::Learner,
            };
            let is_copying = role == Role::Learner
                && health == Health::Reachable
                && !group.state.store.catalog().is_empty()
                && self.agent.config.election_timeout.saturating_mul(streak.lagging_ticks) < COPY_TIMEOUT;
            let data = match member.node.catalog_only {
                true => Data::CatalogOnly,
                false if is_copying => Data::Copying,
                false => Data::Full,
            };
            views.push(MemberView { id: member.id, role, health, data, zone: description.map(|it| it.zone) });
        }
        Ok(next_step(&views, size, has_keyspaces(&group.state.store)))
    }
}

async fn execute(group: &Group, step: Step) -> Result<(), Error> {
    let hex = |id: u64| format!("{id:x}");
    match step {
        Step::Promote(learner) => {
            tracing::info!(member = hex(learner), "autopilot: promoting a learner");
            membership::proposed(group.raft.add_voters([learner].into()).await)
        }
        Step::Remove(id) => {
            tracing::warn!(member = hex(id), "autopilot: removing a dead member");
            membership::remove_from_raft(group, &membership::find(group, id)?).await
        }
        Step::Replace { voter, learner } => {
            tracing::warn!(member = hex(voter), replacement = hex(learner), "autopilot: replacing a dead voter");
            membership::write_tombstone(group, MemberId::new(voter)).await?;
            membership::proposed(group.raft.swap_voter(voter, learner, None).await)
        }
        Step::Rebalance { voter, learner } => {
            tracing::info!(member = hex(voter), replacement = hex(learner), "autopilot: moving a vote to another zone");
            let demoted = MemberNode { promote: false, ..membership::find(group, voter)?.node };
            membership::proposed(group.raft.swap_voter(voter, learner, Some(demoted)).await)
        }
        Step::CopyData(learner) => {
            tracing::info!(
                member = hex(learner),
                "autopilot: copying the default keyspace to a learner, to promote it"
            );
            set_catalog_only(group, &[learner], false).await
        }
        Step::DropData(learners) => {
            let members = learners.iter().map(|id| hex(*id)).collect::<Vec<_>>().join(",");
            tracing::info!(members, "autopilot: making learners catalog-only");
            set_catalog_only(group, &learners, true).await
        }
    }
    .map(drop)
}

async fn set_catalog_only(group: &Group, ids: &[u64], catalog_only: bool) -> Result<Option<u64>, Error> {
    let members = membership::raft_members(group)?.into_iter().filter(|member| ids.contains(&member.id));
    let nodes = members.map(|member| (member.id, MemberNode { catalog_only, ..member.node })).collect();
    membership::proposed(group.raft.set_nodes(nodes, false).await)
}
