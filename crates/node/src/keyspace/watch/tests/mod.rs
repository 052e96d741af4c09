//! Transcript tests for one stream. `check` drains the stream and compares its messages with the expected text.

mod memory;
mod model;
mod scale;
mod store;
mod stress;

use self::store::Store;
use super::*;
use bytes::Bytes;
use expect_test::{Expect, expect};
use quorate_core::{Change, KeyRange, KeyValue};
use std::assert_matches;
use std::fmt::Write as _;
use tokio::time::{Instant, advance, timeout};

/// A store, its hub, and one stream.
struct Fixture {
    store: Arc<Store>,
    hub: WatchHub,
    control: WatchControl,
    stream: WatchStream,
}

fn store_and_hub(options: WatchOptions) -> (Arc<Store>, WatchHub) {
    let store = Arc::new(Store::new());
    let hub = WatchHub::new(store.revision(), store.clone(), options, Arc::new(|interval| interval / 10));
    store.attach(&hub);
    (store, hub)
}

fn setup(options: WatchOptions) -> Fixture {
    let (store, hub) = store_and_hub(options);
    let (control, stream) = hub.stream();
    Fixture { store, hub, control, stream }
}

impl Fixture {
    /// Commits and publishes one transaction: `a=1` is a put, `-a` a delete.
    fn txn(&self, ops: &str) {
        self.store.txn(ops);
        self.store.publish();
    }

    async fn check(&mut self, expected: Expect) {
        expected.assert_eq(&drain(&mut self.stream).await);
    }
}

/// Builds a create request. `range` is a single key, an interval `a..c`, or an open-ended range `a..`.
fn create(range: &str, start_revision: i64) -> WatchCreate {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let range = match range.split_once("..") {
        None => KeyRange::Single(bytes(range)),
        Some((start, "")) => KeyRange::From { start: bytes(start) },
        Some((start, end)) => KeyRange::Interval { start: bytes(start), end: bytes(end) },
    };
    WatchCreate {
        watch_id: 0,
        range,
        start_revision: Revision::new(start_revision),
        progress_notify: false,
        no_put: false,
        no_delete: false,
        prev_kv: false,
    }
}

/// The next message, if one comes without waiting.
async fn try_next(stream: &mut WatchStream) -> Option<WatchMessage> {
    // Paused time advances only when all tasks are idle, so this times out exactly when the stream blocks.
    timeout(Duration::from_nanos(1), stream.next()).await.ok().flatten()
}

async fn drain(stream: &mut WatchStream) -> String {
    let mut lines = String::new();
    while let Some(message) = try_next(stream).await {
        writeln!(lines, "{}", line(&message)).expect("writing to a string cannot fail");
    }
    lines
}

fn line(message: &WatchMessage) -> String {
    match message {
        WatchMessage::Created { watch_id, revision } => format!("{watch_id} created @{revision}"),
        WatchMessage::Refused { revision, reason } => format!("refused @{revision}: {reason}"),
        WatchMessage::Events { watch_id, revision, events } => {
            let events: Vec<String> = events.iter().map(event).collect();
            format!("{watch_id} events @{revision}: {}", events.join(", "))
        }
        WatchMessage::Progress { watch_id, revision } => format!("{watch_id} progress @{revision}"),
        WatchMessage::Canceled { watch_id, revision, compact_revision } => {
            format!("{watch_id} canceled @{revision} compacted {compact_revision}")
        }
    }
}

fn event(event: &WatchEvent) -> String {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let key = text(&event.record.key);
    let change = match &event.record.change {
        Change::Put { value, .. } => format!("{key}={}", text(value)),
        Change::Delete => format!("-{key}"),
    };
    let before = event.prev_kv.as_ref().map_or(String::new(), |prev: &KeyValue| format!(" was {}", text(&prev.value)));
    format!("{change}#{}{before}", event.record.rev)
}

#[tokio::test(start_paused = true)]
async fn watch_from_now_receives_events_after_creation() {
    let mut fixture = setup(WatchOptions::default());
    fixture.txn("a=1");
    fixture.control.create(create("a", 0));
    fixture.control.create(create("b..d", 0));
    fixture
        .check(expect![[r#"
        0 created @2
        1 created @2
    "#]])
        .await;
    fixture.txn("a=2 b=1 d=1");
    fixture.txn("c=1 -b");
    fixture.txn("e=1");
    fixture
        .check(expect![[r#"
        0 events @3: a=2#3.0
        1 events @4: b=1#3.1, c=1#4.0, -b#4.1
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn watch_from_now_skips_visible_but_unpublished_changes() {
    let mut fixture = setup(WatchOptions::default());
    fixture.store.txn("a=1");
    fixture.control.create(create("a", 0));
    fixture
        .check(expect![[r#"
        0 created @2
    "#]])
        .await;
    fixture.store.publish();
    fixture.txn("a=2");
    fixture
        .check(expect![[r#"
        0 events @3: a=2#3.0
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn watch_from_the_past_goes_live_without_a_gap() {
    let mut fixture = setup(WatchOptions { message_revisions_max: 2, ..WatchOptions::default() });
    for value in 1..=5 {
        fixture.txn(&format!("a={value} b={value}"));
    }
    fixture.control.create(create("a", 3));
    fixture.control.create(create("..", 5));
    fixture
        .check(expect![[r#"
        0 created @6
        1 created @6
        0 events @4: a=2#3.0, a=3#4.0
        0 events @6: a=4#5.0, a=5#6.0
        1 events @6: a=4#5.0, b=4#5.1, a=5#6.0, b=5#6.1
    "#]])
        .await;
    fixture.txn("a=6 b=6");
    fixture
        .check(expect![[r#"
        0 events @7: a=6#7.0
        1 events @7: a=6#7.0, b=6#7.1
    "#]])
        .await;
    assert_eq!(fixture.hub.metrics().slow_watchers(), 0);
}

#[tokio::test(start_paused = true)]
async fn watch_from_the_future_skips_earlier_events() {
    let mut fixture = setup(WatchOptions::default());
    fixture.control.create(create("a", 4));
    fixture.txn("a=1");
    fixture.control.request_progress();
    fixture
        .check(expect![[r#"
        0 created @2
    "#]])
        .await;
    fixture.txn("a=2");
    fixture.control.request_progress();
    fixture.check(expect![""]).await;
    fixture.txn("a=3");
    fixture.control.request_progress();
    fixture
        .check(expect![[r#"
        0 events @4: a=3#4.0
        -1 progress @4
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn invalid_create_requests_are_rejected() {
    let mut fixture = setup(WatchOptions::default());
    fixture.control.create(create("a", -1));
    fixture.control.create(create("b..b", 0));
    fixture.control.create(WatchCreate { watch_id: 1, ..create("a", 0) });
    fixture.control.create(WatchCreate { watch_id: 1, ..create("b", 0) });
    fixture.control.create(create("c", 0));
    fixture.control.create(create("d", 0));
    fixture
        .check(expect![[r#"
        refused @1: etcdserver: mvcc: required revision has been compacted
        refused @1: mvcc: watcher range is empty
        1 created @1
        refused @1: mvcc: duplicate watch ID provided on the WatchStream
        0 created @1
        2 created @1
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn cancel_stops_events_and_frees_the_id() {
    let mut fixture = setup(WatchOptions::default());
    fixture.control.create(create("a", 0));
    fixture.control.create(create("a", 0));
    fixture
        .check(expect![[r#"
        0 created @1
        1 created @1
    "#]])
        .await;
    fixture.txn("a=1");
    fixture.control.cancel(1);
    fixture.control.cancel(7);
    fixture.control.create(WatchCreate { watch_id: 1, ..create("b", 0) });
    fixture.txn("a=2 b=2");
    fixture
        .check(expect![[r#"
        1 canceled @3 compacted 0
        1 created @3
        0 events @3: a=1#2.0, a=2#3.0
    "#]])
        .await;
    fixture.txn("a=3 b=3");
    fixture
        .check(expect![[r#"
        0 events @4: a=3#4.0
        1 events @4: b=3#4.1
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn filters_leave_no_empty_messages() {
    let mut fixture = setup(WatchOptions::default());
    fixture.txn("a=1");
    fixture.txn("-a");
    fixture.control.create(WatchCreate { no_put: true, ..create("a", 0) });
    fixture.control.create(WatchCreate { no_delete: true, ..create("a", 1) });
    fixture.control.create(WatchCreate { no_put: true, no_delete: true, ..create("a", 1) });
    fixture
        .check(expect![[r#"
        0 created @3
        1 created @3
        2 created @3
        1 events @3: a=1#2.0
    "#]])
        .await;
    fixture.txn("a=2");
    fixture
        .check(expect![[r#"
        1 events @4: a=2#4.0
    "#]])
        .await;
    fixture.txn("-a");
    fixture
        .check(expect![[r#"
        0 events @5: -a#5.0
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn prev_kv_is_returned_unless_compacted() {
    let mut fixture = setup(WatchOptions::default());
    fixture.txn("a=1");
    fixture.control.create(WatchCreate { prev_kv: true, ..create("a", 1) });
    fixture.txn("a=2");
    fixture.txn("-a");
    fixture.txn("a=3");
    fixture
        .check(expect![[r#"
        0 created @5
        0 events @5: a=1#2.0, a=2#3.0 was 1, -a#4.0 was 2, a=3#5.0
    "#]])
        .await;
    fixture.txn("a=4");
    fixture.txn("a=5");
    fixture.store.compact(6);
    fixture
        .check(expect![[r#"
        0 events @7: a=4#6.0, a=5#7.0 was 4
    "#]])
        .await;
    // The result is the same if the compacted value has not been deleted yet.
    fixture.txn("a=6");
    fixture.txn("a=7");
    fixture.store.compact_later(8);
    fixture
        .check(expect![[r#"
        0 events @9: a=6#8.0, a=7#9.0 was 6
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn prev_kv_counts_toward_message_size() {
    let large = "x".repeat(10_000);
    let mut fixture = setup(WatchOptions { message_bytes_max: large.len(), ..WatchOptions::default() });
    fixture.txn(&format!("a={large} b={large} c={large}"));
    fixture.control.create(WatchCreate { prev_kv: true, ..create("..", 0) });
    drain(&mut fixture.stream).await;
    // One watcher reads from its queue and the other from history.
    for ops in ["-a -b", "-c", "d=1"] {
        fixture.txn(ops);
    }
    fixture.control.create(WatchCreate { prev_kv: true, ..create("..", 3) });
    let mut received = Vec::new();
    while let Some(message) = try_next(&mut fixture.stream).await {
        if let WatchMessage::Events { watch_id, revision, events } = message {
            received.push((watch_id, revision.get(), events.len()));
        }
    }
    received.sort_unstable();
    assert_eq!(received, [(0, 3, 2), (0, 4, 1), (0, 5, 1), (1, 3, 2), (1, 4, 1), (1, 5, 1)]);
}

#[tokio::test(start_paused = true)]
async fn start_before_compaction_is_created_then_canceled() {
    let mut fixture = setup(WatchOptions::default());
    for value in 1..=4 {
        fixture.txn(&format!("a={value}"));
    }
    fixture.store.compact(4);
    fixture.control.create(create("a", 3));
    fixture.control.create(create("a", 4));
    fixture
        .check(expect![[r#"
        0 created @5
        1 created @5
        0 canceled @0 compacted 4
        1 events @5: a=3#4.0, a=4#5.0
    "#]])
        .await;
    assert_eq!(fixture.hub.metrics().watchers(), 1);
    // As in etcd, a cancel from the client still gets a response, but only once.
    fixture.control.cancel(0);
    fixture.control.cancel(0);
    fixture
        .check(expect![[r#"
        0 canceled @5 compacted 0
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn overflow_reads_history_and_compaction_overtakes() {
    let mut fixture = setup(WatchOptions { queue_events_max: 2, ..WatchOptions::default() });
    fixture.control.create(create("a", 0));
    fixture
        .check(expect![[r#"
        0 created @1
    "#]])
        .await;
    fixture.txn("a=1");
    fixture.txn("a=2");
    assert_eq!(fixture.hub.metrics().pending_events(), 2);
    fixture.txn("a=3");
    let metrics = fixture.hub.metrics();
    assert_eq!((metrics.slow_watchers(), metrics.overflows_total(), metrics.pending_events()), (1, 1, 0));
    fixture
        .check(expect![[r#"
        0 events @4: a=1#2.0, a=2#3.0, a=3#4.0
    "#]])
        .await;
    assert_eq!(fixture.hub.metrics().slow_watchers(), 0);

    // A revision larger than the queue is delivered whole, from history.
    fixture.txn("a=4");
    fixture.control.create(create("..", 0));
    fixture.txn("a=5 b=5 c=5");
    fixture
        .check(expect![[r#"
        1 created @6
        0 events @6: a=4#5.0, a=5#6.0
    "#]])
        .await;
    fixture.txn("a=6 b=6 c=6");
    fixture
        .check(expect![[r#"
        0 events @7: a=6#7.0
        1 events @7: a=6#7.0, b=6#7.1, c=6#7.2
    "#]])
        .await;

    // Compaction overtakes the slow watchers.
    for value in 7..=9 {
        fixture.txn(&format!("a={value}"));
    }
    fixture.store.compact(9);
    fixture
        .check(expect![[r#"
        0 canceled @0 compacted 9
        1 canceled @0 compacted 9
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn byte_limits_apply_per_queue_and_per_hub() {
    let event_bytes = size_of::<Record>() + 2;
    for options in [
        WatchOptions { queue_bytes_max: 2 * event_bytes, ..WatchOptions::default() },
        WatchOptions { hub_queue_bytes_max: 2 * event_bytes, ..WatchOptions::default() },
    ] {
        let mut fixture = setup(options);
        fixture.control.create(create("a", 0));
        assert_eq!(drain(&mut fixture.stream).await, "0 created @1\n");
        fixture.txn("a=1");
        fixture.txn("a=2");
        assert_eq!(fixture.hub.metrics().overflows_total(), 0);
        assert_eq!(fixture.hub.metrics().pending_bytes(), 2 * event_bytes as u64);
        fixture.txn("a=3");
        assert_eq!(fixture.hub.metrics().overflows_total(), 1);
        assert_eq!(fixture.hub.metrics().pending_bytes(), 0);
        assert_eq!(drain(&mut fixture.stream).await, "0 events @4: a=1#2.0, a=2#3.0, a=3#4.0\n");
    }
}

#[tokio::test(start_paused = true)]
async fn progress_response_follows_earlier_events() {
    let mut fixture = setup(WatchOptions::default());
    fixture.control.request_progress();
    fixture.check(expect![""]).await;
    fixture.control.create(create("a", 0));
    fixture.control.request_progress();
    fixture.control.request_progress();
    fixture
        .check(expect![[r#"
        0 created @1
        -1 progress @1
        -1 progress @1
    "#]])
        .await;
    fixture.txn("a=1");
    fixture.control.request_progress();
    fixture.txn("b=1");
    fixture
        .check(expect![[r#"
        0 events @2: a=1#2.0
        -1 progress @3
    "#]])
        .await;
    // An unsynced watcher suppresses progress responses for the whole stream.
    fixture.control.create(create("a", 2));
    fixture.control.request_progress();
    fixture
        .check(expect![[r#"
        1 created @3
        1 events @3: a=1#2.0
    "#]])
        .await;
    fixture.control.request_progress();
    fixture
        .check(expect![[r#"
        -1 progress @3
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn continuous_events_do_not_starve_progress_responses() {
    let mut fixture = setup(WatchOptions::default());
    fixture.control.create(create("a", 0));
    fixture.control.create(create("..", 0));
    assert_eq!(drain(&mut fixture.stream).await.lines().count(), 2);
    fixture.txn("a=1");
    fixture.control.request_progress();
    let mut received = Vec::new();
    for _ in 0..3 {
        received.extend(try_next(&mut fixture.stream).await.as_ref().map(line));
        fixture.txn("a=2");
    }
    assert_eq!(received, ["0 events @2: a=1#2.0", "1 events @2: a=1#2.0", "-1 progress @2"]);
    fixture
        .check(expect![[r#"
        0 events @5: a=2#3.0, a=2#4.0, a=2#5.0
        1 events @5: a=2#3.0, a=2#4.0, a=2#5.0
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn progress_requests_that_wait_for_events_are_bounded() {
    let options = WatchOptions { stream_requests_max: 2, message_revisions_max: 1, ..WatchOptions::default() };
    let mut fixture = setup(options);
    fixture.control.create(create("a", 0));
    assert!(fixture.stream.next().await.is_some());
    for _ in 0..3 {
        fixture.txn("a=1");
    }
    for _ in 0..3 {
        fixture.control.request_progress();
        fixture.control.request_progress();
        assert_matches!(try_next(&mut fixture.stream).await, Some(WatchMessage::Events { .. }));
    }
    fixture
        .check(expect![[r#"
        -1 progress @4
        -1 progress @4
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn progress_comes_at_intervals_and_skips_one_after_events() {
    let interval = Duration::from_secs(10);
    let options = WatchOptions { progress_interval: interval, ..WatchOptions::default() };
    let mut fixture = setup(options);
    fixture.control.create(WatchCreate { progress_notify: true, ..create("a", 0) });
    fixture.control.create(create("b", 0));
    fixture.control.create(WatchCreate { progress_notify: true, ..create("b", 0) });
    fixture.control.create(WatchCreate { progress_notify: true, ..create("b", 9) });
    fixture
        .check(expect![[r#"
        0 created @1
        1 created @1
        2 created @1
        3 created @1
    "#]])
        .await;
    // The stream wakes itself after the interval plus jitter.
    let before = Instant::now();
    assert_eq!(fixture.stream.next().await.as_ref().map(line).as_deref(), Some("0 progress @1"));
    let waited = before.elapsed();
    assert!(waited > interval && waited <= interval + interval / 10 + Duration::from_millis(2), "{waited:?}");
    fixture
        .check(expect![[r#"
        2 progress @1
    "#]])
        .await;
    fixture.txn("a=1");
    fixture
        .check(expect![[r#"
        0 events @2: a=1#2.0
    "#]])
        .await;
    advance(Duration::from_secs(11)).await;
    fixture
        .check(expect![[r#"
        2 progress @2
    "#]])
        .await;
    advance(Duration::from_secs(11)).await;
    fixture
        .check(expect![[r#"
        0 progress @2
        2 progress @2
    "#]])
        .await;
    // A watcher with queued events is not synced.
    fixture.txn("b=1");
    advance(Duration::from_secs(11)).await;
    fixture
        .check(expect![[r#"
        0 progress @3
        1 events @3: b=1#3.0
        2 events @3: b=1#3.0
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn watchers_of_a_stream_are_served_round_robin() {
    let mut fixture = setup(WatchOptions { message_revisions_max: 1, ..WatchOptions::default() });
    fixture.control.create(create("a", 0));
    fixture.control.create(create("a..c", 0));
    assert_eq!(drain(&mut fixture.stream).await.lines().count(), 2);
    fixture.txn("a=1");
    fixture.txn("a=2");
    fixture.txn("b=3");
    fixture
        .check(expect![[r#"
        0 events @2: a=1#2.0
        1 events @2: a=1#2.0
        0 events @3: a=2#3.0
        1 events @3: a=2#3.0
        1 events @4: b=3#4.0
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn history_and_live_events_alternate() {
    let mut fixture = setup(WatchOptions { message_revisions_max: 1, ..WatchOptions::default() });
    for _ in 0..3 {
        fixture.txn("a=1");
    }
    fixture.control.create(create("b", 0));
    fixture.control.create(create("a", 2));
    for _ in 0..2 {
        assert!(try_next(&mut fixture.stream).await.is_some());
    }
    for _ in 0..3 {
        fixture.txn("b=1");
    }
    fixture
        .check(expect![[r#"
        0 events @5: b=1#5.0
        1 events @2: a=1#2.0
        0 events @6: b=1#6.0
        1 events @3: a=1#3.0
        0 events @7: b=1#7.0
        1 events @4: a=1#4.0
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn revisions_skipped_by_advance_are_read_from_history() {
    let mut fixture = setup(WatchOptions::default());
    fixture.txn("a=1");
    fixture.control.create(create("a", 0));
    fixture.control.create(create("a", 5));
    fixture.control.create(create("a", 9));
    assert_eq!(drain(&mut fixture.stream).await.lines().count(), 3);
    fixture.txn("a=2");
    for _ in 3..=5 {
        fixture.store.txn("a=3");
    }
    fixture.hub.advance(fixture.store.revision());
    fixture
        .check(expect![[r#"
        0 events @6: a=2#3.0, a=3#4.0, a=3#5.0, a=3#6.0
        1 events @6: a=3#5.0, a=3#6.0
    "#]])
        .await;
    fixture.store.skip_published();
    for _ in 7..=9 {
        fixture.txn("a=4");
    }
    fixture
        .check(expect![[r#"
        0 events @9: a=4#7.0, a=4#8.0, a=4#9.0
        1 events @9: a=4#7.0, a=4#8.0, a=4#9.0
        2 events @9: a=4#9.0
    "#]])
        .await;
}

#[tokio::test(start_paused = true)]
async fn watchers_are_bounded() {
    let options = WatchOptions { stream_watchers_max: 2, hub_watchers_max: 3, ..WatchOptions::default() };
    let mut fixture = setup(options);
    for _ in 0..3 {
        fixture.control.create(create("a", 0));
    }
    fixture
        .check(expect![[r#"
        0 created @1
        1 created @1
        refused @1: etcdserver: too many requests: too many watchers on this stream (--max-watchers-per-stream)
    "#]])
        .await;
    let (control, mut stream) = fixture.hub.stream();
    control.create(create("a", 0));
    control.create(create("a", 0));
    let rejection = "refused @1: etcdserver: too many requests: too many watchers on this member (--max-watchers)";
    assert_eq!(drain(&mut stream).await, format!("0 created @1\n{rejection}\n"));
    drop(stream);
    assert_eq!((fixture.hub.metrics().watchers(), fixture.hub.metrics().streams()), (2, 1));
    // Long keys count against the limit too.
    let (control, mut stream) = fixture.hub.stream();
    control.create(create(&"a".repeat(3 * 256), 0));
    assert_eq!(drain(&mut stream).await, format!("{rejection}\n"));
}

#[tokio::test(start_paused = true)]
async fn requests_are_bounded() {
    let mut fixture = setup(WatchOptions { stream_requests_max: 2, ..WatchOptions::default() });
    fixture.control.create(create("a", 0));
    fixture.control.create(create("a", 0));
    assert!(timeout(Duration::from_secs(1), fixture.control.ready()).await.is_err());
    // A progress request is dropped at the limit.
    fixture.control.request_progress();
    fixture
        .check(expect![[r#"
        0 created @1
        1 created @1
    "#]])
        .await;
    // `ready` returns once capacity is freed.
    fixture.control.create(create("a", 0));
    fixture.control.create(create("a", 0));
    let control = fixture.control.clone();
    let waiter = tokio::spawn(async move { control.ready().await });
    tokio::task::yield_now().await;
    assert!(!waiter.is_finished());
    assert!(fixture.stream.next().await.is_some());
    waiter.await.expect("no panic");
    // Any other request over the limit ends the stream.
    for _ in 0..3 {
        fixture.control.create(create("a", 0));
    }
    assert_eq!(fixture.stream.next().await, None);
    assert_eq!(fixture.stream.next().await, None);
    fixture.control.ready().await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_waits_is_woken() {
    let mut fixture = setup(WatchOptions { queue_events_max: 1, ..WatchOptions::default() });
    let store = fixture.store.clone();
    let hub = fixture.hub.clone();
    let control = fixture.control.clone();
    let actions: [(&dyn Fn(), &str); 6] = [
        (&|| control.create(create("..", 0)), "0 created @1"),
        (
            &|| {
                store.txn("a=1");
                store.publish();
            },
            "0 events @2: a=1#2.0",
        ),
        (
            &|| {
                store.txn("a=2 b=2");
                store.publish();
            },
            "0 events @3: a=2#3.0, b=2#3.1",
        ),
        (
            &|| {
                store.txn("a=3");
                hub.advance(store.revision());
            },
            "0 events @4: a=3#4.0",
        ),
        (&|| control.request_progress(), "-1 progress @4"),
        (&|| control.cancel(0), "0 canceled @4 compacted 0"),
    ];
    for (act, expected) in actions {
        let (message, ()) = tokio::join!(timeout(Duration::from_secs(1), fixture.stream.next()), async {
            tokio::task::yield_now().await;
            act();
        });
        let message = message.expect("the stream wakes before the timeout").expect("the hub is open");
        assert_eq!(line(&message), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn closing_the_hub_ends_the_streams() {
    let mut fixture = setup(WatchOptions::default());
    fixture.control.create(create("a", 0));
    assert!(fixture.stream.next().await.is_some());
    let hub = fixture.hub.clone();
    let (message, ()) = tokio::join!(fixture.stream.next(), async move {
        tokio::task::yield_now().await;
        hub.close();
    });
    assert_eq!(message, None);
    let (control, mut late) = fixture.hub.stream();
    control.create(create("a", 0));
    assert_eq!(late.next().await, None);
    fixture.txn("a=1");
    assert_eq!(fixture.hub.metrics().pending_events(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_stream_that_cannot_read_history_ends() {
    let mut fixture = setup(WatchOptions::default());
    fixture.txn("a=1");
    fixture.store.break_reads();
    fixture.control.create(create("a", 2));
    fixture
        .check(expect![[r#"
        0 created @2
    "#]])
        .await;
    assert_eq!(fixture.stream.next().await, None);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_stream_leaves_nothing_behind() {
    let mut fixture = setup(WatchOptions { queue_events_max: 2, ..WatchOptions::default() });
    fixture.txn("a=1");
    for start in [0, 2, 9] {
        fixture.control.create(create("a", start));
        fixture.control.create(create("..", start));
    }
    assert!(fixture.stream.next().await.is_some());
    fixture.txn("a=2");
    assert!(fixture.stream.next().await.is_some());
    for _ in 0..4 {
        fixture.txn("b=1");
    }
    let Fixture { store, hub, control, stream } = fixture;
    drop(stream);
    control.create(create("a", 0));
    store.txn("a=3");
    store.publish();
    let metrics = hub.metrics();
    let gauges = [
        metrics.watchers(),
        metrics.streams(),
        metrics.slow_watchers(),
        metrics.pending_events(),
        metrics.pending_bytes(),
    ];
    assert_eq!(gauges, [0; 5]);
}
