//! Notices a replica's elections, changes of membership, alarms and problems.
//!
//! Only the leader records an election or a change of membership, because a follower may learn of it much later.

use super::absence::Absence;
use crate::cluster::membership;
use crate::common::error::Error;
use crate::condition::Fault;
use crate::journal::{Event, EventKind, Mention, Problem};
use crate::keyspace::{Group, Stall};
use crate::replica::Replica;
use quorate_core::{AlarmKind, MemberId, Term};
use std::collections::BTreeMap;
use std::time::Duration;

/// Whether each member is a learner.
type Learners = BTreeMap<MemberId, bool>;

#[derive(Default)]
pub(super) struct ReplicaWatch {
    /// The last leader that the replica was in touch with.
    leadership: Option<(Term, MemberId)>,
    without_leader: Absence,
    out_of_service: Absence,
    membership_index: u64,
    members: Learners,
    timeline: u64,
    /// Until then, the replica applies changes from before its start.
    had_caught_up: bool,
}

impl ReplicaWatch {
    /// Returns whether the replica has a problem, or may be about to.
    pub fn observe(&mut self, replica: &Replica, interval: Duration) -> bool {
        let group = &replica.group;
        if group.state.failure() == Some(Error::Stopped) {
            return true;
        }
        let has_leader = group.has_leader();
        if has_leader {
            self.observe_leader(group);
        }
        self.observe_membership(group);
        self.had_caught_up = replica.can_serve() || self.had_caught_up;

        let mut has_problems = !has_leader;
        let mut report = |kind, problems: Vec<Problem>| {
            has_problems |= !problems.is_empty();
            group.peers().report_problems(group.state.keyspace_id, kind, problems);
        };
        report(EventKind::Quorum, self.lost_quorum(replica, has_leader, interval).into_iter().collect());
        report(EventKind::Condition, self.faults(replica, interval));
        if self.had_caught_up {
            report(EventKind::Alarm, alarms(group));
        }
        has_problems
    }

    fn observe_leader(&mut self, group: &Group) {
        let role = group.role();
        let Some(leader) = role.leader else { return };
        if self.leadership.replace((role.term, leader)) == self.leadership || !role.is_leader {
            return;
        }
        // The former leader may have come and gone between two samples.
        let reason = match group.raft.former_leader() {
            None => String::new(),
            Some((_, old)) if old == leader => " again".to_owned(),
            Some((term, old)) if group.raft.was_handed_over(term) => {
                format!(", after a handover from {}", Mention(old))
            }
            Some((_, old)) if group.peers().conditions.is_gone(old) => {
                format!(", because the process of {} has ended", Mention(old))
            }
            Some((_, old)) => format!(", because it no longer heard from {}", Mention(old)),
        };
        let elected = Event::info(format!("{} is the leader{reason}", Mention(leader)));
        group.record_event(EventKind::Election, elected.detail(format!("term {}", role.term.get())));
    }

    fn observe_membership(&mut self, group: &Group) {
        let index = *group.state.watch_membership().borrow();
        // The first membership has index 0, like none at all.
        if std::mem::replace(&mut self.membership_index, index) == index && !self.members.is_empty() {
            return;
        }
        let timeline = std::mem::replace(&mut self.timeline, group.history_id());
        if timeline != self.timeline && timeline != 0 && self.had_caught_up {
            let moved = Event::warning(format!("{} moves to the timeline of a recovery", Mention(group.state.member)));
            group.record_event(EventKind::Membership, moved);
        }
        let Ok(members) = membership::members(group) else { return };
        let before = std::mem::replace(&mut self.members, members.iter().map(|it| (it.id, it.is_learner)).collect());
        if self.had_caught_up && !before.is_empty() && group.role().is_leader {
            record_changes(group, &before, &self.members);
        }
    }

    fn lost_quorum(&mut self, replica: &Replica, has_leader: bool, interval: Duration) -> Option<Problem> {
        let is_joining = replica.kind().is_in_catalog() && self.leadership.is_none() && replica.group.role().is_learner;
        let length = self.without_leader.observe(has_leader, interval).filter(|_| !is_joining)?;
        // The other voters then have a majority without this one, and its fault is the event.
        if matches!(replica.group.condition().fault, Some(Fault::Disconnected | Fault::DropsLargePackets)) {
            return None;
        }
        let lost = Event::critical("no leader with a quorum, so writes and linearizable reads fail");
        Some(lost.age(length).until("there is a leader with a quorum again"))
    }

    fn faults(&mut self, replica: &Replica, interval: Duration) -> Vec<Problem> {
        let group = &replica.group;
        let me = Mention(group.state.member);
        let mut problems = Vec::new();
        let stall = group.stall().filter(|stall| *stall != Stall::NoLeader);
        let fault = group.condition().fault.map(|fault| format!("{me} is unfit to serve and lead, because {fault}"));
        if let Some(message) = fault.or_else(|| stall.map(|stall| format!("{me} is stalled: {stall}"))) {
            problems.push(Event::warning(message).until(format!("{me} is fit again")));
        }
        if let Some(failure) = replica.failure() {
            let failed = Event::critical(format!("the replica on {me} has failed")).detail(failure);
            problems.push(failed.until(format!("the replica on {me} works again")));
        }
        let hold = group.raft.lineage.hold_reason();
        if let Some(length) = self.out_of_service.observe(hold.is_none(), interval) {
            let held = Event::critical(format!("{me} is out of service")).detail(hold.unwrap_or_default());
            problems.push(held.age(length).until(format!("{me} is in service again")));
        }
        if let Some(description) = group.raft.lineage.split_brain() {
            let split = Event::critical(format!("{me} sees a split brain")).detail(description);
            problems.push(split.until(format!("{me} no longer sees a split brain")));
        }
        if group.is_receiving_snapshot() && !group.role().is_learner {
            let behind = Event::warning(format!("{me} is behind the leader's log, and receives a snapshot"));
            problems.push(behind.until(format!("{me} no longer receives a snapshot")));
        }
        if !replica.kind().is_in_catalog() && replica.resources.member_budget.is_short() {
            let short = Event::warning(format!("{me} is short of memory, so large requests wait or are rejected"));
            problems.push(short.until(format!("{me} has enough memory again")));
        }
        problems
    }
}

fn record_changes(group: &Group, before: &Learners, after: &Learners) {
    let record = |member: MemberId, change: &str| {
        let subject = if group.state.keyspace_id.kind().is_in_catalog() { "the replica on" } else { "member" };
        group.record_event(EventKind::Membership, Event::info(format!("{subject} {} {change}", Mention(member))));
    };
    for (&member, &is_learner) in after {
        match (before.get(&member), is_learner) {
            (None, true) => record(member, "is added as a learner"),
            (None, false) => record(member, "is added"),
            (Some(true), false) => record(member, "becomes a voter"),
            (Some(false), true) => record(member, "becomes a learner"),
            (Some(true), true) | (Some(false), false) => {}
        }
    }
    for &member in before.keys().filter(|member| !after.contains_key(member)) {
        record(member, "is removed");
    }
}

fn alarms(group: &Group) -> Vec<Problem> {
    let active = group.state.store.alarms();
    let problem = |kind: AlarmKind| {
        let members = active.iter().filter(|alarm| alarm.kind == kind).map(|alarm| Mention(alarm.member).to_string());
        let members: Vec<String> = members.collect();
        if members.is_empty() {
            return None;
        }
        let consequence = match kind {
            AlarmKind::NoSpace => "so writes are rejected",
            AlarmKind::Corrupt => "because a member's data is damaged or differs from the others'",
        };
        let raised = Event::critical(format!("the {} alarm is active, {consequence}", kind.name()));
        Some(
            raised.detail(format!("for {}", members.join(", "))).until(format!("the {} alarm is cleared", kind.name())),
        )
    };
    [AlarmKind::NoSpace, AlarmKind::Corrupt].into_iter().filter_map(problem).collect()
}
