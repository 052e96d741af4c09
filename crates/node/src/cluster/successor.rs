//! Describes a leader's voters to [`choose_successor`].

use super::catch_up::has_log;
use super::membership;
use crate::common::config::Config;
use crate::condition::{Suitability, choose_successor};
use crate::keyspace::Group;
use quorate_core::MemberId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The voter that should take over from this leader, if one is at least as suitable as `least`.
///
/// The voters come from the log, because a leader with a backlog has not applied the current membership.
pub(crate) fn find_successor(group: &Group, config: &Config, least: Suitability) -> Option<MemberId> {
    let is_active = membership::active(group, config);
    let has_log = has_log(group, config);
    let suitability = |voter| {
        let by_log = match (is_active(voter), has_log(voter)) {
            (false, _) => Suitability::Unreachable,
            (true, false) => Suitability::Behind,
            (true, true) => Suitability::Fit,
        };
        by_log.min(group.suitability_of(voter))
    };
    let voters = in_order_of_preference(group.raft.voters_in_log(), group.state.member, &group.raft.matching());
    choose_successor(voters.into_iter().map(|voter| (voter, suitability(voter))), least)
}

/// The other voters, the longest log first. Ties go to the next ID after `me`, wrapping around, so that the leadership
/// visits every voter if each successor passes it on.
fn in_order_of_preference(
    voters: BTreeSet<MemberId>,
    me: MemberId,
    matching: &BTreeMap<MemberId, u64>,
) -> Vec<MemberId> {
    let mut others: Vec<_> = voters.into_iter().filter(|voter| *voter != me).collect();
    others.sort_by_key(|voter| (Reverse(matching.get(voter).copied()), voter.get().wrapping_sub(me.get())));
    others
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leadership_rotates_through_equally_up_to_date_voters() {
        let first = |me: u64, matching: [u64; 3]| {
            let matching: BTreeMap<_, _> = (1..).map(MemberId::new).zip(matching).collect();
            in_order_of_preference(matching.keys().copied().collect(), MemberId::new(me), &matching)[0].get()
        };
        assert_eq!([1, 2, 3].map(|me| first(me, [7; 3])), [2, 3, 1]);
        assert_eq!(first(1, [7, 6, 7]), 3, "it has more of the log");
    }
}
