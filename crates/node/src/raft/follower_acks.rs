//! Tracks when each follower last acknowledged this leader, before a leadership transfer and for reads beside members
//! that have no [term check](super::read_quorum).
//!
//! openraft tracks this too, but has to guess which request a response belongs to. The peer protocol has request IDs.

use quorate_core::{MemberId, Term};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;
use tokio::time::Instant;

/// The term and send time of the latest request that each follower acknowledged.
#[derive(Debug, Default)]
pub(super) struct FollowerAcks(watch::Sender<BTreeMap<MemberId, (Term, Instant)>>);

impl FollowerAcks {
    /// Records that `member` acknowledged a request that this member sent as the leader of `term`.
    pub fn record(&self, member: MemberId, term: Term, sent: Instant) {
        self.0.send_modify(|acks| {
            let last = acks.entry(member).or_insert((term, sent));
            *last = (*last).max((term, sent));
        });
    }

    /// Waits until `leader` and the followers that acknowledged a request sent in `term` at or after `since` form a
    /// majority of every voter set in `configs`.
    pub async fn majority(&self, leader: MemberId, term: Term, since: Instant, configs: &[BTreeSet<MemberId>]) {
        let mut acks = self.0.subscribe();
        let has_majority = |acks: &BTreeMap<MemberId, (Term, Instant)>| {
            is_majority(configs, |id| {
                id == leader || acks.get(&id).is_some_and(|last| last.0 == term && last.1 >= since)
            })
        };
        // Cannot fail, because `self` owns the sender.
        let _ = acks.wait_for(has_majority).await;
    }
}

/// Whether `counts` holds for a majority of every voter set. A joint configuration has two.
pub(super) fn is_majority(configs: &[BTreeSet<MemberId>], counts: impl Fn(MemberId) -> bool) -> bool {
    configs.iter().all(|voters| voters.iter().filter(|id| counts(**id)).count() * 2 > voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::time::Duration;

    #[test]
    fn ack_counts_only_for_the_term_and_send_time_of_its_request() {
        let followers = FollowerAcks::default();
        let arrived = Instant::now();
        let before = arrived - Duration::from_millis(1);
        let configs = [[1, 2, 3].map(MemberId::new).into(), [1, 4].map(MemberId::new).into()];
        for (member, term, sent, expected) in [
            (2, 7, arrived, false),
            (4, 6, arrived, false),
            (4, 7, before, false),
            (4, 7, arrived, true),
            // Re-elected, possibly after another leader's term.
            (4, 8, arrived, false),
        ] {
            followers.record(MemberId::new(member), Term::new(term), sent);
            let majority = followers.majority(MemberId::new(1), Term::new(7), arrived, &configs).now_or_never();
            assert_eq!(majority.is_some(), expected, "{member} in {term}");
        }
    }
}
