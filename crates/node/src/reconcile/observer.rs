//! Follows each member's health during one term as leader, and gives the planners their view of it.

use super::voters::{Data, Health, Intent, MemberView, Role, View};
use crate::cluster::autopilot::Agent;
use crate::cluster::catalog::Catalog;
use crate::cluster::{Member, catch_up, membership};
use crate::common::error::Error;
use crate::common::settings::Settings;
use crate::fleet::survey::Survey;
use crate::journal::{Event, EventKind, Mention};
use crate::keyspace::Group;
use quorate_core::{MemberId, Term};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The consecutive ticks at which a member must be caught up to count as stable. A tick is one election timeout.
/// Rebalancing waits as long after a member has come up or gone down.
const STABLE_TICKS: u32 = 3;

/// A member whose address another has taken is dead after this many ticks, which gives it time to report a new one.
const DISPLACED_TICKS: u32 = 10;

/// How long a vote waits for one learner's copy of the data. The copy then continues, but another learner is tried too.
const COPY_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Observer {
    pub term: Term,
    /// Zero disables it.
    dead_member_timeout: Duration,
    last_round: Instant,
    next_tick: Instant,
    next_rebalance: Instant,
    members: BTreeMap<MemberId, History>,
}

#[derive(Clone, Copy, Default)]
struct History {
    caught_up_ticks: u32,
    lagging_ticks: u32,
    /// How long it has not responded to Raft or to the survey. `None` if it is up.
    downtime: Option<Duration>,
    is_dead: bool,
}

impl Observer {
    pub fn new(term: Term, dead_member_timeout: Duration) -> Self {
        let now = Instant::now();
        Self {
            term,
            dead_member_timeout,
            last_round: now,
            next_tick: now,
            next_rebalance: now,
            members: BTreeMap::new(),
        }
    }

    /// Records one round, and marks the dead members in its survey. Returns whether the round may rebalance.
    pub fn observe(&mut self, cluster: &Group, config: &Settings, survey: &mut Survey) -> Result<bool, Error> {
        let now = Instant::now();
        let tick = config.election_timeout;
        // Capped, so that a pause of this member does not make the others look dead.
        let elapsed = (now - std::mem::replace(&mut self.last_round, now)).min(tick * STABLE_TICKS);
        let members = membership::members(cluster)?;
        let is_active = membership::active(cluster, config);
        let previous = std::mem::take(&mut self.members);
        for member in &members {
            let id = member.id;
            let before = previous.get(&id).copied();
            let mut history = before.unwrap_or_default();
            let is_up = is_active(id) && survey.members.get(&id.get()).is_none_or(|surveyed| surveyed.is_up());
            history.downtime = (!is_up).then(|| history.downtime.map_or(Duration::ZERO, |so_far| so_far + elapsed));
            if before.is_none_or(|before| before.downtime.is_none() != is_up) {
                self.next_rebalance = now + tick * STABLE_TICKS;
            }
            let successor = members.iter().find(|other| is_active(other.id) && other.has_address_of(member));
            let is_overdue =
                |downtime| self.time_to_death(member, successor, tick).is_some_and(|limit| downtime >= limit);
            let is_dead = !is_active(id) && history.downtime.is_some_and(is_overdue);
            if is_dead && !history.is_dead {
                tracing::warn!(
                    member = format!("{id:x}"),
                    "member is past --dead-member-timeout, or another has its address; it is replaced where possible"
                );
                let reason = "it is past --dead-member-timeout, or another member has its address";
                let dead = Event::warning(format!("{} is replaced where possible, because {reason}", Mention(id)));
                cluster.record_event(EventKind::Membership, dead);
            }
            history.is_dead = is_dead;
            survey.members.entry(id.get()).and_modify(|surveyed| surveyed.is_dead = is_dead);
            self.members.insert(id, history);
        }
        if now >= self.next_tick {
            self.next_tick = now + tick;
            self.count_tick(cluster, config);
        }
        let may_rebalance = now >= self.next_rebalance;
        if may_rebalance {
            self.next_rebalance = now + tick;
        }
        Ok(may_rebalance)
    }

    pub fn are_all_stable(&self) -> bool {
        self.members.values().all(|history| history.downtime.is_none() && history.caught_up_ticks >= STABLE_TICKS)
    }

    /// How long a member may be down, given the `successor` that has its address.
    fn time_to_death(&self, member: &Member, successor: Option<&Member>, tick: Duration) -> Option<Duration> {
        let displaced = successor.map(|it| if it.replaces(member) { Duration::ZERO } else { tick * DISPLACED_TICKS });
        Some(self.dead_member_timeout).filter(|timeout| !timeout.is_zero()).into_iter().chain(displaced).min()
    }

    fn count_tick(&mut self, cluster: &Group, config: &Settings) {
        let has_log = catch_up::has_log(cluster, config);
        let published = membership::published_attributes(&cluster.state.store);
        for (id, history) in &mut self.members {
            // Until a member has published its data directory's ID, a wiped copy of it would go undetected.
            let is_caught_up = published.contains_key(id) && has_log(*id);
            let extend = |holds, ticks: u32| if holds { ticks.saturating_add(1) } else { 0 };
            history.lagging_ticks = extend(history.caught_up_ticks < STABLE_TICKS, history.lagging_ticks);
            history.caught_up_ticks = extend(is_caught_up, history.caught_up_ticks);
        }
    }

    /// The current membership and catalog, with what has been observed of each member.
    pub fn view(
        &self,
        cluster: &Group,
        config: &Settings,
        catalog: &Catalog,
        autopilot: Option<&Agent>,
        survey: &Survey,
    ) -> Result<View, Error> {
        let is_active = membership::active(cluster, config);
        let has_log = catch_up::has_log(cluster, config);
        let mut view = View {
            members: Vec::new(),
            cluster_size: None,
            voters_kept: catalog.voters_kept(),
            has_keyspaces: catalog.keyspaces().len() > 0,
        };
        for member in membership::raft_members(cluster)? {
            let id = member.id;
            let description = autopilot.and_then(|agent| agent.description(cluster, id)).filter(|_| is_active(id));
            // The largest size wins, so that a rolling change of the flag has one effect whichever member leads.
            view.cluster_size = view.cluster_size.max(description.as_ref().map(|it| it.cluster_size as usize));
            let history = self.members.get(&id).copied().unwrap_or_default();
            // The ticks may be from before the member ceased to be catalog-only.
            let is_current = member.voter || has_log(id);
            let health = match is_active(id) {
                true if history.caught_up_ticks >= STABLE_TICKS && is_current => Health::Stable,
                true => Health::Reachable,
                false if history.is_dead => Health::Dead,
                false => Health::Unreachable,
            };
            let role = match member.voter {
                true if id == cluster.state.member => Role::Leader,
                true => Role::Follower,
                false if member.node.promote => Role::PendingVoter,
                false => Role::Learner,
            };
            let is_copying = role == Role::Learner
                && health == Health::Reachable
                && !catalog.is_unused()
                && config.election_timeout.saturating_mul(history.lagging_ticks) < COPY_TIMEOUT;
            let data = match member.node.catalog_only {
                true => Data::CatalogOnly,
                false if is_copying => Data::Copying,
                false => Data::Full,
            };
            let intent = match catalog.leaving().iter().position(|leaving| *leaving == id.get()) {
                Some(turn) => Intent::Leave { turn },
                None if catalog.is_draining(id.get()) => Intent::Drain,
                None => Intent::Stay,
            };
            view.members.push(MemberView {
                id,
                role,
                health,
                data,
                intent,
                has_replicas: catalog.has_replica_on(id.get()),
                runs_autopilot: description.is_some(),
                zone: description.map_or_else(|| survey.zone(id.get()).to_owned(), |description| description.zone),
            });
        }
        Ok(view)
    }
}
