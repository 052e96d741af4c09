//! Programs and servers that the tests run.

use std::path::{Path, PathBuf};
use std::process::Command;

pub use quorate_testkit::skip;
use quorate_testkit::{Member, ProcessCluster, in_path, program};

/// The binary under test.
pub const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");

/// The program named by `variable`, or else `name` on the `PATH`.
fn find(variable: &str, name: &str) -> Option<String> {
    std::env::var(variable).ok().or_else(|| in_path(name).and_then(text))
}

fn text(path: PathBuf) -> Option<String> {
    path.into_os_string().into_string().ok()
}

/// The command that runs the server under test.
pub fn quorate_server() -> Vec<String> {
    vec![QUORATE.to_owned(), "server".to_owned()]
}

/// The command that runs etcd's server, if it is installed.
pub fn etcd_server() -> Option<Vec<String>> {
    find("QUORATE_TOUR_ETCD", "etcd").map(|etcd| vec![etcd])
}

/// A release of etcd to compare with.
pub struct Release {
    /// Its command line client.
    pub etcdctl: String,
    /// The command that runs its server.
    pub server: Vec<String>,
    /// Major and minor version.
    pub version: (u32, u32),
}

/// The distribution's etcd release. Reports a skipped test if it is missing.
pub fn installed() -> Option<Release> {
    let found = find("QUORATE_TOUR_ETCDCTL", "etcdctl").zip(etcd_server());
    let release = found.and_then(|(etcdctl, server)| release(etcdctl, server));
    if release.is_none() {
        skip("etcd and etcdctl, 3.4 or later");
    }
    release
}

/// etcd 3.5.1, installed by `cargo xtask install-tools`. Reports a skipped test if it is missing.
pub fn bundled() -> Option<Release> {
    let path = |program| quorate_testkit::bundled(program).and_then(text);
    let found = path("etcdctl").zip(path("etcd"));
    let release = found.and_then(|(etcdctl, etcd)| release(etcdctl, vec![etcd]));
    if release.is_none() {
        skip("etcd 3.5.1 (cargo xtask install-tools)");
    }
    release
}

fn release(etcdctl: String, server: Vec<String>) -> Option<Release> {
    let output = Command::new(&etcdctl).arg("version").env("ETCDCTL_API", "3").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let mut numbers = text.lines().next()?.rsplit(' ').next()?.split('.').map(str::parse);
    let version = (numbers.next()?.ok()?, numbers.next()?.ok()?);
    (version >= (3, 4)).then_some(Release { etcdctl, server, version })
}

/// Whether `quorate endpoint health` succeeds.
pub fn is_healthy(member: &Member) -> bool {
    let mut check = Command::new(QUORATE);
    check.args(["endpoint", "health", "--command-timeout=1s", "--endpoints", &member.client_url()]);
    check.env_clear().output().unwrap().status.success()
}

/// A single-member server, killed on drop.
pub struct Etcd {
    pub cluster: ProcessCluster,
}

impl Etcd {
    /// Starts a server and waits until it is healthy.
    pub fn start(server: &[String]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let cluster = ProcessCluster::start(dir, 1, || {
            let mut command = program(server[0].as_ref());
            command.args(&server[1..]);
            command
        });
        let cluster = cluster.unwrap();
        cluster.process(0).wait_until("a healthy server", || is_healthy(cluster.member(0)));
        Etcd { cluster }
    }

    /// A temporary directory that is removed with the server.
    pub fn dir(&self) -> &Path {
        self.cluster.dir()
    }

    /// The client address.
    pub fn endpoint(&self) -> String {
        self.cluster.member(0).client.address.clone()
    }

    /// The peer address.
    pub fn peer(&self) -> String {
        self.cluster.member(0).peer.address.clone()
    }
}
