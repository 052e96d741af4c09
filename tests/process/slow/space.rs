//! The storage quota. When it is exceeded, writes are rejected, operations that free space are accepted, and the alarm
//! clears once space is available.

use std::future::Future;
use std::time::Duration;

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, CompactionRequest, DefragmentRequest, DeleteRangeRequest, LeaseGrantRequest,
    MoveLeaderRequest, PutRequest, RequestOp, StatusResponse, TxnRequest, request_op::Request,
};
use quorate_testkit::wait::eventually;
use quorate_tests::client::Client;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engine_tests;
use quorate_tests::engines::Engines;
use quorate_tests::quorate::Quorate;
use quorate_tests::tools::{Etcdctl, skip};
use tonic::{Code, Status};

const QUOTA: usize = 4 << 20;
const VALUE: usize = 256 << 10;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

fn small_quota(members: usize) -> ClusterSpec {
    // The size of the WAL is irrelevant to these tests.
    ClusterSpec::new(members)
        .flag(&format!("--quota-backend-bytes={QUOTA}"))
        .quorate_flag("--wal-segment-bytes=4194304")
}

async fn put_bytes(client: &Client, key: String, size: usize) -> Result<(), Status> {
    // Use random bytes, because sled would compress zeros.
    let mut value = vec![0; size];
    rand::fill(&mut value[..]);
    let request = PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() };
    client.with_deadline(client.kv().put(request)).await.map(drop)
}

/// Overwrites one key until its history exceeds the quota, and returns the error.
async fn fill(client: &Client) -> Status {
    fill_in_steps(client, VALUE).await
}

async fn fill_in_steps(client: &Client, value_bytes: usize) -> Status {
    for _ in 0..2 * QUOTA / value_bytes {
        if let Err(status) = put_bytes(client, "filling".into(), value_bytes).await {
            return status;
        }
    }
    panic!("the quota was never exceeded");
}

#[track_caller]
fn assert_no_space<T: std::fmt::Debug>(outcome: Result<T, Status>) {
    let status = outcome.expect_err("the quota is exceeded");
    assert_eq!((status.code(), status.message()), (Code::ResourceExhausted, NO_SPACE));
}

async fn alarms(client: &Client) -> Vec<AlarmMember> {
    client.with_deadline(client.maintenance().alarm(AlarmRequest::default())).await.expect("a list").alarms
}

async fn status(client: &Client) -> StatusResponse {
    client.status().await.expect("a status")
}

/// Compacts to the latest revision. etcd also needs a defragmentation to release the space.
async fn free_space(cluster: &Cluster, client: &Client) {
    let revision = status(client).await.header.expect("a header").revision;
    let compaction = CompactionRequest { revision, physical: true };
    client.with_deadline(client.kv().compact(compaction)).await.expect("compaction is always allowed");
    if !cluster.is_quorate() {
        for member in cluster.running() {
            let client = cluster.client(member);
            client
                .with_deadline(client.maintenance().defragment(DefragmentRequest {}))
                .await
                .expect("a defragmentation");
        }
    }
}

async fn disarm(client: &Client) {
    for alarm in alarms(client).await {
        let action = AlarmAction::Deactivate.into();
        let request = AlarmRequest { action, member_id: alarm.member_id, alarm: alarm.alarm };
        client.with_deadline(client.maintenance().alarm(request)).await.expect("disarm the alarm");
    }
}

async fn with_cluster<F: Future<Output = ()>>(spec: ClusterSpec, test: impl FnOnce(Cluster) -> F) {
    if let Some(cluster) = Cluster::start(spec).await {
        test(cluster).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exceeded_quota_rejects_only_requests_that_need_space() {
    with_cluster(small_quota(3), async |cluster| {
        let client = cluster.client(0);
        client.put("old", "1").await.expect("space is available");
        assert_no_space(Err::<(), _>(fill(&client).await));
        let raised = alarms(&client).await;
        let own_id = status(&client).await.header.expect("a header").member_id;
        assert_eq!(raised, [AlarmMember { member_id: own_id, alarm: AlarmType::Nospace.into() }]);
        assert_eq!(status(&client).await.errors, [format!("memberID:{own_id} alarm:NOSPACE ")]);

        // Every member rejects writes, regardless of its own size.
        let other = cluster.client(1);
        assert_no_space(other.put("small", "1").await);
        assert_no_space(other.with_deadline(other.lease().lease_grant(LeaseGrantRequest { ttl: 60, id: 0 })).await);
        let put = PutRequest { key: "small".into(), value: "1".into(), ..PutRequest::default() };
        let put = RequestOp { request: Some(Request::RequestPut(put)) };
        // The transaction is rejected even though the branch with the put would not run.
        let txn = TxnRequest { failure: vec![put], ..TxnRequest::default() };
        assert_no_space(other.with_deadline(other.kv().txn(txn)).await);
        assert!(other.get("old", false).await.expect("reads are served").1.is_some());
        let delete = DeleteRangeRequest { key: "old".into(), ..DeleteRangeRequest::default() };
        let deleted = other.with_deadline(other.kv().delete_range(delete)).await.expect("deletes are accepted");
        assert_eq!(deleted.deleted, 1);

        free_space(&cluster, &other).await;
        if cluster.is_quorate() {
            eventually("the alarm clears automatically", async || alarms(&client).await.is_empty()).await;
        } else {
            disarm(&client).await;
        }
        client.put("small", "1").await.expect("space was freed");
        assert!(status(&client).await.errors.is_empty());
    })
    .await;
}

/// In etcd, a member raises the alarm when it applies an entry that exceeds its quota.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_over_its_quota_rejects_forwarded_writes() {
    with_cluster(ClusterSpec::new(3).quorate_flag("--wal-segment-bytes=4194304"), async |mut cluster| {
        let leader = cluster.wait_leader().await;
        let small = (leader + 1) % 3;
        let other = (leader + 2) % 3;
        cluster.kill9(small);
        cluster.restart_with(small, &[&format!("--quota-backend-bytes={QUOTA}")]);
        cluster.wait_serving().await;
        let target_id = status(&cluster.client(small)).await.header.expect("a header").member_id;
        let client = cluster.client(leader);
        client
            .with_deadline(client.maintenance().move_leader(MoveLeaderRequest { target_id }))
            .await
            .expect("a leadership transfer");

        let client = cluster.client(other);
        client.put("old", "1").await.expect("space is available");
        assert_no_space(Err::<(), _>(fill(&client).await));
        assert_eq!(alarms(&client).await, [AlarmMember { member_id: target_id, alarm: AlarmType::Nospace.into() }]);
        let delete = DeleteRangeRequest { key: "old".into(), ..DeleteRangeRequest::default() };
        let deleted = client.with_deadline(client.kv().delete_range(delete)).await.expect("deletes are accepted");
        assert_eq!(deleted.deleted, 1);
        free_space(&cluster, &client).await;
        if !cluster.is_quorate() {
            disarm(&client).await;
        }
        eventually("there is space again", async || client.put("small", "1").await).await;
    })
    .await;
}

engine_tests! {
    the_reported_size_follows_the_data: redb sled;
}

async fn the_reported_size_follows_the_data(engines: Engines) {
    with_cluster(small_quota(1).on(engines), async |cluster| {
        let client = cluster.client(0);
        assert_no_space(Err::<(), _>(fill(&client).await));
        // sled's files grow only when it flushes.
        let is_full = async || status(&client).await.db_size_in_use > (QUOTA * 3 / 4) as i64;
        eventually("the size in use approaches the quota", is_full).await;
        let full = status(&client).await;
        assert!(full.db_size >= full.db_size_in_use, "{full:?}");
        if cluster.is_quorate() {
            assert_eq!(full.db_size_quota, QUOTA as i64);
        }
        free_space(&cluster, &client).await;
        let has_free_space = async || status(&client).await.db_size_in_use < (4 * VALUE) as i64;
        eventually("space is counted as free", has_free_space).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sticky_alarm_must_be_disarmed() {
    with_cluster(small_quota(1).quorate_flag("--alarm-sticky"), async |cluster| {
        let client = cluster.client(0);
        fill(&client).await;
        free_space(&cluster, &client).await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        assert_no_space(client.put("small", "1").await);
        disarm(&client).await;
        client.put("small", "1").await.expect("space was freed");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_alarm_from_before_a_restart_clears_automatically() {
    with_cluster(small_quota(1), async |mut cluster| {
        let client = cluster.client(0);
        // A restarted member clears its alarm if 5% of the quota is free, and one `VALUE` is more than that.
        fill_in_steps(&client, VALUE / 4).await;
        cluster.kill9(0);
        cluster.restart(0);
        cluster.wait_serving().await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        assert_no_space(client.put("small", "1").await);
        assert_eq!(alarms(&client).await.len(), 1, "there is no space yet");
        free_space(&cluster, &client).await;
        if !cluster.is_quorate() {
            disarm(&client).await;
        }
        eventually("there is space again", async || client.put("small", "1").await).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn alarms_are_set_and_cleared_by_request_for_any_member() {
    with_cluster(ClusterSpec::new(1), async |cluster| {
        let client = cluster.client(0);
        let own_id = status(&client).await.header.expect("a header").member_id;
        let send_alarm = async |action: AlarmAction, member_id: u64, alarm: AlarmType| {
            let request = AlarmRequest { action: action.into(), member_id, alarm: alarm.into() };
            let response = client.with_deadline(client.maintenance().alarm(request)).await.expect("a response");
            response.alarms.into_iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect::<Vec<_>>()
        };
        let no_space = AlarmType::Nospace as i32;
        let corrupt = AlarmType::Corrupt as i32;
        // etcd 3.4 would raise an alarm of type NONE.
        if !status(&client).await.version.starts_with("3.4.") {
            assert_eq!(send_alarm(AlarmAction::Activate, own_id, AlarmType::None).await, []);
        }
        assert_eq!(send_alarm(AlarmAction::Deactivate, own_id, AlarmType::Nospace).await, []);
        assert_eq!(send_alarm(AlarmAction::Activate, own_id, AlarmType::Nospace).await, [(own_id, no_space)]);
        assert_eq!(
            send_alarm(AlarmAction::Activate, own_id, AlarmType::Nospace).await,
            [(own_id, no_space)],
            "activation is idempotent"
        );
        assert_eq!(send_alarm(AlarmAction::Activate, 0, AlarmType::Nospace).await, [(0, no_space)]);
        assert_eq!(send_alarm(AlarmAction::Activate, 7, AlarmType::Corrupt).await, [(7, corrupt)]);
        assert_eq!(send_alarm(AlarmAction::Get, 0, AlarmType::None).await.len(), 3);
        assert_eq!(send_alarm(AlarmAction::Get, 7, AlarmType::Nospace).await.len(), 2, "the member ID is ignored");
        let rejection = client.put("a", "1").await.expect_err("corrupt");
        assert_eq!((rejection.code(), rejection.message()), (Code::DataLoss, "etcdserver: corrupt cluster"));
        assert!(client.get("a", false).await.is_ok(), "reads are served, as in etcd");
        assert_eq!(send_alarm(AlarmAction::Deactivate, 7, AlarmType::Corrupt).await, [(7, corrupt)]);
        assert_eq!(send_alarm(AlarmAction::Deactivate, 0, AlarmType::Nospace).await, [(0, no_space)]);
        if cluster.is_quorate() {
            // A manually raised alarm stays although there is space. etcd still lists it, but stops rejecting writes
            // once any other alarm is cleared.
            tokio::time::sleep(Duration::from_secs(3)).await;
            assert_no_space(client.put("a", "1").await);
        }
        assert_eq!(send_alarm(AlarmAction::Deactivate, own_id, AlarmType::Nospace).await, [(own_id, no_space)]);
        client.put("a", "1").await.expect("no alarm is left");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcdctl_lists_and_disarms() {
    for etcdctl in Etcdctl::all() {
        let Some(cluster) = Cluster::start(small_quota(1).quorate_flag("--alarm-sticky")).await else { return };
        let etcdctl = etcdctl.with_endpoints(&cluster.endpoints());
        let client = cluster.client(0);
        assert_eq!(etcdctl.run(&["alarm", "list"]).expect("a list"), "");
        fill(&client).await;
        let own_id = status(&client).await.header.expect("a header").member_id;
        let line = format!("memberID:{own_id} alarm:NOSPACE \n");
        assert_eq!(etcdctl.run(&["alarm", "list"]).expect("a list"), line);
        let error = etcdctl.run(&["put", "a", "1"]).expect_err("no space");
        assert!(error.to_string().contains(NO_SPACE), "{error:#}");
        // etcdctl 3.4 ignores alarms in its health check.
        if !etcdctl.version.starts_with("3.4.") {
            let error = etcdctl.run(&["endpoint", "health"]).expect_err("an alarm is not healthy");
            assert!(error.to_string().contains("NOSPACE"), "{error:#}");
        }
        if let Some(quorate) = Quorate::find() {
            let (code, output) = quorate.run_failing(&["--endpoints", &cluster.endpoint(0), "endpoint", "health"]);
            assert_eq!(code, Some(1), "{output}");
            assert!(
                output.contains("failed to commit proposal: Active Alarm(s): NOSPACE \nError: unhealthy"),
                "{output}"
            );
        }
        free_space(&cluster, &client).await;
        assert_eq!(etcdctl.run(&["alarm", "disarm"]).expect("disarm the alarm"), line);
        assert_eq!(etcdctl.run(&["alarm", "list"]).expect("a list"), "");
        assert_eq!(etcdctl.run(&["put", "a", "1"]).expect("space is available"), "OK\n");
    }
    if Etcdctl::all().is_empty() {
        skip("etcdctl (Debian etcd-client, or cargo xtask install-tools)");
    }
}
