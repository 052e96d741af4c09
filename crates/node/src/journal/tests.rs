use super::log::EventLog;
use super::traffic::{CallCounts, TrafficLog, combine};
use super::{Event, EventKind, Mention, Problem, Source, align_clock, story};
use crate::common::ids::KeyspaceId;
use quorate_core::MemberId;
use quorate_proto::peer as pb;
use quorate_proto::quorate_v1::ClusterEvent;
use std::time::Duration;

const SECOND: u64 = 1000;

fn source(keyspace: u32, kind: EventKind) -> Source {
    Source { keyspace: KeyspaceId::new(keyspace), kind, member: MemberId::new(1) }
}

/// The logs of the members 1, 2 and so on.
fn logs<const N: usize>() -> [EventLog; N] {
    std::array::from_fn(|index| EventLog::new(MemberId::new(index as u64 + 1), 0))
}

fn tell(logs: &[EventLog], keyspace: u32) -> Vec<ClusterEvent> {
    let replies = (1..).zip(logs).map(|(member, log)| (member, log.recall(KeyspaceId::new(keyspace), 0)));
    story::tell(replies.collect(), |member| format!("m{member}"))
}

fn messages(story: &[ClusterEvent]) -> Vec<&str> {
    story.iter().map(|event| event.message.as_str()).collect()
}

fn down() -> Vec<Problem> {
    vec![Event::warning("down").until("back")]
}

#[test]
fn what_several_members_saw_is_told_once_from_its_earliest_report() {
    let mut logs = logs::<2>();
    for (log, delay) in logs.iter_mut().zip([200, 0]) {
        log.report(source(0, EventKind::Peer), down(), 10 * SECOND + delay);
        log.report(source(0, EventKind::Peer), down(), 11 * SECOND);
        log.report(source(0, EventKind::Peer), Vec::new(), 44 * SECOND + delay);
    }
    let story = tell(&logs, 0);
    assert_eq!(messages(&story), ["down", "back"]);
    assert_eq!((story[0].time_millis, story[0].is_ongoing), (10 * SECOND, false));
    assert_eq!(story[0].seen_by, ["m1", "m2"]);
    assert_eq!([&story[1].kind, &story[1].severity, &story[1].detail], ["peer", "resolved", "after 34s"]);
}

#[test]
fn a_member_that_starts_during_a_problem_does_not_make_it_younger() {
    let mut logs = logs::<2>();
    logs[0].report(source(0, EventKind::Peer), down(), SECOND);
    logs[1].report(source(0, EventKind::Peer), down(), 9000 * SECOND);
    let story = tell(&logs, 0);
    assert_eq!((story.len(), story[0].time_millis, story[0].is_ongoing), (1, SECOND, true));
}

#[test]
fn a_fault_that_turns_into_another_has_not_ended() {
    let [mut log] = logs();
    for (time, fault) in (0..).zip(["slow", "full"]) {
        log.report(source(0, EventKind::Condition), vec![Event::warning(fault).until("fit")], time);
    }
    assert_eq!(messages(&tell(&[log], 0)), ["slow", "full"]);
}

#[test]
fn a_noisy_source_neither_flushes_out_nor_drowns_the_others() {
    let [mut log] = logs();
    log.record(source(0, EventKind::Election), &Event::info("election"), 0);
    log.report(source(0, EventKind::Alarm), vec![Event::critical("alarm").until("cleared")], 1);
    for second in 1..=20_000 {
        log.report(source(0, EventKind::Peer), if second % 2 == 1 { down() } else { Vec::new() }, second * SECOND);
    }
    assert_eq!(log.recall(KeyspaceId::DEFAULT, 0).len(), 2048 + 1);
    let mut story = tell(&[log], 0);
    assert_eq!(messages(&story), ["election", "alarm", "back", "down", "back", "down", "down", "back"]);
    assert_eq!((story[5].repeats, story[5].last_time_millis), (1020, 19_997 * SECOND));

    assert_eq!(story::keep_newest(&mut story, 1), 6);
    assert_eq!(messages(&story), ["alarm", "back"]);
}

#[test]
fn a_thousand_keyspaces_are_one_event_and_a_tenant_gets_only_its_own() {
    let mut logs = logs::<2>();
    logs[0].record(source(0, EventKind::Election), &Event::info("election"), 0);
    for log in &mut logs {
        for keyspace in 1..=1000 {
            let time = u64::from(keyspace) * 30;
            log.report(source(keyspace, EventKind::Quorum), down(), time);
            log.report(source(keyspace, EventKind::Quorum), Vec::new(), 100 * SECOND + time);
        }
    }
    let story = tell(&logs, 0);
    assert_eq!(messages(&story), ["election", "down", "back"]);
    assert_eq!(story[1].keyspaces.len(), 1000);
    let of_tenant = tell(&logs, 7);
    assert_eq!(messages(&of_tenant), ["down", "back"]);
    assert_eq!(of_tenant[0].keyspaces, ["7"]);
}

#[test]
fn a_noisy_keyspace_displaces_only_its_own_events() {
    let [mut log] = logs();
    log.record(source(0, EventKind::Election), &Event::info("default"), 0);
    log.record(source(1, EventKind::Election), &Event::info("quiet"), 1);
    for second in 1..10_000 {
        log.record(source(2, EventKind::Election), &Event::info("noisy"), second * SECOND);
    }
    assert_eq!(messages(&tell(&[log], 0)), ["default", "quiet", "noisy", "noisy", "noisy"]);
}

#[test]
fn a_copy_tells_of_a_dead_member_and_yields_to_the_original() {
    let [mut first, mut second] = logs();
    let message = format!("{} is slow, unlike abc", Mention(MemberId::new(2)));
    for event in second.report(source(0, EventKind::Condition), vec![Event::warning(message).until("fit")], 5) {
        first.keep_copy(event);
    }
    let mut logs = [first, second];
    for log in &mut logs {
        log.set_member_names([(MemberId::new(2), "zürich".to_owned())].into());
    }
    for (alive, is_ongoing) in [(2, true), (1, false)] {
        let story = tell(&logs[..alive], 0);
        assert_eq!(messages(&story), ["zürich is slow, unlike abc"]);
        assert_eq!((story[0].is_ongoing, &story[0].seen_by[..]), (is_ongoing, &["m2".to_owned()][..]));
    }
}

#[test]
fn only_a_clock_that_cannot_be_right_is_corrected() {
    for (their_now, expected) in [(10_050, 9050), (70_000, 9100), (2000, 9000)] {
        let event = pb::Event { member_id: 1, time_millis: their_now - SECOND, ..Default::default() };
        let mut reply = pb::RecallReply { now_millis: their_now, events: vec![event], ..Default::default() };
        align_clock(MemberId::new(1), &mut reply, 10_000..=10_100);
        assert_eq!(reply.events[0].time_millis, expected);
    }
}

fn one_read(millis: u64) -> pb::TrafficSample {
    let counts = CallCounts::default();
    counts.count_read(Duration::from_millis(millis));
    let sample = counts.take().unwrap();
    assert_eq!(counts.take(), None);
    sample
}

#[test]
fn the_percentile_is_that_of_all_members_calls() {
    let p99_of = |slow: usize| {
        let samples = std::iter::repeat_n(one_read(1), 100 - slow).chain(std::iter::repeat_n(one_read(1000), slow));
        let [interval] = &combine(samples)[..] else { panic!("one interval") };
        assert_eq!((interval.reads, interval.writes, interval.write_p99_micros), (100, 0, 0));
        interval.read_p99_micros
    };
    assert_eq!((p99_of(1), p99_of(2)), (1600, 1_228_800));
}

#[test]
fn the_member_keeps_an_hour_of_traffic_and_busy_keyspaces_share_theirs() {
    let mut log = TrafficLog::default();
    for interval in 1..=800 {
        let busy = (2..=100).map(|keyspace| (KeyspaceId::new(keyspace), one_read(1)));
        let quiet = (interval == 100).then(|| (KeyspaceId::new(1), one_read(1)));
        log.record(interval * 5000, busy.chain(quiet).collect());
    }
    let reads = |keyspace| -> Vec<u64> {
        combine(log.recall(KeyspaceId::new(keyspace), 0).into_iter()).iter().map(|interval| interval.reads).collect()
    };
    assert_eq!((reads(0).len(), reads(0)[0]), (720, 99));
    assert_eq!((reads(1).len(), reads(1).iter().sum::<u64>()), (720, 1));
    assert_eq!(reads(2), [1; 57]);
}
