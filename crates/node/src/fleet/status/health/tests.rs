//! A table of situations, each with its state and the problems as an operator reads them.

use super::*;
use crate::cluster::Member;
use crate::fleet::survey::Surveyed;
use KeyspaceState::{Creating, Degraded, Healthy, Moving, Restoring, Unavailable};
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{GroupMember, MemberReport, ReplicaReport, Restore};
use quorate_proto::quorate_v1::KeyspaceSettings;

const A: u64 = 0xa;
const B: u64 = 0xb;
const C: u64 = 0xc;
const D: u64 = 0xd;

struct Situation {
    record: KeyspaceRecord,
    survey: Survey,
}

impl Situation {
    /// A keyspace that has been written to, with voters on the members `a`, `b` and `c`. The first leads.
    fn healthy() -> Self {
        let mut settings = KeyspaceSettings::default();
        settings.replicas = Some(3);
        let record = KeyspaceRecord { id: 1, is_ready: true, settings: Some(settings), ..KeyspaceRecord::default() };
        let mut situation = Self { record, survey: Survey::default() };
        for member in [A, B, C] {
            situation.add(member).is_voter = true;
        }
        situation.report(A).leadership = Some(Leadership::default());
        situation
    }

    /// Adds a member with a learner.
    fn add(&mut self, member_id: u64) -> &mut ReplicaReport {
        let id = member_id as u32;
        self.record.replicas.push(Replica { id, member_id, ..Replica::default() });
        let member = Member {
            id: MemberId::new(member_id),
            name: String::new(),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            is_learner: false,
        };
        let replicas = vec![ReplicaReport { id, revision: 9, ..ReplicaReport::default() }];
        let report = MemberReport { replicas, ..MemberReport::default() };
        self.survey.members.insert(member_id, Surveyed::new(member, Some(report)));
        self.report(member_id)
    }

    fn member(&mut self, id: u64) -> &mut Surveyed {
        self.survey.members.get_mut(&id).unwrap()
    }

    fn report(&mut self, member: u64) -> &mut ReplicaReport {
        self.member(member).replicas.as_mut().unwrap().values_mut().next().unwrap()
    }
}

type Case = (fn(&mut Situation), KeyspaceState, &'static [&'static str]);

const CASES: &[Case] = &[
    (|_| {}, Healthy, &[]),
    (|s| (s.record.is_ready, s.report(A).leadership) = (false, None), Creating, &[]),
    (|s| (s.record.is_ready, s.record.restore) = (false, Some(Restore::default())), Restoring, &[]),
    (|s| s.member(A).replicas = None, Unavailable, &["no replica leads with a quorum", "member a does not respond"]),
    (|s| s.report(A).stall = "stuck".into(), Unavailable, &["the replica on a has stalled: stuck"]),
    (|s| s.report(B).stall = "stuck".into(), Degraded, &["the replica on b has stalled: stuck"]),
    (
        |s| {
            let follower = GroupMember { member_id: B, is_stalled: true, ..GroupMember::default() };
            s.report(A).leadership.as_mut().unwrap().members.push(follower);
        },
        Degraded,
        &["the replica on b has stalled: it does not acknowledge its leader's entries"],
    ),
    (|s| s.member(B).replicas = None, Degraded, &["member b does not respond"]),
    (
        |s| s.member(A).is_relayed = true,
        Degraded,
        &["member a responds only through other members; repair the network"],
    ),
    (|s| drop(s.survey.members.remove(&B)), Degraded, &["member b has left the cluster"]),
    (
        |s| {
            s.member(B).replicas = None;
            s.member(B).member.peer_urls = vec!["url".into()];
            s.member(C).member.peer_urls = vec!["url".into()];
        },
        Degraded,
        &["member b has rejoined without its replica"],
    ),
    (|s| s.report(B).failure = "corrupt".into(), Degraded, &["the replica on b has failed: corrupt"]),
    (|s| s.report(B).is_receiving_snapshot = true, Degraded, &["the replica on b is catching up from a snapshot"]),
    (|s| s.report(B).has_backlog = true, Degraded, &["the replica on b is still applying its log"]),
    (|s| (s.report(B).has_backlog, s.report(B).is_serving) = (true, true), Healthy, &[]),
    (|s| s.report(B).is_voter = false, Degraded, &["only 2 of 3 replicas can vote yet; stop no member until all can"]),
    // A founder is still starting, and nothing has been written.
    (|s| (s.report(B).is_voter, s.report(A).revision) = (false, 1), Moving, &[]),
    // A learner of the default keyspace is a standby.
    (|s| (s.report(B).is_voter, s.record.id) = (false, 0), Healthy, &[]),
    (|s| s.add(D).is_receiving_snapshot = true, Moving, &[]),
    (|s| s.record.replicas[1].set_state(ReplicaState::Leaving), Moving, &[]),
    (
        |s| {
            s.report(B).alarms = vec!["NOSPACE".into()];
            s.report(B).split_brain = "split brain: two sides".into();
            s.member(C).replicas = None;
        },
        Degraded,
        &["split brain: two sides", "member c does not respond", "alarm NOSPACE on b"],
    ),
];

#[test]
fn each_situation_has_its_state_and_problems() {
    for (row, (change, state, problems)) in CASES.iter().enumerate() {
        let mut situation = Situation::healthy();
        change(&mut situation);
        let health = assess(&situation.record, &situation.survey, Vec::new());
        assert_eq!(health.state, *state, "row {row}");
        assert_eq!(health.problems.iter().map(Problem::to_string).collect::<Vec<_>>(), *problems, "row {row}");
    }
}

#[test]
fn a_silent_leader_is_sought_only_through_a_replica_that_hears_from_it() {
    let routes = |change: fn(&mut Situation)| {
        let mut situation = Situation::healthy();
        change(&mut situation);
        situation.survey.routes_to_leader(&situation.record)
    };
    assert_eq!(routes(|s| (s.member(A).replicas, s.report(C).has_leader) = (None, true)), [(A, C)]);
    assert_eq!(routes(|s| s.member(A).replicas = None), [], "the leader is lost");
    assert_eq!(routes(|s| (s.member(B).replicas, s.report(C).has_leader) = (None, true)), [], "the leader responds");
}
