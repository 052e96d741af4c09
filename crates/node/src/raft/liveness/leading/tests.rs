use super::*;
use PulseAnswer::{Absent, Following, NeedsHeartbeat, UpToDate};
use openraft::Instant as _;
use std::time::Duration;

const TERM: u64 = 7;

/// Member 0 leads, and its Raft has nothing to do.
struct Script {
    leading: Leading,
    raft: RaftSample,
}

impl Script {
    fn new(followers: usize) -> Self {
        let members = || (0..=followers as u64).map(MemberId::new);
        let mut leading = Leading::new(Term::new(TERM));
        leading.set_members(&[members().collect()], members().skip(1).map(|member| (member, 0)));
        let acknowledged = Some(TokioInstant::now());
        Self { leading, raft: RaftSample { index: 3, is_committed: true, acknowledged, is_leaving: false } }
    }

    /// Sends pulses that get these answers, and returns the term in the last.
    fn run(&mut self, ticks: u32, answers: [PulseAnswer; 2]) -> u64 {
        let mut sent = Vec::new();
        for _ in 0..ticks {
            sent.clear();
            if !self.leading.is_quiescent {
                self.leading.observe(self.raft);
            }
            self.leading.tick(|member, group| sent.push((member, group)));
            for ((member, group), answer) in sent.iter().zip(answers) {
                self.leading.record_answer(*member, group, answer, Instant::now());
            }
        }
        sent[0].1.term
    }
}

#[test]
fn a_leader_vouches_for_its_group_while_a_quorum_answers() {
    let mut script = Script::new(2);
    assert_eq!(script.run(20, [Following, Absent]), TERM);
    assert_eq!(script.leading.acknowledged_by_quorum(), None, "an answer does not show that the group can commit");
    assert_eq!(script.run(UNANSWERED_MAX, [Absent; 2]), TERM);
    assert_eq!(script.run(1, [Absent; 2]), 0);
    assert!(script.leading.is_muted);
    script.run(1, [Absent, NeedsHeartbeat]);
    assert!(!script.leading.is_muted && script.leading.needs_heartbeat(|_| false));
}

#[test]
fn a_leader_whose_raft_is_blocked_withdraws_although_its_followers_are_up_to_date() {
    let mut script = Script::new(2);
    script.run(IDLE_TICKS_MIN, [UpToDate; 2]);
    assert!(script.leading.is_quiescent);
    let written = TokioInstant::now() + Duration::from_secs(1);
    script.leading.record_write(written);
    assert_eq!(script.run(STUCK_TICKS_MAX, [UpToDate; 2]), TERM);
    assert!(script.leading.needs_heartbeat(|_| false));
    assert_eq!(script.run(IDLE_TICKS_MIN, [UpToDate; 2]), 0);
    assert!(!script.leading.is_quiescent);
    script.raft.acknowledged = Some(written);
    assert_eq!(script.run(1, [UpToDate; 2]), TERM);
}

#[test]
fn a_busy_leader_with_late_acknowledgements_stays_and_sends_no_heartbeats() {
    let mut script = Script::new(2);
    script.raft.is_committed = false;
    let start = TokioInstant::now();
    for seconds in 1..20 {
        script.leading.record_write(start + Duration::from_secs(seconds + 3));
        script.raft.acknowledged = Some(start + Duration::from_secs(seconds));
        assert_eq!(script.run(2, [Following; 2]), TERM);
        assert!(!script.leading.needs_heartbeat(|_| false));
    }
}

#[test]
fn an_absent_follower_costs_nothing_until_it_returns() {
    let mut script = Script::new(2);
    let [up, down] = [1, 2].map(MemberId::new);
    script.run(IDLE_TICKS_MIN, [UpToDate, Absent]);
    let leading = &mut script.leading;
    assert_eq!([up, down].map(|member| leading.try_suspend_replication(member)), [false, true]);
    assert!(leading.is_quiescent && !leading.needs_heartbeat(|_| true) && leading.take_returned().is_empty());
    script.run(1, [UpToDate; 2]);
    assert!(!script.leading.is_quiescent);
    assert_eq!(script.leading.take_returned(), [down]);
}

#[test]
fn the_quorum_is_as_recent_as_its_slowest_member() {
    let now = Instant::now() + Duration::from_secs(10);
    let ago = |seconds| now - Duration::from_secs(seconds);
    for (ages, expected) in
        [(&[][..], None), (&[7], Some(7)), (&[7, 2], Some(2)), (&[7, 2, 4], Some(4)), (&[7, 2, 9, 4], Some(4))]
    {
        let mut leading = Script::new(ages.len()).leading;
        for (follower, age) in leading.followers.values_mut().zip(ages) {
            follower.acknowledged = Some(ago(*age));
        }
        assert_eq!(leading.acknowledged_by_quorum(), expected.map(ago), "{ages:?}");
    }
}
