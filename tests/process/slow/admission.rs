//! A member's limits and roles spare the calls that keep an application alive, and tell clients what to do.

use std::cell::Cell;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use quorate_client::health::Scope;
use quorate_client::{ConnectOptions, KeyspaceOptions};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::chaos::production;
use quorate_tests::client::{Client, Target};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::http;
use quorate_tests::quorate::Quorate;
use tokio::task::JoinSet;
use tonic::{Code, Status};

/// Writes that were sent without waiting for each other.
#[derive(Default)]
struct Flood {
    writes: JoinSet<Result<i64, (String, Status)>>,
    sent: usize,
}

impl Flood {
    fn send(&mut self, client: &Client, count: usize) {
        for _ in 0..count {
            self.sent += 1;
            let key = format!("key-{}", self.sent);
            let client = client.clone();
            self.writes.spawn(async move { client.put(&key, "v").await.map_err(|status| (key, status)) });
        }
    }

    /// Keeps `open` writes in flight until one gets `too many requests`. Returns its key and the limit that it names.
    async fn until_rejected(&mut self, client: &Client, open: usize) -> (String, String) {
        let (key, rejection) = eventually("a rejection", async || {
            self.send(client, open.saturating_sub(self.writes.len()));
            let mut failures =
                std::iter::from_fn(|| self.writes.try_join_next()).filter_map(|write| write.unwrap().err());
            failures.find(|(_, status)| status.code() == Code::ResourceExhausted)
        })
        .await;
        (key, rejection.metadata().get("quorate-limit").unwrap().to_str().unwrap().to_owned())
    }
}

/// Renews the lease, opens a watch and asks for the status.
async fn assert_stays_alive(client: &Client, lease: i64) {
    let renewal = tokio_stream::once(LeaseKeepAliveRequest { id: lease });
    let mut renewed = client.with_deadline(client.lease().lease_keep_alive(renewal)).await.unwrap();
    assert!(renewed.message().await.unwrap().unwrap().ttl > 0);
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "k".into(), ..Default::default() });
    let create = tokio_stream::once(WatchRequest { request_union: Some(create) });
    let mut events = client.with_deadline(client.watch().watch(create)).await.unwrap();
    assert!(events.message().await.unwrap().is_some_and(|response| response.created && !response.canceled));
    client.status().await.unwrap();
}

async fn grant(client: &Client) -> i64 {
    client.with_deadline(client.lease().lease_grant(LeaseGrantRequest { ttl: 3600, id: 0 })).await.unwrap().id
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_over_the_rate_limit_harms_only_its_own_reads_and_writes() {
    let Some(_quorate) = Quorate::find() else { return };
    let zones = ["a", "b"].map(String::from).into();
    let spec = ClusterSpec { zones, keyspace_listeners: vec!["app".to_owned()], ..ClusterSpec::new(2) };
    let Some(cluster) = Cluster::start(spec).await else { return };
    let options = ConnectOptions::new().timeout(WAIT_TIMEOUT);
    let admin = quorate_client::Client::connect(cluster.endpoints(), options).await.unwrap();
    let limited = KeyspaceOptions::new().replicas(1).zones(["a"]).requests_per_second(20);
    admin.keyspace_create("app", limited, None).await.unwrap();
    // The second member forwards, so its clients share one connection to the first.
    let [heavy, light] = [(); 2].map(|()| Client::new(&cluster.keyspace_endpoint(1, "app"), WAIT_TIMEOUT));
    let lease = grant(&light).await;
    try_join_all((0..40).map(|_| heavy.get("k", true))).await.expect("a short burst waits");

    let mut flood = Flood::default();
    let (rejected_key, limit) = flood.until_rejected(&heavy, 200).await;
    assert_eq!(limit, "rate-limit");
    for _ in 0..5 {
        flood.send(&heavy, 100);
        assert_stays_alive(&heavy, lease).await;
        light.put("k", "v").await.expect("a write on another connection");
    }
    assert_eq!(light.get(&rejected_key, false).await.unwrap().1, None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_over_the_rate_limit_keeps_its_locks_waiting_and_sees_a_quorum() {
    let Some(_quorate) = Quorate::find() else { return };
    let Some(cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let options = || ConnectOptions::new().timeout(WAIT_TIMEOUT);
    let connect = async |options| quorate_client::Client::connect(cluster.endpoints(), options).await.unwrap();
    let limited = KeyspaceOptions::new().replicas(1).requests_per_second(10);
    connect(options()).await.keyspace_create("app", limited, None).await.unwrap();
    let light = connect(options().keyspace("app")).await;
    let heavy = connect(options().keyspace("app")).await;
    let holder = light.session(3600).await.unwrap();
    let waiter = heavy.session(3600).await.unwrap();
    let held = holder.lock("held").await.unwrap();

    let rejections = Cell::new(0);
    let flood = join_all((0..100).map(async |_| {
        loop {
            rejections.set(rejections.get() + usize::from(heavy.put("k", "v", None).await.is_err()));
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }));
    let overload = async {
        tokio::select! {
            _ = flood => {}
            () = async {
                eventually("a rejection", async || rejections.get() > 0).await;
                held.unlock().await.unwrap();
                for _ in 0..4 {
                    assert_eq!(heavy.observe_health(Scope::Endpoints).await.unwrap().quorum_error, None);
                    tokio::time::sleep(Duration::from_millis(500)).await;
                }
            } => {}
        }
    };
    let late = async {
        eventually("a rejection", async || rejections.get() > 0).await;
        waiter.lock("free").await
    };
    let (queued, late, ()) = tokio::join!(waiter.lock("held"), late, overload);
    assert!(queued.is_ok() && late.is_ok(), "{queued:?}, {late:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_that_pile_up_without_a_quorum_send_their_clients_elsewhere() {
    let Some(_quorate) = Quorate::find() else { return };
    let spec = ClusterSpec::new(3).with_fast_elections().flag("--max-concurrent-requests=4000");
    let Some(mut cluster) = Cluster::start(spec).await else { return };
    (1..3).for_each(|member| cluster.kill9(member));
    let endpoint = cluster.endpoint(0);
    let health = async || http::request(endpoint.trim_start_matches("http://"), "GET /health").await.unwrap().body;
    eventually("the loss of the leader", async || health().await.contains("NO LEADER")).await;

    // More than the places for writes, and than the connection's part of the limit.
    let mut flood = Flood::default();
    flood.send(&cluster.client(0), 1200);
    tokio::time::sleep(Duration::from_secs(1)).await;
    let read_only = r#"POST /v3/kv/txn {"success":[{"request_range":{"key":"aw==","serializable":true}}]}"#;
    let response = http::request(endpoint.trim_start_matches("http://"), read_only).await.unwrap();
    assert!(response.status.contains("200"), "a read-only transaction needs no place: {response:?}");
    for write in flood.writes.join_all().await {
        let (_, status) = write.unwrap_err();
        assert!(status.code() == Code::Unavailable && !status.message().contains("too many"), "{status:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_serves_but_stays_out_of_load_balancers() {
    let Some(_quorate) = Quorate::find() else { return };
    let join = |peers: &[String], _: &[String]| vec![format!("--join={}", peers[0]), "--cluster-size=1".to_owned()];
    let Some(mut cluster) = Cluster::start_with_discovery(ClusterSpec::new(1), join).await else { return };
    let standby = cluster.prepare_member();
    cluster.restart(standby);
    cluster.wait_member_serving(standby).await;

    let client = cluster.client(standby);
    assert!(client.status().await.unwrap().is_learner);
    client.put("k", "v").await.unwrap();
    assert_eq!(client.get("k", false).await.unwrap().1.unwrap().value, "v");
    assert_stays_alive(&client, grant(&client).await).await;
    let ready = http::request(cluster.endpoint(standby).trim_start_matches("http://"), "GET /readyz").await.unwrap();
    assert!(ready.body.contains("[-]non_learner failed"), "{ready:?}");
}

mod alone {
    use super::*;

    /// Several seconds of work for a debug build on any machine.
    const OPEN_WRITES: usize = 20_000;

    #[tokio::test(flavor = "multi_thread")]
    async fn an_overload_is_rejected_and_reported_with_all_features_on() {
        let Some(quorate) = Quorate::find() else { return };
        let cluster = production::start(ClusterSpec::new(3)).await.unwrap().unwrap();
        let busy = production::create_keyspace(&quorate, &cluster, "busy").await.unwrap();
        let quiet = production::create_keyspace(&quorate, &cluster, "quiet").await.unwrap();
        let other = Target::new(&cluster.endpoints()).named("busy").client(0, WAIT_TIMEOUT);
        let lease = grant(&other).await;

        let mut flood = Flood::default();
        let (rejected_key, limit) = flood.until_rejected(&busy, OPEN_WRITES).await;
        assert_eq!(limit, "backlog");
        assert_stays_alive(&other, lease).await;
        for innocent in [&quiet, &other] {
            let outcome = innocent.put("k", "v").await;
            assert!(!outcome.as_ref().is_err_and(|status| status.code() == Code::ResourceExhausted), "{outcome:?}");
        }

        flood.writes.shutdown().await;
        eventually("a warning", async || {
            let health = production::as_root(&quorate, &cluster, 0).args(["check", "health"]).output().unwrap();
            String::from_utf8_lossy(&health.stdout).contains("was overloaded and rejected writes")
        })
        .await;
        eventually("a write", async || busy.put("after", "v").await).await;
        assert_eq!(busy.get(&rejected_key, false).await.unwrap().1, None);
    }
}
