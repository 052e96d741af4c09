//! Decides whether a replica serves, given the other replicas of its keyspace that it can reach or remembers.
//!
//! INVARIANT(one-side): of rivals that can reach each other, at most one serves. That is the one with the stronger
//! [`Claim`], so a side that clients do not use stops no other. The choice moves no data, and ends no rivalry.

use super::history;
use super::relation::{Relation, has_client_writes, has_discarded, relation};
use quorate_proto::fleet_v1::{Activity, Standing};
use std::collections::BTreeMap;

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

/// How much clients use one side of a rivalry. The fields are compared in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Usage {
    activity: Activity,
    /// Whether a client has written to it since the sides parted.
    has_client_writes: bool,
}

impl Usage {
    pub fn new(activity: Activity, has_client_writes: bool) -> Self {
        // Otherwise the writes that it has acknowledged are from before the sides parted.
        let limit = if has_client_writes { Activity::Writing } else { Activity::Serving };
        Self { activity: activity.min(limit), has_client_writes }
    }
}

/// One side's claim to serve. The fields are compared in order, and equal sides both stay out.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    /// The most used of this keyspace and its [tenants](Family::add_tenant).
    busiest: Usage,
    usage: Usage,
    /// Sides without client writes differ only in expired leases, so either may serve. The later timeline does.
    lateness: Option<(usize, u64, u64)>,
}

/// The replicas of one keyspace, and how each is related to each other one.
pub(crate) struct Family<'a> {
    pub replicas: Vec<Seen<'a>>,
    relations: Vec<Vec<Relation>>,
    /// By the positions of a replica and of its rival.
    tenants: BTreeMap<(usize, usize), Usage>,
}

impl<'a> Family<'a> {
    pub fn new(replicas: Vec<Seen<'a>>) -> Self {
        let row = |own: &Seen| replicas.iter().map(|other| relation(own.standing, other.standing)).collect();
        Self { relations: replicas.iter().map(row).collect(), replicas, tenants: BTreeMap::new() }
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

    /// Counts a named keyspace on the member of `own` towards its claim against `other`. A member that stops the
    /// default keyspace is no longer ready, which stops the clients of its named keyspaces too.
    pub fn add_tenant(&mut self, own: usize, other: usize, usage: Usage) {
        let busiest = self.tenants.entry((own, other)).or_default();
        *busiest = usage.max(*busiest);
    }

    /// The replicas on the timeline of `own`. One that is too far behind to differ from `other` is on neither side.
    pub fn side(&self, own: usize, other: usize) -> impl Iterator<Item = usize> {
        let is_with = move |side, replica| self.relation(side, replica) == Relation::Same;
        (0..self.replicas.len()).filter(move |replica| is_with(own, *replica) && !is_with(other, *replica))
    }

    fn usage(&self, own: usize, other: usize) -> Usage {
        let side = || self.side(own, other).map(|replica| self.replicas[replica]);
        let able_to_serve = side().filter(|seen| !history::is_forking(seen.standing));
        let activity = able_to_serve.map(|seen| seen.activity).max().unwrap_or(Activity::Yielded);
        let rival = self.replicas[other].standing;
        // Without a leader, a side cannot tell which of its unapplied entries were acknowledged.
        let is_unknown = side().all(|seen| seen.standing.is_catalog_only)
            || (activity < Activity::Serving
                && self.are_sides_rivals(own, other)
                && side().any(|seen| seen.standing.unapplied_write.is_some()));
        let is_written = |seen: Seen| !seen.standing.is_catalog_only && has_client_writes(seen.standing, rival);
        Usage::new(activity, is_unknown || side().any(is_written))
    }

    /// The claim of the side of `own` against that of `other`.
    fn claim(&self, own: usize, other: usize) -> Claim {
        let usage = self.usage(own, other);
        if usage.activity == Activity::Yielded {
            return Claim::default();
        }
        // A side without a leader may have just come back, whatever its tenants remember.
        let serving = self.side(own, other).filter(|_| usage.activity >= Activity::Serving);
        let tenants = serving.filter_map(|replica| self.tenants.get(&(replica, other)).copied());
        let forks = &history::of(self.replicas[own].standing).forks;
        let lateness = forks.last().map(|fork| (forks.len(), fork.time_millis, fork.id));
        Claim {
            busiest: tenants.fold(usage, Usage::max),
            usage,
            lateness: lateness.filter(|_| !usage.has_client_writes),
        }
    }

    /// Whether any replicas of the two sides are rivals.
    pub fn are_sides_rivals(&self, a: usize, b: usize) -> bool {
        self.side(a, b).any(|of_a| self.side(b, a).any(|of_b| self.relation(of_a, of_b) == Relation::Rival))
    }

    fn may_follow(&self, own: usize, other: usize) -> bool {
        let seen = self.replicas[other];
        let is_later = matches!(self.relation(own, other), Relation::Successor | Relation::Winner);
        let prevails = || !self.are_sides_rivals(own, other) || self.claim(other, own) > self.claim(own, other);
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
            let ours = self.claim(own, other);
            let theirs = self.claim(other, own);
            if ours < theirs {
                return Course::StayOut(Activity::Yielded);
            } else if ours == theirs {
                course = Course::StayOut(ours.usage.activity);
            } else if course == Course::Serve {
                course = Course::Prevail;
            }
        }
        course
    }
}
