//! Revisions that do not fit in the memory for watch streams.

use super::super::history_scheduler::READERS;
use super::*;
use crate::common::budget::{Budget, Use};
use futures::FutureExt;
use std::assert_matches;

const MIB: usize = 1 << 20;

/// A stream that may use 4 MiB beyond the uncharged 4 MiB.
fn limited() -> (Fixture, Budget) {
    let budget = Budget::new(None).with_cap(Use::WatchHistory, 4 * MIB).with_cap(Use::Reading, 4 * MIB);
    (setup(WatchOptions { budget: budget.clone(), ..WatchOptions::default() }), budget)
}

/// A transaction that puts `count` values of 1 MiB.
fn puts(count: usize) -> String {
    (0..count).map(|number| format!("k{number:02}={}", "x".repeat(MIB))).collect::<Vec<_>>().join(" ")
}

fn deletes(count: usize) -> String {
    (0..count).map(|number| format!("-k{number:02}")).collect::<Vec<_>>().join(" ")
}

async fn watch(fixture: &mut Fixture, create: WatchCreate) -> i64 {
    fixture.control.create(create);
    match try_next(&mut fixture.stream).await {
        Some(WatchMessage::Created { watch_id, .. }) => watch_id,
        other => panic!("{other:?}"),
    }
}

/// Describes the messages that come without waiting, by their sizes instead of their values.
async fn summary(stream: &mut WatchStream) -> Vec<String> {
    let mut lines = Vec::new();
    while let Some(message) = try_next(stream).await {
        let details = stream.details();
        lines.push(match message {
            WatchMessage::Events { watch_id, events, .. } => {
                let previous = events.iter().filter(|event| event.prev_kv.is_some()).count();
                let fragment = if details.is_fragment { ", fragment" } else { "" };
                format!("{watch_id}: {} events, {previous} previous{fragment}", events.len())
            }
            WatchMessage::Canceled { watch_id, compact_revision, .. } if details.is_too_large => {
                format!("{watch_id}: too large before {compact_revision}")
            }
            other => panic!("{other:?}"),
        });
    }
    lines
}

#[tokio::test(start_paused = true)]
async fn only_the_watcher_that_needs_all_previous_values_at_once_is_canceled() {
    let (mut fixture, memory) = limited();
    fixture.txn(&puts(10));
    let with_previous = WatchCreate { prev_kv: true, ..create("k..", 0) };
    watch(&mut fixture, with_previous.clone()).await;
    let fragmenting = watch(&mut fixture, with_previous).await;
    fixture.stream.allow_fragments(fragmenting);
    watch(&mut fixture, create("k..", 0)).await;
    fixture.txn(&deletes(10));
    let expected = [
        "0: too large before 4",
        "1: 4 events, 4 previous, fragment",
        "1: 4 events, 4 previous, fragment",
        "1: 2 events, 2 previous",
        "2: 10 events, 0 previous",
    ];
    assert_eq!(summary(&mut fixture.stream).await, expected);
    assert_eq!(memory.used(Use::Reading), 0);
    fixture.txn("k=1");
    assert_eq!(summary(&mut fixture.stream).await, ["1: 1 events, 0 previous", "2: 1 events, 0 previous"]);
}

#[tokio::test(start_paused = true)]
async fn a_revision_that_cannot_be_read_from_history_cancels_only_its_watchers() {
    let (mut fixture, memory) = limited();
    watch(&mut fixture, create("k..", 0)).await;
    watch(&mut fixture, create("k09", 0)).await;
    fixture.txn(&puts(10));
    let mut lines = summary(&mut fixture.stream).await;
    lines.sort();
    assert_eq!(lines, ["0: too large before 3", "1: 1 events, 0 previous"]);
    assert_eq!(memory.used(Use::WatchHistory), 0);
}

#[tokio::test(start_paused = true)]
async fn watchers_of_one_stream_take_turns_with_the_memory() {
    let (mut fixture, _) = limited();
    for _ in 0..3 {
        watch(&mut fixture, create("k..", 0)).await;
    }
    fixture.txn(&puts(5));
    let mut lines = summary(&mut fixture.stream).await;
    lines.sort();
    assert_eq!(lines, ["0: 5 events, 0 previous", "1: 5 events, 0 previous", "2: 5 events, 0 previous"]);
}

#[tokio::test(start_paused = true)]
async fn a_stream_waits_for_memory_that_others_hold_but_not_forever() {
    for (is_history, is_freed) in [(true, true), (true, false), (false, true), (false, false)] {
        let (mut fixture, memory) = limited();
        fixture.txn(&puts(6));
        let others = memory.charge(if is_history { Use::WatchHistory } else { Use::Reading }, 4 * MIB);
        watch(&mut fixture, WatchCreate { prev_kv: !is_history, ..create("k..", 0) }).await;
        fixture.txn(&if is_history { puts(6) } else { deletes(6) });
        assert!(timeout(Duration::from_secs(10), fixture.stream.next()).await.is_err());
        if is_freed {
            drop(others);
        }
        match timeout(Duration::from_secs(30), fixture.stream.next()).await.unwrap().unwrap() {
            WatchMessage::Events { events, .. } => assert!(is_freed && events.len() == 6),
            _ => assert!(!is_freed && fixture.stream.details().is_too_large),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn events_from_history_come_with_the_revision_of_the_store() {
    let mut fixture = setup(WatchOptions { message_revisions_max: 1, ..WatchOptions::default() });
    (0..3).for_each(|_| fixture.txn("k=1"));
    watch(&mut fixture, create("k", 2)).await;
    let message = try_next(&mut fixture.stream).await.unwrap();
    assert_matches!(message, WatchMessage::Events { revision, .. } if revision.get() == 2);
    assert_eq!(fixture.stream.details().store_revision, Some(Revision::new(4)));
}

#[tokio::test(start_paused = true)]
async fn watchers_are_refused_once_they_fill_the_memory() {
    let budget = Budget::new(Some(4 << 20));
    let mut fixture = setup(WatchOptions { budget: budget.clone(), ..WatchOptions::default() });
    let mut created = 0;
    loop {
        fixture.control.create(create("k", 0));
        match try_next(&mut fixture.stream).await {
            Some(WatchMessage::Created { .. }) => created += 1,
            Some(WatchMessage::Refused { .. }) => break,
            other => panic!("{other:?}"),
        }
    }
    assert!((1000..1400).contains(&created), "{created}");
    drop(fixture);
    assert_eq!(budget.charged_bytes().0, 0);
}

#[tokio::test(start_paused = true)]
async fn events_that_do_not_fit_wait_in_history_until_there_is_memory() {
    let budget = Budget::new(Some(64 << 20));
    let mut fixture = setup(WatchOptions { budget: budget.clone(), ..WatchOptions::default() });
    watch(&mut fixture, create("k..", 0)).await;
    let job = budget.charge(Use::Jobs, budget.job_bytes_max());
    fixture.txn(&puts(1));
    assert!(timeout(Duration::from_secs(100), fixture.stream.next()).await.is_err());
    drop(job);
    assert_matches!(fixture.stream.next().await, Some(WatchMessage::Events { events, .. }) if events.len() == 1);
    assert_eq!((budget.used(Use::WatchEvents), budget.used(Use::WatchBacklog)), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn small_revisions_arrive_while_others_hold_all_memory_and_a_large_one_stays_whole() {
    let budget = Budget::new(Some(64 << 20));
    let mut fixture = setup(WatchOptions { budget: budget.clone(), ..WatchOptions::default() });
    let job = budget.charge(Use::Jobs, budget.job_bytes_max());
    fixture.txn("k1=1 k2=2");
    fixture.txn("a=3");
    fixture.txn("k3=4");
    fixture.txn(&puts(2));
    watch(&mut fixture, create("k..", 2)).await;
    assert_eq!(summary(&mut fixture.stream).await, ["0: 2 events, 0 previous", "0: 1 events, 0 previous"]);
    drop(job);
    assert_matches!(fixture.stream.next().await, Some(WatchMessage::Events { events, .. }) if events.len() == 2);
}

#[tokio::test(start_paused = true)]
async fn streams_that_wait_for_memory_do_not_keep_another_from_the_history() {
    let budget = Budget::new(Some(64 << 20));
    let mut fixture = setup(WatchOptions { budget: budget.clone(), ..WatchOptions::default() });
    let _job = budget.charge(Use::Jobs, budget.job_bytes_max());
    fixture.txn(&puts(1));
    fixture.txn("a=1");
    let mut waiting: Vec<_> = (0..READERS).map(|_| fixture.hub.stream()).collect();
    for (control, stream) in &mut waiting {
        control.create(create("k..", 2));
        assert_matches!(try_next(stream).await, Some(WatchMessage::Created { .. }));
        assert_matches!(try_next(stream).await, None);
    }
    // Each looks for memory again, and then gets no further CPU time.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut polled: Vec<_> = waiting.iter_mut().map(|(_, stream)| Box::pin(stream.next())).collect();
    assert!(polled.iter_mut().all(|next| next.now_or_never().is_none()));

    watch(&mut fixture, create("a", 2)).await;
    assert_eq!(summary(&mut fixture.stream).await, ["0: 1 events, 0 previous"]);
}
