//! Watches, keep-alives and snapshots.

use crate::harness::{TestServer, outcome, start};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use sha2::{Digest, Sha256};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Streaming};

/// A client's watch stream.
struct Watch {
    requests: mpsc::Sender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl Watch {
    async fn open(server: &TestServer) -> Self {
        let (requests, receiver) = mpsc::channel(16);
        let responses = server.watch().await.watch(ReceiverStream::new(receiver)).await.unwrap().into_inner();
        Self { requests, responses }
    }

    async fn send(&self, request: RequestUnion) {
        self.requests.send(pb::WatchRequest { request_union: Some(request) }).await.unwrap();
    }

    async fn create(&mut self, create: pb::WatchCreateRequest) -> pb::WatchResponse {
        self.send(RequestUnion::CreateRequest(create)).await;
        self.next().await
    }

    async fn next(&mut self) -> pb::WatchResponse {
        self.responses.message().await.unwrap().unwrap()
    }
}

fn key(key: &'static str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: key.into(), ..Default::default() }
}

async fn put(server: &TestServer, key: &'static str, value: Vec<u8>) -> i64 {
    let request = pb::PutRequest { key: key.into(), value: value.into(), ..Default::default() };
    server.kv().await.put(request).await.unwrap().into_inner().header.unwrap().revision
}

#[tokio::test]
async fn a_watcher_is_created_sees_changes_and_is_canceled() {
    let server = start(&[]).await;
    let mut watch = Watch::open(&server).await;
    let created = watch.create(key("a")).await;
    assert!(created.created && created.watch_id == 0 && created.header.unwrap().revision > 0);
    let revision = put(&server, "a", b"1".to_vec()).await;
    let events = watch.next().await;
    assert_eq!((events.watch_id, events.events.len()), (0, 1));
    assert_eq!(events.events[0].kv.as_ref().unwrap().mod_revision, revision);
    watch.send(RequestUnion::ProgressRequest(pb::WatchProgressRequest {})).await;
    let progress = watch.next().await;
    assert_eq!((progress.watch_id, progress.header.unwrap().revision), (-1, revision));
    watch.send(RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 })).await;
    let canceled = watch.next().await;
    assert!(canceled.canceled && canceled.cancel_reason.is_empty());
    server.server.shutdown().await;
}

#[tokio::test]
async fn an_invalid_watcher_is_rejected_and_the_stream_continues() {
    let server = start(&[]).await;
    let mut watch = Watch::open(&server).await;
    let rejected = watch.create(pb::WatchCreateRequest { range_end: "a".into(), ..key("b") }).await;
    assert!(rejected.created && rejected.canceled && rejected.watch_id == -1);
    assert_eq!(rejected.cancel_reason, "mvcc: watcher range is empty");
    assert!(!watch.create(key("b")).await.canceled);
    server.server.shutdown().await;
}

#[tokio::test]
async fn large_batches_are_fragmented_on_request() {
    let server = start(&[]).await;
    let value = vec![1; 1_200_000];
    let first = put(&server, "f", value.clone()).await;
    for _ in 0..3 {
        put(&server, "f", value.clone()).await;
    }
    let mut watch = Watch::open(&server).await;
    let created = watch.create(pb::WatchCreateRequest { start_revision: first, fragment: true, ..key("f") }).await;
    assert!(created.created);
    let mut revisions = Vec::new();
    while revisions.len() < 4 {
        let part = watch.next().await;
        assert_eq!(part.events.len(), 1, "two of these values exceed the message size limit");
        revisions.push(part.events[0].kv.as_ref().unwrap().mod_revision);
    }
    assert_eq!(revisions, [first, first + 1, first + 2, first + 3]);
    server.server.shutdown().await;
}

#[tokio::test]
async fn keep_alive_responses_are_ordered_and_an_unknown_lease_has_zero_ttl() {
    let server = start(&[]).await;
    let mut lease = server.lease().await;
    let granted = lease.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 5 }).await.unwrap().into_inner();
    assert_eq!((granted.id, granted.ttl), (5, 60));
    let requests = [5, 6, 5].map(|id| pb::LeaseKeepAliveRequest { id });
    let mut responses = lease.lease_keep_alive(tokio_stream::iter(requests)).await.unwrap().into_inner();
    let mut seen = Vec::new();
    while let Some(response) = responses.message().await.unwrap() {
        seen.push((response.id, response.ttl));
    }
    assert_eq!(seen, [(5, 60), (6, 0), (5, 60)]);
    let unknown = lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 9, keys: true }).await.unwrap();
    assert_eq!((unknown.get_ref().ttl, unknown.get_ref().granted_ttl), (-1, 0));
    let revoke = lease.lease_revoke(pb::LeaseRevokeRequest { id: 9 }).await;
    assert_eq!(outcome(revoke), "5 etcdserver: requested lease not found");
    server.server.shutdown().await;
}

#[tokio::test]
async fn enabling_authentication_ends_the_streams_without_a_user() {
    let server = start(&[]).await;
    let mut lease = server.lease().await;
    lease.lease_grant(pb::LeaseGrantRequest { ttl: 60, id: 5 }).await.unwrap();
    let (renewals, requests) = mpsc::channel(4);
    renewals.send(pb::LeaseKeepAliveRequest { id: 5 }).await.unwrap();
    let mut renewed = lease.lease_keep_alive(ReceiverStream::new(requests)).await.unwrap().into_inner();
    assert_eq!(renewed.message().await.unwrap().unwrap().ttl, 60);
    let mut watch = Watch::open(&server).await;
    assert!(watch.create(key("a")).await.created);

    let mut auth = pb::auth_client::AuthClient::new(server.channel().await);
    let root = || "root".to_owned();
    let add = pb::AuthUserAddRequest { name: root(), password: "x".into(), ..Default::default() };
    auth.user_add(add).await.unwrap();
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: root(), role: root() }).await.unwrap();
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();

    let ended = "14 quorate: the caller's rights have changed; log in again";
    assert_eq!(outcome(renewed.message().await), ended);
    assert_eq!(outcome(watch.responses.message().await), ended);
    let requests = tokio_stream::iter([pb::LeaseKeepAliveRequest { id: 5 }]);
    let anonymous = match lease.lease_keep_alive(requests).await {
        Ok(responses) => responses.into_inner().message().await,
        Err(failure) => Err(failure),
    };
    assert_eq!(outcome(anonymous), "3 etcdserver: user name is empty");
    let rejected = Watch::open(&server).await.create(key("b")).await;
    assert!(rejected.canceled && rejected.cancel_reason.contains("user name is empty"), "{rejected:?}");
    server.server.shutdown().await;
}

#[tokio::test]
async fn a_snapshot_ends_with_the_hash_of_what_was_sent() {
    let server = start(&[]).await;
    put(&server, "s", vec![1; 100_000]).await;
    let mut parts = server.maintenance().await.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    let mut blobs = Vec::new();
    while let Some(part) = parts.message().await.unwrap() {
        assert!(part.header.is_none());
        blobs.push(part.blob);
    }
    let hash = blobs.pop().unwrap();
    let mut hasher = Sha256::new();
    blobs.iter().for_each(|blob| hasher.update(blob));
    assert_eq!(hash.as_ref(), hasher.finalize().as_slice());
    server.server.shutdown().await;
}

/// An unread snapshot blocks physical compaction only until its client disconnects.
#[tokio::test]
async fn a_snapshot_ends_with_its_client() {
    let server = start(&[]).await;
    for key in ["a", "b", "c", "d"] {
        for byte in [0, 1] {
            put(&server, key, vec![byte; 1_000_000]).await;
        }
    }
    let mut maintenance = server.maintenance().await;
    let mut parts = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    parts.message().await.unwrap().unwrap();
    let revision = put(&server, "e", vec![]).await;
    let mut kv = server.kv().await;
    let compact = pb::CompactionRequest { revision, physical: true };
    let mut compacting = tokio::spawn(async move { kv.compact(compact).await.map(drop) });
    let early = tokio::time::timeout(Duration::from_millis(500), &mut compacting).await;
    assert!(early.is_err(), "{early:?}: the snapshot must block the compaction");
    drop((parts, maintenance));
    let done = tokio::time::timeout(WAIT_TIMEOUT, compacting).await;
    done.expect("the disconnect unblocks the compaction").unwrap().unwrap();
    server.server.shutdown().await;
}

#[tokio::test]
async fn a_stalled_snapshot_is_ended_only_once_it_blocks_a_compaction() {
    let server = start(&[]).await;
    for byte in 0..12 {
        put(&server, "a", vec![byte; 1_000_000]).await;
    }
    let mut maintenance = server.maintenance().await;
    let mut parts = maintenance.snapshot(pb::SnapshotRequest {}).await.unwrap().into_inner();
    parts.message().await.unwrap().unwrap();
    // Skips one of the checks, of which a stall takes six.
    let is_ended_after_check = async || {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(5)).await;
        tokio::time::resume();
        server.http("GET", "/metrics").await.contains("quorate_snapshot_downloads_stalled_total 1")
    };
    for _ in 0..10 {
        assert!(!is_ended_after_check().await);
    }
    let revision = put(&server, "b", vec![]).await;
    server.kv().await.compact(pb::CompactionRequest { revision, physical: false }).await.unwrap();
    eventually("the end of the download", is_ended_after_check).await;
    let revision = put(&server, "c", vec![]).await;
    server.kv().await.compact(pb::CompactionRequest { revision, physical: true }).await.unwrap();
    let failure = loop {
        match parts.message().await {
            Ok(part) => assert!(part.is_some(), "a partial snapshot must not end like a complete one"),
            Err(failure) => break failure,
        }
    };
    assert_eq!(failure.code(), tonic::Code::Aborted, "{failure}");
    server.server.shutdown().await;
}

#[tokio::test]
async fn streams_end_when_the_server_stops() {
    let server = start(&[]).await;
    let mut watch = Watch::open(&server).await;
    watch.create(key("a")).await;
    let ((), end) = tokio::join!(server.server.shutdown(), watch.responses.message());
    assert_eq!(outcome(end), "14 etcdserver: server stopped");
}

#[tokio::test]
async fn the_health_service_accepts_only_the_empty_service_name() {
    use quorate_proto::health::health_client::HealthClient;
    let server = start(&[]).await;
    let mut health = HealthClient::new(server.channel().await);
    let request = |service: &str| quorate_proto::health::HealthCheckRequest { service: service.to_owned() };
    assert_eq!(health.check(request("")).await.unwrap().into_inner().status, 1);
    assert_eq!(outcome(health.check(request("kv")).await), "5 unknown service");
    let mut changes = health.watch(Request::new(request(""))).await.unwrap().into_inner();
    assert_eq!(changes.message().await.unwrap().unwrap().status, 1);
    server.server.shutdown().await;
}
