//! Finds and configures kube-apiserver.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::tools::conda_program;

/// The program in `KUBE_APISERVER`, the fetched one or the one in `PATH`. Reports a skip if there is none.
pub fn kube_apiserver() -> Option<PathBuf> {
    std::env::var_os("KUBE_APISERVER").map(PathBuf::from).or_else(|| conda_program("kube-apiserver"))
}

/// The command for an API server on a loopback `port`, which stores its objects at the URLs in `etcd`.
///
/// `dir` must hold the users in `tokens.csv`, and the key pair `root.pem` and `root.key` for service accounts.
pub fn apiserver_command(binary: &Path, dir: &Path, etcd: &[String], port: u16) -> Command {
    let dir = dir.display();
    let mut command = Command::new(binary);
    command.args([
        format!("--etcd-servers={}", etcd.join(",")),
        format!("--cert-dir={dir}/api{port}"),
        "--bind-address=127.0.0.1".to_owned(),
        "--advertise-address=127.0.0.1".to_owned(),
        "--endpoint-reconciler-type=none".to_owned(),
        format!("--secure-port={port}"),
        format!("--token-auth-file={dir}/tokens.csv"),
        "--disable-admission-plugins=ServiceAccount".to_owned(),
        "--service-account-issuer=https://kubernetes.example".to_owned(),
        format!("--service-account-key-file={dir}/root.pem"),
        format!("--service-account-signing-key-file={dir}/root.key"),
        "--service-cluster-ip-range=10.0.0.0/24".to_owned(),
    ]);
    command
}
