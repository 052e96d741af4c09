//! The decisions, as tables of cases.

use super::comparison::Comparison;
use super::serving::{Client, Demand, Need, Others, Route, who_serves};
use super::*;
use crate::common::ids::KeyspaceId;
use quorate_core::MemberId;
use quorate_proto::peer::{LinkCondition, LinkState, MemberCondition};
use std::collections::BTreeMap;
use std::time::Duration;

const MS: u64 = 1000;

#[test]
fn serving_leading_and_succeeding_follow_from_one_condition() {
    use Leadership::{GoSilent, Keep};
    use Route::{Elsewhere, Here};
    use Suitability::{Demoted, Fit};
    let hand_over = |checks, to| Leadership::HandOver { checks, to };
    let fit = Condition::default();
    let unfit = |fault| Condition { fault: Some(fault), ..fit };
    let slow = unfit(Fault::SlowDisk);
    let stuck = Condition { is_stuck: true, has_symptom: true, ..fit };
    // The condition; who serves a new call and an open watch; what a leader does; whether it is a good successor; and
    // whether it yields elections.
    for (condition, routes, leadership, succeeds, yields) in [
        (fit, [Here, Here], Keep, true, false),
        (Condition { contact: Contact::Leaderless, ..fit }, [Here, Here], Keep, true, false),
        (Condition { contact: Contact::CutOff, ..fit }, [Elsewhere, Elsewhere], Keep, true, false),
        (Condition { has_symptom: true, ..fit }, [Here, Here], Keep, false, false),
        (Condition { has_backlog: true, ..fit }, [Here, Here], hand_over(2, Demoted), false, false),
        (stuck, [Here, Here], Keep, false, true),
        (Condition { is_election_overdue: true, ..stuck }, [Here, Here], Keep, false, false),
        (unfit(Fault::DiskFull), [Elsewhere; 2], hand_over(1, Demoted), false, true),
        (Condition { is_idle: true, ..unfit(Fault::DiskFull) }, [Elsewhere; 2], hand_over(1, Demoted), false, true),
        (unfit(Fault::NotApplying), [Elsewhere; 2], hand_over(1, Demoted), false, true),
        (slow, [Elsewhere, Here], hand_over(5, Demoted), false, true),
        (Condition { is_stuck: true, ..slow }, [Elsewhere, Here], hand_over(5, Demoted), false, true),
        (Condition { is_idle: true, ..slow }, [Elsewhere, Here], Keep, false, true),
        (Condition { is_recovering: true, ..slow }, [Elsewhere, Here], Keep, false, true),
        (unfit(Fault::SlowLinks), [Elsewhere, Here], hand_over(1, Fit), false, true),
        (Condition { is_idle: true, ..unfit(Fault::Disconnected) }, [Elsewhere; 2], hand_over(4, Demoted), false, true),
        (unfit(Fault::DropsLargePackets), [Elsewhere; 2], GoSilent, false, true),
        (
            Condition { is_election_overdue: true, ..unfit(Fault::DropsLargePackets) },
            [Elsewhere; 2],
            GoSilent,
            false,
            false,
        ),
    ] {
        let route = |(need, is_accepted)| {
            let demand = Demand { need, client: Client::Other, requires_leader: false, is_accepted };
            who_serves(condition.replica_state(), condition.contact, demand, Others::Untried)
        };
        assert_eq!([(Need::Quorum, false), (Need::Stream, true)].map(route), routes, "{condition:?}");
        assert_eq!(condition.leadership(), leadership, "{condition:?}");
        assert_eq!((!condition.is_unsuitable(), condition.yields_elections()), (succeeds, yields), "{condition:?}");
        assert_eq!(condition.refuses_leadership(), yields && condition.is_stuck, "{condition:?}");
        assert!(condition.is_in_trouble() || routes == [Here; 2], "nothing would wake the calls of {condition:?}");
    }
}

#[test]
fn a_call_is_sent_on_a_broken_link_only_as_a_last_resort() {
    use Suitability::{Demoted, Fit, Unfit, Unreachable};
    let replicas = || [Unreachable, Unfit, Demoted, Fit].into_iter().enumerate();
    assert_eq!(rank_targets(replicas(), false), [2, 3, 1]);
    assert_eq!(rank_targets(replicas(), true), [2, 3, 1, 0]);
}

#[test]
fn the_successor_is_the_first_of_the_most_suitable_voters() {
    use Suitability::{Behind, Demoted, Fit, Unfit, Unreachable};
    for (voters, least, expected) in [
        ([Fit, Fit], Fit, Some(0)),
        ([Demoted, Fit], Demoted, Some(1)),
        ([Unfit, Behind], Unreachable, Some(1)),
        ([Unreachable, Unfit], Unreachable, Some(1)),
        ([Unfit, Behind], Demoted, None),
        ([Demoted, Demoted], Fit, None),
    ] {
        assert_eq!(choose_successor(voters.into_iter().enumerate(), least), expected, "{voters:?}");
    }
}

/// The reports of voters on a local network, as member 1 has them.
struct Reports {
    size: u64,
    reports: BTreeMap<MemberId, MemberCondition>,
}

impl Reports {
    fn healthy(size: u64) -> Self {
        let link = |member_id| LinkCondition {
            member_id,
            state: LinkState::Up.into(),
            slow_micros: MS,
            fastest_micros: MS,
            usual_micros: MS,
        };
        let report = |member| MemberCondition {
            sync_micros: 2 * MS,
            links: (1..=size).filter(|other| *other != member).map(link).collect(),
            ..MemberCondition::default()
        };
        Self { size, reports: (1..=size).map(|member| (MemberId::new(member), report(member))).collect() }
    }

    fn member(mut self, member: u64, change: impl FnOnce(&mut MemberCondition)) -> Self {
        change(self.reports.get_mut(&MemberId::new(member)).unwrap());
        self
    }

    fn links(self, from: u64, to: &[u64], change: impl Fn(&mut LinkCondition)) -> Self {
        self.member(from, |report| report.links.iter_mut().filter(|it| to.contains(&it.member_id)).for_each(change))
    }

    fn broken(self, from: u64, to: &[u64], state: LinkState) -> Self {
        self.links(from, to, |link| link.set_state(state))
    }

    fn lossy(self, from: u64, to: &[u64]) -> Self {
        self.links(from, to, |link| link.slow_micros = 200 * MS)
    }

    fn distant(self, from: u64, to: &[u64]) -> Self {
        self.lossy(from, to).links(from, to, |link| link.fastest_micros = 200 * MS)
    }

    fn down(mut self, member: u64) -> Self {
        self.reports.remove(&MemberId::new(member));
        let others = (1..=self.size).filter(|other| *other != member);
        others.fold(self, |reports, other| reports.broken(other, &[member], LinkState::Down))
    }

    fn compare<T>(&self, question: impl FnOnce(Comparison) -> T) -> T {
        let voters = (1..=self.size).map(MemberId::new).collect();
        question(Comparison { me: MemberId::new(1), voters: &voters, reports: &self.reports })
    }
}

#[test]
fn a_disk_is_slow_only_beside_a_much_faster_majority() {
    let three = || Reports::healthy(3);
    let slow = |report: &mut MemberCondition| report.sync_micros = 200 * MS;
    let idle = |report: &mut MemberCondition| report.sync_age_micros = 5000 * MS;
    let two_of_five_idle = || Reports::healthy(5).member(4, idle).member(5, idle);
    for (case, reports, own_ms, expected) in [
        ("slow", three(), 300, true),
        ("below the floor", three(), 40, false),
        ("another is nearly as slow", three().member(2, slow), 300, false),
        ("two of five are slow", Reports::healthy(5).member(2, slow), 300, true),
        ("it also delays its tasks", three().member(1, |it| it.scheduling_micros = 100 * MS), 300, true),
        ("another is down", three().down(3), 300, false),
        ("another is idle", three().member(2, idle), 300, false),
        ("both others are idle", three().member(2, idle).member(3, idle), 300, false),
        ("two of five are idle", two_of_five_idle(), 300, true),
        ("two are idle, and one is down", two_of_five_idle().down(3), 300, false),
        ("two are idle, and one is slow", two_of_five_idle().member(3, slow), 300, false),
        ("one of five is slow, and one is down", Reports::healthy(5).member(4, slow).down(5), 300, false),
        ("idle since the write that hangs", three().member(2, idle), 5000, true),
        ("two voters", Reports::healthy(2), 300, false),
        ("one voter", Reports::healthy(1), 300, false),
    ] {
        assert_eq!(reports.compare(|it| it.has_slow_disk(own_ms * MS, 1000 * MS)), expected, "{case}");
    }
}

#[test]
fn a_member_is_disconnected_only_if_the_others_are_not() {
    use LinkState::{Down, DropsLargePackets as Drops, OneWay};
    let three = || Reports::healthy(3);
    let unreported = |report: &mut MemberCondition| report.links.clear();
    // Whether it is disconnected, and whether large packets are the reason.
    for (case, reports, expected) in [
        ("healthy", three(), (false, false)),
        ("one link is cut", three().broken(1, &[2], Down), (false, false)),
        ("another is down", three().down(3), (false, false)),
        ("it hears from nobody", three().broken(1, &[2, 3], Down), (false, false)),
        ("its port is blocked", three().broken(1, &[2, 3], OneWay), (true, false)),
        ("another's port is blocked", three().broken(1, &[2], Down).broken(3, &[2], Down), (false, false)),
        ("outgoing packets", three().broken(1, &[2, 3], Drops), (true, true)),
        ("incoming packets", three().broken(2, &[1], Drops).broken(3, &[1], Drops), (true, true)),
        ("beside 0.4.0", three().broken(1, &[2, 3], Drops).member(2, unreported).member(3, unreported), (true, true)),
        ("all links", three().broken(1, &[2, 3], Drops).broken(2, &[3], Drops), (false, false)),
        ("it is needed", three().broken(1, &[2], Drops).down(3), (false, false)),
        ("two links of five", Reports::healthy(5).broken(1, &[2, 3], Drops), (false, false)),
        ("three links of five", Reports::healthy(5).broken(1, &[2, 3, 4], Drops), (true, true)),
    ] {
        assert_eq!(reports.compare(|it| (it.is_disconnected(), it.drops_large_packets())), expected, "{case}");
    }
}

#[test]
fn links_are_slow_only_if_they_have_become_so_and_the_others_have_not() {
    let three = || Reports::healthy(3);
    let always_distant = |link: &mut LinkCondition| {
        link.slow_micros = 200 * MS;
        link.fastest_micros = 190 * MS;
        link.usual_micros = 190 * MS;
    };
    let far_away = three().links(1, &[2, 3], always_distant).links(2, &[1], always_distant);
    let unreported = |report: &mut MemberCondition| report.links.clear();
    // Whether they are slow outside a leader zone, and inside one.
    for (case, reports, expected) in [
        ("healthy", three(), [false, false]),
        ("lossy", three().lossy(1, &[2, 3]), [true, true]),
        ("newly distant", three().distant(1, &[2, 3]).distant(2, &[1]).distant(3, &[1]), [true, false]),
        ("always distant", far_away.links(3, &[1], always_distant), [false, false]),
        ("one link", three().lossy(1, &[2]), [false, false]),
        ("all links", three().lossy(1, &[2, 3]).lossy(2, &[3]), [false, false]),
        ("starved", three().lossy(1, &[2, 3]).member(1, |it| it.scheduling_micros = 40 * MS), [false, false]),
        ("another is down", three().lossy(1, &[2]).down(3), [false, false]),
        ("beside 0.4.0", three().lossy(1, &[2, 3]).member(2, unreported).member(3, unreported), [false, false]),
    ] {
        assert_eq!(
            [false, true].map(|is_chosen| reports.compare(|it| it.has_slow_links(is_chosen, false))),
            expected,
            "{case}"
        );
    }
}

#[test]
fn a_busy_moment_does_not_end_a_fault_of_the_links() {
    let starved = |reports: Reports| reports.member(1, |it| it.scheduling_micros = 40 * MS);
    let lossy = || starved(Reports::healthy(3).lossy(1, &[2, 3]));
    for (case, reports, expected) in [
        ("still lossy", lossy(), true),
        ("all are now", lossy().lossy(2, &[3]), false),
        ("repaired", starved(Reports::healthy(3)), false),
    ] {
        assert_eq!(reports.compare(|it| it.has_slow_links(false, true)), expected, "{case}");
    }
}

fn answered(condition: Option<MemberCondition>) -> ProbeOutcome {
    ProbeOutcome::Answered { round_trip: Duration::from_millis(1), condition, cannot_dial_back: false }
}

#[tokio::test(start_paused = true)]
async fn a_fault_begins_and_ends_only_after_several_checks() {
    let election = Duration::from_secs(1);
    let conditions = Conditions::new(MemberId::new(1), election);
    // Whether the disk hangs, for how many checks, and whether the member is then unfit.
    for (hangs, checks, expected) in
        [(true, 6, false), (false, 3, false), (true, 8, true), (false, 11, true), (false, 3, false)]
    {
        let _hung = hangs.then(|| conditions.syncs.start());
        for _ in 0..checks {
            drop(conditions.syncs.start());
            tokio::time::advance(election / CHECKS_PER_ELECTION).await;
            for peer in [2, 3] {
                conditions.record_probe(MemberId::new(peer), answered(Some(MemberCondition::default())));
            }
            conditions.check(OwnState { voters: [1, 2, 3].map(MemberId::new).into(), ..OwnState::default() });
        }
        assert_eq!(conditions.verdict().map(|verdict| verdict.fault), expected.then_some(Fault::SlowDisk));
    }
}

#[tokio::test]
async fn a_peer_is_fit_unless_it_says_otherwise_or_does_not_answer() {
    use Suitability::{Demoted, Fit, Unfit, Unreachable};
    let conditions = Conditions::new(MemberId::new(1), Duration::from_secs(1));
    let peer = MemberId::new(2);
    let suitability = || [KeyspaceId::DEFAULT, KeyspaceId::new(7)].map(|id| conditions.suitability(peer, id));
    assert_eq!(suitability(), [Fit; 2]);
    let fit = MemberCondition::default;
    for (outcome, expected) in [
        (answered(None), [Fit; 2]),
        (answered(Some(MemberCondition { unfit_keyspace_ids: vec![7], ..fit() })), [Fit, Unfit]),
        (answered(Some(MemberCondition { is_unfit: true, ..fit() })), [Unfit; 2]),
        (answered(Some(MemberCondition { is_demoted: true, ..fit() })), [Demoted; 2]),
        (ProbeOutcome::Unanswered, [Unreachable; 2]),
        (answered(Some(fit())), [Fit; 2]),
    ] {
        conditions.record_probe(peer, outcome);
        assert_eq!(suitability(), expected);
    }
    conditions.set_large_packets(peer, LargePackets::InDoubt);
    assert_eq!(suitability(), [Unreachable; 2]);
}
