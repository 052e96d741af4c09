//! Sessions, locks and elections against real servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::common::{Cluster, LONG_TTL_SECONDS, SHORT_TTL_SECONDS};
use quorate_client::{Client, Op, PutOptions, Session, Txn};
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use tokio::time::timeout;

async fn keys(client: &Client, prefix: &str) -> usize {
    let options = quorate_client::GetOptions::new().prefix();
    client.get(prefix, options).await.unwrap().kvs.len()
}

async fn wait_keys(client: &Client, prefix: &str, count: usize) {
    eventually(&format!("{count} keys under {prefix}"), async || keys(client, prefix).await == count).await;
}

/// Raises or clears a CORRUPT alarm, which makes the server reject deletes and lease revocations.
async fn alarm(client: &Client, action: AlarmAction) {
    let request = AlarmRequest { action: action.into(), member_id: 1, alarm: AlarmType::Corrupt.into() };
    client.maintenance().alarm(request).await.unwrap();
}

async fn session(client: &Client) -> Session {
    client.session(LONG_TTL_SECONDS).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_exclusive_and_its_tokens_increase() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let holders = Arc::new(AtomicUsize::new(0));
    let mut workers = Vec::new();
    let shared = session(&cluster.client().await).await;
    for worker in 0..8 {
        // Half of the workers share a session, and must still exclude each other.
        let session = if worker % 2 == 0 { shared.clone() } else { session(&cluster.client().await).await };
        let holders = holders.clone();
        workers.push(tokio::spawn(async move {
            let mut tokens = Vec::new();
            for _ in 0..5 {
                let lock = session.lock("l").await.unwrap();
                assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0, "two workers hold the lock");
                tokens.push(lock.token());
                tokio::time::sleep(Duration::from_millis(2)).await;
                holders.fetch_sub(1, Ordering::SeqCst);
                lock.unlock().await.unwrap();
            }
            tokens
        }));
    }
    let mut all = Vec::new();
    for worker in workers {
        let tokens = worker.await.unwrap();
        assert!(tokens.is_sorted());
        all.extend(tokens);
    }
    all.sort_unstable();
    all.dedup();
    assert_eq!(all.len(), 40, "tokens must be unique");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dropping_releases_waits_locks_and_sessions() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    let one = session(&client).await;
    let two = session(&client).await;
    let held = one.lock("l").await.unwrap();
    let kv = client.get(held.key(), None).await.unwrap().kvs.remove(0);
    assert_eq!((kv.create_revision, kv.lease), (held.token(), one.lease()));
    // A canceled wait deletes its key.
    let mut waiter = Box::pin(two.lock("l"));
    tokio::select! {
        result = &mut waiter => panic!("the lock is held, but the wait ended with {result:?}"),
        () = wait_keys(&client, "l/", 2) => {}
    }
    assert!(timeout(Duration::from_millis(300), waiter).await.is_err());
    wait_keys(&client, "l/", 1).await;
    // Dropping a guard releases the lock.
    let fence = Txn::new().when([held.is_held()]).then([Op::put("a", "1", None)]);
    assert!(client.txn(fence.clone()).await.unwrap().succeeded);
    drop(held);
    timeout(WAIT_TIMEOUT, two.lock("l")).await.unwrap().unwrap().unlock().await.unwrap();
    assert!(!client.txn(fence).await.unwrap().succeeded, "a former holder must be fenced");
    // That also works on a thread without a runtime.
    let held = one.lock("l").await.unwrap();
    std::thread::spawn(move || drop(held)).join().unwrap();
    wait_keys(&client, "l/", 0).await;
    // Dropping a session revokes its lease.
    let leadership = two.campaign("e", "me").await.unwrap();
    drop((one, two));
    assert_eq!(keys(&client, "e/").await, 1, "a leadership keeps its session alive");
    drop(leadership);
    wait_keys(&client, "e/", 0).await;
    eventually("the leases are revoked", async || client.leases().await.unwrap().is_empty()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rejected_unlock_is_retried_in_the_background() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    let session = session(&client).await;
    let held = session.lock("l").await.unwrap();
    alarm(&client, AlarmAction::Activate).await;
    held.unlock().await.unwrap_err();
    let rejections = || -> f64 {
        let metrics = cluster.processes.member(0).metrics().unwrap();
        let series =
            metrics.lines().filter(|line| line.starts_with("grpc_server_handled") && line.contains("DataLoss"));
        series.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap()).sum()
    };
    eventually("the background cleanup has failed too", async || rejections() >= 2.0).await;
    alarm(&client, AlarmAction::Deactivate).await;
    wait_keys(&client, "l/", 0).await;
    assert!(session.is_alive());
}

/// Runs on one thread, because only that runtime lets the test move its clock.
#[tokio::test]
async fn a_put_that_arrives_after_the_unlock_does_not_bring_the_lock_back() {
    let Some(cluster) = Cluster::start(1).await else { return };
    let client = cluster.client().await;
    let session = session(&client).await;
    cluster.freeze(0, true);
    let mut waiter = Box::pin(session.lock("l"));
    timeout(Duration::from_millis(10), &mut waiter).await.unwrap_err();
    // Jump past the deadline of the first put, which leaves its outcome unknown. The client then sends another.
    tokio::time::pause();
    tokio::time::advance(WAIT_TIMEOUT).await;
    tokio::time::resume();
    timeout(Duration::from_millis(10), &mut waiter).await.unwrap_err();
    cluster.freeze(0, false);
    let held = timeout(WAIT_TIMEOUT, waiter).await.unwrap().unwrap();
    let key = held.key().to_vec();
    held.unlock().await.unwrap();
    client.put(key, "late", PutOptions::new().lease(session.lease())).await.unwrap();
    wait_keys(&client, "l/", 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_observer_survives_a_server_failure() {
    let Some(mut cluster) = Cluster::start(3).await else { return };
    let client = cluster.client().await;
    let mut observer = client.observe("e");
    let one = session(&client).await;
    let two = session(&client).await;
    let first = one.campaign("e", "one").await.unwrap();
    let value_of =
        |leader: quorate_client::LeaderResponse| String::from_utf8(leader.kv.unwrap().value.to_vec()).unwrap();
    assert_eq!(value_of(timeout(WAIT_TIMEOUT, observer.next()).await.unwrap().unwrap()), "one");
    first.proclaim("uno").await.unwrap();
    assert_eq!(value_of(timeout(WAIT_TIMEOUT, observer.next()).await.unwrap().unwrap()), "uno");
    let candidate = tokio::spawn(async move { two.campaign("e", "two").await });
    wait_keys(&client, "e/", 2).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    first.resign().await.unwrap();
    let second = timeout(WAIT_TIMEOUT, candidate).await.unwrap().unwrap().unwrap();
    assert_eq!(value_of(timeout(WAIT_TIMEOUT, observer.next()).await.unwrap().unwrap()), "two");
    cluster.restart(leader).await;
    second.proclaim("due").await.unwrap();
    assert_eq!(value_of(timeout(WAIT_TIMEOUT, observer.next()).await.unwrap().unwrap()), "due");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_lock_does_not_keep_a_session_alive_whose_close_failed() {
        let Some(cluster) = Cluster::start(1).await else { return };
        let client = cluster.client().await;
        let session = client.session(SHORT_TTL_SECONDS).await.unwrap();
        let held = session.lock("l").await.unwrap();
        alarm(&client, AlarmAction::Activate).await;
        session.close().await.unwrap_err();
        alarm(&client, AlarmAction::Deactivate).await;
        assert!(timeout(WAIT_TIMEOUT, held.lost()).await.unwrap().is_lease_lost());
        wait_keys(&client, "l/", 0).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_lost_session_ends_its_locks_and_waits() {
        let Some(cluster) = Cluster::start(1).await else { return };
        let client = cluster.client().await;
        let one = client.session(SHORT_TTL_SECONDS).await.unwrap();
        let two = client.session(SHORT_TTL_SECONDS).await.unwrap();
        let held = one.lock("l").await.unwrap();
        let waiter = {
            let two = two.clone();
            tokio::spawn(async move { two.lock("l").await })
        };
        wait_keys(&client, "l/", 2).await;
        client.lease_revoke(two.lease()).await.unwrap();
        let error = timeout(WAIT_TIMEOUT, waiter).await.unwrap().unwrap().unwrap_err();
        assert!(error.is_lease_lost() && !two.is_alive(), "{error:?}");
        assert!(two.lock("l").await.unwrap_err().is_lease_lost());
        client.lease_revoke(one.lease()).await.unwrap();
        assert!(timeout(WAIT_TIMEOUT, held.lost()).await.unwrap().is_lease_lost());
        held.unlock().await.unwrap();
        one.close().await.unwrap();
    }
}
