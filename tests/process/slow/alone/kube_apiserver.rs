//! Two kube-apiservers on a three-member cluster with TLS and auth. They authenticate by certificate common name.
//!
//! `programs/kube_apiserver_tour.py` covers custom resources, paginated lists, watch bookmarks, conflicts, server-side
//! apply, leader election by Lease, event expiry, a store leader failure, a kube-apiserver restart, compaction and
//! namespace deletion. It takes a minute and needs kube-apiserver 1.32 or later in `PATH` or in `KUBE_APISERVER`.

use std::path::Path;
use std::process::Command;

use quorate_testkit::{Process, free_port};
use quorate_tests::kubernetes::{self, kube_apiserver};
use quorate_tests::programs::Program;
use quorate_tests::secure::SecureCluster;
use quorate_tests::tools::script;

/// Keeps idle watches ahead of compaction, so that they can resume on another member; see docs/guides/CONTROL-PLANES.md.
/// It is shorter than there, because these API servers compact every 20 seconds.
pub const PROGRESS_FLAG: &str = "--watch-progress-notify-interval=2s";

pub fn start_apiserver(
    binary: &Path,
    cluster: &SecureCluster,
    etcd: &[String],
    certificate: &str,
    port: u16,
    flags: &[String],
) -> Process {
    let mut command = kubernetes::apiserver_command(binary, cluster.dir(), etcd, port);
    command.args([
        format!("--etcd-cafile={}", cluster.file("ca.pem")),
        format!("--etcd-certfile={}", cluster.file(&format!("{certificate}.pem"))),
        format!("--etcd-keyfile={}", cluster.file(&format!("{certificate}.key"))),
        "--etcd-compaction-interval=20s".to_owned(),
        "--event-ttl=15s".to_owned(),
        "--authorization-mode=RBAC".to_owned(),
    ]);
    command.args(flags);
    Process::start(command, cluster.dir().join(format!("api{port}.log"))).expect("kube-apiserver")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_kube_apiservers_pass_the_api_tour() {
    let Some(binary) = kube_apiserver() else { return };
    let mut cluster = SecureCluster::with_users_and_flags(&[PROGRESS_FLAG]).await;
    cluster.write(&cluster.ca.issue("root", &[]), "root");
    std::fs::write(cluster.dir().join("tokens.csv"), "admin-token,admin,admin,system:masters\n").expect("a file");
    let ports = [(); 2].map(|()| free_port().expect("a port"));
    let mut servers = ports.map(|port| start_apiserver(&binary, &cluster, &cluster.endpoints(), "root", port, &[]));
    let mut command = Command::new("python3");
    command.arg("-u").arg(script("kube_apiserver_tour.py"));
    command.args(ports.map(|port| format!("https://127.0.0.1:{port}")));
    let mut tour = Program::start(command);
    tour.expect_line("kill");
    let leader = cluster.wait_leader().await;
    cluster.kill9(leader);
    tour.send_line("killed");
    tour.expect_line("restart");
    cluster.spawn(leader);
    servers[0].restart();
    tour.send_line("restarted");
    tour.finish();
}
