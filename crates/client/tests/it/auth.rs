//! Authentication and token renewal against a real server.

use std::assert_matches;
use std::time::Duration;

use crate::common::{Cluster, LONG_TTL_SECONDS, options};
use quorate_client::{Client, Code, Error, PutOptions};
use quorate_proto::authpb::{Permission, permission};
use quorate_proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserGrantRoleRequest,
};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use tokio::time::timeout;

/// Starts a cluster with authentication enabled, where the user `app` may read and write `app/`. Also returns a root
/// client.
async fn cluster_with_auth(size: usize) -> Option<(Cluster, Client)> {
    cluster_with_auth_and_flags(size, &[]).await
}

async fn cluster_with_auth_and_flags(size: usize, flags: &[&str]) -> Option<(Cluster, Client)> {
    let cluster = Cluster::start_with(size, flags).await?;
    // Logging in succeeds while authentication is still disabled.
    let root = cluster.client_with(options().user("root", "top")).await;
    let auth = root.auth();
    for (name, password) in [("root", "top"), ("app", "secret")] {
        let name = name.to_owned();
        let password = password.to_owned();
        auth.user_add(AuthUserAddRequest { name: name.clone(), password, ..Default::default() }).await.unwrap();
        auth.role_add(AuthRoleAddRequest { name: name.clone() }).await.unwrap();
        auth.user_grant_role(AuthUserGrantRoleRequest { user: name.clone(), role: name }).await.unwrap();
    }
    let perm_type = permission::Type::Readwrite.into();
    let perm = Permission { perm_type, key: "app/".into(), range_end: "app0".into() };
    auth.role_grant_permission(AuthRoleGrantPermissionRequest { name: "app".into(), perm: Some(perm) }).await.unwrap();
    auth.auth_enable(AuthEnableRequest {}).await.unwrap();
    Some((cluster, root))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_with_a_user_logs_in_automatically() {
    let Some((cluster, root)) = cluster_with_auth(1).await else { return };
    // The root client connected before authentication was enabled, so it has to obtain a token now.
    root.put("other", "", None).await.unwrap();

    let app = cluster.client_with(options().user("app", "secret")).await;
    app.put("app/a", "1", None).await.unwrap();
    assert!(app.put("other", "1", None).await.unwrap_err().is_permission_denied());

    let anonymous = cluster.client().await;
    let error = anonymous.get("app/a", None).await.unwrap_err();
    assert_eq!(error.to_string(), "etcdserver: user name is empty");

    let wrong = Client::connect(cluster.urls(), options().user("app", "wrong")).await.unwrap_err();
    assert_matches!(wrong, Error::Rejected { code: Code::InvalidArgument, .. });
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_are_renewed_and_watches_and_leases_continue() {
    let Some((mut cluster, root)) = cluster_with_auth(1).await else { return };
    let app = cluster.client_with(options().user("app", "secret")).await;
    let mut watch = app.watch("app/a", None).await.unwrap();
    let lease = app.lease_grant(LONG_TTL_SECONDS).await.unwrap();
    let alive = app.lease_keep_alive(lease.id).await.unwrap();
    app.put("app/a", "1", PutOptions::new().lease(lease.id)).await.unwrap();

    // Adding a user changes the auth revision, which makes existing tokens stale.
    let request = AuthUserAddRequest { name: "more".into(), password: "x".into(), ..Default::default() };
    root.auth().user_add(request).await.unwrap();
    app.put("app/a", "2", None).await.unwrap();

    // A restarted server does not know earlier tokens.
    cluster.kill(0);
    cluster.restart(0).await;
    app.put("app/a", "3", None).await.unwrap();
    let mut values = Vec::new();
    while values.len() < 3 {
        let batch = timeout(WAIT_TIMEOUT, watch.next()).await.unwrap().unwrap().unwrap();
        values.extend(batch.events.into_iter().map(|event| event.kv.value));
    }
    assert_eq!(values, ["1", "2", "3"]);
    let mut second = app.watch("app/b", None).await.unwrap();
    app.put("app/b", "4", None).await.unwrap();
    assert_eq!(second.next().await.unwrap().unwrap().events[0].kv.value, "4");
    assert!(alive.is_alive());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_without_permission_is_rejected() {
    let Some((cluster, _root)) = cluster_with_auth(1).await else { return };
    let app = cluster.client_with(options().user("app", "secret")).await;
    let mut allowed = app.watch("app/a", None).await.unwrap();
    let error = app.watch("other", None).await.unwrap_err();
    assert!(error.to_string().contains("permission denied"), "{error:?}");
    app.put("app/a", "1", None).await.unwrap();
    assert_eq!(allowed.next().await.unwrap().unwrap().events[0].kv.value, "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lock_without_permission_leaks_no_task() {
    let Some((cluster, _root)) = cluster_with_auth(1).await else { return };
    let app = cluster.client_with(options().user("app", "secret")).await;
    let session = app.session(LONG_TTL_SECONDS).await.unwrap();
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    for _ in 0..20 {
        assert!(session.lock("other").await.unwrap_err().is_permission_denied());
    }
    eventually("the tasks of the rejected calls to end", async || tasks() < before + 10).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_password_change_invalidates_existing_tokens() {
    let Some((cluster, root)) = cluster_with_auth(1).await else { return };
    let app = cluster.client_with(options().user("app", "secret")).await;
    app.put("app/a", "1", None).await.unwrap();
    let request = AuthUserChangePasswordRequest { name: "app".into(), password: "new".into(), ..Default::default() };
    root.auth().user_change_password(request).await.unwrap();
    let error = app.put("app/a", "2", None).await.unwrap_err();
    assert!(error.to_string().contains("authentication failed"), "{error:?}");
    let again = cluster.client_with(options().user("app", "new")).await;
    again.put("app/a", "2", None).await.unwrap();
    root.auth().auth_disable(AuthDisableRequest {}).await.unwrap();
    again.put("other", "2", None).await.unwrap();
}

/// Retries a put until it succeeds, because a leader failure leaves some outcomes unknown.
async fn put_with_retries(client: &Client, value: &str) {
    eventually("a put", async || {
        client
            .put("app/a", value, None)
            .await
            .inspect_err(|error| assert!(!matches!(error, Error::Rejected { .. }), "{error:?}"))
    })
    .await;
}

mod slow {
    use super::*;

    /// Calls, watches and leases survive token expiry, a change to the users and a leader failure.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn token_expiry_and_leader_failure_are_transparent() {
        let Some((mut cluster, root)) = cluster_with_auth_and_flags(3, &["--auth-token-ttl=1"]).await else { return };
        let app = cluster.client_with(options().user("app", "secret")).await;
        let mut watch = app.watch("app/a", None).await.unwrap();
        let lease = app.lease_grant(20).await.unwrap();
        let alive = app.lease_keep_alive(lease.id).await.unwrap();
        app.put("app/lease", "held", PutOptions::new().lease(lease.id)).await.unwrap();
        app.put("app/a", "1", None).await.unwrap();

        // Open streams do not resend their token, so it expires.
        tokio::time::sleep(Duration::from_millis(3500)).await;
        app.put("app/a", "2", None).await.unwrap();
        tokio::time::sleep(Duration::from_millis(3500)).await;
        let mut second = app.watch("app/b", None).await.unwrap();
        app.put("app/b", "x", None).await.unwrap();
        assert_eq!(second.next().await.unwrap().unwrap().events[0].kv.value, "x");

        let request = AuthUserAddRequest { name: "more".into(), password: "x".into(), ..Default::default() };
        root.auth().user_add(request).await.unwrap();
        let leader = cluster.leader_with(options().user("root", "top")).await;
        cluster.kill(leader);
        put_with_retries(&app, "3").await;
        let mut seen = Vec::new();
        while seen.last().is_none_or(|value| *value != "3") {
            let batch = timeout(WAIT_TIMEOUT, watch.next()).await.unwrap().unwrap().unwrap();
            seen.extend(batch.events.into_iter().map(|event| event.kv.value));
        }
        // The last put may have been applied more than once.
        seen.dedup();
        assert_eq!(seen, ["1", "2", "3"]);
        assert!(alive.is_alive());
        assert_eq!(app.get("app/lease", None).await.unwrap().kvs.len(), 1);
    }
}
