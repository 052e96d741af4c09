//! Runs etcd's own Go client and API tests, as packaged by Debian with etcd 3.4, against clusters of processes.
//!
//! Those tests get their clusters from etcd's `integration` package, which runs members in-process. `programs/go`
//! replaces that package. The suites take minutes and need Debian's `golang-go` and `golang-etcd-server-dev`, so they
//! are ignored by default: `cargo xtask test go:: --run-ignored all`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_testkit::Server;
use quorate_tests::tools::{in_path, scratch_dir, skip, target_dir};

/// Where Debian puts sources of Go packages.
const GOPATH: &str = "/usr/share/gocode";
const ETCD: &str = "go.etcd.io/etcd";

/// The test files that compile against `programs/go`.
const CLIENT_TEST_FILES: &[&str] = &[
    "black_hole_test.go",
    "cluster_test.go",
    "dial_test.go",
    "doc.go",
    "kv_test.go",
    "lease_test.go",
    "leasing_test.go",
    "mirror_test.go",
    "namespace_test.go",
    "role_test.go",
    "server_shutdown_test.go",
    "txn_test.go",
    "user_test.go",
    "util.go",
    "watch_fragment_test.go",
    "watch_test.go",
];
const API_TEST_FILES: &[&str] = &[
    "util_test.go",
    "v3_auth_test.go",
    "v3_barrier_test.go",
    "v3_double_barrier_test.go",
    "v3_election_test.go",
    "v3_grpc_test.go",
    "v3_lease_test.go",
    "v3_lock_test.go",
    "v3_queue_test.go",
    "v3_stm_test.go",
    "v3_watch_test.go",
    "v3election_grpc_test.go",
    "v3lock_grpc_test.go",
];

/// Name prefixes of the tests that do not apply, with the reason.
const SKIPPED: &[(&[&str], &str)] = &[
    (
        &["TestBalancerUnderBlackhole"],
        "depend on which of two members is tried first; etcd processes fail some of them too",
    ),
    (
        &["TestBalancerUnderServerStopInflightSerializableGetOnRestart"],
        "a process serves only once it has a leader, as in etcd",
    ),
    (&["TestWatchFragment"], "expect one 10 MiB message; Quorate splits at 1 MiB, between revisions"),
    (&["TestV3AuthWithLeaseRevokeWithRoot"], "list a lease's keys anonymously, which etcd 3.6 also rejects"),
    (&["TestV3LeaseCheckpoint", "TestV3LeaseFailover", "TestTLSReload"], "access a member's internals"),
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
    copy(&programs, &["bridge.go", "cluster.go"], &api);
    let etcd = Path::new(GOPATH).join("src").join(ETCD);
    copy(&etcd.join("integration"), API_TEST_FILES, &api);
    copy(&etcd.join("clientv3/integration"), CLIENT_TEST_FILES, &client);
    std::fs::write(client.join("partition.go"), PARTITION).expect("a file");
    overlay
}

/// The one definition that the client tests need from a file that is left out.
const PARTITION: &str =
    "package integration\n\nimport \"errors\"\n\nvar errExpected = errors.New(\"expected error\")\n";

fn copy(from: &Path, names: &[&str], to: &Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for name in names {
        let text = std::fs::read_to_string(from.join(name)).expect("a source file");
        let fixtures = format!("\"{GOPATH}/src/{ETCD}/integration/");
        let text = text.replace("\"../../integration/", &fixtures);
        // etcd's in-process members tick every 10 ms. Real processes use 50 ms.
        let text = text.replace("tickDuration  = 10 * time.Millisecond", "tickDuration  = 50 * time.Millisecond");
        std::fs::write(to.join(name), text).expect("a file");
    }
}

fn go(overlay: &Path) -> Command {
    let mut command = Command::new("go");
    command
        .env("GO111MODULE", "off")
        .env("GOPATH", format!("{}:{GOPATH}", overlay.display()))
        .env("GOCACHE", target_dir().join("tools/go/cache"))
        .env("GOFLAGS", "-vet=off")
        .current_dir(overlay)
        .stdin(Stdio::null());
    command
}

/// Builds a package's tests, and runs all but those that are skipped.
fn run(suite: &str, package: &str) {
    let server = Server::find().expect("a server binary");
    let overlay = overlay(suite);
    let binary = overlay.join("tests");
    let built = go(&overlay).args(["test", "-c", "-o"]).arg(&binary).arg(package).status().expect("go");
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
        .env("DIR", members.path())
        .stdin(Stdio::null())
        .status();
    let result = result.expect("the tests");
    assert!(result.success(), "{result}");
}

fn has_prerequisites() -> bool {
    let found = in_path("go").is_some() && Path::new(GOPATH).join("src").join(ETCD).is_dir();
    if !found {
        skip("Go and etcd's sources (Debian golang-go, golang-etcd-server-dev)");
    }
    found
}

#[test]
#[ignore = "takes minutes, and needs Debian's golang-go and golang-etcd-server-dev"]
fn etcds_tests_of_its_client() {
    if has_prerequisites() {
        run("client", "client");
    }
}

#[test]
#[ignore = "takes minutes, and needs Debian's golang-go and golang-etcd-server-dev"]
fn etcds_tests_of_its_api() {
    if has_prerequisites() {
        run("api", &format!("{ETCD}/integration"));
    }
}
