//! `quorate check health` against real clusters.

use std::time::Duration;

use quorate_client::{Client, ConnectOptions};
use quorate_proto::quorate_v1::{MemberReportRequest, MemberZoneRequest};
use quorate_testkit::Server;
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually, eventually_blocking};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;
use quorate_tests::secure::SecureCluster;
use quorate_tests::syncs;
use quorate_tests::tools::{in_path, skip};
use serde_json::Value;

pub const OK: i32 = 0;
pub const WARNING: i32 = 1;
pub const CRITICAL: i32 = 2;
const UNKNOWN: i32 = 3;

/// Keeps the test machine's own disk from affecting the result. Later flags override these.
const LENIENT: [&str; 2] = ["--warning-disk=100", "--warning-fsync=1h"];

pub struct Checker {
    quorate: Quorate,
    endpoints: String,
}

impl Checker {
    pub fn new(endpoints: &[String]) -> Self {
        Self { quorate: Quorate::find().expect("Quorate is under test"), endpoints: endpoints.join(",") }
    }

    fn run(&self, flags: &[&str]) -> (i32, String) {
        let output =
            self.quorate.output(&[&["check", "health", "--endpoints", &self.endpoints], &LENIENT[..], flags].concat());
        (output.status.code().unwrap(), String::from_utf8(output.stdout).unwrap())
    }

    /// Waits for a check that exits with `code` and prints `text`.
    #[track_caller]
    pub fn wait_for(&self, flags: &[&str], code: i32, text: &str) -> String {
        let matches = |(actual, output): &(i32, String)| *actual == code && output.contains(text);
        eventually_blocking(&format!("{code} and {text:?} for {flags:?}"), || accept_if(self.run(flags), matches)).1
    }

    #[track_caller]
    pub fn wait_for_json(&self, flags: &[&str], code: i32, text: &str) -> Value {
        serde_json::from_str(&self.wait_for(&[flags, &["-w", "json"]].concat(), code, text)).unwrap()
    }
}

pub async fn start(spec: ClusterSpec) -> Option<Cluster> {
    Quorate::find()?;
    Cluster::start(spec).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_filling_quota_warns_before_the_alarm() {
    let Some(cluster) = start(ClusterSpec::new(1).flag("--quota-backend-bytes=1000000")).await else { return };
    let checker = Checker::new(&cluster.endpoints());
    let client = Client::connect(cluster.endpoints(), ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap();
    client.put("large", vec![0u8; 600_000], None).await.unwrap();
    let flags = ["--warning-disk=50", "--critical-disk=100"];
    checker.wait_for(&flags, WARNING, "current keys are 100% of the records). Raise the");
    checker.wait_for(&["--warning-disk=0", "--critical-disk=0"], CRITICAL, "% of its data disk. Enlarge the disk");
    assert!(client.put("larger", vec![0u8; 600_000], None).await.unwrap_err().is_no_space());
    checker.wait_for(&[], CRITICAL, "QUORATE CRITICAL - member m0 has a NOSPACE alarm, because the quota is full");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_user_is_warned_of_a_named_keyspace_that_nears_its_own_or_the_members_quota() {
    let Some(cluster) = start(ClusterSpec::new(1).flag("--quota-backend-bytes=1000000")).await else { return };
    let checker = Checker::new(&cluster.endpoints());
    let cli = crate::keyspace_cli::Cli { quorate: Quorate::find().unwrap(), endpoint: cluster.endpoint(0) };
    for (name, options, bytes) in
        [("inherits", "", 600_000), ("own", " --quota 2MiB", 1_200_000), ("roomy", " --quota 9MiB", 900_000)]
    {
        cli.run(&format!("keyspace create {name} --open{options}"));
        let options = ConnectOptions::new().timeout(WAIT_TIMEOUT).keyspace(name);
        let client = Client::connect(cluster.endpoints(), options).await.unwrap();
        client.put("large", vec![0u8; bytes], None).await.unwrap();
    }
    let flags = ["--warning-disk=50", "--critical-disk=100", "--user=monitor:pw"];
    checker.wait_for(&flags[..2], WARNING, "keyspaces inherits, own have used over 50% of the quota");
    for command in ["user add root:pw", "user add monitor:pw", "auth enable"] {
        cli.run(command);
    }
    let redacted = checker.wait_for(&flags, WARNING, "have used over 50% of the quota");
    assert!(!redacted.contains("inherits"), "{redacted}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_fsyncs_are_measured() {
    if in_path("strace").is_none() {
        return skip("strace");
    }
    let Some(cluster) = start(ClusterSpec::new(1)).await else { return };
    let checker = Checker::new(&cluster.endpoints());
    let client = Client::connect(cluster.endpoints(), ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap();
    let mut strace = syncs::delay(cluster.pid(0), Duration::from_millis(300)).unwrap();
    // strace takes a moment to attach.
    eventually("the delay to be measured", async || {
        client.put("key", "value", None).await.unwrap();
        accept_if(checker.run(&["--warning-fsync=299ms", "--critical-fsync=1h"]), |(code, _)| *code == WARNING)
    })
    .await;
    syncs::end(&mut strace).unwrap();
    let document = checker.wait_for_json(&["--warning-fsync=1ms", "--critical-fsync=299ms"], CRITICAL, "fsync latency");
    assert!(document["measurements"]["fsync_seconds"].as_f64().unwrap() >= 0.3, "{document}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_peer_certificate_and_a_shared_ca_are_reported_without_a_handshake() {
    if Quorate::find().is_none() {
        return;
    }
    let mut cluster = SecureCluster::new(1, "https");
    cluster.write(&cluster.ca.issue("server", &["127.0.0.1"]), "server");
    cluster.write(&cluster.ca.issue_expired("peer", &["127.0.0.1"]), "peer");
    let flags = [cluster.client_flags("server"), cluster.peer_flags("peer")].concat();
    cluster.set_flags(0, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    cluster.spawn_all();
    let checker = Checker::new(&cluster.endpoints());
    let [ca, cert, key] = ["ca.pem", "server.pem", "server.key"].map(|name| cluster.file(name));
    let tls = ["--cacert", &ca, "--cert", &cert, "--key", &key];
    checker.wait_for(&tls, CRITICAL, "member m0 has a peer certificate that has expired");
    cluster.write(&cluster.ca.issue("peer", &["127.0.0.1"]), "peer");
    checker.wait_for(&tls, OK, "1 of 1 voters up");

    // Clients and peers have one CA here, which matters once clients have limited permissions.
    for command in ["user add root:secret", "user add server --no-password", "auth enable"] {
        let words: Vec<_> = command.split(' ').chain(["--endpoints", &checker.endpoints]).chain(tls).collect();
        checker.quorate.run(&words).unwrap();
    }
    checker.wait_for(&tls, WARNING, "member m0 accepts a client's certificate as a peer's");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diagnostics_need_a_user_but_no_role() {
    let Some(cluster) = start(ClusterSpec::new(1).quorate_flag("--bcrypt-cost=4")).await else { return };
    let checker = Checker::new(&cluster.endpoints());
    for command in ["user add root:secret", "user add monitor:plain", "auth enable"] {
        let words: Vec<_> = command.split(' ').chain(["--endpoints", &checker.endpoints]).collect();
        checker.quorate.run(&words).unwrap();
    }
    let anonymous =
        Client::connect(cluster.endpoints(), ConnectOptions::new().timeout(WAIT_TIMEOUT)).await.unwrap().diagnostics();
    let report = anonymous.member_report(MemberReportRequest::default()).await.map(drop);
    let zone = anonymous.member_zone(MemberZoneRequest::default()).await.map(drop);
    for result in [report, zone] {
        assert_eq!(result.unwrap_err().to_string(), "etcdserver: user name is empty");
    }
    checker.wait_for(&[], UNKNOWN, "user name is empty");
    checker.wait_for(&["--user=monitor:plain"], OK, " disk=");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_is_checked_with_the_data_that_it_reports() {
    if Quorate::find().is_none() {
        return;
    }
    let Some(etcd) = in_path("etcd") else { return skip("etcd-server") };
    let Some(mut cluster) = Cluster::start_with(Server::at(&etcd), ClusterSpec::new(3)).await else { return };
    let checker = Checker::new(&[cluster.endpoint(0)]);
    checker.wait_for(&[], OK, "1 of 3 voters up, 2 not checked");
    let output = checker.wait_for(&["--cluster"], OK, "3 of 3 voters up");
    assert!(output.contains("OK: member m1 does not report its disk") && !output.contains("disk="), "{output}");
    let status = checker.quorate.run(&["status", "--wait=60s", "--endpoints", &checker.endpoints]).unwrap();
    assert!(status.contains("3 of 3 voters up") && status.contains("Backup:   not reported"), "{status}");
    cluster.kill9(2);
    checker.wait_for(&["--cluster", "--command-timeout=2s"], WARNING, "member m2 is down");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advertised_names_that_do_not_resolve_are_no_outage() {
    // A label of 64 characters fails without a DNS query.
    let advertised = format!("--advertise-client-urls=http://{}.invalid:2379", "a".repeat(64));
    let Some(cluster) = start(ClusterSpec::new(1).flag(&advertised)).await else { return };
    let checker = Checker::new(&cluster.endpoints());
    let output = checker.wait_for(&["--cluster", "--command-timeout=1s"], WARNING, ".invalid:2379 does not respond");
    assert!(output.contains("voters_up=1;") && output.contains(" disk="), "{output}");
}

#[test]
fn usage_errors_are_unknown() {
    if Quorate::find().is_none() {
        return;
    }
    let checker = Checker::new(&[quorate_testkit::free_address()]);
    for (flags, reason) in [
        (&["--no-such-flag"][..], "unexpected argument '--no-such-flag'"),
        (&["extra"], "unexpected argument 'extra'"),
        (&["--warning-lag"], "a value is required"),
        (&["--warning-lag=-1"], "--warning-lag"),
        (&["--warning-disk=101"], "from 0 to 100"),
        (&["--warning-disk=NaN"], "from 0 to 100"),
        (&["--warning-fsync=5"], "--warning-fsync"),
        (&["--warning-fsync=-1s"], "not negative"),
        (&["--warning-lag=9", "--critical-lag=8"], "--warning-lag must not be above --critical-lag"),
        (&["--warning-cert=7", "--critical-cert=30"], "--warning-cert must not be below --critical-cert"),
        (&["--command-timeout=0"], "greater than 0"),
        (&["-w", "table"], "simple or json"),
        (&["-w", "xml"], "invalid value 'xml'"),
        (&["--cacert=/no/such|file"], "/no/such?file"),
        (&["--cert=only"], "--key"),
    ] {
        let (code, output) = checker.run(flags);
        assert_eq!((code, output.lines().count()), (UNKNOWN, 1), "{flags:?}: {output}");
        assert!(output.starts_with("QUORATE UNKNOWN - ") && output.contains(reason), "{flags:?}: {output}");
    }
    assert_eq!(checker.wait_for_json(&["--cert=only"], UNKNOWN, "--key")["status"], "UNKNOWN");
    assert_eq!(checker.run(&["--help"]).0, OK);
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_status_follows_the_loss_and_return_of_a_quorum() {
        let Some(mut cluster) = start(ClusterSpec::new(3).quorate_flag("--zone=east")).await else { return };
        let one = Checker::new(&[cluster.endpoint(0)]);
        let all = Checker::new(&cluster.endpoints());
        let output = one.wait_for(&[], OK, "QUORATE OK - 3 of 3 voters up, leader m");
        let (_, data) = output.trim_end().split_once(" | ").unwrap();
        let labels: Vec<_> = data.split(' ').map(|item| item.split_once('=').unwrap().0).collect();
        assert_eq!(labels, ["voters_up", "voters", "alarms", "lag", "disk", "quota", "fsync"]);
        for (flags, zones) in [(&[][..], 1), (&["--cluster"], 3)] {
            let document = one.wait_for_json(flags, OK, "\"status\":\"OK\"");
            let members = document["members"].as_array().unwrap();
            assert_eq!(members.iter().filter(|member| member["zone"] == "east").count(), zones, "{document}");
        }

        let quick = "--command-timeout=2s";
        cluster.kill9(2);
        one.wait_for(&[quick], WARNING, "QUORATE WARNING - member m2 is down");
        let document = all.wait_for_json(&[quick], WARNING, "member m2 is down");
        assert_eq!(document["measurements"]["voters_up"], 2);
        let findings = document["findings"].as_array().unwrap();
        assert!(findings.iter().all(|finding| finding["check"] != "endpoint"), "one fault, one finding: {document}");

        // A hung member accepts connections and never responds.
        cluster.stop(1);
        one.wait_for(&[quick, "--cluster"], CRITICAL, "QUORATE CRITICAL - no quorum: 1 of 3 voters up, 2 needed");
        Checker::new(&cluster.endpoints()[1..]).wait_for(&[quick], CRITICAL, "no endpoint is available");

        cluster.cont(1);
        cluster.restart(2);
        all.wait_for(&[], OK, "3 of 3 voters up");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_endpoint_of_another_cluster_is_reported_and_does_not_hide_a_lost_quorum() {
        let Some(mut cluster) = start(ClusterSpec::new(2)).await else { return };
        let Some(other) = start(ClusterSpec::new(1)).await else { return };
        let checker = Checker::new(&[cluster.endpoints(), other.endpoints()].concat());
        let finding = format!("{} belongs to another cluster", other.endpoint(0));
        checker.wait_for(&[], CRITICAL, &finding);
        checker.wait_for(&["--cluster"], CRITICAL, &finding);

        cluster.kill9(1);
        checker.wait_for(&["--command-timeout=2s"], CRITICAL, "no quorum: 1 of 2 voters up");
        // In this order the check describes the other cluster, which is healthy.
        let reversed = Checker::new(&[other.endpoints(), cluster.endpoints()].concat());
        reversed.wait_for(&["--command-timeout=2s"], CRITICAL, "belongs to another cluster");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn works_over_mtls_with_auth_and_reports_certificates() {
        if Quorate::find().is_none() {
            return;
        }
        let mut cluster = SecureCluster::with_users_and_flags(&["--peer-cert-allowed-cn=server"]).await;
        let checker = Checker::new(&[cluster.endpoint(0)]);
        let [ca, cert, key] = ["ca.pem", "client.pem", "client.key"].map(|name| cluster.file(name));
        // The CA signed this certificate, but no user has its name.
        checker.wait_for(&["--cacert", &ca, "--cert", &cert, "--key", &key], UNKNOWN, "permission denied");
        cluster.write(&cluster.ca.issue("app", &[]), "client");
        let tls = ["--cluster", "--cacert", &ca, "--cert", &cert, "--key", &key];
        let with = |flags: &[&'static str]| [&tls[..], flags].concat();
        checker.wait_for(&tls, OK, " cert_days=");
        checker.wait_for(&with(&["--user=app:plain"]), OK, "3 of 3 voters up");
        checker.wait_for(&with(&["--user=app:wrong"]), UNKNOWN, "QUORATE UNKNOWN - the cluster rejected the check");

        let document = checker.wait_for_json(&with(&["--warning-cert=4000000"]), WARNING, "(and 11 more)");
        for certificate in ["client certificate", "client CA certificate", "peer certificate", "peer CA certificate"] {
            assert!(
                document.to_string().contains(&format!("member m2 has a {certificate} that expires in")),
                "{document}"
            );
        }
        let expiry = |side| cluster.metric(0, &format!("quorate_tls_ca_expiry_timestamp_seconds{{side=\"{side}\"}}"));
        assert!(expiry("client") > 2e9 && expiry("peer") == expiry("client"));

        cluster.kill9(1);
        cluster.kill9(2);
        checker.wait_for(&with(&["--command-timeout=2s"]), CRITICAL, "no quorum: 1 of 3 voters up");
        checker.wait_for(&with(&["--command-timeout=2s", "--user=app:plain"]), CRITICAL, "no quorum: 1 of 3 voters up");
    }
}
