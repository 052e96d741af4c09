//! TLS with real processes and etcd's clients: which connections are accepted, and that rejected ones do not affect
//! others.

use std::io::Read;
use std::net::TcpStream;
use std::time::Duration;

use quorate_client::{Client, ConnectOptions, TlsOptions, WatchOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually_blocking};
use quorate_testkit::{Server, free_port};
use quorate_tests::manual::recipe;
use quorate_tests::quorate::Quorate;
use quorate_tests::secure::{SecureCluster, credentials};
use quorate_tests::tools::{Etcdctl, in_path, scratch_dir, skip};
use quorate_tls::testing::{Ca, Identity, replace};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

const HOSTS: &[&str] = &["127.0.0.1", "localhost"];

/// Creates, without starting it, a single member that requires client certificates. Its certificate is `server`, and
/// `alice` is a valid client certificate.
fn single(flags: &[&str]) -> SecureCluster {
    let mut cluster = SecureCluster::new(1, "http");
    cluster.write(&cluster.ca.issue("server", HOSTS), "server");
    cluster.write(&cluster.ca.issue("alice", &[]), "alice");
    let base_flags = cluster.client_flags("server");
    let all: Vec<&str> = base_flags.iter().map(String::as_str).chain(flags.iter().copied()).collect();
    cluster.set_flags(0, &all);
    cluster
}

fn pair(cluster: &SecureCluster, name: &str) -> [String; 2] {
    [cluster.file(&format!("{name}.pem")), cluster.file(&format!("{name}.key"))]
}

/// Every available etcdctl, configured for all endpoints.
fn etcdctls(cluster: &SecureCluster) -> Vec<Etcdctl> {
    let found: Vec<_> = Etcdctl::all().iter().map(|ctl| ctl.with_endpoints(&cluster.endpoints())).collect();
    if found.is_empty() {
        skip("etcdctl (Debian etcd-client)");
    }
    found
}

/// Runs etcdctl with the certificate `name`.
fn run_as(cluster: &SecureCluster, ctl: &Etcdctl, name: &str, args: &[&str]) -> anyhow::Result<String> {
    let ca = cluster.file("ca.pem");
    let files = pair(cluster, name);
    ctl.run(&[&credentials(&ca, &files)[..], args].concat())
}

fn wait_serving(cluster: &SecureCluster, ctl: &Etcdctl, name: &str) {
    let ca = cluster.file("ca.pem");
    let files = pair(cluster, name);
    cluster.eventually(ctl, &[&credentials(&ca, &files)[..], &["put", "ready", "yes"]].concat());
}

fn client_of(cluster: &SecureCluster, name: &str) -> TlsOptions {
    let [cert, key] = pair(cluster, name);
    TlsOptions::new().ca_file(cluster.file("ca.pem")).identity(cert, key)
}

async fn connect(cluster: &SecureCluster, tls: TlsOptions) -> Client {
    let options = ConnectOptions::new().tls(tls).timeout(Duration::from_secs(3));
    Client::connect(cluster.endpoints(), options).await.expect("a client")
}

#[tokio::test(flavor = "multi_thread")]
async fn only_valid_client_certificates_are_accepted() {
    let mut cluster = single(&[]);
    let expired = cluster.ca.issue_expired("eve", &[]);
    let mallory = cluster.ca.issue("mallory", &[]);
    cluster.write(&expired, "expired");
    cluster.write(&mallory, "mallory");
    cluster.write(&Ca::new("foreign").issue("alice", &[]), "foreign");
    replace(&cluster.dir().join("revoked.crl"), &cluster.ca.revoke(&[&mallory]));
    let crl = format!("--client-crl-file={}", cluster.file("revoked.crl"));
    let base_flags = [cluster.client_flags("server"), vec![crl]].concat();
    cluster.set_flags(0, &base_flags.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.spawn_all();

    let ctls = etcdctls(&cluster);
    if ctls.is_empty() {
        return;
    }
    let ca = cluster.file("ca.pem");
    let files = pair(&cluster, "alice");
    let identity = ["--cert", &files[0], "--key", &files[1]];
    let bad = ["expired", "foreign", "mallory"].map(|name| pair(&cluster, name));
    for ctl in ctls {
        wait_serving(&cluster, &ctl, "alice");
        let plain = ctl.with_endpoints(&[format!("http://{}", cluster.client_address(0))]);
        let mut attempts = vec![(&plain, vec![]), (&ctl, vec!["--cacert", &ca]), (&ctl, identity.to_vec())];
        attempts.extend(bad.iter().map(|files| (&ctl, credentials(&ca, files).to_vec())));
        // etcdctl retries until its timeout, so the attempts run concurrently.
        std::thread::scope(|scope| {
            for (ctl, flags) in &attempts {
                let args = [&flags[..], &["--command-timeout=3s", "put", "k", "rejected"]].concat();
                scope.spawn(move || assert!(ctl.run(&args).is_err(), "etcdctl {} {args:?}", ctl.version));
            }
            ctl.run(&[&identity[..], &["--insecure-skip-tls-verify", "put", "k", "v"]].concat()).unwrap();
        });
        assert_eq!(run_as(&cluster, &ctl, "alice", &["get", "k", "--print-value-only"]).unwrap(), "v\n");
    }
    if cluster.is_quorate() {
        for reason in ["no_certificate", "unknown_issuer", "expired", "revoked", "plaintext"] {
            eventually_blocking(reason, || rejections(&cluster, 0, "client", reason) > 0.0);
        }
        assert!(cluster.log(0).contains("rejected a connection"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_rust_client_explains_tls_errors() {
    let mut cluster = single(&[]);
    cluster.write(&cluster.ca.issue_expired("eve", &[]), "expired");
    Ca::new("foreign").write(cluster.dir(), "other-ca");
    cluster.spawn_all();
    (0..cluster.len()).for_each(|member| cluster.wait_healthy(member));
    let alice = connect(&cluster, client_of(&cluster, "alice")).await.with_timeout(WAIT_TIMEOUT);
    alice.put("k", "v", None).await.unwrap();

    let no_certificate = TlsOptions::new().ca_file(cluster.file("ca.pem"));
    let wrong_ca = client_of(&cluster, "alice").ca_file(cluster.file("other-ca.pem"));
    let wrong_name = client_of(&cluster, "alice").server_name("elsewhere.example");
    for (tls, expected) in [
        (
            no_certificate,
            if cluster.is_quorate() { "it requires a client certificate" } else { "refused the TLS connection" },
        ),
        (client_of(&cluster, "expired"), "refused the TLS connection"),
        (wrong_ca, "is not signed by a trusted CA"),
        (wrong_name, "does not match the host name"),
    ] {
        let error = connect(&cluster, tls).await.put("k", "w", None).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        // The server never received the request, so the outcome is known.
        assert!(!error.is_unknown_outcome(), "{error}");
    }
    let plain = format!("http://{}", cluster.client_address(0));
    let options = ConnectOptions::new().timeout(Duration::from_secs(2));
    let error = Client::connect([plain], options).await.unwrap().put("k", "w", None).await.unwrap_err();
    // Go's server closes without an alert.
    assert!(!cluster.is_quorate() || error.to_string().contains("the server speaks TLS"), "{error}");
    assert_eq!(alice.get("k", quorate_client::GetOptions::new()).await.unwrap().kvs[0].value, b"v"[..]);
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_handshakes_time_out_and_do_not_block_others() {
    let mut cluster = single(&[]);
    if !cluster.is_quorate() {
        return;
    }
    // The usual soft limit of 1,024 open files is too low.
    let limit = getrlimit(Resource::Nofile);
    if limit.maximum.is_some_and(|files| files < 4096) {
        return skip("a limit of 4,096 open files");
    }
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).unwrap();
    let base_flags = [cluster.client_flags("server"), vec!["--header-read-timeout=3s".to_owned()]].concat();
    cluster.set_flags(0, &base_flags.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.spawn_all();
    (0..cluster.len()).for_each(|member| cluster.wait_healthy(member));
    let alice = connect(&cluster, client_of(&cluster, "alice")).await.with_timeout(WAIT_TIMEOUT);
    alice.put("k", "0", None).await.unwrap();

    let stalled: Vec<_> = (0..1500).map(|_| TcpStream::connect(cluster.client_address(0)).unwrap()).collect();
    for round in 1..=3 {
        // Use a new connection each time.
        let client = connect(&cluster, client_of(&cluster, "alice")).await.with_timeout(WAIT_TIMEOUT);
        client.put("k", round.to_string(), None).await.unwrap();
    }
    for mut stream in stalled {
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        // Expect EOF or a reset from the server, not a local read timeout.
        match stream.read(&mut [0; 16]) {
            Ok(read) => assert_eq!(read, 0),
            Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset),
        }
    }
    // A connection is closed before it is counted.
    eventually_blocking("1,500 stalled handshakes", || rejections(&cluster, 0, "client", "stalled") >= 1500.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_closes_the_open_connections_of_its_certificate() {
    let mut cluster = single(&[]);
    if !cluster.is_quorate() {
        return println!("etcd checks a certificate only in the handshake");
    }
    let mallory = cluster.ca.issue("mallory", &[]);
    cluster.write(&mallory, "mallory");
    let crl = cluster.dir().join("revoked.crl");
    replace(&crl, &cluster.ca.revoke(&[]));
    let flags = [cluster.client_flags("server"), vec![format!("--client-crl-file={}", crl.display())]].concat();
    cluster.set_flags(0, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.spawn_all();
    cluster.wait_healthy(0);
    let client = connect(&cluster, client_of(&cluster, "mallory")).await;
    client.with_timeout(WAIT_TIMEOUT).put("k", "v", None).await.unwrap();

    replace(&crl, &cluster.ca.revoke(&[&mallory]));
    eventually_blocking("the revocation", || cluster.log(0).contains("whose certificate was revoked"));
    assert!(client.put("k", "w", None).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_reload_while_connections_stay_open() {
    let mut cluster = single(&[]);
    let bob = cluster.ca.issue("bob", &[]);
    cluster.write(&bob, "bob");
    let crl = cluster.dir().join("revoked.crl");
    replace(&crl, &cluster.ca.revoke(&[]));
    let base_flags = [cluster.client_flags("server"), vec![format!("--client-crl-file={}", crl.display())]].concat();
    cluster.set_flags(0, &base_flags.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.spawn_all();
    (0..cluster.len()).for_each(|member| cluster.wait_healthy(member));
    let alice = connect(&cluster, client_of(&cluster, "alice")).await.with_timeout(WAIT_TIMEOUT);
    alice.put("k", "1", None).await.unwrap();
    let mut watch = alice.watch("k", WatchOptions::new()).await.unwrap();
    let ctls = etcdctls(&cluster);
    if ctls.is_empty() {
        return;
    }

    // Rotate to a certificate from a new CA. Clients that trust only that CA can now connect.
    let new_ca = Ca::new("new authority");
    new_ca.write(cluster.dir(), "new-ca");
    cluster.write(&new_ca.issue("server", HOSTS), "server");
    let files = pair(&cluster, "alice");
    let new_ca_file = cluster.file("new-ca.pem");
    for ctl in &ctls {
        let args = [&credentials(&new_ca_file, &files)[..], &["put", "k", "2"]].concat();
        cluster.eventually(ctl, &args);
    }

    // Revoke bob, who could connect before.
    let bobs = pair(&cluster, "bob");
    for ctl in &ctls {
        let args = [&credentials(&new_ca_file, &bobs)[..], &["--command-timeout", "2s", "get", "k"]].concat();
        replace(&crl, &cluster.ca.revoke(&[]));
        cluster.eventually(ctl, &args);
        replace(&crl, &cluster.ca.revoke(&[&bob]));
        assert!(ctl.run(&args).is_err(), "bob is revoked");
    }

    if cluster.is_quorate() {
        // An invalid file leaves the old certificate in use, and is reported in the log and the metrics.
        replace(&cluster.dir().join("server.pem"), "nonsense");
        for ctl in &ctls {
            ctl.run(&[&credentials(&new_ca_file, &files)[..], &["put", "k", "3"]].concat()).unwrap();
        }
        assert!(cluster.metric(0, "quorate_tls_reload_failures_total{side=\"client\"}") > 0.0);
        assert!(cluster.metric(0, "quorate_tls_reloads_total{side=\"client\"}") > 0.0);
        assert!(cluster.log(0).contains("server.pem: there is no certificate in it (PEM)"));
        let expiry = cluster.metric(0, "quorate_tls_certificate_expiry_timestamp_seconds{side=\"client\"}");
        assert!(expiry > 1.8e9, "{expiry}");
    }
    // Existing connections are unaffected.
    alice.put("k", "last", None).await.unwrap();
    let last = async {
        while let Some(batch) = watch.next().await {
            if batch.unwrap().events.iter().any(|event| event.kv.value == b"last"[..]) {
                return;
            }
        }
        panic!("the watch ended");
    };
    tokio::time::timeout(WAIT_TIMEOUT, last).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_allowed_hostnames_are_accepted() {
    let mut cluster = single(&["--client-cert-allowed-hostname=good.example"]);
    cluster.write(&cluster.ca.issue("anybody", &["good.example"]), "good");
    cluster.spawn_all();
    for ctl in etcdctls(&cluster) {
        wait_serving(&cluster, &ctl, "good");
        assert!(run_as(&cluster, &ctl, "alice", &["--command-timeout", "2s", "get", "k"]).is_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn http_1_and_2_share_the_port_behind_tls() {
    let mut cluster = single(&[]);
    cluster.spawn_all();
    let Some(curl) = in_path("curl") else { return skip("curl") };
    cluster.wait_healthy(0);
    let [cert, key] = pair(&cluster, "alice");
    for version in ["--http1.1", "--http2"] {
        let output = std::process::Command::new(&curl)
            .args([
                "-s",
                "--noproxy",
                "*",
                version,
                "--cacert",
                &cluster.file("ca.pem"),
                "--cert",
                &cert,
                "--key",
                &key,
            ])
            .arg(format!("{}/health", cluster.endpoint(0)))
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(text.contains("\"health\":\"true\""), "{version}: {text}");
    }
}

/// Creates a three-member cluster with mutual TLS for clients and peers.
fn three(flags: &[&str]) -> SecureCluster {
    let mut cluster = SecureCluster::new(3, "https");
    cluster.write(&cluster.ca.issue("alice", &[]), "alice");
    for member in 0..3 {
        let name = format!("member{member}");
        cluster.write(&cluster.ca.issue(&name, HOSTS), &name);
        set_member_flags(&mut cluster, member, &name, flags);
    }
    cluster
}

fn set_member_flags(cluster: &mut SecureCluster, member: usize, peer_identity: &str, extra_flags: &[&str]) {
    let base_flags = [cluster.client_flags(&format!("member{member}")), cluster.peer_flags(peer_identity)].concat();
    let all: Vec<&str> = base_flags.iter().map(String::as_str).chain(extra_flags.iter().copied()).collect();
    cluster.set_flags(member, &all);
}

/// Writes through the first of `members` and reads the value back through each of them.
fn check_agreement(cluster: &SecureCluster, ctl: &Etcdctl, members: &[usize], value: &str) {
    let via = |member: usize| ctl.with_endpoints(&[cluster.endpoint(member)]);
    let ca = cluster.file("ca.pem");
    let files = pair(cluster, "alice");
    let credentials = credentials(&ca, &files);
    cluster.eventually(&via(members[0]), &[&credentials[..], &["put", "agreed", value]].concat());
    for &member in members {
        let read =
            cluster.eventually(&via(member), &[&credentials[..], &["get", "agreed", "--print-value-only"]].concat());
        assert_eq!(read, format!("{value}\n"), "m{member}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_members_survive_a_kill_over_tls() {
    let mut cluster = three(&[]);
    cluster.spawn_all();
    let Some(ctl) = etcdctls(&cluster).pop() else { return };
    check_agreement(&cluster, &ctl, &[0, 1, 2], "first");
    cluster.kill9(1);
    check_agreement(&cluster, &ctl, &[0, 2], "without m1");
    cluster.spawn(1);
    check_agreement(&cluster, &ctl, &[1, 0, 2], "with m1");
    if cluster.is_quorate() {
        assert!(cluster.metric(1, "quorate_tls_handshakes_total{side=\"peer\"}") > 0.0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_peer_with_a_certificate_from_another_ca_is_rejected() {
    let mut cluster = three(&[]);
    cluster.write(&Ca::new("foreign").issue("member2", HOSTS), "foreign");
    cluster.spawn_all();
    let Some(ctl) = etcdctls(&cluster).pop() else { return };
    check_agreement(&cluster, &ctl, &[0, 1, 2], "first");
    cluster.kill9(2);
    set_member_flags(&mut cluster, 2, "foreign", &[]);
    cluster.spawn(2);
    check_agreement(&cluster, &ctl, &[0, 1], "without m2");
    if cluster.is_quorate() {
        wait_for_foreign_peer(&cluster);
    }
    // The rejected member has no leader, so linearizable reads fail there.
    let ca = cluster.file("ca.pem");
    let files = pair(&cluster, "alice");
    let args = [&credentials(&ca, &files)[..], &["--command-timeout", "2s", "get", "agreed"]].concat();
    assert!(ctl.with_endpoints(&[cluster.endpoint(2)]).run(&args).is_err());
    cluster.kill9(2);
    set_member_flags(&mut cluster, 2, "member2", &[]);
    cluster.spawn(2);
    check_agreement(&cluster, &ctl, &[2, 0, 1], "with m2");
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_peer_connections_do_not_block_members() {
    let mut cluster = three(&[]);
    cluster.spawn_all();
    let Some(ctl) = etcdctls(&cluster).pop() else { return };
    check_agreement(&cluster, &ctl, &[0, 1, 2], "first");
    cluster.kill9(2);
    let stalled: Vec<_> = (0..2)
        .flat_map(|member| (0..300).map(move |_| member))
        .map(|member| TcpStream::connect(cluster.peer_address(member)).unwrap())
        .collect();
    cluster.spawn(2);
    check_agreement(&cluster, &ctl, &[2, 0, 1], "with m2");
    drop(stalled);
}

/// Follows the manual's procedure while the cluster keeps serving.
#[tokio::test(flavor = "multi_thread")]
async fn a_running_cluster_changes_its_peers_from_plain_to_tls() {
    let mut cluster = three(&[]);
    for member in 0..3 {
        cluster.set_peer_scheme(member, "http");
    }
    let plain = |cluster: &mut SecureCluster, member: usize, extra_flags: &[&str]| {
        let base_flags = cluster.client_flags(&format!("member{member}"));
        let all: Vec<&str> = base_flags.iter().map(String::as_str).chain(extra_flags.iter().copied()).collect();
        cluster.set_flags(member, &all);
    };
    (0..3).for_each(|member| plain(&mut cluster, member, &[]));
    cluster.spawn_all();
    let Some(ctl) = etcdctls(&cluster).pop() else { return };
    check_agreement(&cluster, &ctl, &[0, 1, 2], "plain");
    // First give every member a peer certificate and CA, so that it can dial with TLS.
    for member in 0..3 {
        cluster.kill9(member);
        set_member_flags(&mut cluster, member, &format!("member{member}"), &[]);
        cluster.spawn(member);
        check_agreement(&cluster, &ctl, &[member, (member + 1) % 3], "dials by TLS");
    }
    let ca = cluster.file("ca.pem");
    let files = pair(&cluster, "alice");
    for member in 0..3 {
        let list = cluster.eventually(&ctl, &[&credentials(&ca, &files)[..], &["member", "list"]].concat());
        let line = list.lines().find(|line| line.contains(&format!("m{member},"))).expect("the member");
        let id = line.split(',').next().unwrap().to_owned();
        cluster.set_peer_scheme(member, "https");
        let urls = format!("--peer-urls={}", cluster.peer_url(member));
        cluster.eventually(&ctl, &[&credentials(&ca, &files)[..], &["member", "update", &id, &urls]].concat());
        cluster.kill9(member);
        cluster.spawn(member);
        check_agreement(&cluster, &ctl, &[member, (member + 1) % 3, (member + 2) % 3], "serves TLS");
    }
    let plaintext = cluster.peer_address(0).to_owned();
    let mut stream = TcpStream::connect(plaintext).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    std::io::Write::write_all(&mut stream, b"not TLS, not TLS").unwrap();
    let mut first = [0];
    // Expect a TLS alert or EOF.
    match stream.read(&mut first) {
        Ok(read) => assert!(read == 0 || first == [0x15]),
        Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset),
    }
}

/// Starts three members that dial their peers with `identity`, and returns whether they form a cluster.
fn joins_with(identity: impl Fn(&Ca) -> Identity, flags: &[&str]) -> Option<bool> {
    let mut cluster = three(flags);
    if !cluster.is_quorate() {
        return None;
    }
    cluster.write(&identity(&cluster.ca), "dialling");
    let [cert, key] = pair(&cluster, "dialling");
    let dialling = [format!("--peer-client-cert-file={cert}"), format!("--peer-client-key-file={key}")];
    let all: Vec<&str> = dialling.iter().map(String::as_str).chain(flags.iter().copied()).collect();
    for member in 0..3 {
        set_member_flags(&mut cluster, member, &format!("member{member}"), &all);
    }
    cluster.spawn_all();
    let is_rejected = || {
        (0..3).map(|member| cluster.log(member)).any(|log| log.contains("wrong_address") || log.contains("not_allowed"))
    };
    let has_leader = || cluster.http(0, "/metrics").is_ok_and(|text| text.contains("\netcd_server_has_leader 1"));
    let mut joined = false;
    eventually_blocking("a leader or a rejected peer", || {
        joined = has_leader();
        joined || is_rejected()
    });
    assert_ne!(joined, is_rejected());
    Some(joined)
}

#[tokio::test(flavor = "multi_thread")]
async fn peer_certificates_must_match_the_address_and_allowed_names() {
    let other_address = |ca: &Ca| ca.issue("member", &["10.9.9.9"]);
    let local_address = |ca: &Ca| ca.issue("member", &["10.9.9.9", "localhost"]);
    let skip_check = ["--peer-skip-client-san-verification"];
    let Some(joins) = joins_with(other_address, &[]) else { return };
    assert!(!joins, "the certificate is for another address");
    assert_eq!(joins_with(other_address, &skip_check), Some(true));
    assert_eq!(joins_with(local_address, &[]), Some(true), "localhost resolves to the peer's address");
    let names = ["--peer-cert-allowed-cn=member0,member1,member2"];
    assert_eq!(joins_with(local_address, &names), Some(false), "`member` is not an allowed name");
    let names = ["--peer-cert-allowed-cn=member0,member1,member2,member"];
    assert_eq!(joins_with(local_address, &names), Some(true));
}

#[tokio::test(flavor = "multi_thread")]
async fn auto_tls_encrypts_without_any_file() {
    let mut cluster = SecureCluster::new(3, "https");
    for member in 0..3 {
        cluster.set_flags(member, &["--auto-tls", "--peer-auto-tls"]);
    }
    cluster.spawn_all();
    let Some(ctl) = etcdctls(&cluster).pop() else { return };
    let skip_verify = ["--insecure-transport=false", "--insecure-skip-tls-verify"];
    (0..3).for_each(|member| cluster.wait_healthy(member));
    cluster.eventually(&ctl, &[&skip_verify[..], &["put", "k", "v"]].concat());
    let read =
        |member: usize| std::fs::read(cluster.dir().join(format!("m{member}/fixtures/client/cert.pem"))).unwrap();
    let first = read(0);
    let other = read(1);
    assert_ne!(first, other);
    cluster.kill9(0);
    cluster.spawn(0);
    let m0 = ctl.with_endpoints(&[cluster.endpoint(0)]);
    let value = cluster.eventually(&m0, &[&skip_verify[..], &["get", "k", "--print-value-only"]].concat());
    assert_eq!(value, "v\n");
    let again = std::fs::read(cluster.dir().join("m0/fixtures/client/cert.pem")).unwrap();
    assert_eq!(first, again, "the certificate survives a restart");
}

#[tokio::test(flavor = "multi_thread")]
async fn kubeadms_flags_and_probes_work() {
    let mut cluster = SecureCluster::new(1, "https");
    cluster.write(&cluster.ca.issue("node", HOSTS), "server");
    cluster.write(&cluster.ca.issue("node", HOSTS), "peer");
    cluster.write(&cluster.ca.issue("kube-apiserver-etcd-client", &[]), "apiserver");
    let extra_flags = [
        "--snapshot-count=10000",
        "--experimental-initial-corrupt-check=true",
        "--experimental-watch-progress-notify-interval=5s",
    ];
    let base_flags = [cluster.client_flags("server"), cluster.peer_flags("peer")].concat();
    let all: Vec<&str> = base_flags.iter().map(String::as_str).chain(extra_flags).collect();
    cluster.set_flags(0, &all);
    cluster.spawn_all();
    for ctl in etcdctls(&cluster) {
        // etcd 3.4 does not support the last flag, which is acceptable.
        wait_serving(&cluster, &ctl, "apiserver");
    }
    eventually_blocking("/health", || cluster.http(0, "/health?serializable=true&exclude=NOSPACE").is_ok());
    if cluster.is_quorate() {
        for probe in ["/livez", "/readyz"] {
            eventually_blocking(probe, || cluster.http(0, probe).is_ok());
        }
    }
}

#[test]
fn the_manuals_tls_recipes_work() {
    let server = Server::find().unwrap();
    if !server.is_quorate() {
        return;
    }
    if in_path("openssl").is_none() {
        return skip("openssl");
    }
    let dir = scratch_dir().unwrap();
    let serve = "quorate --endpoints https://127.0.0.1:23790 --cacert ca.pem --cert app.pem --key app.key";
    let s_client = "openssl s_client -connect 127.0.0.1:23790 -CAfile ca.pem -cert app.pem -key app.key </dev/null";
    let script = format!(
        "set -e\n{}\n{}\ntrap 'kill $!; wait $!' EXIT\n\
         test \"$({s_client} | openssl x509 -noout -fingerprint)\" = \
         \"$(openssl x509 -in n1.pem -noout -fingerprint)\"\n\
         {serve} get greeting --print-value-only\n",
        recipe("tls"),
        recipe("tls-renew"),
    );
    let [client, peer] = [(); 2].map(|()| free_port().unwrap().to_string());
    let script = script.split("23790").map(|part| part.replace("23800", &peer)).collect::<Vec<_>>().join(&client);
    let path = std::env::var("PATH").unwrap_or_default();
    let output = std::process::Command::new("sh")
        .args(["-c", &script])
        .current_dir(dir.path())
        .env("PATH", format!("{}:{path}", server.binary().parent().unwrap().display()))
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stdout.ends_with("hello\n"), "{stdout}{stderr}");
}

#[test]
fn an_invalid_key_file_prevents_startup() {
    let mut cluster = single(&[]);
    replace(&cluster.dir().join("server.key"), "nonsense");
    cluster.spawn_all();
    let log = cluster.wait_failed_start(0);
    let expected = "server.key: there is no private key in it";
    assert!(!cluster.is_quorate() || log.contains(expected), "{log}");
}

/// Unix sockets with and without TLS, in each of etcd's URL forms.
#[test]
fn endpoints_may_be_unix_sockets() {
    let Some(quorate) = Quorate::find() else { return };
    let mut cluster = single(&[]);
    let [plain, secure] = ["plain.sock", "tls.sock"].map(|name| cluster.file(name));
    let urls = format!("--listen-client-urls=unix://{plain},unixs://{secure},https://{}", cluster.client_address(0));
    let base_flags = [cluster.client_flags("server"), vec![urls]].concat();
    cluster.set_flags(0, &base_flags.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.omit_listen_client_urls();
    cluster.spawn_all();
    cluster.wait_healthy(0);
    let ca = cluster.file("ca.pem");
    let files = pair(&cluster, "alice");
    let tls = credentials(&ca, &files);
    for (endpoint, extra_flags) in [
        (format!("unix://{plain}"), &[][..]),
        (format!("unix:{plain}"), &[]),
        (format!("unixs://{secure}"), &tls),
        (format!("unixs:{secure}"), &tls),
    ] {
        let run_cli = |args: &[&str]| quorate.run(&[&["--endpoints", &*endpoint], extra_flags, args].concat());
        assert_eq!(run_cli(&["put", "k", &endpoint]).expect("a put"), "OK\n");
        assert_eq!(run_cli(&["get", "k", "--print-value-only"]).expect("a get"), format!("{endpoint}\n"));
        assert!(run_cli(&["endpoint", "health"]).is_ok(), "{endpoint}");
    }
    let unknown = ["--endpoints", &format!("unixs://{secure}"), "--command-timeout=2s", "get", "k"];
    assert!(quorate.run_failing(&unknown).1.contains("certificate"), "the CA is not trusted");
}

#[tokio::test(flavor = "multi_thread")]
async fn peers_use_tls_over_unix_sockets() {
    let mut cluster = SecureCluster::new(3, "unixs");
    if !cluster.is_quorate() {
        return;
    }
    cluster.write(&cluster.ca.issue("server", HOSTS), "server");
    cluster.write(&cluster.ca.issue("alice", &[]), "alice");
    cluster.write(&Ca::new("foreign").issue("server", HOSTS), "foreign");
    let flags = |cluster: &SecureCluster, peer: &str| {
        let peer = [format!("--peer-cert-file={}", cluster.file(&format!("{peer}.pem")))]
            .into_iter()
            .chain([format!("--peer-key-file={}", cluster.file(&format!("{peer}.key")))]);
        let trusted = cluster.peer_flags("server").into_iter().skip(2);
        cluster.client_flags("server").into_iter().chain(peer).chain(trusted).collect::<Vec<_>>()
    };
    let set_flags = |cluster: &mut SecureCluster, member: usize, peer: &str| {
        let flags = flags(cluster, peer);
        cluster.set_flags(member, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    };
    (0..3).for_each(|member| set_flags(&mut cluster, member, "server"));
    cluster.spawn_all();
    (0..cluster.len()).for_each(|member| cluster.wait_healthy(member));
    let alice = connect(&cluster, client_of(&cluster, "alice")).await.with_timeout(WAIT_TIMEOUT);
    alice.put("a", "1", None).await.expect("the members form a cluster");
    for member in 0..3 {
        assert!(cluster.peer_url(member).starts_with("unixs:///"), "{}", cluster.peer_url(member));
    }
    let accepted = |member| cluster.metric(member, "quorate_tls_handshakes_total{side=\"peer\"}");
    assert!((0..3).map(accepted).sum::<f64>() >= 2.0);
    // The socket accepts only TLS.
    let mut plain = std::os::unix::net::UnixStream::connect(cluster.peer_address(0)).expect("a socket");
    std::io::Write::write_all(&mut plain, b"GET /version HTTP/1.1\r\n\r\n").expect("write the file");
    eventually_blocking("a rejection of plaintext", || rejections(&cluster, 0, "peer", "plaintext") > 0.0);

    // A member is rejected with a certificate from another CA, even though it was connected before.
    cluster.kill9(2);
    set_flags(&mut cluster, 2, "foreign");
    cluster.spawn(2);
    wait_for_foreign_peer(&cluster);
    // A write to a member without a leader, or on a connection to a killed one, has an unknown outcome.
    cluster.wait_healthy(1);
    let options = ConnectOptions::new().tls(client_of(&cluster, "alice")).timeout(WAIT_TIMEOUT);
    let second = Client::connect([cluster.endpoint(1)], options).await.expect("a client");
    second.put("b", "2", None).await.expect("the other members accept writes");
    cluster.kill9(2);
    set_flags(&mut cluster, 2, "server");
    cluster.spawn(2);
    let options = ConnectOptions::new().tls(client_of(&cluster, "alice")).timeout(WAIT_TIMEOUT);
    let third = Client::connect([cluster.endpoint(2)], options).await.expect("a client");
    let options = quorate_client::GetOptions::new;
    assert_eq!(third.get("b", options()).await.expect("the member has rejoined").kvs[0].value, b"2"[..]);

    // The other two elect a leader and replicate without m0.
    cluster.kill9(0);
    cluster.wait_healthy(1);
    second.put("c", "3", None).await.expect("two are a quorum");
    assert_eq!(third.get("c", options()).await.expect("a read").kvs[0].value, b"3"[..]);
    cluster.spawn(0);
    let options = ConnectOptions::new().tls(client_of(&cluster, "alice")).timeout(WAIT_TIMEOUT);
    let first = Client::connect([cluster.endpoint(0)], options).await.expect("a client");
    let caught_up =
        first.get("c", quorate_client::GetOptions::new()).await.expect("the member has rejoined on its socket");
    assert_eq!(caught_up.kvs[0].value, b"3"[..]);
}

fn rejections(cluster: &SecureCluster, member: usize, side: &str, reason: &str) -> f64 {
    cluster.metric(member, &format!("quorate_tls_handshake_failures_total{{side=\"{side}\",reason=\"{reason}\"}}"))
}

/// Waits until m0 or m1 has rejected a peer's certificate from an unknown CA.
fn wait_for_foreign_peer(cluster: &SecureCluster) {
    eventually_blocking("a rejected peer", || {
        (0..2).any(|member| rejections(cluster, member, "peer", "unknown_issuer") > 0.0)
    });
}
