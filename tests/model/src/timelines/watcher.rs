//! The watcher of `recovery/`: a member asks the peers that it can reach, and takes the product's [`Course`].

use super::cluster::{Cluster, MEMBERS, Machine, Members};
use super::disk::{Disk, writes_in};
use crate::timeline::course::{Course, Family, Seen};
use crate::timeline::relation::Relation;
use quorate_proto::fleet_v1::Activity;
use stateright::util::HashableHashMap;
use std::cell::RefCell;

/// As in `raft/lineage.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub enum Hold {
    Unchecked,
    /// It stays out for a rival, or is paused for a recovery.
    Out(Activity),
    Following(u64),
}

/// A replica's answer.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct View {
    pub disk: Disk,
    activity: Activity,
}

impl Machine {
    pub fn activity(&self) -> Activity {
        match self.hold {
            Some(Hold::Out(activity)) => activity,
            Some(Hold::Following(_)) => Activity::Yielded,
            Some(Hold::Unchecked) => Activity::Waiting,
            None if !self.has_leader => Activity::Waiting,
            None if self.has_acknowledged_write => Activity::Writing,
            None => Activity::Serving,
        }
    }
}

/// The member that decides, and for each replica its disk's fingerprint, its activity and whether it is held.
type Question = (usize, [Option<(u64, Activity, bool)>; MEMBERS]);

const DECISIONS_MAX: usize = 50_000;

thread_local! {
    /// The decision is pure, and most states ask what others have asked.
    static DECISIONS: RefCell<HashableHashMap<Question, (Course, [Relation; MEMBERS])>> = RefCell::default();
}

impl Cluster {
    /// The course of `me`, and what each replica that it reaches or remembers is to it. Positions are member IDs.
    fn decide(&self, me: usize, reached: Members) -> (Course, [Relation; MEMBERS]) {
        let member_at = |offset: usize| (me + offset) % MEMBERS;
        let views: [_; MEMBERS] = std::array::from_fn(member_at).map(|member| {
            let machine = &self.machines[member];
            if reached & (1 << member) != 0 {
                return Some((&machine.disk, machine.activity(), machine.hold.is_some()));
            }
            self.machines[me].remembered[member].as_ref().map(|view| (&view.disk, view.activity, true))
        });
        let ask_product = || {
            let see = |offset: usize| {
                let (disk, activity, is_held) = views[offset]?;
                Some((Seen { standing: disk.standing(), activity, is_held }, member_at(offset)))
            };
            let (seen, members): (_, Vec<_>) = (0..MEMBERS).filter_map(see).unzip();
            let family = Family::new(seen);
            let mut relations = [Relation::Unrelated; MEMBERS];
            for (replica, member) in members.iter().enumerate() {
                relations[*member] = family.relation(0, replica);
            }
            match family.course(0) {
                Course::Follow { replica, needs_trash } => {
                    (Course::Follow { replica: members[replica], needs_trash }, relations)
                }
                course => (course, relations),
            }
        };
        let question =
            (me, views.map(|view| view.map(|(disk, activity, is_held)| (disk.fingerprint(), activity, is_held))));
        DECISIONS.with_borrow_mut(|decisions| {
            if decisions.len() == DECISIONS_MAX {
                decisions.clear();
            }
            *decisions.entry(question).or_insert_with(ask_product)
        })
    }

    pub fn course(&self, me: usize, reached: Members) -> Course {
        self.decide(me, reached).0
    }

    pub fn keeps_serving(&self, me: usize, reached: Members) -> bool {
        self.machines[me].hold.is_none() && matches!(self.course(me, reached), Course::Serve | Course::Prevail)
    }

    pub fn watch(&mut self, me: usize, reached: Members) {
        let (course, relations) = self.decide(me, reached);
        let mut remembered: [Option<View>; MEMBERS] = Default::default();
        if !matches!(course, Course::Serve | Course::Prevail) {
            let differs = |member: &usize| !matches!(relations[*member], Relation::Same | Relation::Unrelated);
            for member in (0..MEMBERS).filter(differs) {
                let other = &self.machines[member];
                remembered[member] = if reached & (1 << member) == 0 {
                    self.machines[me].remembered[member].clone()
                } else {
                    Some(View { disk: other.disk.clone(), activity: other.activity() })
                };
            }
        }
        let hold = match course {
            Course::Serve | Course::Prevail => None,
            Course::StayOut(activity) => Some(Hold::Out(activity)),
            Course::Follow { replica, needs_trash } => {
                if needs_trash {
                    self.facts.trashed |= writes_in(&self.machines[me].disk.entries);
                }
                Some(Hold::Following(self.machines[replica].disk.fork_id()))
            }
        };
        let machine = &mut self.machines[me];
        machine.hold = hold;
        machine.remembered = remembered;
        if hold.is_some() {
            machine.lose_leader();
        }
    }
}
