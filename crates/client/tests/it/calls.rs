//! Load balancing, retries, deadlines and error reporting against real servers.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use crate::common::{Cluster, NEVER, options};
use quorate_client::{Client, Code, Compare, Error, TlsOptions, Txn};
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, StatusRequest};
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};
use tokio::time::timeout;

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.to_owned().into(), ..Default::default() }
}

fn range(key: &str) -> RangeRequest {
    RangeRequest { key: key.to_owned().into(), ..Default::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raw_calls_pass_requests_and_responses_through() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    let revision = client.kv().put(put("a", "1")).await.unwrap().header.unwrap().revision;
    assert_eq!(revision, 2);
    // Spawned, to show that calls are `Send`.
    let response = tokio::spawn(async move { client.kv().range(range("a")).await }).await.unwrap().unwrap();
    assert_eq!((response.count, &response.kvs[0].value[..], response.kvs[0].mod_revision), (1, &b"1"[..], 2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejections_keep_their_code_and_message() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    let message = "etcdserver: key is not provided".to_owned();
    let empty = client.kv().put(put("", "")).await.unwrap_err();
    assert_eq!(empty, Error::Rejected { code: Code::InvalidArgument, message });
    let future = client.kv().range(RangeRequest { revision: 100, ..range("a") }).await.unwrap_err();
    assert!(future.is_future_revision() && !future.is_compacted(), "{future:?}");
    assert_eq!(future.code(), Some(Code::OutOfRange));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_to_a_hung_server_has_an_unknown_outcome() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    // Open the connection before the server hangs.
    client.kv().put(put("a", "0")).await.unwrap();
    cluster.freeze(0, true);
    let error = client.with_timeout(Duration::from_millis(300)).kv().put(put("a", "1")).await.unwrap_err();
    assert!(error.is_unknown_outcome(), "{error:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_without_a_leader_reports_writes_as_unavailable() {
    let Some(mut cluster) = Cluster::start(3).await else { return };
    let client = cluster.client().await;
    // Only for calls that must fail.
    let impatient = client.with_timeout(Duration::from_secs(1));
    client.kv().put(put("a", "1")).await.unwrap();
    // A linearizable read ensures that the surviving member has applied the put.
    client.at(&cluster.url(2)).unwrap().get("a", None).await.unwrap();
    cluster.kill(0);
    cluster.kill(1);
    // Until the third member detects the lost quorum, it accepts writes and they time out.
    let error = eventually("a known outcome", async || {
        accept_if(impatient.kv().put(put("a", "2")).await.unwrap_err(), |error| !error.is_unknown_outcome())
    })
    .await;
    assert_matches!(error, Error::Unavailable { .. });
    let stale = client.kv().range(RangeRequest { serializable: true, ..range("a") }).await.unwrap();
    assert_eq!(stale.kvs[0].value, "1");
    // A transaction with only conditions, such as a lock check, must not be served from stale state.
    impatient.txn(Txn::new().when([Compare::exists("a")])).await.unwrap_err();
    cluster.restart(0).await;
    client.kv().put(put("a", "3")).await.unwrap();
}

/// Shared between a test and its writers.
#[derive(Default)]
struct Progress {
    acknowledged: AtomicUsize,
    is_interrupted: AtomicBool,
    stop: AtomicBool,
}

impl Progress {
    async fn wait_for_more_puts(&self) {
        let target = self.acknowledged.load(Relaxed) + 200;
        eventually("more puts", async || self.acknowledged.load(Relaxed) >= target).await;
    }
}

/// Puts the key until it is stopped and at least one put has succeeded. Returns how many puts succeeded and how many
/// had an unknown outcome.
async fn put_until_stopped(client: Client, key: String, progress: Arc<Progress>) -> (i64, i64) {
    let mut acknowledged = 0;
    let mut unknown = 0;
    while acknowledged == 0 || !progress.stop.load(Relaxed) {
        match client.kv().put(put(&key, "")).await {
            Ok(_) => {
                acknowledged += 1;
                progress.acknowledged.fetch_add(1, Relaxed);
            }
            Err(Error::UnknownOutcome { .. }) => {
                unknown += 1;
                progress.is_interrupted.store(true, Relaxed);
            }
            Err(Error::Unavailable { .. }) => {}
            Err(other) => panic!("{other:?}"),
        }
    }
    (acknowledged, unknown)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pinned_client_uses_only_its_endpoint() {
    let Some(cluster) = Cluster::start(3).await else { return };
    let client = cluster.client().await;
    let mut ids = Vec::new();
    for url in client.endpoints() {
        let pinned = client.at(&url).unwrap();
        let mut member_ids = Vec::new();
        for _ in 0..3 {
            member_ids.push(pinned.maintenance().status(StatusRequest {}).await.unwrap().header.unwrap().member_id);
        }
        member_ids.dedup();
        assert_eq!(member_ids.len(), 1);
        ids.extend(member_ids);
    }
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_skips_an_endpoint_whose_handshake_hangs() {
    let Some(cluster) = Cluster::start(1).await else { return };
    // Imitate a member that is still starting: the port is open, but the handshake gets no response.
    let unresponsive = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut endpoints = cluster.client().await.endpoints();
    endpoints.push(format!("https://{}", unresponsive.local_addr().unwrap()));
    let tls = TlsOptions::new().dangerously_accept_any_certificate();
    let client = Client::connect(endpoints, options().tls(tls).connect_timeout(NEVER)).await.unwrap();
    // With round robin, one of the two puts tries the unresponsive endpoint first.
    for revision in [2, 3] {
        assert_eq!(client.put("a", "1", None).await.unwrap().revision, revision);
    }
}

mod slow {
    use super::*;

    /// A key's version counts its puts. Each acknowledged put must count once, each put with an unknown outcome at most
    /// once, and failed puts not at all.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_write_is_applied_twice_while_servers_are_killed() {
        let Some(mut cluster) = Cluster::start(3).await else { return };
        let client = cluster.client().await;
        let keys: Vec<String> = (0..64).map(|i| format!("count{i}")).collect();
        let progress = Arc::new(Progress::default());
        let put = |key: &String| tokio::spawn(put_until_stopped(client.clone(), key.clone(), progress.clone()));
        let writers: Vec<_> = keys.iter().map(put).collect();
        // On a busy machine, a member may have no put in flight when it is killed.
        for _ in 0..5 {
            for i in [0, 1, 2] {
                progress.wait_for_more_puts().await;
                cluster.kill(i);
                progress.wait_for_more_puts().await;
                cluster.restart(i).await;
            }
            if progress.is_interrupted.load(Relaxed) {
                break;
            }
        }
        progress.stop.store(true, Relaxed);
        let mut unknown_total = 0;
        for (key, writer) in keys.iter().zip(writers) {
            let (acknowledged, unknown) = timeout(WAIT_TIMEOUT, writer).await.expect("no put succeeded").unwrap();
            unknown_total += unknown;
            let version = client.kv().range(range(key)).await.unwrap().kvs[0].version;
            assert!(
                (acknowledged..=acknowledged + unknown).contains(&version),
                "{acknowledged} acknowledged, {unknown} unknown, version {version}"
            );
        }
        println!("{unknown_total} puts of unknown outcome");
        assert!(unknown_total > 0, "no kill interrupted a put, so the test proves nothing");
    }
}
