//! Migrations with failures, TLS and authentication.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate_client::{Client, ConnectOptions, PutOptions};
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::*;
use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_testkit::{Process, Server};
use quorate_tests::secure::SecureCluster;
use tokio::task::JoinSet;

use super::harness::*;

/// Creates, overwrites and deletes a few keys until `stop` is set.
async fn write_until(client: Client, writer: usize, stop: Arc<AtomicBool>) {
    for number in (0..).take_while(|_| !stop.load(Relaxed)) {
        let key = format!("{writer}/{}", number % 2);
        let result = match number % 3 {
            0 => client.delete(key, None).await.map(drop),
            _ => client.put(key, number.to_string(), None).await.map(drop),
        };
        assert!(result.as_ref().err().is_none_or(|error| error.is_unknown_outcome()), "{result:?}");
        // An unthrottled source could outrun a debug build.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

async fn wait_for_progress(follower: &Process, source: &Cluster, target: &Cluster) {
    let goal = revision(&source.client).await + 20;
    wait_while_running(follower, "more revisions", async || revision(&target.client).await >= goal).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_target_that_is_far_behind_does_not_read_each_write_from_the_source() {
    const WRITES: usize = 25_000;
    let Some([_, etcd]) = etcd_versions() else { return };
    let (source, target) = tokio::join!(Cluster::start(&etcd, 1, &[]), Cluster::quorate(1));
    let put = |number: usize| source.client.put(number.to_string(), "", None);
    stream::iter(0..WRITES).map(put).buffer_unordered(64).map_ok(drop).try_collect::<()>().await.unwrap();
    let migrate = Migrate::new(&source, &target);
    let follower = migrate.start(&[]);
    for goal in (0..=WRITES as i64).step_by(1000) {
        wait_while_running(&follower, "more revisions", async || revision(&target.client).await > goal).await;
    }
    migrate.expect(&["--cutover"], 0, "Cutover complete");

    let metrics = source.metrics();
    let reads = metrics.lines().find_map(|line| line.strip_prefix(r#"grpc_server_started_total{grpc_method="Range""#));
    let reads: usize = reads.unwrap().rsplit(' ').next().unwrap().parse().unwrap();
    assert!(reads < WRITES * 3 / 4, "{reads} reads");
    assert_same(&source.client, &target.client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn revisions_stay_exact_across_failovers_and_a_killed_process() {
    let Some([_, etcd]) = etcd_versions() else { return };
    let (source, target) = tokio::join!(Cluster::start(&etcd, 3, &[]), Cluster::quorate(3));
    let stop = Arc::new(AtomicBool::new(false));
    let mut writers = JoinSet::new();
    (0..2).for_each(|writer| drop(writers.spawn(write_until(source.client.clone(), writer, stop.clone()))));
    let migrate = Migrate::new(&source, &target);
    let follower = migrate.follow();
    target.kill_leader().await;
    source.kill_leader().await;
    wait_for_progress(&follower, &source, &target).await;
    follower.kill();

    stop.store(true, Relaxed);
    writers.join_all().await;
    source.client.put("last", "value", None).await.unwrap();
    migrate.expect(&["--cutover"], 0, "Cutover complete");
    assert_same(&source.client, &target.client).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_and_a_cutover_from_a_changing_source_are_rejected() {
    let Some([etcd, _]) = etcd_versions() else { return };
    let (source, target) = tokio::join!(Cluster::start(&etcd, 1, &[]), Cluster::quorate(1));
    let stop = Arc::new(AtomicBool::new(false));
    let writer = tokio::spawn(write_until(source.client.clone(), 0, stop.clone()));
    let migrate = Migrate::new(&source, &target);
    let follower = migrate.follow();
    let second = migrate.start(&[]);
    migrate.expect(&["--cutover"], 1, "the source is still changing");
    expect_exit(&second, 1, "another `quorate migrate`");
    wait_for_progress(&follower, &source, &target).await;
    stop.store(true, Relaxed);
    writer.await.unwrap();
}

async fn add_user(client: &Client, name: &str) {
    let auth = client.auth();
    let role = name.to_owned();
    let user = AuthUserAddRequest { name: role.clone(), password: format!("{name}-secret"), ..Default::default() };
    auth.user_add(user).await.unwrap();
    auth.role_add(AuthRoleAddRequest { name: role.clone() }).await.unwrap();
    let perm = Some(Permission { perm_type: 0, key: "app/".into(), range_end: "app0".into() });
    auth.role_grant_permission(AuthRoleGrantPermissionRequest { name: role.clone(), perm }).await.unwrap();
    auth.user_grant_role(AuthUserGrantRoleRequest { user: role.clone(), role }).await.unwrap();
}

async fn enable_auth(client: &Client) {
    client.put("app/key", "value", None).await.unwrap();
    add_user(client, "root").await;
    add_user(client, "app").await;
    client.auth().auth_enable(AuthEnableRequest {}).await.unwrap();
}

async fn change_password(client: &Client) {
    let request = AuthUserChangePasswordRequest { name: "app".into(), password: "new".into(), ..Default::default() };
    client.auth().user_change_password(request).await.unwrap();
}

/// One member with its own CA, and the options that let `migrate` connect to it.
fn secure_member(server: Server, prefix: &str) -> (SecureCluster, Vec<String>) {
    let mut cluster = SecureCluster::of(server, 1, "http");
    cluster.write(&cluster.ca.issue("server", &["127.0.0.1"]), "server");
    cluster.write(&cluster.ca.issue("nobody", &[]), "client");
    let flags = cluster.client_flags("server");
    cluster.set_flags(0, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    let files = [("cacert", "ca.pem"), ("cert", "client.pem"), ("key", "client.key")];
    let mut options = files.map(|(flag, file)| format!("--{prefix}{flag}={}", cluster.file(file))).to_vec();
    options.push(format!("--{prefix}user=root:root-secret"));
    (cluster, options)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_seeds_a_tls_target_and_only_the_source_expires_leases() {
    let Some([etcd, _]) = etcd_versions() else { return };
    let (mut source, source_options) = secure_member(etcd, "from-");
    let (mut target, target_options) = secure_member(Server::find().unwrap(), "");
    source.spawn(0);
    source.wait_healthy(0);
    enable_auth(&source.connect(source.endpoints(), None).await).await;
    let from = source.connect(source.endpoints(), Some(("root", "root-secret"))).await;

    let mut migrate = Migrate::between(&source.endpoints(), &target.endpoints(), target.dir());
    migrate.args.extend(source_options.into_iter().chain(target_options));
    let peer = target.peer_url(0);
    let cluster = format!("--initial-cluster=m0={peer}");
    let urls = format!("--initial-advertise-peer-urls={peer}");
    let follower = migrate.start(&["--data-dir=m0", "--name=m0", "--initial-cluster-token=secure", &cluster, &urls]);
    wait_for_output(&follower, "quorate server --name=m0 --data-dir=m0");
    from.put("app/later", "value", None).await.unwrap();
    target.spawn(0);
    wait_for_output(&follower, "Verified all");
    let to = target.connect(target.endpoints(), Some(("root", "root-secret"))).await;

    // By the time the longer lease expires, the shorter one has outlived its TTL on the target.
    let renewed = from.lease_grant(5).await.unwrap().id;
    let expiring = from.lease_grant(7).await.unwrap().id;
    let _alive = from.lease_keep_alive(renewed).await.unwrap();
    from.put("renewed", "value", PutOptions::new().lease(renewed)).await.unwrap();
    let written = from.put("expiring", "value", PutOptions::new().lease(expiring)).await.unwrap().revision;
    // etcd 3.4 reveals this only in a snapshot.
    change_password(&from).await;
    wait_while_running(&follower, "the expiry", async || revision(&to).await > written).await;
    migrate.expect(&["--cutover"], 1, r#"user "app" has a different password"#);
    change_password(&to).await;
    migrate.expect(&["--cutover"], 0, "Cutover complete");
    expect_exit(&follower, 0, "Cutover complete");
    assert_same(&from, &to).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn users_are_copied_to_a_running_target_and_later_changes_are_reported() {
    let Some([_, etcd]) = etcd_versions() else { return };
    let (source, target) = tokio::join!(Cluster::start(&etcd, 1, &["--bcrypt-cost=4"]), Cluster::quorate(1));
    enable_auth(&source.client).await;
    let log_in = async |cluster: &Cluster, name: &str| {
        let options = ConnectOptions::new().timeout(WAIT_TIMEOUT).user(name, format!("{name}-secret"));
        Client::connect(cluster.client.endpoints(), options).await.unwrap()
    };
    let mut migrate = Migrate::new(&source, &target);
    migrate.expect(&[], 1, "the source needs a login");
    migrate.args.push("--from-user=root:root-secret".to_owned());
    migrate.expect(&[], 1, "add --user");
    migrate.args.push("--user=root:root-secret".to_owned());
    let follower = migrate.follow();

    let from = log_in(&source, "root").await;
    let to = log_in(&target, "root").await;
    add_user(&from, "late").await;
    wait_for_output(&follower, r#"user "late" is missing from the target"#);
    migrate.expect(&["--cutover"], 1, r#"role "late" is missing from the target"#);
    add_user(&to, "late").await;
    migrate.expect(&["--cutover"], 0, "could not be compared");

    let app = log_in(&target, "app").await;
    assert_eq!(app.get("app/key", None).await.unwrap().kvs[0].value, "value");
    assert!(app.put("app/key", "denied", None).await.unwrap_err().is_permission_denied());
    assert!(target.client.get("app/key", None).await.is_err(), "authentication must be enabled");
}

#[tokio::test(flavor = "multi_thread")]
async fn passwords_are_compared_even_if_the_auth_revisions_are_equal() {
    let Some([_, etcd]) = etcd_versions() else { return };
    let (source, target) = tokio::join!(Cluster::start(&etcd, 1, &["--bcrypt-cost=4"]), Cluster::quorate(1));
    let from = &source.client;
    let to = &target.client;
    from.put("key", "value", None).await.unwrap();
    add_user(from, "app").await;
    let migrate = Migrate::new(&source, &target);
    migrate.expect(&["--cutover"], 0, "Cutover complete");

    change_password(from).await;
    let auth_revision =
        async |client: &Client| client.auth().auth_status(AuthStatusRequest {}).await.unwrap().auth_revision;
    while auth_revision(to).await < auth_revision(from).await {
        let perm = Some(Permission { perm_type: 0, key: "app/".into(), range_end: "app0".into() });
        to.auth().role_grant_permission(AuthRoleGrantPermissionRequest { name: "app".into(), perm }).await.unwrap();
    }
    assert_eq!(auth_revision(to).await, auth_revision(from).await);
    migrate.expect(&["--cutover"], 1, r#"user "app" has a different password"#);
}
