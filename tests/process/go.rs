//! Runs etcd's own Go client and API tests, as packaged by Debian with etcd 3.4, against clusters of processes.
//!
//! Those tests get their clusters from etcd's `integration` package, which runs members in-process. `programs/go`
//! replaces that package. The suites take minutes and need Debian's `golang-go` and `golang-etcd-server-dev`, so they
//! are ignored by default: `cargo xtask test go:: --run-ignored all`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_testkit::{Server, free_port_range};
use quorate_tests::go::{ETCD, GOPATH, Go};
use quorate_tests::tools::{scratch_dir, target_dir};

/// The members take these in turn, and no test needs as many.
const PORT_COUNT: u16 = 100;

/// The test files that run against `programs/go`.
///
/// The others use the v2 API (`cluster_test.go`, `member_test.go` and `v2_http_kv_test.go` of the API tests), embed etcd,
/// edit or size its bbolt file (`v3_alarm_test.go`), or set the number of entries that its log keeps after a snapshot
/// (`v3_watch_restore_test.go`).
const CLIENT_TEST_FILES: &[&str] = &[
    "black_hole_test.go",
    "cluster_test.go",
    "dial_test.go",
    "doc.go",
    "kv_test.go",
    "lease_test.go",
    "leasing_test.go",
    "maintenance_test.go",
    "metrics_test.go",
    "mirror_test.go",
    "namespace_test.go",
    "network_partition_test.go",
    "role_test.go",
    "server_shutdown_test.go",
    "txn_test.go",
    "user_test.go",
    "util.go",
    "watch_fragment_test.go",
    "watch_test.go",
];
const API_TEST_FILES: &[&str] = &[
    "metrics_test.go",
    "network_partition_test.go",
    "util_test.go",
    "v3_auth_test.go",
    "v3_barrier_test.go",
    "v3_double_barrier_test.go",
    "v3_election_test.go",
    "v3_grpc_inflight_test.go",
    "v3_grpc_test.go",
    "v3_health_test.go",
    "v3_leadership_test.go",
    "v3_lease_test.go",
    "v3_lock_test.go",
    "v3_queue_test.go",
    "v3_stm_test.go",
    "v3_tls_test.go",
    "v3_watch_test.go",
    "v3election_grpc_test.go",
    "v3lock_grpc_test.go",
];

/// Name prefixes of the tests that do not apply, with the reason.
const SKIPPED: &[(&[&str], &str)] = &[
    (&["TestBalancerUnderBlackholeKeepAliveWatch"], "expects a ping after 1 s, and gRPC waits 10 s; etcd fails it too"),
    (&["TestBalancerUnderNetworkPartitionWatch"], "expect `no leader`; Quorate sends the watch to another member"),
    (
        &["TestBalancerUnderServerStopInflightSerializableGetOnRestart"],
        "a process serves only once it has a leader, as in etcd",
    ),
    (&["TestDropReadUnderNetworkPartition"], "expects `leader changed`; Quorate repeats the read at the new leader"),
    (&["TestMaintenanceSnapshotErrorInflight"], "writes to a member's bbolt file"),
    (&["TestMetricDbSizeDefragDebugging"], "reads the deprecated name of a metric whose other name is tested"),
    (&["TestMetricQuotaBackendBytes"], "expects a default quota of 2 GiB; Quorate's is the disk"),
    (&["TestWatchFragment"], "expect one 10 MiB message; Quorate splits at 1 MiB, between revisions"),
    (&["TestV3AuthWithLeaseRevokeWithRoot"], "list a lease's keys anonymously, which etcd 3.6 also rejects"),
    (&["TestV3LeaseCheckpoint"], "sets the interval of checkpoints, for which etcd has no flag"),
];

/// Builds a GOPATH overlay that holds etcd's tests and our `integration` package.
fn overlay(suite: &str) -> PathBuf {
    let overlay = target_dir().join("tools/go").join(suite);
    let sources = overlay.join("src");
    // Remove the sources of an earlier run.
    let _ = std::fs::remove_dir_all(&sources);
    let api = sources.join(ETCD).join("integration");
    let client = sources.join("client");
    let programs = Path::new(env!("CARGO_MANIFEST_DIR")).join("programs/go");
    copy(&programs, &["bridge.go", "cluster.go", "partition.go"], &api);
    let etcd = Path::new(GOPATH).join("src").join(ETCD);
    copy(&etcd.join("integration"), API_TEST_FILES, &api);
    copy(&etcd.join("clientv3/integration"), CLIENT_TEST_FILES, &client);
    overlay
}

fn copy(from: &Path, names: &[&str], to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for name in names {
        let text = std::fs::read_to_string(from.join(name)).expect("a source file");
        let fixtures = format!("\"{GOPATH}/src/{ETCD}/integration/");
        let text = text.replace("\"../../integration/", &fixtures);
        // etcd's in-process members tick every 10 ms. Real processes use 50 ms.
        let text = text.replace("tickDuration  = 10 * time.Millisecond", "tickDuration  = 50 * time.Millisecond");
        // TestV3LeaseFailover sleeps forever unless an isolated leader renews the lease once. Quorate needs a quorum for
        // that, so the expiry starts as the one that the grant has promised.
        let granted = "expectedExp := time.Now().Add(time.Duration(lresp.TTL) * time.Second)";
        let text = text.replace("var expectedExp time.Time", granted);
        std::fs::write(to.join(name), text).expect("a file");
    }
}

/// Builds a package's tests, and runs all but those that are skipped.
fn run(suite: &str, package: &str) {
    let Some(go) = Go::find() else { return };
    let server = Server::find().expect("a server binary");
    let overlay = overlay(suite);
    let binary = overlay.join("tests");
    let built = go.command(&overlay).args(["test", "-c", "-o"]).arg(&binary).arg(package).status().expect("go");
    assert!(built.success(), "{built}");
    let listed = Command::new(&binary).args(["-test.list", ".*"]).output().expect("the list of tests");
    let skipped = SKIPPED.iter().flat_map(|(names, _)| *names);
    let is_skipped = |name: &str| skipped.clone().any(|prefix| name.starts_with(prefix));
    let listed = String::from_utf8(listed.stdout).expect("names");
    let names: Vec<&str> = listed.lines().filter(|name| name.starts_with("Test") && !is_skipped(name)).collect();
    assert!(names.len() > 30, "{names:?}");

    let members = scratch_dir().expect("a directory");
    let mut command = vec![server.binary().display().to_string()];
    command.extend(server.is_quorate().then(|| "server".to_owned()));
    let result = Command::new(&binary)
        .current_dir(overlay.join("src").join(package))
        .args(["-test.timeout", "20m", "-test.run", &format!("^({})$", names.join("|"))])
        .env("SERVER", command.join(" "))
        .env("PORTS", format!("{} {PORT_COUNT}", free_port_range(PORT_COUNT).expect("ports")))
        .env("DIR", members.path())
        .stdin(Stdio::null())
        .status();
    let result = result.expect("the tests");
    assert!(result.success(), "{result}");
}

#[test]
#[ignore = "takes minutes, and needs Debian's golang-go and golang-etcd-server-dev"]
fn etcds_tests_of_its_client() {
    run("client", "client");
}

#[test]
#[ignore = "takes minutes, and needs Debian's golang-go and golang-etcd-server-dev"]
fn etcds_tests_of_its_api() {
    run("api", &format!("{ETCD}/integration"));
}
