//! The server-side lock and election services.

use crate::harness::{TestServer, outcome, start};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::v3electionpb::election_client::ElectionClient;
use quorate_proto::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest};
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::Status;
use tonic::transport::Channel;

impl TestServer {
    async fn lock(&self) -> LockClient<Channel> {
        LockClient::new(self.channel().await)
    }

    async fn election(&self) -> ElectionClient<Channel> {
        ElectionClient::new(self.channel().await)
    }

    async fn grant_lease(&self) -> i64 {
        self.lease().await.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 0 }).await.unwrap().into_inner().id
    }

    /// Requests a lock on a new connection, which closes when the task ends.
    async fn spawn_lock(&self, name: &'static str, lease: i64) -> JoinHandle<Result<LockResponse, Status>> {
        let mut client = self.lock().await;
        let request = LockRequest { name: name.into(), lease };
        tokio::spawn(async move { client.lock(request).await.map(tonic::Response::into_inner) })
    }

    /// Returns the keys under `prefix` as `key=value`, oldest first.
    async fn keys(&self, prefix: &'static str) -> Vec<String> {
        let request = pb::RangeRequest {
            key: prefix.into(),
            range_end: [prefix.as_bytes(), b"\xff"].concat().into(),
            sort_order: pb::range_request::SortOrder::Ascend as i32,
            sort_target: pb::range_request::SortTarget::Create as i32,
            ..Default::default()
        };
        let response = self.kv().await.range(request).await.unwrap().into_inner();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        response.kvs.iter().map(|kv| format!("{}={}", text(&kv.key), text(&kv.value))).collect()
    }

    /// Waits until there are `count` keys under `prefix`.
    async fn wait_keys(&self, prefix: &'static str, count: usize) {
        eventually(&format!("{count} keys"), async || accept_if(self.keys(prefix).await, |keys| keys.len() == count))
            .await;
    }

    async fn is_rewritten(&self, key: String) -> bool {
        let request = pb::RangeRequest { key: key.into(), ..Default::default() };
        let response = self.kv().await.range(request).await.unwrap().into_inner();
        response.kvs.iter().any(|kv| kv.version > 1)
    }

    async fn unlock(&self, key: &[u8]) {
        self.lock().await.unlock(UnlockRequest { key: key.to_vec().into() }).await.unwrap();
    }

    async fn revoke(&self, id: i64) {
        self.lease().await.lease_revoke(pb::LeaseRevokeRequest { id }).await.unwrap();
    }
}

async fn join<T>(task: JoinHandle<Result<T, Status>>) -> Result<T, Status> {
    timeout(WAIT_TIMEOUT, task).await.expect("a response in time").expect("no panic")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_is_granted_in_arrival_order() {
    let server = start(&[]).await;
    let mut waiting = Vec::new();
    for position in 1..=4 {
        let lease = server.grant_lease().await;
        let task = server.spawn_lock("l", lease).await;
        server.wait_keys("l/", position).await;
        waiting.push((lease, task));
    }
    let mut revision = 0;
    for (position, (lease, task)) in waiting.into_iter().enumerate() {
        let held = join(task).await.unwrap();
        assert_eq!(held.key, format!("l/{lease:x}"));
        let header = held.header.unwrap();
        assert!(header.revision > revision && header.raft_term > 0, "{header:?}");
        revision = header.revision;
        assert_eq!(server.keys("l/").await.len(), 4 - position);
        // Locking again with the holder's lease succeeds immediately.
        let again = join(server.spawn_lock("l", lease).await).await.unwrap();
        assert_eq!(again.key, held.key);
        server.unlock(&held.key).await;
    }
    server.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_stops_waiting_leaves_the_queue() {
    let server = start(&[]).await;
    let held = join(server.spawn_lock("l", server.grant_lease().await).await).await.unwrap();
    // Two waiters disconnect, one with its own lease and one with a server-granted lease. A third times out.
    let own_lease = server.spawn_lock("l", server.grant_lease().await).await;
    let server_lease = server.spawn_lock("l", 0).await;
    server.wait_keys("l/", 3).await;
    own_lease.abort();
    server_lease.abort();
    let mut request = tonic::Request::new(LockRequest { name: "l".into(), lease: server.grant_lease().await });
    request.set_timeout(Duration::from_millis(300));
    let late = server.lock().await.lock(request).await;
    assert!(late.is_err());
    server.wait_keys("l/", 1).await;
    server.unlock(&held.key).await;
    server.wait_keys("l/", 0).await;
    server.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiters_key_is_removed_after_a_transient_rejection() {
    let server = start(&[]).await;
    join(server.spawn_lock("l", server.grant_lease().await).await).await.unwrap();
    let waiter = server.spawn_lock("l", server.grant_lease().await).await;
    server.wait_keys("l/", 2).await;
    // Deletes are rejected while this alarm is active.
    let alarm = |action: AlarmAction| pb::AlarmRequest {
        action: action.into(),
        member_id: 1,
        alarm: pb::AlarmType::Corrupt.into(),
    };
    let mut maintenance = server.maintenance().await;
    maintenance.alarm(alarm(AlarmAction::Activate)).await.unwrap();
    waiter.abort();
    tokio::time::sleep(Duration::from_millis(500)).await;
    maintenance.alarm(alarm(AlarmAction::Deactivate)).await.unwrap();
    server.wait_keys("l/", 1).await;
    server.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_keeps_the_queue_position_of_the_first_attempt() {
    let server = start(&[]).await;
    let held = join(server.spawn_lock("l", server.grant_lease().await).await).await.unwrap();
    let lease = server.grant_lease().await;
    let first = server.spawn_lock("l", lease).await;
    server.wait_keys("l/", 2).await;
    let second = server.spawn_lock("l", lease).await;
    eventually("the retry to join the first attempt", async || server.is_rewritten(format!("l/{lease:x}")).await).await;
    // The first attempt is cancelled only after the retry has taken over the key.
    first.abort();
    tokio::time::sleep(Duration::from_millis(500)).await;
    server.unlock(&held.key).await;
    let held = join(second).await.unwrap();
    assert_eq!(server.keys("l/").await, [format!("l/{lease:x}=")]);
    server.unlock(&held.key).await;
    server.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_that_loses_its_session_fails_without_blocking_others() {
    let server = start(&[]).await;
    let first = server.grant_lease().await;
    let second = server.grant_lease().await;
    let third = server.grant_lease().await;
    join(server.spawn_lock("l", first).await).await.unwrap();
    let waiter = server.spawn_lock("l", second).await;
    server.wait_keys("l/", 2).await;
    let second_waiter = server.spawn_lock("l", third).await;
    server.wait_keys("l/", 3).await;
    server.revoke(second).await;
    assert_eq!(outcome(join(waiter).await), "2 mutex: session is expired");
    assert_eq!(outcome(join(server.spawn_lock("l", second).await).await), "2 etcdserver: requested lease not found");
    server.revoke(first).await;
    join(second_waiter).await.unwrap();
    assert_eq!(server.keys("l/").await, [format!("l/{third:x}=")]);
    server.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_lease_the_server_grants_one_for_a_minute() {
    let server = start(&[]).await;
    let held = join(server.spawn_lock("l", 0).await).await.unwrap();
    let id = i64::from_str_radix(std::str::from_utf8(&held.key[2..]).unwrap(), 16).unwrap();
    let ttl = pb::LeaseTimeToLiveRequest { id, keys: true };
    let ttl = server.lease().await.lease_time_to_live(ttl).await.unwrap().into_inner();
    assert_eq!((ttl.granted_ttl, ttl.keys), (60, vec![held.key.clone()]));
    server.unlock(&held.key).await;
    // As in etcd, unlocking a key that is not locked succeeds, but an empty key is an error.
    server.unlock(&held.key).await;
    let empty_key = server.lock().await.unlock(UnlockRequest::default()).await;
    assert_eq!(outcome(empty_key), "2 etcdserver: key is not provided");
    server.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_fail_when_the_server_stops() {
    let server = start(&["--shutdown-timeout=1h"]).await;
    join(server.spawn_lock("l", server.grant_lease().await).await).await.unwrap();
    let waiter = server.spawn_lock("l", server.grant_lease().await).await;
    server.wait_keys("l/", 2).await;
    timeout(WAIT_TIMEOUT, server.server.shutdown()).await.expect("the shutdown");
    assert!(join(waiter).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiters_count_toward_the_request_limit() {
    let server = start(&["--max-concurrent-requests=7"]).await;
    join(server.spawn_lock("l", server.grant_lease().await).await).await.unwrap();
    let mut waiting = Vec::new();
    for _ in 0..3 {
        waiting.push(server.spawn_lock("l", server.grant_lease().await).await);
        server.wait_keys("l/", waiting.len() + 1).await;
    }
    // Each waiter holds one permit for its request and one for cleanup. The next waiter cannot get both.
    let over_limit = join(server.spawn_lock("l", server.grant_lease().await).await).await;
    server.wait_keys("l/", 4).await;
    if let Ok(held) = &over_limit {
        panic!("{held:?}");
    }
    waiting.iter().for_each(JoinHandle::abort);
    server.wait_keys("l/", 1).await;
    server.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_election_has_one_leader_that_can_proclaim_values() {
    let server = start(&[]).await;
    let mut client = server.election().await;
    let leader = LeaderRequest { name: "e".into() };
    assert_eq!(outcome(client.leader(leader.clone()).await), "2 election: no leader");
    let missing = "2 \"leader\" field must be provided";
    assert_eq!(outcome(client.resign(ResignRequest::default()).await), missing);
    assert_eq!(outcome(client.proclaim(ProclaimRequest::default()).await), missing);

    let mut observed = client.observe(leader.clone()).await.unwrap().into_inner();
    let lease = server.grant_lease().await;
    let campaign = |lease, value: &'static str| CampaignRequest { name: "e".into(), lease, value: value.into() };
    let won = client.campaign(campaign(lease, "one")).await.unwrap().into_inner();
    let key = won.leader.clone().unwrap();
    assert_eq!(key.key, format!("e/{lease:x}"));
    assert_eq!((key.lease, key.rev), (lease, won.header.unwrap().revision));
    // Campaigning again with the leader's lease updates the value.
    let again = client.campaign(campaign(lease, "uno")).await.unwrap().into_inner();
    assert_eq!(again.leader.unwrap(), key);
    let proclaim =
        |leader: &LeaderKey, value: &'static str| ProclaimRequest { leader: Some(leader.clone()), value: value.into() };
    client.proclaim(proclaim(&key, "eins")).await.unwrap();
    let stale = LeaderKey { rev: key.rev - 1, ..key.clone() };
    assert_eq!(outcome(client.proclaim(proclaim(&stale, "zero")).await), "2 election: not leader");
    // Resigning with a stale key succeeds but has no effect.
    client.resign(ResignRequest { leader: Some(stale) }).await.unwrap();
    assert_eq!(client.leader(leader.clone()).await.unwrap().into_inner().kv.unwrap().value, "eins");

    let mut candidate = server.election().await;
    let other = server.grant_lease().await;
    let waiter = tokio::spawn(async move { candidate.campaign(campaign(other, "two")).await });
    server.wait_keys("e/", 2).await;
    client.resign(ResignRequest { leader: Some(key.clone()) }).await.unwrap();
    let second = join(waiter).await.unwrap().into_inner().leader.unwrap();
    assert!(second.rev > key.rev);
    assert_eq!(outcome(client.proclaim(proclaim(&key, "late")).await), "2 election: not leader");

    let mut values = Vec::new();
    while values.last().is_none_or(|last| last != "two") {
        let leader = timeout(WAIT_TIMEOUT, observed.message()).await.unwrap().unwrap().unwrap();
        let kv = leader.kv.unwrap();
        assert!(leader.header.unwrap().revision >= kv.mod_revision);
        values.push(String::from_utf8(kv.value.to_vec()).unwrap());
    }
    assert_eq!(values, ["one", "uno", "eins", "two"]);
    server.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_candidate_without_its_lease_does_not_win() {
    let server = start(&[]).await;
    let mut client = server.election().await;
    let campaign = |lease| CampaignRequest { name: "e".into(), lease, value: "v".into() };
    let key = client.campaign(campaign(server.grant_lease().await)).await.unwrap().into_inner().leader;
    let lost = server.grant_lease().await;
    let mut candidate = server.election().await;
    let waiter = tokio::spawn(async move { candidate.campaign(campaign(lost)).await });
    server.wait_keys("e/", 2).await;
    server.revoke(lost).await;
    assert_eq!(outcome(join(waiter).await), "2 etcdserver: requested lease not found");
    client.resign(ResignRequest { leader: key }).await.unwrap();
    server.wait_keys("e/", 0).await;
    server.server.shutdown().await;
}
