use super::*;
use crate::raft::types::{MemberNode, StoredMembership};
use openraft::ServerState;
use std::collections::BTreeMap;

const LEADER: MemberId = MemberId::new(1);

fn entry(term: u64, index: u64) -> LogId {
    LogId { term: Term::new(term), index }
}

fn membership(voters: &[&[u64]]) -> Membership {
    let nodes: BTreeMap<_, _> = (1..=5).map(|id| (MemberId::new(id), MemberNode::default())).collect();
    Membership::new(voters.iter().map(|ids| ids.iter().copied().map(MemberId::new).collect()).collect(), nodes).unwrap()
}

#[test]
fn a_follower_commits_what_it_and_the_leader_have_stored_in_one_term() {
    for (announced, acknowledged, in_term, expected) in [
        (entry(7, 9), entry(7, 5), 7, Some(entry(7, 5))),
        (entry(7, 5), entry(7, 9), 7, Some(entry(7, 5))),
        (entry(7, 5), entry(7, 5), 8, None),
        (entry(7, 5), entry(8, 9), 8, None),
        (entry(8, 9), entry(7, 5), 7, None),
    ] {
        let follower = EarlyCommit::default();
        follower.record_received(announced, LEADER);
        assert_eq!(follower.take_committable(), None);
        follower.record_acknowledged(Term::new(in_term), acknowledged);
        assert_eq!(follower.take_committable(), expected.map(|entry| (entry, LEADER)));
        assert_eq!(follower.take_committable(), None);
    }
}

#[test]
fn only_a_voter_that_completes_every_majority_is_a_partner() {
    let partners = |voters| quorum_partners(&membership(voters), LEADER).map(|(id, _)| id.get()).collect::<Vec<_>>();
    assert_eq!(partners(&[&[1, 2, 3]]), [2, 3]);
    assert_eq!(partners(&[&[1, 2, 3], &[1, 3, 4]]), [3]);
    assert!(partners(&[&[1, 2, 3, 4]]).is_empty());
    assert!(partners(&[&[2, 3, 4]]).is_empty(), "a leader that is being removed");
}

#[test]
fn a_leader_announces_only_its_own_entries_under_a_committed_membership() {
    let three_voters_at = |id| Arc::new(StoredMembership::new(Some(id), membership(&[&[1, 2, 3]])));
    let mut leader = RaftMetrics::<Types>::new_initial(LEADER);
    leader.state = ServerState::Leader;
    leader.vote = Vote::new_committed(7, LEADER);
    leader.membership_config = three_voters_at(codec::log_id(1, 1));
    leader.local_committed = Some(codec::log_id(7, 5));
    leader.last_log_index = Some(9);
    assert_eq!(announceable(&leader, entry(7, 8)), Some(entry(7, 8)));
    assert_eq!(announceable(&leader, entry(7, 10)), Some(entry(7, 9)));
    assert_eq!(announceable(&leader, entry(6, 8)), None, "that entry has been truncated");

    let follower = RaftMetrics { state: ServerState::Follower, ..leader.clone() };
    let just_elected = RaftMetrics { local_committed: Some(codec::log_id(6, 4)), ..leader.clone() };
    let changing_members = RaftMetrics { membership_config: three_voters_at(codec::log_id(7, 6)), ..leader };
    for metrics in [follower, just_elected, changing_members] {
        assert_eq!(announceable(&metrics, entry(7, 8)), None, "{metrics}");
    }
}
