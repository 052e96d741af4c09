use super::*;
use futures::FutureExt;

const MIB: usize = 1 << 20;

/// A budget of 48 MiB, of which clients may hold 32 and work 36.
fn small() -> Budget {
    Budget::new(Some(128 << 20))
}

fn capped(purpose: Use, cap: usize) -> Budget {
    Budget::new(None).with_cap(purpose, cap)
}

fn fill(budget: &Budget, purpose: Use, step: usize) -> Vec<Charge> {
    std::iter::from_fn(|| budget.try_charge(purpose, step).ok()).collect()
}

#[test]
fn a_cap_is_enforced_and_dropped_charges_are_released() {
    let budget = capped(Use::Requests, 10);
    let first = budget.try_charge(Use::Requests, 6).unwrap();
    assert_eq!(budget.try_charge(Use::Requests, 5).err(), Some(Shortage::Cap));
    assert_eq!(first.try_add(5), Err(Shortage::TooLarge { amount: 11, amount_max: 10 }));
    let forced = budget.charge(Use::Requests, 20);
    assert_eq!((budget.used(Use::Requests), budget.is_full(Use::Requests)), (26, true));
    drop((first, forced));
    assert_eq!(budget.charged_bytes().0, 0);
}

#[test]
fn busy_keyspaces_divide_a_cap_evenly_and_leave_one_part_free() {
    for (busy, each) in [(1, 60), (2, 40), (3, 30), (11, 10)] {
        let budget = capped(Use::Requests, 120);
        let shares: Vec<_> = (0..busy).map(|name: usize| budget.keyspace(&name.to_string())).collect();
        let _held: Vec<_> =
            shares.iter().cycle().take(1000).filter_map(|share| share.try_charge(Use::Requests, 1).ok()).collect();
        assert!(shares.iter().all(|share| share.used(Use::Requests) == each));
        assert!(budget.keyspace("idle").try_charge(Use::Requests, each).is_ok());
        assert!(budget.keyspace("idle").try_charge(Use::Requests, each + 1).is_err());
    }
}

#[test]
fn an_oversized_response_blocks_only_its_own_keyspace() {
    let budget = capped(Use::Responses, 100);
    let large = budget.keyspace("large");
    let other = budget.keyspace("other");
    let capacity = || (1..=1000).rfind(|amount| other.try_charge(Use::Responses, *amount).is_ok());
    let oversized = large.try_charge(Use::Responses, 500).unwrap();
    assert_eq!((large.is_full(Use::Responses), capacity()), (true, Some(50)));
    oversized.resize(30);
    assert_eq!((large.is_full(Use::Responses), capacity()), (false, Some(70)));
    drop(oversized);
    assert_eq!(capacity(), Some(1000));
}

#[test]
fn clients_and_work_share_the_memory_but_leave_each_other_a_part() {
    for (first, second, expected) in [(Use::Watchers, Use::Jobs, [32, 12]), (Use::Jobs, Use::Watchers, [36, 12])] {
        let budget = small();
        let held = [first, second].map(|purpose| fill(&budget, purpose, MIB));
        assert_eq!(held.each_ref().map(Vec::len), expected);
        assert!(budget.is_low() && !budget.is_overdrawn());
        for remedy in [Use::Renewals, Use::Remedies, Use::Proposals] {
            assert!(budget.try_charge(remedy, 1).is_ok(), "{remedy:?}");
        }
    }
}

#[test]
fn the_clients_of_one_keyspace_leave_memory_to_the_others() {
    let budget = small();
    let _watchers = fill(&budget.keyspace("busy"), Use::Watchers, 1024);
    assert!(budget.keyspace("busy").is_full(Use::Calls));
    assert!(fill(&budget.keyspace("quiet"), Use::Calls, 1).len() > 500);
}

#[test]
fn a_sparing_charge_leaves_room_for_others() {
    let budget = small();
    let greedy = budget.empty(Use::Watchers);
    while greedy.try_add_sparing(MIB, true).is_ok() {}
    assert_eq!((greedy.amount() / MIB, fill(&budget, Use::Watchers, MIB).len()), (28, 4));
}

#[test]
fn state_and_a_shortage_leave_less_for_jobs() {
    let budget = small();
    let _state = budget.charge(Use::State, 64 * MIB);
    assert_eq!(fill(&budget, Use::Jobs, MIB).len(), 24);
    budget.set_short(true);
    let mut job = budget.reserve(Use::Jobs, 7 * MIB).boxed();
    assert!((&mut job).now_or_never().is_none());
    budget.set_short(false);
    assert!(job.now_or_never().is_some());
}

#[test]
fn a_tight_member_does_half_as_much_work_but_still_runs_a_large_job_alone() {
    let budget = small();
    budget.set_tight(true);
    assert_eq!(fill(&budget, Use::Responses, MIB).len(), 18);
    assert_eq!(fill(&budget, Use::Watchers, MIB).len(), 32);
    assert_eq!(fill(&budget, Use::Jobs, 20 * MIB).len(), 1);
}

#[test]
fn a_job_waits_holding_nothing_and_is_rejected_if_it_can_never_fit() {
    let budget = small().with_cap(Use::Scans, 2);
    let running = budget.charge(Use::Jobs, 30 * MIB);
    let mut waiting = budget.reserve_all([(Use::Scans, 2), (Use::Jobs, 10 * MIB)]).boxed();
    assert!((&mut waiting).now_or_never().is_none());
    assert_eq!(budget.used(Use::Scans), 0);
    let never = budget.reserve(Use::Jobs, 37 * MIB).now_or_never().unwrap();
    assert_eq!(never.err(), Some(Shortage::TooLarge { amount: 37 * MIB, amount_max: 36 * MIB }));
    drop(running);
    assert_eq!(budget.used(Use::Scans), 2);
    drop(waiting);
    assert_eq!((budget.used(Use::Scans), budget.used(Use::Jobs)), (0, 0));
}

#[test]
fn a_keyspace_leaves_one_scan_to_the_others() {
    let budget = capped(Use::Scans, 3);
    let held = [budget.keyspace("a"), budget.keyspace("b"), budget].map(|share| fill(&share, Use::Scans, 1));
    assert_eq!(held.map(|scans| scans.len()), [2, 1, 0]);
    assert!(capped(Use::Scans, 1).keyspace("a").try_charge(Use::Scans, 1).is_ok());
}

#[test]
fn a_job_overtakes_the_backlog_of_another_keyspace() {
    let busy = capped(Use::Scans, 1);
    let quiet = busy.keyspace("quiet");
    let running = busy.charge(Use::Scans, 1);
    let [mut first, mut second, mut other] = [&busy, &busy, &quiet].map(|share| share.reserve(Use::Scans, 1).boxed());
    assert!([&mut first, &mut second, &mut other].into_iter().all(|job| job.now_or_never().is_none()));
    drop(running);
    assert!(first.now_or_never().is_some());
    assert!((&mut second).now_or_never().is_none());
    assert!(other.now_or_never().is_some());
}

#[test]
fn each_keyspace_has_the_whole_cap_on_proposals() {
    let budget = capped(Use::Proposals, 4);
    let held =
        [budget.keyspace("a"), budget.clone(), budget.keyspace("b")].map(|share| fill(&share, Use::Proposals, 1));
    assert_eq!(held.map(|proposals| proposals.len()), [4; 3]);
}
