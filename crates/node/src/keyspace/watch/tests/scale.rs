//! Tests with many watchers or many events.

use super::super::history_scheduler::READERS;
use super::model::Checker;
use super::*;
use futures::poll;
use std::assert_matches;
use std::task::Poll;

#[tokio::test(start_paused = true)]
async fn a_revision_with_too_many_events_is_left_to_history() {
    let mut fixture = setup(WatchOptions { fan_out_events_max: 1, ..WatchOptions::default() });
    for range in ["..", "a..", "b"] {
        fixture.control.create(create(range, 0));
    }
    assert_eq!(drain(&mut fixture.stream).await.lines().count(), 3);
    fixture.txn("b=0");
    fixture.txn("a=1 b=1");
    // A watcher that matches only later records stays live.
    assert_eq!(fixture.hub.metrics().overflows_total(), 2);
    fixture
        .check(expect![[r#"
        0 events @3: b=0#2.0, a=1#3.0, b=1#3.1
        1 events @3: b=0#2.0, a=1#3.0, b=1#3.1
        2 events @3: b=0#2.0, b=1#3.1
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn many_revisions_at_once_are_fanned_out_in_parts() {
    let options = WatchOptions { fan_out_events_max: 5000, queue_events_max: 2000, ..WatchOptions::default() };
    let mut fixture = setup(options);
    let mut checker = Checker::new(&fixture.store);
    for _ in 0..8 {
        checker.create(&fixture.control, create("..", 0));
        checker.observe(fixture.stream.next().await.expect("the hub is open"));
    }
    for _ in 0..400 {
        fixture.store.txn("a=1 b=1 c=1");
    }
    fixture.store.publish();
    assert_eq!(fixture.hub.metrics().pending_events(), 8 * 400 * 3);
    while let Some(message) = try_next(&mut fixture.stream).await {
        checker.observe(message);
    }
    checker.finish();
}

/// Creates streams that lag by three non-matching revisions and read one revision per chunk.
async fn lagging(count: usize) -> (WatchHub, Vec<WatchStream>) {
    let (store, hub) = store_and_hub(WatchOptions { message_revisions_max: 1, ..WatchOptions::default() });
    for _ in 0..3 {
        store.txn("b=1");
        store.publish();
    }
    let mut streams = Vec::new();
    for _ in 0..count {
        let (control, mut stream) = hub.stream();
        control.create(create("a", 2));
        assert!(stream.next().await.is_some());
        streams.push(stream);
    }
    (hub, streams)
}

#[tokio::test(start_paused = true)]
async fn a_few_streams_catch_up_before_the_next_begin() {
    let (hub, mut streams) = lagging(2 * READERS).await;
    let mut calls: Vec<_> = streams.iter_mut().map(|stream| Box::pin(stream.next())).collect();
    let mut slow = Vec::new();
    for _ in 0..6 {
        for call in &mut calls {
            assert!(poll!(call).is_pending());
        }
        slow.push(hub.metrics().slow_watchers() as usize / READERS);
    }
    assert_eq!(slow, [2, 2, 1, 1, 1, 0]);
}

#[tokio::test(start_paused = true)]
async fn dropping_next_releases_the_history_slot() {
    let (hub, mut streams) = lagging(READERS + 1).await;
    let mut last = streams.pop().expect("there are several");
    let mut calls: Vec<_> = streams.iter_mut().map(|stream| Box::pin(stream.next())).collect();
    for call in &mut calls {
        assert!(poll!(call).is_pending());
    }
    assert_eq!(try_next(&mut last).await, None);
    assert_eq!(hub.metrics().slow_watchers() as usize, READERS + 1, "the last stream waits for a history slot");
    drop(calls.pop());
    assert_eq!(try_next(&mut last).await, None);
    assert_eq!(hub.metrics().slow_watchers() as usize, READERS);
}

#[tokio::test(start_paused = true)]
async fn next_yields_between_history_chunks_that_contain_events() {
    let mut fixture = setup(WatchOptions { message_revisions_max: 1, ..WatchOptions::default() });
    for _ in 0..3 {
        fixture.txn("a=1");
    }
    fixture.control.create(create("a", 2));
    assert_matches!(fixture.stream.next_ready(), Some(WatchMessage::Created { .. }));
    for _ in 0..3 {
        assert_eq!(fixture.stream.next_ready(), None, "next_ready does not read history");
        let mut call = Box::pin(fixture.stream.next());
        assert!(poll!(&mut call).is_pending());
        assert_matches!(poll!(&mut call), Poll::Ready(Some(WatchMessage::Events { .. })));
    }
}
