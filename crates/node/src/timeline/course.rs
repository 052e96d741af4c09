//! Decides whether a replica serves, given the other replicas of its keyspace that it can reach or remembers.
//!
//! INVARIANT(one-side): of rivals that can reach each other, at most one serves. That is the more active one, so a
//! machine that comes back does not stop a cluster that is in use. The choice moves no data, and ends no rivalry.

use super::history;
use super::relation::{Relation, has_discarded, relation};
use quorate_proto::fleet_v1::{Activity, Standing};

/// One replica, as it described itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen<'a> {
    pub standing: &'a Standing,
    pub activity: Activity,
    /// Whether it is kept out of service, or is only remembered.
    pub is_held: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Course {
    Serve,
    /// It has a rival, which has to stay out.
    Prevail,
    /// It does not serve, and keeps reporting this activity, so that an equal rival stays out too.
    StayOut(Activity),
    /// It moves to the timeline of the replica at this position.
    Follow {
        replica: usize,
        needs_trash: bool,
    },
}

/// The replicas of one keyspace, and how each is related to each other one.
pub(crate) struct Family<'a> {
    pub replicas: Vec<Seen<'a>>,
    relations: Vec<Vec<Relation>>,
}

impl<'a> Family<'a> {
    pub fn new(replicas: Vec<Seen<'a>>) -> Self {
        let row = |own: &Seen| replicas.iter().map(|other| relation(own.standing, other.standing)).collect();
        Self { relations: replicas.iter().map(row).collect(), replicas }
    }

    /// What `other` is to `own`.
    pub fn relation(&self, own: usize, other: usize) -> Relation {
        self.relations[own][other]
    }

    /// Makes two replicas rivals for a reason that their standings do not show, unless an operator has chosen already.
    pub fn make_rivals(&mut self, a: usize, b: usize) {
        let [of_a, of_b] = [a, b].map(|replica| self.replicas[replica].standing);
        if !has_discarded(of_a, of_b) && !has_discarded(of_b, of_a) {
            self.relations[a][b] = Relation::Rival;
            self.relations[b][a] = Relation::Rival;
        }
    }

    /// The replicas on the timeline of `own`. One that is too far behind to differ from `other` is on neither side.
    pub fn side(&self, own: usize, other: usize) -> impl Iterator<Item = usize> {
        let is_with = move |side, replica| self.relation(side, replica) == Relation::Same;
        (0..self.replicas.len()).filter(move |replica| is_with(own, *replica) && !is_with(other, *replica))
    }

    fn activity(&self, own: usize, other: usize) -> Activity {
        self.side(own, other).map(|replica| self.replicas[replica].activity).max().unwrap_or(Activity::Yielded)
    }

    /// Whether any replicas of the two sides are rivals.
    pub fn are_sides_rivals(&self, a: usize, b: usize) -> bool {
        self.side(a, b).any(|of_a| self.side(b, a).any(|of_b| self.relation(of_a, of_b) == Relation::Rival))
    }

    fn may_follow(&self, own: usize, other: usize) -> bool {
        let seen = self.replicas[other];
        let is_later = matches!(self.relation(own, other), Relation::Successor | Relation::Winner);
        let prevails = || !self.are_sides_rivals(own, other) || self.activity(other, own) > self.activity(own, other);
        is_later && !seen.is_held && !history::is_forking(seen.standing) && prevails()
    }

    fn competes(&self, own: usize, other: usize) -> bool {
        match self.relation(own, other) {
            Relation::Same | Relation::Unrelated => false,
            Relation::Superseded => self.are_sides_rivals(own, other),
            Relation::Successor | Relation::Winner | Relation::Rival => true,
        }
    }

    /// What the replica at position `own` does.
    pub fn course(&self, own: usize) -> Course {
        let all = || 0..self.replicas.len();
        let later = all().filter(|other| self.may_follow(own, *other));
        if let Some(replica) = later.max_by_key(|other| self.replicas[*other].activity) {
            return Course::Follow { replica, needs_trash: self.relation(own, replica) == Relation::Winner };
        }
        // Its state has entries that were never committed, and no group that could accept them.
        if history::is_forking(self.replicas[own].standing) {
            return Course::StayOut(Activity::Yielded);
        }
        let mut course = Course::Serve;
        for other in all().filter(|other| self.competes(own, *other)) {
            let ours = self.activity(own, other);
            let theirs = self.activity(other, own);
            if ours < theirs {
                return Course::StayOut(Activity::Yielded);
            } else if ours == theirs {
                course = Course::StayOut(ours);
            } else if course == Course::Serve {
                course = Course::Prevail;
            }
        }
        course
    }
}
