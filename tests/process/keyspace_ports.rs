//! A tenant's view of its keyspace: its own port, forwarding around a frozen replica, its quota and its metrics.

use std::time::Duration;

use quorate_client::{Client, ConnectOptions, KeyspaceOptions};
use quorate_proto::health::HealthCheckRequest;
use quorate_proto::health::health_check_response::ServingStatus;
use quorate_proto::health::health_client::HealthClient;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::http;
use quorate_tests::quorate::Quorate;

/// A client that stays on one endpoint, as an unmodified etcd client does.
async fn connect(endpoint: &str) -> Client {
    Client::connect([endpoint], ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap()
}

/// The status code and the body.
async fn request(endpoint: &str, line: &str) -> (u16, String) {
    let response = http::request(endpoint.trim_start_matches("http://"), line).await.unwrap();
    (response.status.split(' ').nth(1).unwrap().parse().unwrap(), response.body)
}

async fn wait_for_status(endpoint: &str, path: &str, expected: u16) {
    let has_status = async || request(endpoint, &format!("GET {path}")).await.0 == expected;
    eventually(&format!("{endpoint}{path} to return {expected}"), has_status).await;
}

async fn grpc_health(endpoint: &str) -> HealthClient<tonic::transport::Channel> {
    HealthClient::new(tonic::transport::Channel::from_shared(endpoint.to_owned()).unwrap().connect().await.unwrap())
}

/// Starts members in `zones`, each with a port for keyspace `tenant`, which is stored on those in zone `t`.
async fn start(zones: &[&str], flags: &[&str]) -> Option<(Cluster, Client)> {
    let mut spec = ClusterSpec::new(zones.len());
    spec.zones = zones.iter().map(ToString::to_string).collect();
    spec.keyspace_listeners = vec!["neighbour".into(), "tenant".into()];
    spec.quorate_flags = flags.iter().map(ToString::to_string).collect();
    let cluster = Cluster::start(spec).await?;
    let admin = connect(&cluster.endpoint(0)).await;
    let replicas = zones.iter().filter(|zone| **zone == "t").count() as u32;
    admin.keyspace_create("tenant", KeyspaceOptions::new().zones(["t"]).replicas(replicas), None).await.unwrap();
    Some((cluster, admin))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_keyspaces_port_describes_that_keyspace_and_no_other() {
    let Some(quorate) = Quorate::find() else { return };
    let Some((mut cluster, admin)) = start(&["a", "t", "t"], &["--enable-pprof"]).await else { return };
    admin.keyspace_create("neighbour", KeyspaceOptions::new(), None).await.unwrap();
    let ports = [0, 1, 2].map(|member| cluster.keyspace_endpoint(member, "tenant"));
    let [forwarder, replica, _] = &ports;
    let tenant = connect(forwarder).await;
    tenant.put("k", "v", None).await.unwrap();
    connect(&cluster.keyspace_endpoint(1, "neighbour")).await.get("k", None).await.unwrap();

    for port in [forwarder, replica] {
        for path in ["/health", "/readyz", "/readyz/linearizable_read"] {
            wait_for_status(port, path, 200).await;
        }
        for path in ["/debug/vars", "/debug/pprof/heap", "/debug/pprof/tasks"] {
            assert_eq!(request(port, &format!("GET {path}")).await.0, 404, "{path}");
        }
        for line in ["GET /metrics", "POST /v3/quorate/overview {}", "POST /v3/quorate/keyspace/list {}"] {
            let (_, body) = request(port, line).await;
            assert!(!body.contains("neighbour") && !body.contains(r#""reads""#), "{line}: {body}");
        }
    }
    assert_eq!(request(forwarder, "GET /leader").await.0, 503);
    let has_key = async || request(replica, "GET /metrics").await.1.contains("\netcd_debugging_mvcc_keys_total 1\n");
    eventually("the tenant's key in its metrics", has_key).await;

    let listed = async |client: &Client| {
        let mut urls: Vec<_> = client.member_list().await.unwrap().into_iter().flat_map(|it| it.client_urls).collect();
        urls.sort();
        urls
    };
    let mut expected = ports[1..].to_vec();
    expected.sort();
    eventually("the replicas' URLs", async || listed(&tenant).await == expected).await;

    let alarm = |action: &str| format!(r#"POST /v3/maintenance/alarm {{"action":"{action}","alarm":"NOSPACE"}}"#);
    assert_eq!(request(forwarder, &alarm("ACTIVATE")).await.0, 200);
    assert!(request(forwarder, "GET /health").await.1.contains("ALARM NOSPACE"));
    wait_for_status(forwarder, "/health?exclude=NOSPACE", 200).await;
    wait_for_status(&cluster.endpoint(0), "/health", 200).await;
    assert_eq!(request(forwarder, &alarm("DEACTIVATE")).await.0, 200);
    wait_for_status(forwarder, "/health", 200).await;

    // Without member 2, only the tenant loses its quorum.
    let mut statuses = grpc_health(forwarder).await.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    let forwarded_to = tenant.status(forwarder).await.unwrap().header.unwrap().member_id;
    let survivor = if forwarded_to == cluster.member_id(0, 1).await.unwrap() { 1 } else { 2 };
    cluster.kill9(3 - survivor);
    let not_serving = async { while statuses.message().await.unwrap().unwrap().status() == ServingStatus::Serving {} };
    tokio::time::timeout(WAIT_TIMEOUT, not_serving).await.expect("the gRPC health service reports the outage");
    for port in [forwarder, &ports[survivor]] {
        wait_for_status(port, "/health", 503).await;
        wait_for_status(port, "/health?serializable=true", 200).await;
        wait_for_status(port, "/livez", 200).await;
    }
    wait_for_status(forwarder, "/readyz/linearizable_read", 503).await;
    let names_cause = async || request(&ports[survivor], "GET /readyz").await.1.contains("etcdserver: no leader");
    eventually("a readiness check that does not wait for its timeout", names_cause).await;
    wait_for_status(&cluster.endpoint(0), "/health", 200).await;
    let request_list = quorate_proto::etcdserverpb::MemberListRequest { linearizable: false };
    let options = ConnectOptions::new().require_leader(false).timeout(WAIT_TIMEOUT);
    let members = Client::connect([forwarder], options).await.unwrap().cluster().member_list(request_list).await;
    let urls: Vec<_> = members.unwrap().members.into_iter().flat_map(|member| member.client_urls).collect();
    assert!(urls.contains(&ports[3 - survivor]), "a dead member keeps its URL: {urls:?}");

    cluster.restart(3 - survivor);
    let all_healthy = async || {
        let output = quorate.output(&["--endpoints", forwarder, "endpoint", "health", "--cluster"]);
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        ports[1..].iter().all(|port| text.matches(&format!("{port} is healthy")).count() == 1)
    };
    eventually("each member to be checked once", all_healthy).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn everything_that_a_tenant_stores_counts_against_its_quota() {
    const QUOTA_BYTES: u64 = 1 << 20;
    let Some(_) = Quorate::find() else { return };
    let Some((cluster, admin)) = start(&["t"], &[]).await else { return };
    let options = || KeyspaceOptions::new().quota_bytes(QUOTA_BYTES);
    admin.keyspace_update("tenant", options()).await.unwrap();
    admin.keyspace_create("neighbour", options(), None).await.unwrap();
    let size_stays_near_quota = async |keyspace: &str| {
        let port = cluster.keyspace_endpoint(0, keyspace);
        let is_written_back = async || request(&port, "GET /metrics").await.1.contains("\nquorate_tail_bytes 0\n");
        eventually("the write-back", is_written_back).await;
        let size = admin.keyspace_status(keyspace).await.unwrap().size_bytes;
        assert!(size < 2 * QUOTA_BYTES, "{keyspace} stores {size} bytes");
    };
    let all_at_once = async |port: &str, lines: Vec<String>| {
        let mut calls = tokio::task::JoinSet::new();
        for line in lines {
            let port = port.to_owned();
            calls.spawn(async move { request(&port, &line).await });
        }
        calls.join_all().await
    };

    // Each of these small requests stores the large value again.
    let port = cluster.keyspace_endpoint(0, "neighbour");
    connect(&port).await.put("k", vec![7; 200_000], None).await.unwrap();
    all_at_once(&port, vec![r#"POST /v3/kv/put {"key":"aw==","ignore_value":true}"#.to_owned(); 50]).await;
    size_stays_near_quota("neighbour").await;

    let port = cluster.keyspace_endpoint(0, "tenant");
    let post = async |path: &str, body: &str| request(&port, &format!("POST /v3/{path} {body}")).await;
    for (path, body) in [
        ("auth/user/add", r#"{"name":"root","password":"pw"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/role/add", r#"{"name":"large"}"#),
        ("auth/role/add", r#"{"name":"small"}"#),
        ("auth/role/grant", r#"{"name":"small","perm":{"key":"aw=="}}"#),
        ("kv/put", r#"{"key":"aw=="}"#),
    ] {
        assert_eq!(post(path, body).await.0, 200, "{path}");
    }
    let padding = "A".repeat(200_000);
    let grant = |i| format!(r#"POST /v3/auth/role/grant {{"name":"large","perm":{{"key":"{i:A>4}{padding}"}}}}"#);
    all_at_once(&port, (0..30).map(grant).collect()).await;
    size_stays_near_quota("tenant").await;
    // Unlike the alarm for the quota, this one stays until it is disarmed.
    assert_eq!(post("maintenance/alarm", r#"{"action":"ACTIVATE","alarm":"NOSPACE"}"#).await.0, 200);
    for (path, body) in [
        ("auth/user/add", r#"{"name":"u","password":"pw"}"#),
        ("auth/role/add", r#"{"name":"r"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"small"}"#),
        ("auth/role/grant", r#"{"name":"small","perm":{"key":"bA=="}}"#),
        ("lease/grant", r#"{"TTL":60}"#),
    ] {
        assert!(post(path, body).await.1.contains("database space exceeded"), "{path}");
    }
    let invent =
        |id| format!(r#"POST /v3/maintenance/alarm {{"action":"ACTIVATE","memberID":{id},"alarm":"NOSPACE"}}"#);
    // A named keyspace clears the alarms of unknown members by itself. The default one keeps them.
    all_at_once(&cluster.endpoint(0), (1..130).map(invent).collect()).await;
    assert!(request(&cluster.endpoint(0), &invent(130)).await.1.contains("database space exceeded"));

    for (path, body) in [
        ("auth/user/changepw", r#"{"name":"root","password":"new"}"#),
        ("auth/role/revoke", r#"{"role":"small","key":"aw=="}"#),
        ("auth/role/delete", r#"{"role":"large"}"#),
        ("kv/deleterange", r#"{"key":"aw=="}"#),
        ("kv/compaction", r#"{"revision":3}"#),
        ("auth/enable", "{}"),
    ] {
        assert_eq!(post(path, body).await.0, 200, "{path}");
    }
    let root = Client::connect([&port], ConnectOptions::new().user("root", "new").timeout(WAIT_TIMEOUT)).await.unwrap();
    for alarm in root.alarm_list().await.unwrap() {
        root.alarm_disarm(alarm.member_id, alarm.alarm()).await.unwrap();
    }
    eventually("a write after freeing space", async || root.put("k", "v", None).await).await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn forwarding_avoids_a_frozen_replica_until_it_is_back() {
        let Some(_) = Quorate::find() else { return };
        let Some((mut cluster, _)) = start(&["a", "t", "t", "t"], &[]).await else { return };
        let forwarder = cluster.keyspace_endpoint(0, "tenant");
        let tenant = connect(&forwarder).await;
        let chosen = async || tenant.status(&forwarder).await.unwrap().header.unwrap().member_id;
        let mut watch = tenant.watch("k", None).await.unwrap();
        let preferred = chosen().await;
        let members = tenant.member_list().await.unwrap();
        let frozen = members.iter().find(|member| member.id == preferred).unwrap().name[1..].parse().unwrap();

        cluster.stop(frozen);
        // The watch resumes only once the tunnel to the frozen member has been closed.
        let is_written =
            async || connect(&cluster.keyspace_endpoint(frozen % 3 + 1, "tenant")).await.put("k", "v", None).await;
        eventually("a write without the frozen member", async || is_written().await).await;
        tokio::time::timeout(WAIT_TIMEOUT, watch.next()).await.expect("the watch resumes").unwrap().unwrap();

        // A call that dials the frozen member waits for the election timeout, which is 3 s. Load can delay any one
        // call as much, but not most of those that are spaced further apart than the dials.
        let mut stalls = 0;
        for _ in 0..7 {
            tokio::time::sleep(Duration::from_millis(600)).await;
            let start = std::time::Instant::now();
            assert_ne!(chosen().await, preferred);
            stalls += usize::from(start.elapsed() >= Duration::from_secs(3));
        }
        assert!(stalls < 5, "{stalls} of 7 calls stalled");

        cluster.cont(frozen);
        eventually("calls to return to the member", async || chosen().await == preferred).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_member_limits_its_series_but_never_leaves_out_an_unhealthy_keyspace() {
        const DETAILED_MAX: usize = 100;
        let Some(_) = Quorate::find() else { return };
        let spec = ClusterSpec::new(1).on(quorate_tests::engines::Engines::Redb);
        let Some(cluster) = Cluster::start(spec).await else { return };
        let endpoint = cluster.endpoint(0);
        let admin = Client::connect([&endpoint], ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap();
        let mut creations = tokio::task::JoinSet::new();
        for index in 0..=DETAILED_MAX {
            let admin = admin.clone();
            creations
                .spawn(async move { admin.keyspace_create(&format!("k{index}"), KeyspaceOptions::new(), None).await });
            if creations.len() == 16 {
                creations.join_next().await.unwrap().unwrap().unwrap();
            }
        }
        creations.join_all().await.into_iter().for_each(|created| drop(created.unwrap()));
        let with = async |metric: &str, value: &str| -> Vec<String> {
            let (_, page) = request(&endpoint, "GET /metrics").await;
            let prefix = format!("quorate_keyspace_{metric}{{keyspace=\"");
            let samples =
                page.lines().filter(|line| line.ends_with(value)).filter_map(|line| line.strip_prefix(&prefix));
            samples.map(|rest| rest.split('"').next().unwrap().to_owned()).collect()
        };
        for metric in ["replicas", "has_leader", "is_serving"] {
            eventually(metric, async || with(metric, " 1").await.len() == DETAILED_MAX + 1).await;
        }
        let detailed = with("index_bytes", "").await;
        assert_eq!(detailed.len(), DETAILED_MAX);
        let left_out = with("has_leader", "").await.into_iter().find(|name| !detailed.contains(name)).unwrap();

        // The others stay busier, so only the alarm can bring it in.
        for name in detailed.iter().chain(&detailed) {
            request(&endpoint, &format!(r#"POST /v3/kv/range @Quorate-Keyspace={name} {{"key":"aw=="}}"#)).await;
        }
        let alarm = r#"{"action":"ACTIVATE","alarm":"NOSPACE"}"#;
        request(&endpoint, &format!("POST /v3/maintenance/alarm @Quorate-Keyspace={left_out} {alarm}")).await;
        let detailed = with("index_bytes", "").await;
        assert!(detailed.len() == DETAILED_MAX && detailed.contains(&left_out), "{left_out} is not in {detailed:?}");
    }
}
