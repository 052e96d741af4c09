//! Chooses the next step of each keyspace. Pure.
//!
//! A move adds the new replica first: it is listed, becomes a learner, and is promoted once it has applied the log. The
//! old one then stops taking requests, is removed from the group, and is finally dropped from the catalog, which
//! deletes it. No voter is removed unless a majority of the remaining ones is healthy.

#[cfg(test)]
mod tests;

use crate::cluster::catalog::Catalog;
use crate::condition::{Suitability, choose_successor};
use crate::fleet::listed::staying;
use crate::fleet::placement::loads::{Footprint, Loads};
use crate::fleet::placement::{self, crowding, is_in_leader_zone, supplies_leader_zone};
use crate::fleet::settings;
use crate::fleet::survey::{Condition, Survey};
use quorate_proto::fleet_v1::{GroupAction, GroupMember, KeyspaceRecord, Leadership, Replica, ReplicaState};
use quorate_proto::quorum::{Loss, Vote, Votes};

/// The most keyspaces that copy their data at once. Rebalancing waits for all repairs and drains.
const COPIES_MAX: usize = 4;

/// The most leadership transfers in one round of rebalancing.
const TRANSFERS_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Has the keyspace's leader act on a replica.
    Group(GroupAction, Replica),
    /// Lets the keyspace serve clients.
    Open,
    /// Raises a number of replicas that is low only because the cluster was small.
    Grow,
    /// Lists a new replica on a member, in place of the replica with the given ID, if any.
    Add {
        member: u64,
        replaces: Option<u32>,
    },
    /// Lists a replica that the group has, but whose entry in the catalog was lost by `--force-new-cluster`.
    Adopt(Replica),
    SetState(u32, ReplicaState),
    /// Drops a replica from the catalog, once the leader has confirmed that the group no longer has it.
    Release(u32),
}

pub(super) struct Planner<'a> {
    catalog: &'a Catalog,
    survey: &'a Survey,
    loads: Loads,
    /// The number of keyspaces that are copying their data.
    copies: usize,
    transfers: usize,
}

/// A keyspace that has a leader.
struct Led<'a> {
    record: &'a KeyspaceRecord,
    leader: &'a Replica,
    leadership: &'a Leadership,
    survey: &'a Survey,
}

impl<'a> Led<'a> {
    fn new(record: &'a KeyspaceRecord, survey: &'a Survey) -> Option<Self> {
        // A leader reports the membership that it has applied. With a backlog, that may be long outdated.
        let (leader, leadership) = survey.leader(record).filter(|(leader, _)| !survey.has_backlog(leader))?;
        Some(Self { record, leader, leadership, survey })
    }

    fn member(&self, replica: &Replica) -> Option<&GroupMember> {
        self.leadership.members.iter().find(|member| member.replica_id == replica.id)
    }

    fn is_voter(&self, replica: &Replica) -> bool {
        self.member(replica).is_some_and(|member| member.is_voter)
    }

    fn is_caught_up(&self, replica: &Replica) -> bool {
        self.survey.condition(replica) == Condition::Running
            && !self.survey.is_stopping(replica)
            && self.member(replica).is_some_and(|it| it.is_caught_up)
    }

    fn is_ready_to_vote(&self, replica: &Replica) -> bool {
        self.is_caught_up(replica) && !self.survey.has_backlog(replica) && !self.is_learner_without_space(replica)
    }

    /// As a voter, it would raise NOSPACE and so block the keyspace's writes.
    fn is_learner_without_space(&self, replica: &Replica) -> bool {
        replica.is_joining && !self.is_voter(replica) && !self.survey.has_disk_space(replica.member_id, 0)
    }

    fn is_healthy_voter(&self, replica: &Replica) -> bool {
        self.is_voter(replica) && self.is_caught_up(replica)
    }

    /// Chooses among the healthy voters of `replicas`, which are in order of preference.
    fn successor<'b>(
        &self,
        replicas: impl IntoIterator<Item = &'b Replica>,
        least: Suitability,
    ) -> Option<&'b Replica> {
        let voters = replicas.into_iter().filter(|replica| self.is_healthy_voter(replica));
        choose_successor(voters.map(|voter| (voter, self.survey.suitability(voter))), least)
    }

    fn is_serving(&self, replica: &Replica) -> bool {
        self.survey.report(replica).is_some_and(|report| report.is_serving)
    }

    fn in_state(&self, state: ReplicaState) -> impl Iterator<Item = &'a Replica> + use<'a> {
        self.record.replicas.iter().filter(move |replica| replica.state() == state)
    }

    /// The members of the staying replicas, other than `except`.
    fn holders(&self, except: Option<&Replica>) -> Vec<u64> {
        staying(self.record).filter(|replica| Some(*replica) != except).map(|replica| replica.member_id).collect()
    }

    fn is_copying(&self) -> bool {
        let is_alive = |replica| matches!(self.survey.condition(replica), Condition::Running | Condition::Starting);
        staying(self.record).any(|replica| !self.is_voter(replica) && is_alive(replica))
    }

    fn is_settled(&self) -> bool {
        let is_settled = |it: &Replica| it.state() == ReplicaState::Staying && self.is_healthy_voter(it);
        self.record.is_ready && self.record.replicas.iter().all(is_settled)
    }

    fn has_quorum_without(&self, leaving: &Replica) -> bool {
        let vote = |replica: &Replica| (replica.id, Vote::new(self.is_voter(replica), self.is_caught_up(replica)));
        let votes: Votes<_> = self.record.replicas.iter().map(vote).collect();
        !self.is_voter(leaving) || votes.can_lose(&leaving.id, Loss::Removal)
    }

    /// Continues what the catalog has already decided.
    fn advance(&self, catalog: &Catalog) -> Option<Step> {
        let of_leader = |action| Some(Step::Group(action, *self.leader));
        if self.leadership.is_joint {
            return of_leader(GroupAction::EndJoint);
        }
        // A corrupt leader cannot send the snapshots that the other replicas need to replace it.
        if self.survey.condition(self.leader) == Condition::Lost
            && let Some(transferee) = self.successor(&self.record.replicas, Suitability::Unfit)
        {
            return Some(Step::Group(GroupAction::TransferLeadership, *transferee));
        }
        if !self.record.is_ready && !self.is_serving(self.leader) {
            return of_leader(GroupAction::SetUp);
        }
        if !self.record.is_ready && self.record.restore.is_none() {
            return Some(Step::Open);
        }
        let is_listed = |member: &&GroupMember| self.record.replicas.iter().any(|it| it.id == member.replica_id);
        if let Some(stray) = self.leadership.members.iter().find(|member| !is_listed(member)) {
            let stray = Replica { id: stray.replica_id, member_id: stray.member_id, ..Replica::default() };
            // If the catalog has dropped it, the step of a deposed reconciler has arrived late.
            let was_dropped = catalog.has_allocated(stray.id);
            return Some(if was_dropped { Step::Group(GroupAction::Remove, stray) } else { Step::Adopt(stray) });
        }
        (self.in_state(ReplicaState::Retired).find_map(|replica| self.remove(replica)))
            .or_else(|| self.in_state(ReplicaState::Leaving).find_map(|replica| self.retire(replica)))
            .or_else(|| staying(self.record).find_map(|replica| self.join(replica)))
    }

    /// A restored keyspace starts with one replica. It opens once a quorum has the data, and no other is getting it.
    fn open_restored(&self) -> Option<Step> {
        let holders = staying(self.record).filter(|it| self.is_healthy_voter(it)).count();
        let has_quorum = holders > settings::replicas_wanted(self.record) / 2;
        (self.record.restore.is_some() && has_quorum && !self.is_copying()).then_some(Step::Open)
    }

    fn join(&self, replica: &Replica) -> Option<Step> {
        match self.member(replica) {
            None if self.survey.condition(replica) == Condition::Running => Some(GroupAction::AddLearner),
            // A promotion that the catalog has missed is repeated.
            Some(member) if (!member.is_voter || replica.is_joining) && self.is_ready_to_vote(replica) => {
                Some(GroupAction::Promote)
            }
            None | Some(_) => None,
        }
        .map(|action| Step::Group(action, *replica))
    }

    /// Whether the keyspace has all the replicas that it needs without those that are leaving.
    fn has_successors(&self) -> bool {
        let successors = staying(self.record).filter(|it| self.is_healthy_voter(it) && self.is_serving(it)).count();
        successors >= settings::replicas_wanted(self.record)
    }

    fn retire(&self, replica: &Replica) -> Option<Step> {
        let is_useless = !self.is_voter(replica) || self.survey.condition(replica) == Condition::Lost;
        let may_go = is_useless || self.has_successors();
        (may_go && self.has_quorum_without(replica)).then_some(Step::SetState(replica.id, ReplicaState::Retired))
    }

    fn remove(&self, replica: &Replica) -> Option<Step> {
        if self.is_healthy_voter(replica) && !self.has_successors() {
            // Its successor has failed since, or it has recovered itself. It may be the only copy that can serve.
            Some(Step::SetState(replica.id, ReplicaState::Leaving))
        } else if replica.id == self.leader.id {
            let transferee = self.successor(staying(self.record), Suitability::Unfit)?;
            Some(Step::Group(GroupAction::TransferLeadership, *transferee))
        } else if self.member(replica).is_none() {
            Some(Step::Release(replica.id))
        } else {
            (!self.is_serving(replica) && self.has_quorum_without(replica))
                .then_some(Step::Group(GroupAction::Remove, *replica))
        }
    }
}

impl<'a> Planner<'a> {
    pub fn new(catalog: &'a Catalog, survey: &'a Survey) -> Self {
        let led = catalog.keyspaces().filter_map(|record| Led::new(record, survey));
        let copies = led.filter(Led::is_copying).count();
        Self { catalog, survey, loads: Loads::of(catalog, survey), copies, transfers: 0 }
    }

    /// Whether a keyspace is being created or copied, so that it will soon have another step.
    pub fn is_busy(&self) -> bool {
        let is_reachable = |replica| matches!(self.survey.condition(replica), Condition::Running | Condition::Starting);
        self.copies > 0 || self.catalog.keyspaces().any(|it| !it.is_ready && it.replicas.iter().all(is_reachable))
    }

    /// At most one step for each keyspace, by its ID. With `rebalance`, also steps that only even out the load.
    pub fn steps(&mut self, rebalance: bool) -> Vec<(u32, Step)> {
        let survey = self.survey;
        let mut steps = Vec::new();
        let mut idle = Vec::new();
        for led in self.catalog.keyspaces().filter_map(|record| Led::new(record, survey)) {
            match led.advance(self.catalog).or_else(|| self.repair(&led)).or_else(|| led.open_restored()) {
                Some(step) => steps.push((led.record.id, step)),
                None => idle.extend((rebalance && led.record.is_ready && !led.is_copying()).then_some(led)),
            }
        }
        for led in idle {
            let step = self.grow(&led).or_else(|| self.rebalance(&led)).or_else(|| self.balance_leaders(&led));
            steps.extend(step.map(|step| (led.record.id, step)));
        }
        steps
    }

    /// Whether a replica should be elsewhere.
    fn is_misplaced(&self, record: &KeyspaceRecord, replica: &Replica) -> bool {
        self.survey.members.get(&replica.member_id).is_none_or(|member| {
            member.is_dead
                || self.catalog.is_draining(replica.member_id)
                || member.is_up() && !settings::allows_zone(record, &member.zone)
        })
    }

    /// Works towards the right number of replicas, all on members that may hold them.
    fn repair(&mut self, led: &Led) -> Option<Step> {
        let record = led.record;
        let leave = |replica: &Replica| Step::SetState(replica.id, ReplicaState::Leaving);
        if let Some(lost) = staying(record).find(|replica| self.survey.condition(replica) == Condition::Lost) {
            return Some(leave(lost));
        }
        if let Some(learner) = staying(record).find(|replica| led.is_learner_without_space(replica)) {
            return Some(leave(learner));
        }
        let count = staying(record).count();
        let wanted = settings::replicas_wanted(record);
        let misplaced = staying(record).find(|replica| self.is_misplaced(record, replica));
        if count > wanted {
            let holders = led.holders(None);
            let cost = |it: &&Replica| {
                (
                    !led.is_healthy_voter(it),
                    !supplies_leader_zone(record, self.survey, it.member_id, &holders),
                    crowding(self.survey, it.member_id, &holders),
                    self.loads.replicas.get(it.member_id),
                )
            };
            let surplus = misplaced.or_else(|| staying(record).max_by_key(cost))?;
            self.loads.replicas.remove(surplus.member_id, Footprint::of_replica(record, self.survey));
            return Some(leave(surplus));
        }
        if count == wanted && misplaced.is_none() {
            return None;
        }
        // A replica that was about to leave needs no copy, and may be on the only member that is left.
        let is_fit = |it: &&Replica| self.survey.condition(it) == Condition::Running && !self.is_misplaced(record, it);
        if let Some(replica) = led.in_state(ReplicaState::Leaving).find(is_fit) {
            return Some(Step::SetState(replica.id, ReplicaState::Staying));
        }
        let replaced = misplaced.filter(|_| count == wanted);
        let target = placement::best_target(record, &led.holders(replaced), self.catalog, self.survey, &self.loads)?;
        (self.copies < COPIES_MAX || led.is_copying()).then(|| self.add(record, target, replaced))
    }

    /// Goes straight to the default number, because two replicas fail more often than one. Waits for as many voters,
    /// because learners may be temporary.
    fn grow(&self, led: &Led) -> Option<Step> {
        let grown = settings::grown(led.record)?;
        let has_voters = self.survey.voter_count() >= settings::replicas_wanted(&grown);
        (has_voters && placement::check(&grown, self.catalog, self.survey).is_ok()).then_some(Step::Grow)
    }

    fn add(&mut self, record: &KeyspaceRecord, member: u64, replaced: Option<&Replica>) -> Step {
        let footprint = Footprint::of_replica(record, self.survey);
        self.copies += 1;
        self.loads.replicas.add(member, footprint);
        replaced.into_iter().for_each(|replica| self.loads.replicas.remove(replica.member_id, footprint));
        Step::Add { member, replaces: replaced.map(|replica| replica.id) }
    }

    /// Moves a replica to get one into the leader zone, to spread the keyspace over more zones, or to even out the
    /// members. No move undoes one of the first two.
    fn rebalance(&mut self, led: &Led) -> Option<Step> {
        if self.copies > 0 || !led.is_settled() {
            return None;
        }
        let footprint = Footprint::of_replica(led.record, self.survey);
        let moves = staying(led.record).filter_map(|from| {
            let holders = led.holders(Some(from));
            let to = placement::best_target(led.record, &holders, self.catalog, self.survey, &self.loads)?;
            let supplies = |member| u8::from(supplies_leader_zone(led.record, self.survey, member, &holders));
            let leader_gain = supplies(to).checked_sub(supplies(from.member_id))?;
            let crowding = |member| crowding(self.survey, member, &holders);
            let zone_gain = crowding(from.member_id).checked_sub(crowding(to))?;
            let gain = (leader_gain, zone_gain, self.loads.replicas.gain(from.member_id, to, footprint));
            (gain > (0, 0, 0)).then_some((gain, from, to))
        });
        let (_, from, to) = moves.max_by_key(|(gain, ..)| *gain)?;
        Some(self.add(led.record, to, Some(from)))
    }

    /// Moves the leadership into the leader zone, or else to even out the members without leaving that zone.
    fn balance_leaders(&mut self, led: &Led) -> Option<Step> {
        let leaders = &mut self.loads.leaders;
        let is_preferred = |it: &Replica| is_in_leader_zone(led.record, led.survey, it.member_id);
        let mut replicas: Vec<_> = staying(led.record).collect();
        replicas.sort_by_key(|it| (!is_preferred(it), leaders.get(it.member_id)));
        let transferee = led.successor(replicas, Suitability::Fit)?;
        let footprint = Footprint::of_leader(led.record, led.survey);
        let is_better = if is_preferred(transferee) == is_preferred(led.leader) {
            led.is_settled() && leaders.gain(led.leader.member_id, transferee.member_id, footprint) > 0
        } else {
            is_preferred(transferee)
        };
        if !is_better || self.transfers >= TRANSFERS_MAX {
            return None;
        }
        self.transfers += 1;
        leaders.remove(led.leader.member_id, footprint);
        leaders.add(transferee.member_id, footprint);
        Some(Step::Group(GroupAction::TransferLeadership, *transferee))
    }
}

impl Step {
    pub fn changes_record(self) -> bool {
        !matches!(self, Self::Group(action, _) if action != GroupAction::Promote)
    }

    /// Applies a step to its keyspace's record. `allocate` gives the ID of a new replica.
    pub fn edit<E>(self, record: &mut KeyspaceRecord, allocate: impl FnOnce() -> Result<u32, E>) -> Result<(), E> {
        match self {
            Self::Group(GroupAction::Promote, promoted) => {
                record.replicas.iter_mut().filter(|it| it.id == promoted.id).for_each(|it| it.is_joining = false);
            }
            Self::Group(..) => {}
            Self::Open => {
                record.is_ready = true;
                record.root_password_hash = Default::default();
                record.restore = None;
            }
            Self::Grow => {
                if let Some(grown) = settings::grown(record) {
                    *record = grown;
                }
            }
            Self::Add { member, replaces } => {
                replaces.into_iter().for_each(|id| set_state(record, id, ReplicaState::Leaving));
                record.replicas.push(Replica {
                    id: allocate()?,
                    member_id: member,
                    is_joining: true,
                    ..Replica::default()
                });
            }
            Self::Adopt(replica) => {
                record.replicas.retain(|listed| listed.member_id != replica.member_id);
                record.replicas.push(Replica { is_joining: true, ..replica });
            }
            Self::SetState(id, state) => set_state(record, id, state),
            Self::Release(id) => record.replicas.retain(|replica| replica.id != id),
        }
        Ok(())
    }
}

fn set_state(record: &mut KeyspaceRecord, id: u32, state: ReplicaState) {
    record.replicas.iter_mut().filter(|replica| replica.id == id).for_each(|replica| replica.set_state(state));
}
