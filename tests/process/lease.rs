//! Leases expire, never early, and survive leader changes. The simulation checks that they do not expire late.

use std::time::{Duration, Instant};

use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest,
};
use quorate_testkit::wait::{accept_if, eventually};
use quorate_tests::client::{Client, bytes};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use tokio_stream::StreamExt;

// The engine matters only for recovering leases after a crash, so those tests run on every engine. The timing tests
// each use one.
engine_tests! {
    leases_and_their_keys_survive_a_crash_of_all_members: mixed;
}

mod slow {
    use super::*;

    engine_tests! {
        a_lease_expires_but_not_early: redb;
        a_lease_survives_a_leader_change_and_still_expires: redb mixed;
        leases_and_their_keys_survive_a_crash_of_all_members: redb;
    }
}

mod nightly {
    use super::*;

    engine_tests! {
        a_renewed_lease_does_not_expire: sled;
        a_lease_survives_a_leader_change_and_still_expires: sled;
        leases_and_their_keys_survive_a_crash_of_all_members: sled;
        a_lease_does_not_age_while_the_only_member_is_paused: sled;
    }
}

async fn grant(client: &Client, ttl: i64) -> i64 {
    let response =
        client.with_deadline(client.lease().lease_grant(LeaseGrantRequest { ttl, id: 0 })).await.expect("a grant");
    assert_eq!(response.ttl, ttl);
    assert_ne!(response.id, 0);
    response.id
}

async fn put_with_lease(client: &Client, key: &str, lease: i64) {
    let put = PutRequest { key: bytes(key), value: bytes("held"), lease, ..PutRequest::default() };
    client.with_deadline(client.kv().put(put)).await.expect("a put with a lease");
}

async fn keep_alive(client: &Client, id: i64) -> i64 {
    let requests = tokio_stream::once(LeaseKeepAliveRequest { id });
    let responses = client.with_deadline(client.lease().lease_keep_alive(requests)).await;
    let response = responses.expect("a stream").next().await.expect("a response").expect("no error");
    response.ttl
}

/// Waits for `key` to expire, which it must not do within `ttl` of `renewed`.
async fn assert_expires_after(client: &Client, key: &str, renewed: Instant, ttl: Duration) {
    let is_gone = |read: &Result<_, _>| matches!(read, Ok((_, None)));
    eventually(&format!("{key} to expire"), async || accept_if(client.get(key, false).await, is_gone).map(drop)).await;
    let lived = renewed.elapsed();
    assert!(lived >= ttl, "{key} expired {lived:?} after its last renewal, before {ttl:?}");
}

async fn a_lease_expires_but_not_early(engines: Engines) {
    let Some(cluster) = Cluster::start(ClusterSpec::new(3).on(engines)).await else { return };
    let check_through = async |member: usize| {
        let client = cluster.client(member);
        let [first, second] = ["a", "b"].map(|name| format!("lease/{member}/{name}"));
        let id = grant(&client, 8).await;
        put_with_lease(&client, &first, id).await;
        put_with_lease(&client, &second, id).await;
        // Take the time before the call, because the renewal may happen at any point during it.
        let renewed = Instant::now();
        assert_eq!(keep_alive(&client, id).await, 8);
        assert_expires_after(&client, &first, renewed, Duration::from_secs(8)).await;
        let (_, other) = client.get(&second, false).await.expect("a read");
        assert_eq!(other, None, "both keys are deleted at one revision");
        assert_eq!(keep_alive(&client, id).await, 0, "an expired lease cannot be renewed");
        let left = LeaseTimeToLiveRequest { id, keys: false };
        assert_eq!(client.with_deadline(client.lease().lease_time_to_live(left)).await.expect("a response").ttl, -1);
    };
    tokio::join!(check_through(0), check_through(1), check_through(2));
}

async fn a_renewed_lease_does_not_expire(engines: Engines) {
    let Some(cluster) = Cluster::start(ClusterSpec::new(3).on(engines)).await else { return };
    let client = cluster.client(1);
    let id = grant(&client, 5).await;
    put_with_lease(&client, "lease/kept", id).await;
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(15) {
        tokio::time::sleep(Duration::from_millis(700)).await;
        assert_eq!(keep_alive(&client, id).await, 5);
        let (_, kv) = client.get("lease/kept", false).await.expect("a read");
        assert_eq!(kv.expect("a renewed lease holds its key").lease, id);
    }
    client.with_deadline(client.lease().lease_revoke(LeaseRevokeRequest { id })).await.expect("a revoke");
    let (_, kv) = client.get("lease/kept", false).await.expect("a read");
    assert_eq!(kv, None, "revoking a lease deletes its key");
}

async fn a_lease_survives_a_leader_change_and_still_expires(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines).with_fast_elections()).await else { return };
    let leader = cluster.wait_leader().await;
    let client = cluster.client((leader + 1) % 3);
    let ttl = Duration::from_secs(5);
    let id = grant(&client, 5).await;
    put_with_lease(&client, "lease/key", id).await;
    let renewed = Instant::now();
    assert_eq!(keep_alive(&client, id).await, 5);

    cluster.kill9(leader);
    assert_expires_after(&client, "lease/key", renewed, ttl).await;
}

async fn leases_and_their_keys_survive_a_crash_of_all_members(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).on(engines)).await else { return };
    let client = cluster.client(0);
    let id = grant(&client, 600).await;
    put_with_lease(&client, "lease/key", id).await;
    let crashed = Instant::now();
    cluster.crash_all();
    cluster.wait_serving().await;
    for member in 0..3 {
        let client = cluster.client(member);
        let request = LeaseTimeToLiveRequest { id, keys: true };
        let response = client.with_deadline(client.lease().lease_time_to_live(request)).await.expect("a response");
        assert_eq!((response.granted_ttl, response.keys), (600, vec![bytes("lease/key")]));
        // The new leader restarts the full TTL.
        let left_min = 599 - crashed.elapsed().as_secs() as i64;
        assert!((left_min..=600).contains(&response.ttl), "{} s left of 600", response.ttl);
    }
    client.with_deadline(client.lease().lease_revoke(LeaseRevokeRequest { id })).await.expect("a revoke");
    assert_eq!(client.get("lease/key", false).await.expect("a read").1, None);
}

async fn a_lease_does_not_age_while_the_only_member_is_paused(engines: Engines) {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1).on(engines)).await else { return };
    if !cluster.is_quorate() {
        // etcd expires the lease even though no client could have renewed it.
        return;
    }
    let id = grant(&cluster.client(0), 5).await;
    cluster.stop(0);
    tokio::time::sleep(Duration::from_secs(6)).await;
    cluster.cont(0);
    cluster.wait_serving().await;
    assert_eq!(keep_alive(&cluster.client(0), id).await, 5);
}
