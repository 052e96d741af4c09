//! A multi-threaded test: one thread commits and publishes while many streams open and close.

use super::model::Checker;
use super::store::Store;
use super::*;
use std::sync::atomic::{AtomicBool, Ordering};

const REVISIONS: i64 = 6_000;

/// Repeatedly opens a stream, watches from various revisions, reads for a while, and disconnects.
async fn client(hub: WatchHub, store: Arc<Store>, seed: usize, done: Arc<AtomicBool>) -> usize {
    let mut events = 0;
    for round in 0.. {
        let last_round = done.load(Ordering::Acquire);
        let (control, mut stream) = hub.stream();
        let mut checker = Checker::new(&store);
        let now = store.revision().get();
        for (index, range) in ["a", "b..d", ".."].into_iter().enumerate() {
            let start = [0, (now - 40).max(1), (now - 700).max(1), now + 3][(seed + round + index) % 4];
            // The writer has finished, so a future start revision would never be reached.
            let start = if last_round { start.min(now) } else { start };
            checker.create(&control, WatchCreate { prev_kv: index == 1, ..create(range, start) });
        }
        control.request_progress();
        let messages = 50 + 37 * (seed % 5);
        for count in 0..messages {
            let Ok(message) = timeout(Duration::from_millis(100), stream.next()).await else { break };
            checker.observe(message.expect("the hub is open"));
            if count % 16 == 0 {
                control.request_progress();
            }
            if seed.is_multiple_of(3) && count % 8 == 0 {
                // A slow client, whose queues overflow.
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
        if last_round {
            while let Ok(message) = timeout(Duration::from_millis(100), stream.next()).await {
                checker.observe(message.expect("the hub is open"));
            }
            checker.finish();
            assert!(checker.progress_is_due());
            control.request_progress();
            let message = timeout(Duration::from_secs(10), stream.next()).await.expect("a progress response");
            let revision = store.revision();
            assert_eq!(message, Some(WatchMessage::Progress { watch_id: -1, revision }));
            return events + checker.events;
        }
        events += checker.events;
    }
    events
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn guarantees_hold_under_concurrency() {
    let options = WatchOptions { queue_events_max: 24, message_revisions_max: 16, ..WatchOptions::default() };
    let (store, hub) = store_and_hub(options);
    let done = Arc::new(AtomicBool::new(false));
    let writer = std::thread::spawn({
        let store = store.clone();
        let done = done.clone();
        move || {
            for round in 0..REVISIONS {
                store.txn(["a=1 c=1", "b=1 -a", "c=2", "d=1 e=1"][round as usize % 4]);
                if round % 3 == 0 {
                    store.publish();
                }
                if round % 500 == 499 {
                    store.compact(store.revision().get() - 300);
                }
                if round % 64 == 0 {
                    std::thread::sleep(Duration::from_millis(10));
                }
            }
            store.publish();
            done.store(true, Ordering::Release);
        }
    });
    let clients: Vec<_> =
        (0..12).map(|seed| tokio::spawn(client(hub.clone(), store.clone(), seed, done.clone()))).collect();
    for client in clients {
        assert!(client.await.expect("the client does not panic") > 0);
    }
    writer.join().expect("the writer does not panic");
    assert!(hub.metrics().overflows_total() > 0, "no queue overflowed");
    assert_eq!([hub.metrics().watchers(), hub.metrics().streams(), hub.metrics().pending_events()], [0; 3]);
}
