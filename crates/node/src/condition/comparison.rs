//! Compares this member's disk and links with those of a majority that does not include it. Pure.

use quorate_core::MemberId;
use quorate_proto::peer::{LinkCondition, LinkState, MemberCondition};
use std::collections::{BTreeMap, BTreeSet};

/// A disk that is faster than this is never slow. Nor is a link that has slowed down by less.
pub(super) const FLOOR_MICROS: u64 = 50_000;

/// How many times slower than the others a member has to be.
const SLOW_FACTOR: u64 = 3;

/// The same for links that are already known to be slow.
const STILL_SLOW_FACTOR: u64 = 2;

/// About how many tasks a probe and its response pass through. Each waits for a processor.
const TASKS_PER_PROBE: u64 = 8;

pub(super) struct Comparison<'a> {
    pub me: MemberId,
    pub voters: &'a BTreeSet<MemberId>,
    /// Of this member, and of the peers that have answered lately.
    pub reports: &'a BTreeMap<MemberId, MemberCondition>,
}

impl Comparison<'_> {
    /// Whether a write that took this member `own_micros` was much faster on a majority. Only a voter that has written
    /// at about the same time, give or take `slack_micros`, can tell. The idle ones abstain, because in a large cluster
    /// they are often the majority.
    pub fn has_slow_disk(&self, own_micros: u64, slack_micros: u64) -> bool {
        let reports = self.other_voters().filter_map(|voter| self.reports.get(&voter));
        let (idle, writing): (Vec<_>, Vec<_>) =
            reports.partition(|report| report.sync_age_micros > own_micros.saturating_add(slack_micros));
        let faster = writing.iter().filter(|report| report.sync_micros.saturating_mul(SLOW_FACTOR) < own_micros);
        own_micros > FLOOR_MICROS && faster.count() > (self.voters.len() - idle.len()) / 2
    }

    /// Whether this member lacks working links to a majority, while a voter that it hears from has them without it.
    pub fn is_disconnected(&self) -> bool {
        let is_heard = |voter: &MemberId| self.link(self.me, *voter).is_some_and(|it| it.state() != LinkState::Down);
        self.to_majority(self.me, |voter| self.round_trip(self.me, voter)).is_none()
            && self.other_voters().filter(is_heard).any(|voter| self.round_trip_without_me(voter).is_some())
    }

    /// Whether it is disconnected, and lost large packets are part of the reason.
    pub fn drops_large_packets(&self) -> bool {
        let mut own_links = self.other_voters().flat_map(|voter| self.ends(self.me, voter));
        own_links.any(|link| link.state() == LinkState::DropsLargePackets) && self.is_disconnected()
    }

    /// Whether this member reaches a majority only over links that have become slow, and another voter does so much
    /// faster. If `is_distance_chosen`, a link that is evenly slow does not count.
    ///
    /// If it `had_them`, less suffices, so that a busy moment does not end the fault.
    pub fn has_slow_links(&self, is_distance_chosen: bool, had_them: bool) -> bool {
        let own = self.to_majority(self.me, |voter| {
            // A lossy link also fails now and then.
            let Some(round_trip) = self.round_trip(self.me, voter) else { return Some(u64::MAX) };
            let is_slow = self.has_slowed_down(voter, round_trip, is_distance_chosen)
                && (had_them || !self.is_explained_by_scheduling(voter, round_trip));
            Some(if is_slow { round_trip } else { 0 })
        });
        let best = self.other_voters().filter_map(|voter| self.round_trip_without_me(voter)).min();
        let factor = if had_them { STILL_SLOW_FACTOR } else { SLOW_FACTOR };
        own.zip(best).is_some_and(|(own, best)| own > best.saturating_mul(factor))
    }

    fn has_slowed_down(&self, peer: MemberId, round_trip: u64, is_distance_chosen: bool) -> bool {
        let baseline = |link: &LinkCondition| if is_distance_chosen { link.fastest_micros } else { link.usual_micros };
        let baseline = self.ends(self.me, peer).map(baseline).min().unwrap_or(0);
        round_trip > baseline.saturating_mul(2).saturating_add(FLOOR_MICROS)
    }

    fn is_explained_by_scheduling(&self, peer: MemberId, round_trip: u64) -> bool {
        let both = [self.me, peer].into_iter().filter_map(|member| self.reports.get(&member));
        let scheduling = both.map(|report| report.scheduling_micros).max().unwrap_or(0);
        round_trip <= scheduling.saturating_mul(TASKS_PER_PROBE)
    }

    fn round_trip_without_me(&self, from: MemberId) -> Option<u64> {
        self.to_majority(from, |voter| self.round_trip(from, voter).filter(|_| voter != self.me))
    }

    /// The round trip from a member to its nearest majority, if it has one.
    fn to_majority(&self, from: MemberId, round_trip: impl Fn(MemberId) -> Option<u64>) -> Option<u64> {
        let to_voter = |voter: &MemberId| if *voter == from { Some(0) } else { round_trip(*voter) };
        let mut round_trips: Vec<_> = self.voters.iter().filter_map(to_voter).collect();
        round_trips.sort_unstable();
        round_trips.get(self.majority() - 1).copied()
    }

    /// `None` unless the link works. One that neither end reports on works, at an unknown speed, if both ends answer.
    fn round_trip(&self, one: MemberId, other: MemberId) -> Option<u64> {
        if self.ends(one, other).any(|link| link.state() != LinkState::Up) {
            return None;
        }
        let both_answer = self.reports.contains_key(&one) && self.reports.contains_key(&other);
        self.ends(one, other).map(|link| link.slow_micros).max().or(both_answer.then_some(u64::MAX))
    }

    /// What its two ends report of a link.
    fn ends(&self, one: MemberId, other: MemberId) -> impl Iterator<Item = &LinkCondition> {
        self.link(one, other).into_iter().chain(self.link(other, one))
    }

    fn link(&self, from: MemberId, to: MemberId) -> Option<&LinkCondition> {
        self.reports.get(&from)?.links.iter().find(|link| link.member_id == to.get())
    }

    fn other_voters(&self) -> impl Iterator<Item = MemberId> {
        self.voters.iter().copied().filter(|voter| *voter != self.me)
    }

    fn majority(&self) -> usize {
        self.voters.len() / 2 + 1
    }
}
