//! Tests the oracle with valid histories and with one invalid history per kind of violation.

use super::*;
use crate::history::{Condition, Field, Outcome, Refusal, Renewal, Step, StepResponse, Transaction, WatchLog};
use parking_lot::Mutex;
use std::sync::Arc;

fn at(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

fn kv(key: &str, value: &str, create: i64, modified: i64, version: i64) -> KeyState {
    KeyState {
        key: key.into(),
        value: value.into(),
        create_revision: create,
        mod_revision: modified,
        version,
        lease: 0,
    }
}

/// a=1 at 2, b=1 at 3, a=2 at 4, {a=3, b=2} at 5, a deleted at 6.
fn ledger() -> Ledger {
    let events = [
        vec![Event::Put(kv("a", "1", 2, 2, 1))],
        vec![Event::Put(kv("b", "2", 3, 3, 1))],
        vec![Event::Put(kv("a", "3", 2, 4, 2))],
        vec![Event::Put(kv("a", "4", 2, 5, 3)), Event::Put(kv("b", "5", 3, 5, 2))],
        vec![Event::Delete { key: "a".into(), revision: 6 }],
    ];
    Ledger { revisions: (2..).zip(events).collect(), compacted: 0, newest: 6 }
}

fn call(start: u64, end: u64, op: Op, outcome: Outcome) -> Entry {
    Entry { client: 1, member: 0, start: at(start), end: at(end), op, outcome }
}

fn put(key: &str, value: &str) -> Op {
    Op::Put { key: key.into(), value: value.into(), lease: 0 }
}

fn get(key: &str) -> Op {
    Op::Get { span: Span::key(key), serializable: false, revision: 0 }
}

fn done(revision: i64) -> Outcome {
    Outcome::Done { revision, deleted: 0 }
}

fn read(revision: i64, kvs: &[KeyState]) -> Outcome {
    Outcome::Read { revision, kvs: kvs.to_vec() }
}

/// Sequential calls that produce the ledger, with reads in between.
fn history() -> History {
    let swap = |parts: &[(&str, i64, &str)]| Op::Swap {
        parts: parts.iter().map(|(key, expected, value)| ((*key).into(), *expected, (*value).into())).collect(),
    };
    let entries = vec![
        call(0, 10, put("a", "1"), done(2)),
        call(11, 20, put("b", "2"), done(3)),
        call(21, 30, get("a"), read(3, &[kv("a", "1", 2, 2, 1)])),
        call(31, 40, put("a", "3"), Outcome::Unknown),
        call(41, 50, swap(&[("a", 4, "4"), ("b", 3, "5")]), done(5)),
        call(51, 60, swap(&[("a", 4, "6")]), read(5, &[kv("a", "4", 2, 5, 3)])),
        call(61, 70, Op::Delete { span: Span::key("a") }, Outcome::Done { revision: 6, deleted: 1 }),
        call(71, 80, get("a"), read(6, &[])),
        call(81, 90, put("a", "7"), Outcome::Rejected("no".into())),
    ];
    let watch_log = WatchLog {
        name: "w".into(),
        span: Span::key("a"),
        from: 1,
        events: ledger()
            .revisions
            .values()
            .flatten()
            .filter(|event| event.key() == "a")
            .map(|event| (at(100), event.clone()))
            .collect(),
        complete_to: 6,
        ..WatchLog::default()
    };
    History { entries, watch_logs: vec![Arc::new(Mutex::new(watch_log))], ..History::default() }
}

/// No clock drift, and no leases observed after the faults.
fn times() -> LeaseTimes {
    LeaseTimes { ttl_factor_min: 1.0, ttl_factor_max: 1.0, settled: Duration::ZERO, last_seen: BTreeMap::new() }
}

fn first(ledger: &Ledger, history: &History) -> String {
    check(ledger, history, &times()).into_iter().next().unwrap_or_else(|| "nothing".into())
}

#[track_caller]
fn expect(part: &str, ledger: &Ledger, history: &History) {
    let all = check(ledger, history, &times());
    assert!(all.iter().any(|violation| violation.contains(part)), "expected {part:?}, found {all:#?}");
}

#[test]
fn accepts_a_valid_history() {
    assert_eq!(first(&ledger(), &history()), "nothing");
}

#[test]
fn detects_a_lost_write() {
    let mut history = history();
    history.entries[0].outcome = done(7);
    expect("LOST", &ledger(), &history);
}

#[test]
fn detects_a_write_with_the_wrong_value() {
    let mut ledger = ledger();
    ledger.revisions.insert(3, vec![Event::Put(kv("b", "other", 3, 3, 1))]);
    expect("LOST", &ledger, &history());
    expect("was not written by any client", &ledger, &history());
}

#[test]
fn detects_a_partial_transaction() {
    let mut ledger = ledger();
    ledger.revisions.insert(5, vec![Event::Put(kv("a", "4", 2, 5, 3))]);
    expect("LOST", &ledger, &history());
    let mut history = history();
    history.entries[4].outcome = Outcome::Unknown;
    expect("was partially applied", &ledger, &history);
}

#[test]
fn detects_a_duplicate_write() {
    let mut ledger = ledger();
    ledger.revisions.insert(7, vec![Event::Put(kv("b", "2", 3, 7, 3))]);
    ledger.newest = 7;
    expect("and again at 7", &ledger, &history());
}

#[test]
fn detects_a_rejected_write_that_was_applied() {
    let mut ledger = ledger();
    ledger.revisions.insert(7, vec![Event::Put(kv("a", "7", 7, 7, 1))]);
    ledger.newest = 7;
    expect("was rejected", &ledger, &history());
}

#[test]
fn detects_a_stale_read() {
    let mut stale = history();
    stale.entries[2].outcome = read(2, &[kv("a", "1", 2, 2, 1)]);
    expect("was returned before it started", &ledger(), &stale);
    let mut wrong = history();
    wrong.entries[2].outcome = read(3, &[]);
    expect("but the state is", &ledger(), &wrong);
}

#[test]
fn a_serializable_read_may_be_stale_but_not_wrong() {
    let serializable = Op::Get { span: Span::key("a"), serializable: true, revision: 0 };
    let mut old = history();
    old.entries.push(call(91, 99, serializable.clone(), read(2, &[kv("a", "1", 2, 2, 1)])));
    assert_eq!(first(&ledger(), &old), "nothing");
    let mut wrong = history();
    wrong.entries.push(call(91, 99, serializable, read(2, &[])));
    expect("but the state is", &ledger(), &wrong);
}

#[test]
fn detects_a_write_that_violates_real_time_order() {
    let mut history = history();
    history.entries[3].start = at(95);
    history.entries[3].end = at(96);
    expect("was returned before it started", &ledger(), &history);
}

#[test]
fn detects_a_swap_that_should_have_failed() {
    let mut history = history();
    let Op::Swap { parts } = &mut history.entries[4].op else { unreachable!() };
    parts[0].1 = 2;
    expect("its condition did not hold", &ledger(), &history);
}

#[test]
fn detects_a_swap_that_should_have_succeeded() {
    let mut history = history();
    let Op::Swap { parts } = &mut history.entries[5].op else { unreachable!() };
    parts[0].1 = 5;
    expect("but its condition held", &ledger(), &history);
}

#[test]
fn detects_a_wrong_delete_count() {
    let mut history = history();
    history.entries[6].outcome = Outcome::Done { revision: 6, deleted: 2 };
    expect("deleted 2 keys", &ledger(), &history);
}

#[test]
fn detects_a_gap_or_wrong_version_in_the_ledger() {
    let mut hole = ledger();
    hole.revisions.remove(&3);
    expect("revision 3 of 6 has no events", &hole, &history());
    let mut version = ledger();
    version.revisions.insert(4, vec![Event::Put(kv("a", "3", 2, 4, 3))]);
    expect("has create 2 version 3", &version, &history());
}

#[test]
fn detects_missing_duplicate_and_reordered_events() {
    let change = |act: fn(&mut Vec<(Duration, Event)>)| {
        let history = history();
        act(&mut history.watch_logs[0].lock().events);
        history
    };
    expect("w: event 1", &ledger(), &change(|events| drop(events.remove(1))));
    expect("w: event 1", &ledger(), &change(|events| events.insert(0, events[0].clone())));
    expect("w: event 0", &ledger(), &change(|events| events.swap(0, 1)));
    // The last event is missing, although a progress notification covered it.
    expect("w: event 3", &ledger(), &change(|events| drop(events.pop())));
}

#[test]
fn accepts_a_lagging_watcher() {
    let history = history();
    let mut watch_log = history.watch_logs[0].lock();
    watch_log.events.pop();
    watch_log.complete_to = 5;
    drop(watch_log);
    assert_eq!(first(&ledger(), &history), "nothing");
}

#[test]
fn detects_early_lease_expiry() {
    let mut ledger = ledger();
    let leased = KeyState { lease: 9, ..kv("l", "8", 7, 7, 1) };
    ledger.revisions.insert(7, vec![Event::Put(leased)]);
    ledger.revisions.insert(8, vec![Event::Delete { key: "l".into(), revision: 8 }]);
    ledger.newest = 8;
    let mut history = history();
    let op = Op::Put { key: "l".into(), value: "8".into(), lease: 9 };
    history.entries.push(call(100, 110, op, done(7)));
    history.renewals.push(renewal(9, 100));
    let watch = |when: u64| {
        let events = ledger.revisions.range(7..).flat_map(|(_, events)| events).cloned();
        let events = events.map(|event| (at(when), event)).collect();
        let name = "l".into();
        let span = Span::key("l");
        Arc::new(Mutex::new(WatchLog { name, span, from: 7, events, complete_to: 8, ..WatchLog::default() }))
    };
    history.watch_logs.push(watch(2200));
    assert_eq!(first(&ledger, &history), "nothing");
    history.watch_logs.push(watch(2000));
    expect("lease 9 expired by", &ledger, &history);
    // A fast clock may expire the lease slightly early in world time.
    assert_eq!(check(&ledger, &history, &LeaseTimes { ttl_factor_min: 0.9, ..times() }), Vec::<String>::new());
}

fn renewal(lease: i64, start: u64) -> Renewal {
    Renewal { lease, ttl_seconds: 2, start: at(start), end: at(start + 10), acknowledged: true }
}

#[test]
fn detects_a_lease_that_expires_while_its_renewal_waits() {
    let mut history = history();
    history.renewals.push(renewal(9, 100));
    let refusal = |arrival| Refusal { lease: 9, arrival: at(arrival), wait_max: at(1000) };
    history.refusals.push(refusal(1900));
    assert_eq!(first(&ledger(), &history), "nothing");
    history.refusals.push(refusal(700));
    expect("lease 9 expired while its renewal", &ledger(), &history);
}

#[test]
fn detects_late_lease_expiry() {
    let mut history = history();
    history.renewals.push(renewal(9, 100));
    let end = |read: u64| LeaseTimes { last_seen: [(9, at(read))].into(), ..times() };
    assert_eq!(check(&ledger(), &history, &end(4000)), Vec::<String>::new());
    let found = check(&ledger(), &history, &end(4200));
    assert!(found.iter().any(|text| text.starts_with("lease: lease 9 was due")), "{found:?}");
}

#[test]
fn detects_an_unexplained_delete() {
    let mut history = history();
    history.entries.remove(6);
    expect("a was deleted at 6 without a request", &ledger(), &history);
}

#[test]
fn detects_a_key_that_outlives_its_lease() {
    let mut ledger = ledger();
    let on = |key: &str, value: &str, at: i64| Event::Put(KeyState { lease: 9, ..kv(key, value, at, at, 1) });
    ledger.revisions.insert(7, vec![on("x", "8", 7)]);
    ledger.revisions.insert(8, vec![on("y", "9", 8)]);
    ledger.revisions.insert(9, vec![Event::Delete { key: "x".into(), revision: 9 }]);
    ledger.newest = 9;
    let mut history = history();
    for (key, value, revision) in [("x", "8", 7), ("y", "9", 8)] {
        let op = Op::Put { key: key.into(), value: value.into(), lease: 9 };
        history.entries.push(call(100, 110, op, done(revision)));
    }
    expect("x expired with lease 9 at 9, but [\"y\"] did not", &ledger, &history);
}

/// If `a` has mod revision 4, writes `a` = 4 and `b` = 5, then reads both.
fn transaction() -> Transaction {
    let put = |key: &str, value: &str| Step::Put { key: key.into(), value: Some(value.into()), lease: Some(0) };
    Transaction {
        conditions: vec![Condition { key: "a".into(), field: Field::Mod(4) }],
        success: vec![put("a", "4"), put("b", "5"), Step::Get(Span { from: "a".into(), until: Some("c".into()) })],
        failure: vec![Step::Get(Span::key("a"))],
    }
}

fn with_transaction(succeeded: bool, revision: i64, responses: Vec<StepResponse>) -> History {
    let mut history = history();
    history.entries[4] = call(41, 50, Op::Txn(transaction()), Outcome::Txn { revision, succeeded, responses });
    history
}

fn correct_responses() -> Vec<StepResponse> {
    vec![
        StepResponse::Put(Some(kv("a", "3", 2, 4, 2))),
        StepResponse::Put(Some(kv("b", "2", 3, 3, 1))),
        StepResponse::Range(vec![kv("a", "4", 2, 5, 3), kv("b", "5", 3, 5, 2)]),
    ]
}

#[test]
fn checks_transactions_against_the_model() {
    assert_eq!(first(&ledger(), &with_transaction(true, 5, correct_responses())), "nothing");
    let mut blind = correct_responses();
    blind[2] = StepResponse::Range(vec![kv("a", "3", 2, 4, 2), kv("b", "2", 3, 3, 1)]);
    expect("but should return", &ledger(), &with_transaction(true, 5, blind));
    let mut nothing_before = correct_responses();
    nothing_before[0] = StepResponse::Put(None);
    expect("but should return", &ledger(), &with_transaction(true, 5, nothing_before));
    let other_branch = vec![StepResponse::Range(vec![kv("a", "4", 2, 5, 3)])];
    expect("but should return", &ledger(), &with_transaction(true, 5, other_branch));
    let mut half = ledger();
    half.revisions.insert(5, vec![Event::Put(kv("a", "4", 2, 5, 3))]);
    expect("LOST", &half, &with_transaction(true, 5, correct_responses()));
}

#[test]
fn detects_a_truncated_page() {
    let page = |kvs: &[KeyState], more: bool, count: i64| {
        let mut history = history();
        let span = Span { from: "a".into(), until: Some("c".into()) };
        let op = Op::Page { span, limit: 1, revision: 5, count_only: false };
        history.entries.push(call(91, 99, op, Outcome::Page { revision: 6, kvs: kvs.to_vec(), more, count }));
        history
    };
    let first_one = [kv("a", "4", 2, 5, 3)];
    assert_eq!(first(&ledger(), &page(&first_one, true, 2)), "nothing");
    expect(", expected [", &ledger(), &page(&first_one, false, 2));
    expect(", expected [", &ledger(), &page(&first_one, true, 1));
    expect(", expected [", &ledger(), &page(&[], true, 2));
}

#[test]
fn detects_compacted_reads_and_spurious_compaction_errors() {
    let compact = |revision: i64| call(91, 92, Op::Compact { revision }, done(6));
    let get = |revision: i64, outcome: Outcome| {
        call(93, 99, Op::Get { span: Span::key("a"), serializable: false, revision }, outcome)
    };
    let mut served = history();
    served.entries.extend([compact(4), get(3, read(6, &[kv("a", "1", 2, 2, 1)]))]);
    expect("succeeded after compaction", &ledger(), &served);
    let mut rejected = history();
    rejected.entries.extend([compact(4), get(4, Outcome::Rejected("has been compacted".into()))]);
    expect("but compaction reached 4", &ledger(), &rejected);
    let mut right = history();
    right.entries.extend([compact(4), get(3, Outcome::Rejected("has been compacted".into()))]);
    assert_eq!(first(&ledger(), &right), "nothing");
}

#[test]
fn checks_prev_kv_of_events() {
    let with = |before: Option<KeyState>, compacted: i64| {
        let mut history = history();
        history.watch_logs[0].lock().prev_kvs.push(("a".into(), 4, before));
        if compacted > 0 {
            history.entries.push(call(91, 92, Op::Compact { revision: compacted }, done(6)));
        }
        history
    };
    assert_eq!(first(&ledger(), &with(Some(kv("a", "1", 2, 2, 1)), 0)), "nothing");
    assert_eq!(first(&ledger(), &with(None, 4)), "nothing");
    expect("a at 4 has prev_kv None", &ledger(), &with(None, 0));
    expect("a at 4 has prev_kv", &ledger(), &with(Some(kv("a", "3", 2, 4, 2)), 4));
}

#[test]
fn checks_watch_filters() {
    let history = history();
    history.watch_logs[0].lock().no_put = true;
    expect("w: event 0", &ledger(), &history);
    history.watch_logs[0].lock().events.retain(|(_, event)| matches!(event, Event::Delete { .. }));
    assert_eq!(first(&ledger(), &history), "nothing");
}

#[test]
fn detects_a_changed_account_total() {
    let mut ledger = Ledger::default();
    let account = |index: usize, balance: i64, mark: &str, at: i64| {
        Event::Put(kv(&format!("b{index}"), &format!("{balance} {mark}{index}"), 2, at, at - 1))
    };
    ledger.revisions.insert(2, (0..ACCOUNTS).map(|index| account(index, 100, "m", 2)).collect());
    ledger.newest = 2;
    let oracle = |ledger: &Ledger| {
        let mut oracle = Oracle::new(ledger, &[]);
        oracle.check_accounts();
        oracle.violations
    };
    assert_eq!(oracle(&ledger), Vec::<String>::new());
    ledger.revisions.insert(3, vec![account(0, 90, "n", 3), account(1, 111, "n", 3)]);
    assert_eq!(oracle(&ledger).len(), 1);
}

#[test]
fn the_hash_covers_only_records_that_survive_compaction() {
    let whole = hash_kv(&ledger(), 0).unwrap();
    let mut other = ledger();
    other.revisions.insert(4, vec![Event::Put(kv("a", "other", 2, 4, 2))]);
    assert_ne!(hash_kv(&other, 0).unwrap(), whole);
    // Compacted records do not count: `a` was deleted, and only the last value of `b` remains.
    assert_eq!(hash_kv(&other, 6), hash_kv(&ledger(), 6));
    assert_ne!(hash_kv(&ledger(), 6), hash_kv(&ledger(), 0));
}

#[test]
fn only_the_oldest_candidate_may_write_the_fenced_key() {
    let candidate = |key: &str, at: i64| vec![Event::Put(kv(key, &format!("mark {at}"), at, at, 1))];
    let fenced = |by: &str, at: i64, version: i64| vec![Event::Put(kv("f0", &format!("c1.{at} {by}"), 4, at, version))];
    let gone = |key: &str, at: i64| vec![Event::Delete { key: key.into(), revision: at }];
    let found = |last: Vec<Event>| {
        let events =
            [candidate("e/2", 2), candidate("e/1", 3), fenced("e/2", 4, 1), gone("e/2", 5), fenced("e/1", 6, 2), last];
        let ledger = Ledger { revisions: (2..).zip(events).collect(), compacted: 0, newest: 7 };
        let mut oracle = Oracle::new(&ledger, &[]);
        oracle.check_elections();
        oracle.violations
    };
    assert_eq!(found(fenced("e/1", 7, 3)), [""; 0]);
    assert_eq!(found(fenced("e/2", 7, 3)).len(), 1, "its candidate key was deleted");
    assert_eq!(found(candidate("e/3", 7)), [""; 0]);
}

#[test]
fn the_search_and_the_rules_both_detect_a_stale_read() {
    let key = REGISTER_KEY;
    let old = kv(key, "old", 2, 2, 1);
    let new = kv(key, "new", 2, 3, 2);
    let revisions = [&old, &new].map(|kv| (kv.mod_revision, vec![Event::Put(kv.clone())])).into();
    let ledger = Ledger { revisions, compacted: 0, newest: 3 };
    let call = |start, op, outcome| Entry { client: 1, member: 0, start: at(start), end: at(start + 10), op, outcome };
    let write = |start, kv: &KeyState| {
        let op = Op::Put { key: key.into(), value: kv.value.clone(), lease: 0 };
        call(start, op, Outcome::Done { revision: kv.mod_revision, deleted: 0 })
    };
    let read_old = |start| {
        let op = Op::Get { span: Span::key(key), serializable: false, revision: 0 };
        let read = call(start, op, Outcome::Read { revision: 2, kvs: vec![old.clone()] });
        History { entries: vec![write(0, &old), write(20, &new), read], ..History::default() }
    };
    assert_eq!(first(&ledger, &read_old(25)), "nothing");
    let found = check(&ledger, &read_old(35), &times());
    assert!(found.len() == 2 && found[1].contains("are not linearizable"), "{found:#?}");
}
