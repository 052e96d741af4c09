//! The Lock service under leader failures and partitions: at most one client holds the lock, and every client
//! eventually acquires it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::Duration;

use quorate_proto::etcdserverpb::LeaseGrantRequest;
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::client::{Client, bytes};
use quorate_tests::cluster::{Cluster, ClusterSpec};

const CLIENTS: usize = 8;

/// A client that moves to the next endpoint after a failure.
struct Worker {
    endpoints: Vec<String>,
    endpoint_index: Arc<AtomicUsize>,
    lease: i64,
}

impl Worker {
    /// Retries a request until it succeeds. Every request in this test is safe to retry.
    async fn retry<T, F>(&self, operation: &str, request: impl Fn(Client, i64) -> F) -> T
    where
        F: Future<Output = Result<T, tonic::Status>>,
    {
        let endpoints = self.endpoints.clone();
        let index = self.endpoint_index.clone();
        let lease = self.lease;
        eventually(operation, async move || {
            let endpoint = &endpoints[index.load(Ordering::SeqCst) % endpoints.len()];
            let outcome = request(Client::new(endpoint, Duration::from_secs(10)), lease).await;
            outcome.inspect_err(|_| _ = index.fetch_add(1, Ordering::SeqCst))
        })
        .await
    }

    async fn run(mut self, holders: Arc<AtomicUsize>, newest: Arc<AtomicI64>, is_done: Arc<AtomicBool>) {
        let grant = LeaseGrantRequest { ttl: 600, id: 0 };
        self.lease = self
            .retry("grant", move |client, _| async move {
                client.with_deadline(client.lease().lease_grant(grant)).await.map(|granted| granted.id)
            })
            .await;
        while !is_done.load(Ordering::SeqCst) {
            let held = self
                .retry("lock", |client, lease| async move {
                    let request = LockRequest { name: bytes("l"), lease };
                    client.with_deadline(client.locks().lock(request)).await
                })
                .await;
            assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0, "two clients hold the lock");
            let revision = held.header.expect("a header").revision;
            assert!(newest.fetch_max(revision, Ordering::SeqCst) <= revision, "the lock revision went backwards");
            tokio::time::sleep(Duration::from_millis(20)).await;
            holders.fetch_sub(1, Ordering::SeqCst);
            self.retry("unlock", move |client, _| {
                let request = UnlockRequest { key: held.key.clone() };
                async move { client.with_deadline(client.locks().unlock(request)).await }
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_member_does_not_release_a_lock_later() {
    let Some(cluster) = Cluster::start(ClusterSpec::new(3).in_namespaces()).await else { return };
    let leader = cluster.wait_leader().await;
    let isolated = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let client = cluster.client(other);
    let grant = LeaseGrantRequest { ttl: 600, id: 0 };
    let lease = client.with_deadline(client.lease().lease_grant(grant)).await.expect("a grant").id;
    cluster.wait_serving().await;

    cluster.links().split(&[isolated], &[leader, other]).expect("a partition");
    let request = LockRequest { name: bytes("l"), lease };
    let isolated_client = Client::new(&cluster.endpoint(isolated), Duration::from_secs(1));
    let first = isolated_client.with_deadline(isolated_client.locks().lock(request.clone())).await;
    assert!(first.is_err(), "a partitioned member granted a lock: {first:?}");
    client.with_deadline(client.locks().lock(request)).await.expect("the retry acquires the lock");

    cluster.links().heal().expect("heal the partition");
    cluster.wait_serving().await;
    // The cleanup after the first attempt counts as a request until it has ended. etcd has no such metric.
    let is_idle = async || cluster.member(isolated).metrics().unwrap().contains("\nquorate_requests_open 0\n");
    if cluster.is_quorate() {
        eventually("the cleanup has ended", is_idle).await;
    } else {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let held = client.get_prefix("l/").await.expect("a read").kvs;
    assert_eq!(held.len(), 1, "the cleanup released a held lock");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_lock_is_exclusive_while_leaders_are_killed() {
        let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).with_fast_elections()).await else { return };
        let holders = Arc::new(AtomicUsize::new(0));
        let newest = Arc::new(AtomicI64::new(0));
        let is_done = Arc::new(AtomicBool::new(false));
        let mut workers = tokio::task::JoinSet::new();
        for endpoint_index in 0..CLIENTS {
            let worker =
                Worker { endpoints: cluster.endpoints(), endpoint_index: Arc::new(endpoint_index.into()), lease: 0 };
            workers.spawn(worker.run(holders.clone(), newest.clone(), is_done.clone()));
        }
        // Each turn at the lock takes two revisions.
        let wait_for_turns = async || {
            let target = newest.load(Ordering::SeqCst) + 4 * CLIENTS as i64;
            eventually("the lock to change hands", async || newest.load(Ordering::SeqCst) >= target).await;
        };
        for _ in 0..2 {
            wait_for_turns().await;
            let leader = cluster.wait_leader().await;
            cluster.kill9(leader);
            wait_for_turns().await;
            cluster.restart(leader);
            cluster.wait_member_serving(leader).await;
        }
        is_done.store(true, Ordering::SeqCst);
        while let Some(outcome) =
            tokio::time::timeout(WAIT_TIMEOUT, workers.join_next()).await.expect("the clients end")
        {
            outcome.expect("every client acquires the lock");
        }
        cluster.assert_replicas_equal().await;
    }
}
