//! Signing out revokes a simple token on every member, with a log entry that version 0.4.0 must never receive.

use quorate_client::{Client, ConnectOptions};
use quorate_proto::etcdserverpb::{AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest};
use quorate_testkit::Server;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::engines::Engines;
use quorate_tests::http;

use crate::old_data;

const FIXTURE: &str = "signed-out-1";

pub async fn enable_auth(cluster: &Cluster) {
    let client = Client::connect([cluster.endpoint(0)], ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap();
    let root = AuthUserAddRequest { name: "root".into(), password: "pw".into(), ..Default::default() };
    client.auth().user_add(root).await.unwrap();
    client.auth().user_grant_role(AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() }).await.unwrap();
    client.auth().auth_enable(AuthEnableRequest {}).await.unwrap();
}

/// Posts `request`, which has a path under `/v3/`, headers and a body. Returns the body of the response.
async fn post(cluster: &Cluster, member: usize, request: &str) -> String {
    let endpoint = cluster.endpoint(member);
    let response = http::request(endpoint.trim_start_matches("http://"), &format!("POST /v3/{request}")).await;
    response.map_or_else(|error| error.to_string(), |response| response.body)
}

pub async fn sign_in(cluster: &Cluster) -> String {
    eventually("a token", async || {
        let body = post(cluster, 0, r#"auth/authenticate {"name":"root","password":"pw"}"#).await;
        Some(body.split_once(r#""token":""#)?.1.split_once('"')?.0.to_owned())
    })
    .await
}

/// Signs out through the first member. Returns whether every member refuses the token.
pub async fn sign_out(cluster: &Cluster, token: &str) -> bool {
    let body = post(cluster, 0, &format!("quorate/sign-out @Authorization={token} {{}}")).await;
    assert!(!body.contains("message"), "{body}");
    body.contains(r#""is_revoked":true"#)
}

/// Waits for the member to either serve a read with the token or call it invalid.
pub async fn accepts(cluster: &Cluster, member: usize, token: &str) -> bool {
    eventually("a verdict on the token", async || {
        let body = post(cluster, member, &format!(r#"kv/range @Authorization={token} {{"key":"aw=="}}"#)).await;
        let is_served = body.contains("header");
        if is_served || body.contains("invalid auth token") { Ok(is_served) } else { Err(body) }
    })
    .await
}

async fn start(spec: ClusterSpec) -> Option<Cluster> {
    let cluster = Cluster::start(spec).await.filter(Cluster::is_quorate)?;
    enable_auth(&cluster).await;
    Some(cluster)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_member_refuses_the_token_although_one_is_down_and_after_a_restart() {
    let Some(mut cluster) = start(ClusterSpec::new(3)).await else { return };
    // The first member has to learn the version of the others.
    eventually("a revocation", async || sign_out(&cluster, &sign_in(&cluster).await).await).await;
    cluster.terminate(2).await;
    let kept = sign_in(&cluster).await;
    let revoked = sign_in(&cluster).await;
    assert!(sign_out(&cluster, &revoked).await);

    cluster.restart(2);
    for member in 0..3 {
        // This linearizable read also makes the member apply the revocation.
        assert!(accepts(&cluster, member, &kept).await);
        assert!(!accepts(&cluster, member, &revoked).await);
    }

    for member in 0..3 {
        cluster.kill9(member);
        cluster.restart(member);
    }
    let new = sign_in(&cluster).await;
    for member in 0..3 {
        assert!(accepts(&cluster, member, &new).await);
        assert!(!accepts(&cluster, member, &revoked).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stored_revocation_is_replayed() {
    if !Server::find().expect("a server binary").is_quorate() {
        return;
    }
    let prepare = |cluster: &Cluster, member: usize| old_data::unpack(FIXTURE, &cluster.data_dir(member));
    let spec = old_data::spec(FIXTURE, Engines::Redb).auth_enabled();
    let Some(cluster) = Cluster::start_on(spec, prepare).await else { return };
    let token = |name: &str| std::fs::read_to_string(cluster.data_dir(0).join(name)).unwrap();
    assert!(accepts(&cluster, 0, &token("kept.token")).await);
    assert!(!accepts(&cluster, 0, &token("revoked.token")).await);
}

mod slow {
    use super::*;
    use futures::{StreamExt, stream};
    use quorate_proto::etcdserverpb::watch_request::RequestUnion;
    use quorate_proto::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest};
    use quorate_tests::client::bytes;

    fn with_token<T>(token: &str, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.metadata_mut().insert("token", token.parse().unwrap());
        request
    }

    /// Writes until the first member has flushed its engine several times, after which it drops the earlier log.
    async fn outgrow_the_log(cluster: &Cluster, token: &str) {
        let flushes = || {
            let page = cluster.member(0).metrics().expect("metrics");
            let count =
                page.lines().find_map(|line| line.strip_prefix("etcd_disk_backend_commit_duration_seconds_count "));
            count.expect("the count of flushes").parse::<u64>().unwrap()
        };
        let put = PutRequest { key: bytes("filler"), value: bytes(&"v".repeat(64 << 10)), ..PutRequest::default() };
        for _ in 0..32 {
            eventually("a put", async || cluster.client(0).kv().put(with_token(token, put.clone())).await).await;
        }
        let small = PutRequest { key: bytes("filler"), ..PutRequest::default() };
        let before = flushes();
        eventually("three flushes", async || {
            cluster.client(0).kv().put(with_token(token, small.clone())).await.is_ok() && flushes() >= before + 3
        })
        .await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_snapshot_that_skips_the_revocation_ends_the_token_and_its_watch() {
        let spec =
            ClusterSpec::new(3).quorate_flag("--wal-segment-bytes=65536").quorate_flag("--wal-keep-bytes=131072");
        let Some(mut cluster) = start(spec).await else { return };
        eventually("a revocation", async || sign_out(&cluster, &sign_in(&cluster).await).await).await;
        let kept = sign_in(&cluster).await;
        let revoked = sign_in(&cluster).await;
        let lagging = 2;
        let create = WatchCreateRequest { key: bytes("k"), ..WatchCreateRequest::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = with_token(&revoked, stream::iter([request]).chain(stream::pending()));
        let client = cluster.client(lagging);
        let mut watch = client.watch().watch(requests).await.unwrap().into_inner();
        assert!(!watch.message().await.unwrap().unwrap().canceled);

        cluster.stop(lagging);
        // The revocation must not be among the entries that wait in the member's socket.
        outgrow_the_log(&cluster, &kept).await;
        assert!(sign_out(&cluster, &revoked).await);
        outgrow_the_log(&cluster, &kept).await;
        cluster.cont(lagging);

        let end = tokio::time::timeout(WAIT_TIMEOUT, watch.message()).await.unwrap().unwrap_err();
        assert!(end.message().contains("log in again"), "{end}");
        assert!(cluster.log(lagging).contains("receiving a snapshot"), "{}", cluster.log(lagging));
        assert!(accepts(&cluster, lagging, &sign_in(&cluster).await).await);
        assert!(!accepts(&cluster, lagging, &revoked).await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "writes the fixture if it is missing"]
async fn write_the_fixture() {
    let fixture = old_data::file(FIXTURE, "tar.gz");
    if fixture.exists() {
        return;
    }
    let Some(mut cluster) = start(old_data::spec(FIXTURE, Engines::Redb)).await else { return };
    let kept = sign_in(&cluster).await;
    let revoked = sign_in(&cluster).await;
    assert!(sign_out(&cluster, &revoked).await);
    // Before the engine's next flush, so that a start replays all three entries.
    cluster.kill9(0);
    let dir = cluster.data_dir(0);
    std::fs::write(dir.join("kept.token"), kept).unwrap();
    std::fs::write(dir.join("revoked.token"), revoked).unwrap();
    old_data::tar(&["-czSf", &fixture.to_string_lossy(), "--owner=0", "--group=0", "-C", &dir.to_string_lossy(), "."]);
}
