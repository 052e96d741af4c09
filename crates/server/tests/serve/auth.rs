//! Authentication and authorization from the client's side. Detailed permission rules are tested in the core crate.

use crate::harness::{TestServer, outcome, start};
use quorate_core::auth::PasswordHash;
use quorate_core::{AuthCommand, KeyRange, LeaseId, Op, Put, Rejection, Txn};
use quorate_proto::authpb;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::quorate_v1::SignOutRequest;
use quorate_proto::quorate_v1::session_client::SessionClient;
use quorate_proto::v3electionpb::election_client::ElectionClient;
use quorate_proto::v3electionpb::{CampaignRequest, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest};
use quorate_proto::v3lockpb::LockRequest;
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Request;
use tonic::transport::Channel;

const DENIED: &str = "7 etcdserver: permission denied";
const NO_NAME: &str = "3 etcdserver: user name is empty";
const RIGHTS_LOST: &str = "14 quorate: the caller's rights have changed; log in again";
const BAD_TOKEN: &str = "16 etcdserver: invalid auth token";

impl TestServer {
    async fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.channel().await)
    }

    /// Starts a server with authentication enabled and three users: root, ann (read and write on `a/`) and bob (no
    /// permissions).
    async fn with_users(flags: &[&str]) -> Self {
        let server = start(flags).await;
        let mut auth = server.auth().await;
        auth.role_add(pb::AuthRoleAddRequest { name: "ann".into() }).await.unwrap();
        let perm = Some(authpb::Permission { perm_type: 2, key: "a/".into(), range_end: "a0".into() });
        auth.role_grant_permission(pb::AuthRoleGrantPermissionRequest { name: "ann".into(), perm }).await.unwrap();
        for (name, role) in [("root", Some("root")), ("ann", Some("ann")), ("bob", None)] {
            let request =
                pb::AuthUserAddRequest { name: name.into(), password: format!("{name}pw"), ..Default::default() };
            auth.user_add(request).await.unwrap();
            if let Some(role) = role {
                let request = pb::AuthUserGrantRoleRequest { user: name.into(), role: role.into() };
                auth.user_grant_role(request).await.unwrap();
            }
        }
        auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
        server
    }

    async fn token(&self, name: &str) -> String {
        self.login(name, &format!("{name}pw")).await.unwrap()
    }

    async fn login(&self, name: &str, password: &str) -> Result<String, tonic::Status> {
        let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        Ok(self.auth().await.authenticate(request).await?.into_inner().token)
    }

    async fn put(&self, token: Option<&str>, key: &'static str) -> String {
        let put = pb::PutRequest { key: key.into(), ..Default::default() };
        outcome(self.kv().await.put(with_token(token, put)).await)
    }
}

fn with_token<T>(token: Option<&str>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().unwrap());
    }
    request
}

#[tokio::test]
async fn requests_need_a_valid_token() {
    let server = TestServer::with_users(&[]).await;
    assert_eq!(server.put(None, "a/1").await, NO_NAME);
    for invalid in ["x", "x.1", "x.18446744073709551615", "x.99999999999999999999", ".", "a.b.c"] {
        assert_eq!(server.put(Some(invalid), "a/1").await, BAD_TOKEN, "{invalid}");
    }
    let failed = "3 etcdserver: authentication failed, invalid user ID or password";
    assert_eq!(outcome(server.login("ann", "wrong").await), failed);
    assert_eq!(outcome(server.login("nobody", "").await), failed);
    let ann = server.token("ann").await;
    assert!(ann.split_once('.').is_some_and(|(letters, index)| letters.len() == 16 && index.parse::<u64>().is_ok()));
    assert_eq!(server.put(Some(&ann), "a/1").await, "ok");
    assert_eq!(server.put(Some(&ann), "b").await, DENIED);
    // Gateways and jetcd send the token in this header.
    let mut request = Request::new(pb::PutRequest { key: "a/2".into(), ..Default::default() });
    request.metadata_mut().insert("authorization", format!("Bearer {ann}").parse().unwrap());
    assert_eq!(outcome(server.kv().await.put(request).await), "ok");
    server.server.shutdown().await;
}

#[tokio::test]
async fn every_method_enforces_its_access_rule() {
    let server = TestServer::with_users(&[]).await;
    let bob = server.token("bob").await;
    let root = server.token("root").await;
    let channel = server.channel().await;
    let mut auth = AuthClient::new(channel.clone());
    let mut cluster = ClusterClient::new(channel);
    let mut lease = server.lease().await;
    let mut maintenance = server.maintenance().await;
    for (token, expected_user, expected_admin) in
        [(None, NO_NAME, NO_NAME), (Some(&*bob), "ok", DENIED), (Some(&*root), "ok", "ok")]
    {
        assert_eq!(outcome(auth.auth_status(with_token(token, pb::AuthStatusRequest {})).await), "ok");
        let grant = pb::LeaseGrantRequest { ttl: 60, id: 0 };
        assert_eq!(outcome(lease.lease_grant(with_token(token, grant)).await), expected_user);
        assert_eq!(outcome(lease.lease_leases(with_token(token, pb::LeaseLeasesRequest {})).await), expected_user);
        assert_eq!(outcome(maintenance.status(with_token(token, pb::StatusRequest {})).await), expected_user);
        assert_eq!(outcome(maintenance.alarm(with_token(token, pb::AlarmRequest::default())).await), expected_user);
        assert_eq!(
            outcome(cluster.member_list(with_token(token, pb::MemberListRequest::default())).await),
            expected_user
        );
        let disarm = pb::AlarmRequest { action: 2, alarm: 1, member_id: 1 };
        assert_eq!(outcome(maintenance.alarm(with_token(token, disarm)).await), expected_admin);
        assert_eq!(outcome(maintenance.hash_kv(with_token(token, pb::HashKvRequest::default())).await), expected_admin);
        assert_eq!(outcome(maintenance.defragment(with_token(token, pb::DefragmentRequest {})).await), expected_admin);
        assert_eq!(outcome(maintenance.snapshot(with_token(token, pb::SnapshotRequest {})).await), expected_admin);
        assert_eq!(outcome(auth.user_list(with_token(token, pb::AuthUserListRequest {})).await), expected_admin);
        assert_eq!(outcome(auth.role_list(with_token(token, pb::AuthRoleListRequest {})).await), expected_admin);
        assert_eq!(outcome(auth.auth_enable(with_token(token, pb::AuthEnableRequest {})).await), expected_admin);
        let get_user = |name: &str| pb::AuthUserGetRequest { name: name.into() };
        assert_eq!(outcome(auth.user_get(with_token(token, get_user("bob"))).await), expected_user);
        assert_eq!(outcome(auth.user_get(with_token(token, get_user("ann"))).await), expected_admin);
        let role = pb::AuthRoleGetRequest { role: "ann".into() };
        assert_eq!(outcome(auth.role_get(with_token(token, role)).await), expected_admin);
    }
    server.server.shutdown().await;
}

/// Locks are stored as keys, so locking needs write permission on them.
#[tokio::test]
async fn locks_use_the_callers_permissions() {
    let server = TestServer::with_users(&[]).await;
    let ann = server.token("ann").await;
    let bob = server.token("bob").await;
    let mut locks = LockClient::new(server.channel().await);
    let lock = |name: &'static str| LockRequest { name: name.into(), lease: 0 };
    assert_eq!(outcome(locks.lock(with_token(Some(&ann), lock("a/lock"))).await), "ok");
    assert_eq!(outcome(locks.lock(with_token(Some(&ann), lock("b"))).await), "2 etcdserver: permission denied");
    assert_eq!(outcome(locks.lock(with_token(Some(&bob), lock("a/lock"))).await), "2 etcdserver: permission denied");
    assert_eq!(outcome(locks.lock(with_token(None, lock("a/lock"))).await), "2 etcdserver: user name is empty");
    server.server.shutdown().await;
}

#[tokio::test]
async fn password_change_user_deletion_and_auth_disable_invalidate_tokens() {
    let server = TestServer::with_users(&[]).await;
    let root = server.token("root").await;
    let mut auth = server.auth().await;
    let ann = server.token("ann").await;
    let request =
        pb::AuthUserChangePasswordRequest { name: "ann".into(), password: "new".into(), ..Default::default() };
    auth.user_change_password(with_token(Some(&root), request)).await.unwrap();
    assert_eq!(server.put(Some(&ann), "a/1").await, BAD_TOKEN);
    let ann = server.login("ann", "new").await.unwrap();
    assert_eq!(server.put(Some(&ann), "a/1").await, "ok");
    let request = pb::AuthUserDeleteRequest { name: "ann".into() };
    auth.user_delete(with_token(Some(&root), request)).await.unwrap();
    assert_eq!(server.put(Some(&ann), "a/1").await, BAD_TOKEN);
    auth.auth_disable(with_token(Some(&root), pb::AuthDisableRequest {})).await.unwrap();
    assert_eq!(server.put(None, "z").await, "ok");
    assert_eq!(outcome(server.login("root", "rootpw").await), "9 etcdserver: authentication is not enabled");
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    assert_eq!(server.put(Some(&root), "z").await, BAD_TOKEN);
    server.server.shutdown().await;
}

#[tokio::test]
async fn revoking_a_role_takes_effect_immediately() {
    let server = TestServer::with_users(&[]).await;
    let root = server.token("root").await;
    let ann = server.token("ann").await;
    assert_eq!(server.put(Some(&ann), "a/1").await, "ok");
    let request = pb::AuthUserRevokeRoleRequest { name: "ann".into(), role: "ann".into() };
    server.auth().await.user_revoke_role(with_token(Some(&root), request)).await.unwrap();
    assert_eq!(server.put(Some(&ann), "a/1").await, DENIED);
    server.server.shutdown().await;
}

#[tokio::test]
async fn watchers_are_rejected_individually_and_in_order() {
    let server = TestServer::with_users(&[]).await;
    let ann = server.token("ann").await;
    let create = |key: &'static str, range_end: &'static [u8]| pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..Default::default()
        })),
    };
    let requests = vec![create("a/", b"a0"), create("a/", b"\0"), create("b", b""), create("a/x", b"")];
    let stream = tokio_stream::iter(requests).chain(tokio_stream::pending());
    let mut responses = server.watch().await.watch(with_token(Some(&ann), stream)).await.unwrap().into_inner();
    let mut seen = Vec::new();
    for _ in 0..4 {
        let response = tokio::time::timeout(WAIT_TIMEOUT, responses.next()).await.unwrap().unwrap().unwrap();
        assert!(response.created);
        seen.push((response.watch_id, response.canceled, response.cancel_reason));
    }
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let allowed = |id| (id, false, String::new());
    let rejected = || (-1, true, denied.to_owned());
    assert_eq!(seen, [allowed(0), rejected(), rejected(), allowed(1)]);
    let mut anonymous = server.watch().await.watch(tokio_stream::iter([create("a/", b"")])).await.unwrap().into_inner();
    let response = anonymous.next().await.unwrap().unwrap();
    assert_eq!(response.cancel_reason, "rpc error: code = InvalidArgument desc = etcdserver: user name is empty");
    server.server.shutdown().await;
}

#[tokio::test]
async fn the_audit_log_records_allowed_and_denied_watchers() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("audit.log");
    let server = TestServer::with_users(&[&format!("--audit-log-path={}", path.display())]).await;
    for name in ["ann", "bob"] {
        let create = pb::WatchCreateRequest { key: "a/1".into(), ..Default::default() };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = with_token(Some(&server.token(name).await), tokio_stream::iter([create]));
        next(&mut server.watch().await.watch(requests).await.unwrap().into_inner()).await;
    }
    server.server.shutdown().await;
    let text = std::fs::read_to_string(&path).unwrap();
    let lines = text.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let watchers = lines.filter(|line| line["ranges"][0]["op"] == "watch");
    let seen: Vec<_> = watchers.map(|line| format!("{} {}", line["user"], line["code"])).collect();
    assert_eq!(seen, [r#""ann" "OK""#, r#""bob" "PermissionDenied""#]);
}

/// A lock and an election that root holds, and for which ann waits.
struct Contention {
    lock: JoinHandle<String>,
    campaign: JoinHandle<String>,
    observed: tonic::Streaming<LeaderResponse>,
    held: Vec<bytes::Bytes>,
    leader: LeaderKey,
}

impl Contention {
    async fn start(server: &TestServer, ann: &str) -> Self {
        let mut locks = LockClient::new(server.channel().await);
        let mut elections = ElectionClient::new(server.channel().await);
        let lock = LockRequest { name: "a/lock".into(), lease: 0 };
        let campaign = |value: &'static str| CampaignRequest { name: "a/vote".into(), lease: 0, value: value.into() };
        let root = server.token("root").await;
        let locked = locks.lock(with_token(Some(&root), lock.clone())).await.unwrap().into_inner();
        let won = elections.campaign(with_token(Some(&root), campaign("root"))).await.unwrap().into_inner();
        let leader = won.leader.unwrap();

        let observe = with_token(Some(ann), LeaderRequest { name: "a/vote".into() });
        let mut observed = elections.observe(observe).await.unwrap().into_inner();
        assert_eq!(next(&mut observed).await.kv.unwrap().value, "root");
        let lock = with_token(Some(ann), lock);
        let lock = tokio::spawn(async move { outcome(locks.lock(lock).await) });
        let campaign = with_token(Some(ann), campaign("ann"));
        let campaign = tokio::spawn(async move { outcome(elections.campaign(campaign).await) });
        let all = pb::RangeRequest { key: "a/".into(), range_end: "a0".into(), ..Default::default() };
        eventually("both waiters", async || {
            assert!(!lock.is_finished() && !campaign.is_finished());
            server.kv().await.range(with_token(Some(&root), all.clone())).await.unwrap().into_inner().count >= 4
        })
        .await;
        Self { lock, campaign, observed, held: vec![locked.key, leader.key.clone()], leader }
    }

    /// The outcomes of ann's Lock, Campaign and Observe, which must end although root still holds both.
    async fn ended(mut self) -> [String; 3] {
        let all =
            async { [self.lock.await.unwrap(), self.campaign.await.unwrap(), outcome(self.observed.message().await)] };
        tokio::time::timeout(WAIT_TIMEOUT, all).await.expect("the calls end")
    }

    /// Releases both, and returns the outcomes of ann's Lock, Campaign and Observe.
    async fn release(mut self, server: &TestServer) -> [String; 3] {
        let root = server.token("root").await;
        for key in self.held {
            let delete = pb::DeleteRangeRequest { key, ..Default::default() };
            server.kv().await.delete_range(with_token(Some(&root), delete)).await.unwrap();
        }
        [self.lock.await.unwrap(), self.campaign.await.unwrap(), outcome(self.observed.message().await)]
    }
}

#[tokio::test]
async fn a_revoked_role_ends_waiters_and_observers() {
    let server = TestServer::with_users(&[]).await;
    let contention = Contention::start(&server, &server.token("ann").await).await;
    let root = server.token("root").await;
    let revoke = pb::AuthUserRevokeRoleRequest { name: "ann".into(), role: "ann".into() };
    server.auth().await.user_revoke_role(with_token(Some(&root), revoke)).await.unwrap();
    let proclaim = ProclaimRequest { leader: Some(contention.leader.clone()), value: "secret".into() };
    ElectionClient::new(server.channel().await).proclaim(with_token(Some(&root), proclaim)).await.unwrap();
    assert_eq!(contention.ended().await, [RIGHTS_LOST; 3]);
    server.server.shutdown().await;
}

#[tokio::test]
async fn a_password_change_ends_waiters_and_observers() {
    let server = TestServer::with_users(&[]).await;
    let contention = Contention::start(&server, &server.token("ann").await).await;
    let change = pb::AuthUserChangePasswordRequest { name: "ann".into(), password: "new".into(), ..Default::default() };
    server.auth().await.user_change_password(with_token(Some(&server.token("root").await), change)).await.unwrap();
    assert_eq!(contention.ended().await, [RIGHTS_LOST; 3]);
    server.server.shutdown().await;
}

impl TestServer {
    async fn change(&self, command: AuthCommand) {
        self.server.node().auth_change(command).await.unwrap();
    }

    async fn write(&self, key: &'static str) {
        self.server
            .node()
            .local()
            .execute(Txn::of(Op::Put(Put { key: key.into(), ..Default::default() })))
            .await
            .unwrap();
    }

    async fn open_watch(&self, token: Option<&str>, key: &'static str) -> tonic::Streaming<pb::WatchResponse> {
        let create = pb::WatchCreateRequest { key: key.into(), ..Default::default() };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = with_token(token, tokio_stream::iter([create]));
        let mut responses = self.watch().await.watch(requests).await.unwrap().into_inner();
        assert!(!next(&mut responses).await.canceled);
        responses
    }
}

/// "ok" if the stream has another message, and otherwise its status.
async fn next_outcome<T>(responses: &mut tonic::Streaming<T>) -> String {
    outcome(tokio::time::timeout(WAIT_TIMEOUT, responses.next()).await.expect("a response in time").expect("a status"))
}

#[tokio::test]
async fn a_watch_ends_when_its_user_loses_the_right_to_it() {
    let range = KeyRange::Interval { start: "a/".into(), end: "a0".into() };
    for change in [
        AuthCommand::UserDelete { user: "ann".into() },
        AuthCommand::UserChangePassword { user: "ann".into(), password: PasswordHash::new("new") },
        AuthCommand::UserRevokeRole { user: "ann".into(), role: "ann".into() },
        AuthCommand::RoleRevokePermission { role: "ann".into(), range },
    ] {
        let server = TestServer::with_users(&[]).await;
        let ann = server.token("ann").await;
        let mut idle = server.open_watch(Some(&ann), "a/idle").await;
        let mut busy = server.open_watch(Some(&ann), "a/1").await;
        server.change(change.clone()).await;
        server.write("a/1").await;
        assert_eq!([next_outcome(&mut busy).await, next_outcome(&mut idle).await], [RIGHTS_LOST; 2], "{change:?}");
        server.server.shutdown().await;
    }
}

#[tokio::test]
async fn signing_out_ends_one_token_and_its_streams() {
    let server = TestServer::with_users(&[]).await;
    let revoked = server.token("ann").await;
    let other = server.token("ann").await;
    let mut ended = server.open_watch(Some(&revoked), "a/1").await;
    let mut continued = server.open_watch(Some(&other), "a/1").await;
    let mut session = SessionClient::new(server.channel().await);
    assert_eq!(outcome(session.sign_out(SignOutRequest::default()).await), NO_NAME);

    let response = session.sign_out(with_token(Some(&revoked), SignOutRequest::default())).await.unwrap();
    assert!(response.into_inner().is_revoked);
    assert_eq!(server.put(Some(&revoked), "a/1").await, BAD_TOKEN);
    assert_eq!(server.put(Some(&other), "a/1").await, "ok");
    assert_eq!([next_outcome(&mut ended).await, next_outcome(&mut continued).await], [RIGHTS_LOST, "ok"]);
    server.server.shutdown().await;
}

#[tokio::test]
async fn a_watch_ends_when_authentication_is_turned_on() {
    let server = TestServer::with_users(&[]).await;
    server.change(AuthCommand::Disable).await;
    let mut responses = server.open_watch(None, "a/1").await;
    let mut lines = crate::gateway::Stream::open_as(&server, "/v3/watch", None).await;
    lines.send(r#"{"create_request":{"key":"YS8x"}}"#).await;
    assert!(lines.next_line().await.contains(r#""created":true"#));
    server.change(AuthCommand::Enable).await;
    server.write("a/1").await;
    assert_eq!(next_outcome(&mut responses).await, RIGHTS_LOST);
    let line = lines.next_line().await;
    assert!(line.contains("rights have changed"), "{line}");
    server.server.shutdown().await;
}

#[tokio::test]
async fn a_watch_continues_after_changes_that_leave_its_rights() {
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "a test-only signing secret that is at least 64 bytes long, for HS256").unwrap();
    let jwt = format!("--auth-token=jwt,priv-key={},sign-method=HS256,ttl=5m", secret.display());
    for flag in ["--auth-token=simple", &jwt] {
        let server = TestServer::with_users(&[flag]).await;
        let mut responses = server.open_watch(Some(&server.token("ann").await), "a/1").await;
        for change in [
            AuthCommand::UserDelete { user: "bob".into() },
            AuthCommand::UserGrantRole { user: "ann".into(), role: "root".into() },
            AuthCommand::RoleDelete { role: "ann".into() },
            AuthCommand::Disable,
            AuthCommand::Enable,
        ] {
            server.change(change.clone()).await;
            server.write("a/1").await;
            assert_eq!(next_outcome(&mut responses).await, "ok", "{flag}: {change:?}");
        }
        server.server.shutdown().await;
    }
}

#[tokio::test]
async fn a_client_resumes_the_watches_that_it_may_keep() {
    let server = TestServer::with_users(&[]).await;
    server.change(AuthCommand::UserGrantRole { user: "ann".into(), role: "root".into() }).await;
    let options = quorate_client::ConnectOptions::new().user("ann", "annpw").timeout(WAIT_TIMEOUT);
    let client = quorate_client::Client::connect([&server.address], options).await.unwrap();
    let mut kept = client.watch("a/1", None).await.unwrap();
    let mut lost = client.watch("b", None).await.unwrap();
    server.change(AuthCommand::UserRevokeRole { user: "ann".into(), role: "root".into() }).await;
    server.write("b").await;
    server.write("a/1").await;
    let both = async { (kept.next().await.unwrap(), lost.next().await.unwrap()) };
    let (kept, lost) = tokio::time::timeout(WAIT_TIMEOUT, both).await.unwrap();
    assert_eq!(kept.unwrap().events.len(), 1);
    assert!(lost.as_ref().unwrap_err().to_string().contains("permission denied"), "{lost:?}");
    server.server.shutdown().await;
}

#[tokio::test]
async fn a_snapshot_ends_when_its_user_loses_the_root_role() {
    let server = TestServer::with_users(&[]).await;
    server.change(AuthCommand::UserGrantRole { user: "ann".into(), role: "root".into() }).await;
    // More than flow control lets the server send ahead.
    for key in 0..16 {
        let mut value = vec![0; 1 << 20];
        rand::fill(&mut value[..]);
        let put = Put { key: key.to_string().into(), value: value.into(), ..Default::default() };
        server.server.node().local().execute(Txn::of(Op::Put(put))).await.unwrap();
    }
    let request = with_token(Some(&server.token("ann").await), pb::SnapshotRequest {});
    let mut chunks = server.maintenance().await.snapshot(request).await.unwrap().into_inner();
    server.change(AuthCommand::UserRevokeRole { user: "ann".into(), role: "root".into() }).await;
    let mut last = next_outcome(&mut chunks).await;
    while last == "ok" {
        last = next_outcome(&mut chunks).await;
    }
    assert_eq!(last, RIGHTS_LOST);
    server.server.shutdown().await;
}

async fn next<T>(responses: &mut tonic::Streaming<T>) -> T {
    let response = tokio::time::timeout(WAIT_TIMEOUT, responses.next()).await;
    response.expect("a response in time").expect("the stream stays open").unwrap()
}

#[tokio::test]
async fn jwts_need_the_configured_algorithm_and_a_current_auth_revision() {
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "a test-only signing secret that is at least 64 bytes long, for HS256").unwrap();
    let flag = format!("--auth-token=jwt,priv-key={},sign-method=HS256,ttl=1m", secret.display());
    let server = TestServer::with_users(&[&flag]).await;
    let ann = server.token("ann").await;
    assert_eq!(ann.split('.').count(), 3);
    assert_eq!(server.put(Some(&ann), "a/1").await, "ok");
    assert_eq!(server.put(Some(&ann), "b").await, DENIED);
    // The same claims with `"alg": "none"`.
    let claims = ann.split('.').nth(1).unwrap();
    let unsigned = format!("eyJhbGciOiJub25lIiwidHlwIjoiSldUIn0.{claims}.");
    assert_eq!(server.put(Some(&unsigned), "a/1").await, BAD_TOKEN);
    let root = server.token("root").await;
    let add = |name: &str| pb::AuthRoleAddRequest { name: name.into() };
    // Root can keep administering with one token, but key access needs a new login after an auth change.
    assert_eq!(outcome(server.auth().await.role_add(with_token(Some(&root), add("x"))).await), "ok");
    assert_eq!(outcome(server.auth().await.role_add(with_token(Some(&root), add("y"))).await), "ok");
    assert_eq!(server.put(Some(&ann), "a/1").await, "3 etcdserver: revision of auth store is old");
    let ann = server.token("ann").await;
    assert_eq!(server.put(Some(&ann), "a/1").await, "ok");
    server.server.shutdown().await;
}

const LEASE_OF_ANN: i64 = 1;
const LEASE_WITHOUT_KEYS: i64 = 2;

impl TestServer {
    async fn with_leases() -> Self {
        let server = Self::with_users(&[]).await;
        for id in [LEASE_OF_ANN, LEASE_WITHOUT_KEYS] {
            server.server.node().local().lease_grant(LeaseId::new(id), 600).await.unwrap();
        }
        server.attach("a/lock").await;
        server
    }

    async fn attach(&self, key: &'static str) {
        let put = Put { key: key.into(), lease: LeaseId::new(LEASE_OF_ANN), ..Default::default() };
        self.server.node().local().execute(Txn::of(Op::Put(put))).await.unwrap();
    }

    async fn open_keep_alive(&self, token: Option<&str>) -> impl use<> + AsyncFnMut() -> String {
        let (requests, receiver) = mpsc::channel(1);
        let stream = with_token(token, ReceiverStream::new(receiver));
        let mut responses = self.lease().await.lease_keep_alive(stream).await.unwrap().into_inner();
        async move || {
            // If the server has ended the stream, the response says why.
            let _ = requests.send(pb::LeaseKeepAliveRequest { id: LEASE_OF_ANN }).await;
            outcome(responses.next().await.expect("a response or an error"))
        }
    }
}

#[tokio::test]
async fn renewing_needs_write_permission_and_listing_needs_read_permission() {
    use authpb::permission::Type::{Read, Readwrite, Write};
    let server = TestServer::with_leases().await;
    let root = server.token("root").await;
    let ann = server.token("ann").await;
    for (permission, key, may_renew, may_list) in [
        (Read, "a/1", false, true),
        (Write, "a/2", true, false),
        (Readwrite, "a/3", true, true),
        (Readwrite, "outside", false, false),
    ] {
        server.attach(key).await;
        let perm = Some(authpb::Permission { perm_type: permission.into(), key: "a/".into(), range_end: "a0".into() });
        let grant = pb::AuthRoleGrantPermissionRequest { name: "ann".into(), perm };
        server.auth().await.role_grant_permission(with_token(Some(&root), grant)).await.unwrap();
        for (user, token, allowed) in [("ann", &ann, [may_renew, may_list]), ("root", &root, [true, true])] {
            let renewed = (server.open_keep_alive(Some(token)).await)().await;
            let listed =
                outcome(server.lease().await.lease_leases(with_token(Some(token), pb::LeaseLeasesRequest {})).await);
            assert_eq!([renewed, listed], allowed.map(|ok| if ok { "ok" } else { DENIED }), "gRPC: {user}, {key}");

            let node = server.server.node().on_behalf_of(server.server.node().auth().authenticated_caller(user));
            let errors = [
                node.local().lease_keep_alive(LeaseId::new(LEASE_OF_ANN)).await.err(),
                node.local().leases().await.err(),
            ];
            let expected = allowed.map(|ok| (!ok).then(|| Rejection::PermissionDenied.into()));
            assert_eq!(errors, expected, "embedded: {user}, {key}");

            let mut json = crate::gateway::Stream::open_as(&server, "/v3/lease/keepalive", Some(token)).await;
            json.send(r#"{"ID":"1"}"#).await;
            let line = json.next_line().await;
            assert!(line.contains(if allowed[0] { r#""TTL":"600""# } else { "permission denied" }), "{user}: {line}");
        }
    }
    server.server.shutdown().await;
}

#[tokio::test]
async fn a_denied_renewal_follows_the_earlier_responses_and_does_not_extend_the_lease() {
    let server = TestServer::with_leases().await;
    let ids = [LEASE_WITHOUT_KEYS, 99, LEASE_WITHOUT_KEYS, LEASE_OF_ANN, 99];
    let requests = tokio_stream::iter(ids.map(|id| pb::LeaseKeepAliveRequest { id }));
    let requests = with_token(Some(&server.token("bob").await), requests);
    let mut responses = server.lease().await.lease_keep_alive(requests).await.unwrap().into_inner();
    for ttl in [600, 0, 600] {
        assert_eq!(next(&mut responses).await.ttl, ttl);
    }
    assert_eq!(outcome(responses.message().await), DENIED);
    assert_eq!((server.open_keep_alive(Some(&server.token("bob").await)).await)().await, DENIED);
    let by_expiry = server.server.node().local().leases().await.unwrap().body;
    assert_eq!(by_expiry, [LEASE_OF_ANN, LEASE_WITHOUT_KEYS].map(LeaseId::new));
    server.server.shutdown().await;
}

#[tokio::test]
async fn an_open_keep_alive_stream_follows_permission_changes() {
    let server = TestServer::with_leases().await;
    let root = server.token("root").await;
    let mut auth = server.auth().await;
    let mut renew = server.open_keep_alive(Some(&server.token("ann").await)).await;
    auth.role_add(with_token(Some(&root), pb::AuthRoleAddRequest { name: "unrelated".into() })).await.unwrap();
    assert_eq!(renew().await, "ok");
    auth.role_delete(with_token(Some(&root), pb::AuthRoleDeleteRequest { role: "ann".into() })).await.unwrap();
    assert_eq!(renew().await, DENIED);

    auth.auth_disable(with_token(Some(&root), pb::AuthDisableRequest {})).await.unwrap();
    let mut renew = server.open_keep_alive(None).await;
    assert_eq!(renew().await, "ok");
    auth.auth_enable(pb::AuthEnableRequest {}).await.unwrap();
    assert_eq!(renew().await, RIGHTS_LOST);
    server.server.shutdown().await;
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn unrelated_auth_changes_do_not_fail_token_requests() {
        let server = TestServer::with_users(&[]).await;
        let ann = server.token("ann").await;
        let root = server.token("root").await;
        let mut roles = server.auth().await;
        let changes = async {
            for number in 0..100 {
                let role = pb::AuthRoleAddRequest { name: format!("role{number}") };
                roles.role_add(with_token(Some(&root), role)).await.unwrap();
            }
        };
        let calls = async || {
            let mut kv = server.kv().await;
            for _ in 0..100 {
                let put = pb::PutRequest { key: "a/1".into(), ..Default::default() };
                assert_eq!(outcome(kv.put(with_token(Some(&ann), put)).await), "ok");
                let range = pb::RangeRequest { key: "a/1".into(), ..Default::default() };
                assert_eq!(outcome(kv.range(with_token(Some(&ann), range.clone())).await), "ok");
                assert_eq!(outcome(kv.range_stream(with_token(Some(&ann), range)).await), "ok");
            }
        };
        let watches = async {
            let (requests, receiver) = mpsc::channel(1);
            let stream = with_token(Some(&ann), ReceiverStream::new(receiver));
            let mut responses = server.watch().await.watch(stream).await.unwrap().into_inner();
            for _ in 0..500 {
                let create = pb::WatchCreateRequest { key: "a/2".into(), ..Default::default() };
                let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
                requests.send(create).await.unwrap();
                assert_eq!(next(&mut responses).await.cancel_reason, "");
            }
        };
        tokio::join!(changes, calls(), calls(), calls(), watches);
        server.server.shutdown().await;
    }

    /// The token is checked when a watcher is created. After it expires, existing watchers continue and new ones are
    /// rejected.
    #[tokio::test]
    async fn a_stream_outlives_its_token_but_gets_no_more_watchers() {
        let server = TestServer::with_users(&["--auth-token-ttl=3"]).await;
        let grant = pb::LeaseGrantRequest { ttl: 60, id: 7 };
        let ann = server.token("ann").await;
        server.lease().await.lease_grant(with_token(Some(&ann), grant)).await.unwrap();
        let create = |key: &'static str| pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(pb::WatchCreateRequest {
                key: key.into(),
                ..Default::default()
            })),
        };
        let (requests, receiver) = mpsc::channel(4);
        let ann = server.token("ann").await;
        let stream = with_token(Some(&ann), ReceiverStream::new(receiver));
        requests.send(create("a/1")).await.unwrap();
        let mut responses = server.watch().await.watch(stream).await.unwrap().into_inner();
        assert!(!next(&mut responses).await.canceled);
        let (renewals, receiver) = mpsc::channel(4);
        let keep_alive = pb::LeaseKeepAliveRequest { id: 7 };
        renewals.send(keep_alive).await.unwrap();
        let stream = with_token(Some(&ann), ReceiverStream::new(receiver));
        let mut renewed = server.lease().await.lease_keep_alive(stream).await.unwrap().into_inner();
        assert_eq!(next(&mut renewed).await.ttl, 60);
        // The same applies to a JSON stream.
        let mut lines = crate::gateway::Stream::open_as(&server, "/v3/watch", Some(&ann)).await;
        lines.send(r#"{"create_request":{"key":"YS8x"}}"#).await;
        assert!(lines.next_line().await.contains(r#""created":true"#));

        tokio::time::sleep(Duration::from_secs(5)).await;
        assert_eq!(server.put(Some(&ann), "a/1").await, BAD_TOKEN);
        requests.send(create("a/2")).await.unwrap();
        let rejected = next(&mut responses).await;
        assert!(rejected.canceled && rejected.watch_id == -1, "{rejected:?}");
        assert_eq!(rejected.cancel_reason, "rpc error: code = Unauthenticated desc = etcdserver: invalid auth token");
        lines.send(r#"{"create_request":{"key":"YS8y"}}"#).await;
        let line = lines.next_line().await;
        assert!(line.contains(r#""canceled":true"#) && line.contains("etcdserver: invalid auth token"), "{line}");
        assert_eq!(server.put(Some(&server.token("ann").await), "a/1").await, "ok");
        assert_eq!(next(&mut responses).await.events.len(), 1, "the first watcher continues");
        assert!(lines.next_line().await.contains(r#""events":[{"kv":{"key":"YS8x""#));
        // Renewals do not recheck the token, so a client keeps its lock while it logs in again.
        renewals.send(keep_alive).await.unwrap();
        assert_eq!(next(&mut renewed).await.ttl, 60);
        server.server.shutdown().await;
    }

    #[tokio::test]
    async fn waiters_outlive_their_token_and_unrelated_auth_changes() {
        let dir = tempfile::tempdir().unwrap();
        let secret = dir.path().join("secret");
        std::fs::write(&secret, "a test-only signing secret that is at least 64 bytes long, for HS256").unwrap();
        let jwt = format!("--auth-token=jwt,priv-key={},sign-method=HS256,ttl=5m", secret.display());
        for flag in ["--max-auth-tokens=4", &jwt] {
            let server = TestServer::with_users(&[flag]).await;
            let ann = server.token("ann").await;
            let contention = Contention::start(&server, &ann).await;
            // The new role outdates a JWT. The logins evict a simple token, as expiry would.
            let add = with_token(Some(&server.token("root").await), pb::AuthRoleAddRequest { name: "other".into() });
            server.auth().await.role_add(add).await.unwrap();
            for _ in 0..8 {
                server.token("bob").await;
            }
            assert_ne!(server.put(Some(&ann), "a/1").await, "ok");
            assert_eq!(contention.release(&server).await, ["ok"; 3], "{flag}");
            server.server.shutdown().await;
        }
    }
}
