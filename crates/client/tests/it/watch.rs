//! Watches against real servers: no gaps or duplicates, whatever happens to the stream.

use std::assert_matches;
use std::time::Duration;

use crate::common::{Cluster, NEVER, options};
use quorate_client::{Client, ConnectOptions, DeleteOptions, Error, EventKind, Op, Txn, Watch, WatchOptions};
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_testkit::wait::WAIT_TIMEOUT;
use tokio::time::timeout;

/// Reads `count` events and formats each as `mod_revision key kind`.
async fn read(watch: &mut Watch, count: usize) -> Vec<String> {
    let mut events = Vec::new();
    while events.len() < count {
        let batch = timeout(WAIT_TIMEOUT, watch.next()).await;
        let batch = batch.unwrap_or_else(|_| panic!("{count} events expected, stuck after {events:?}"));
        events.extend(batch.unwrap().unwrap().events.into_iter().map(|event| {
            let kind = if event.kind == EventKind::Put { "put" } else { "delete" };
            format!("{} {} {kind}", event.kv.mod_revision, String::from_utf8_lossy(&event.kv.key))
        }));
    }
    events
}

async fn assert_no_events(watch: &mut Watch) {
    let more = timeout(Duration::from_millis(300), watch.next()).await;
    assert!(more.is_err(), "unexpected: {more:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_arrive_in_order_from_the_start_revision() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    client.put("a/1", "x", None).await.unwrap();
    let mut now = client.watch("a/", WatchOptions::new().prefix()).await.unwrap();
    assert_eq!(now.created_revision(), 2);
    let mut past = client.watch("a/", WatchOptions::new().prefix().start_revision(1)).await.unwrap();
    let mut single = client.watch("a/2", None).await.unwrap();
    let mut deletes = client.watch("", WatchOptions::new().prefix().no_puts().prev_kv()).await.unwrap();
    client.put("a/2", "y", None).await.unwrap();
    client.delete("a/", DeleteOptions::new().prefix()).await.unwrap();

    assert_eq!(read(&mut now, 3).await, ["3 a/2 put", "4 a/1 delete", "4 a/2 delete"]);
    assert_eq!(read(&mut past, 4).await, ["2 a/1 put", "3 a/2 put", "4 a/1 delete", "4 a/2 delete"]);
    assert_eq!(read(&mut single, 2).await, ["3 a/2 put", "4 a/2 delete"]);
    let batch = deletes.next().await.unwrap().unwrap();
    let before: Vec<_> = batch.events.iter().map(|event| event.prev_kv.clone().unwrap().value).collect();
    assert_eq!((batch.revision, before), (4, vec!["x".into(), "y".into()]));
    assert_no_events(&mut now).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_watches_share_a_stream_and_get_their_own_events() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    let start = |i: usize| {
        let client = client.clone();
        tokio::spawn(async move { client.watch(format!("key{i:03}"), None).await.unwrap() })
    };
    let mut watches = Vec::new();
    // Create them concurrently, so that the client has to match confirmations to watches.
    for task in (0..100).map(start).collect::<Vec<_>>() {
        watches.push(task.await.unwrap());
    }
    watches.truncate(90);
    for i in 0..100 {
        client.put(format!("key{i:03}"), "", None).await.unwrap();
    }
    for (i, watch) in watches.iter_mut().enumerate() {
        assert_eq!(read(watch, 1).await, [format!("{} key{i:03} put", i + 2)]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compaction_ends_a_watch_and_reports_the_compact_revision() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    for _ in 0..10 {
        client.put("a", "", None).await.unwrap();
    }
    client.kv().compact(CompactionRequest { revision: 8, physical: true }).await.unwrap();
    let mut watch = client.watch("a", WatchOptions::new().start_revision(2)).await.unwrap();
    let end = watch.next().await.unwrap().unwrap_err();
    assert_eq!(end, Error::WatchCompacted { compact_revision: 8 });
    assert!(end.is_compacted());
    assert!(watch.next().await.is_none());
    let mut watch = client.watch("a", WatchOptions::new().start_revision(8)).await.unwrap();
    assert_eq!(read(&mut watch, 4).await[0], "8 a put");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invalid_watch_is_rejected_without_affecting_others() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    let mut before = client.watch("a", None).await.unwrap();
    let error = client.watch("b", WatchOptions::new().range_end("a")).await.unwrap_err();
    assert_matches!(error, Error::WatchCanceled { .. });
    let mut after = client.watch("a", None).await.unwrap();
    client.put("a", "", None).await.unwrap();
    assert_eq!(read(&mut before, 1).await, ["2 a put"]);
    assert_eq!(read(&mut after, 1).await, ["2 a put"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unread_watch_blocks_no_others_and_loses_no_events() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client_with(options().watch_buffer(2)).await;
    let mut slow = client.watch("a", None).await.unwrap();
    let mut fast = client.watch("a", None).await.unwrap();
    for i in 0..50 {
        client.put("a", "", None).await.unwrap();
        assert_eq!(read(&mut fast, 1).await, [format!("{} a put", i + 2)]);
    }
    // Create another watch while the slow one is paused.
    drop(client.watch("b", None).await.unwrap());
    let expected: Vec<String> = (2..52).map(|revision| format!("{revision} a put")).collect();
    assert_eq!(read(&mut slow, 50).await, expected);
    client.put("a", "", None).await.unwrap();
    assert_eq!(read(&mut slow, 1).await, ["52 a put"]);
    assert_no_events(&mut slow).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn progress_on_request_reaches_every_watch() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    let mut watches = [client.watch("a", None).await.unwrap(), client.watch("b", None).await.unwrap()];
    client.put("c", "", None).await.unwrap();
    // The server ignores progress requests until all watches have caught up.
    let mut seen = 0;
    while seen < 2 {
        client.request_watch_progress().await;
        if let Ok(batch) = timeout(Duration::from_millis(100), watches[0].next()).await {
            let batch = batch.unwrap().unwrap();
            assert!(batch.events.is_empty());
            seen = batch.revision;
        }
    }
    assert_eq!(timeout(WAIT_TIMEOUT, watches[1].next()).await.unwrap().unwrap().unwrap().events, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fragmented_revision_arrives_complete() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    let value = vec![b'x'; 100_000];
    for i in 0..60 {
        client.put(format!("big{i:02}"), value.clone(), None).await.unwrap();
    }
    // Each delete event carries a 100 kB previous value, and all are in one revision.
    client.delete("big", DeleteOptions::new().prefix()).await.unwrap();
    let options = WatchOptions::new().prefix().prev_kv().start_revision(62);
    let mut watch = client.watch("big", options).await.unwrap();
    let mut keys = Vec::new();
    let mut batches = 0;
    let mut complete = 0;
    while complete < 62 {
        let batch = timeout(WAIT_TIMEOUT, watch.next()).await.unwrap().unwrap().unwrap();
        batches += 1;
        complete = batch.revision;
        keys.extend(batch.events.into_iter().map(|event| String::from_utf8(event.kv.key.to_vec()).unwrap()));
    }
    assert_eq!(keys, (0..60).map(|i| format!("big{i:02}")).collect::<Vec<_>>());
    assert!(batches > 1, "the server sent 6 MB without fragmenting it");
}

/// Writes transactions of two keys until `count` are acknowledged.
async fn write(client: Client, count: usize) {
    let mut written = 0;
    while written < count {
        let txn = Txn::new().then([Op::put("w/1", "x", None), Op::put("w/2", "x", None)]);
        match client.txn(txn).await {
            Ok(_) => written += 1,
            Err(Error::UnknownOutcome { .. } | Error::Unavailable { .. }) => {}
            Err(other) => panic!("{other:?}"),
        }
    }
}

/// Checks order and completeness up to the key `w/end`, and returns the number of revisions.
async fn read_until_end(mut watch: Watch, delay: Duration) -> usize {
    let mut revisions: Vec<i64> = Vec::new();
    loop {
        let batch = watch.next().await.expect("the watch should stay open").expect("no error");
        let mut events = batch.events.into_iter();
        while let Some(first) = events.next() {
            if first.kv.key == "w/end" {
                return revisions.len();
            }
            let second = events.next().expect("a revision is not split");
            assert_eq!((&first.kv.key[..], &second.kv.key[..]), (&b"w/1"[..], &b"w/2"[..]));
            assert_eq!(first.kv.mod_revision, second.kv.mod_revision);
            assert!(revisions.last().is_none_or(|last| *last < first.kv.mod_revision), "{revisions:?} {first:?}");
            // Each event increments the version, so a gap would show here.
            assert_eq!(first.kv.version, revisions.len() as i64 + 1);
            revisions.push(first.kv.mod_revision);
        }
        tokio::time::sleep(delay).await;
    }
}

/// When a member hangs with its connections open, only a ping timeout reveals the failure.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_fails_over_from_a_hung_server() {
    let Some(cluster) = Cluster::start(3).await else { return };
    let options = options().ping(Duration::from_secs(5), Duration::from_secs(1));
    // Each client starts at a random endpoint, so some use the member that will hang.
    let mut watches = Vec::new();
    for _ in 0..20 {
        let client = cluster.client_with(options.clone()).await;
        watches.push(client.watch("a", None).await.unwrap());
    }
    let follower = (cluster.leader().await + 1) % 3;
    cluster.freeze(follower, true);
    let other = Client::connect([cluster.url((follower + 1) % 3)], crate::common::options()).await.unwrap();
    other.put("a", "", None).await.unwrap();
    for watch in &mut watches {
        assert_eq!(read(watch, 1).await, ["2 a put"]);
    }
    cluster.freeze(follower, false);
}

/// A client that waits indefinitely for a hung server unless a watch's own attempt timeout makes it fail over.
async fn client_without_other_timeouts(cluster: &Cluster) -> Client {
    let options = ConnectOptions::new().connect_timeout(NEVER).ping(NEVER, NEVER);
    // The attempt timeout comes from the options, so this extends only the caller's wait.
    cluster.client_with(options).await.with_timeout(WAIT_TIMEOUT)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_watch_avoids_a_hung_server() {
    let Some(cluster) = Cluster::start(3).await else { return };
    let follower = (cluster.leader().await + 1) % 3;
    cluster.freeze(follower, true);
    // Each client starts at a random endpoint, so some try the hung member first.
    let mut watches = Vec::new();
    for _ in 0..20 {
        let client = client_without_other_timeouts(&cluster).await;
        watches.push(tokio::spawn(async move { client.watch("a", None).await }));
    }
    for watch in watches {
        watch.await.unwrap().unwrap();
    }
    cluster.freeze(follower, false);
}

/// The stream is already open, so the missing confirmation is the only sign of the hang until a ping times out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_watch_fails_over_from_a_hung_stream() {
    let Some(cluster) = Cluster::start(3).await else { return };
    let follower = (cluster.leader().await + 1) % 3;
    let mut clients = Vec::new();
    for _ in 0..20 {
        let client = client_without_other_timeouts(&cluster).await;
        clients.push((client.watch("a", None).await.unwrap(), client));
    }
    cluster.freeze(follower, true);
    let more = clients.iter().map(|(_, client)| client.watch("b", None));
    for watch in futures::future::join_all(more).await {
        watch.unwrap();
    }
    cluster.freeze(follower, false);
}

mod slow {
    use super::*;

    /// Kills each member in turn during concurrent writes. Every watch must see each revision exactly once, in order,
    /// with both of its events.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn watches_see_every_event_once_while_servers_are_killed() {
        let Some(mut cluster) = Cluster::start(3).await else { return };
        let mut readers = Vec::new();
        for i in 0..6 {
            // A client has only one stream, so it takes several clients to cover all members.
            let client = cluster.client_with(options().watch_buffer(4)).await;
            let watch = client.watch("w/", WatchOptions::new().prefix()).await.unwrap();
            // The readers run at different speeds, so that some watches are paused.
            readers.push(tokio::spawn(read_until_end(watch, Duration::from_millis(i))));
        }
        let client = cluster.client().await;
        let revision = async || client.get("w/1", None).await.map_or(0, |response| response.revision);
        for i in [0, 1, 2] {
            let before = revision().await;
            let writers: Vec<_> = (0..8).map(|_| tokio::spawn(write(client.clone(), 25))).collect();
            // Wait for some writes, so that the kill interrupts the writers on a machine of any speed.
            while revision().await < before + 40 {}
            cluster.kill(i);
            for writer in writers {
                writer.await.unwrap();
            }
            cluster.restart(i).await;
        }
        client.put("w/end", "", None).await.unwrap();
        let history = client.get("w/1", None).await.unwrap();
        assert!(history.kvs[0].version >= 3 * 8 * 25);
        for reader in readers {
            let events = timeout(WAIT_TIMEOUT, reader).await.expect("the reader should reach the end").unwrap();
            assert_eq!(events as i64, history.kvs[0].version);
        }
    }
}
