//! The programs that live through an incident.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use clap::ValueEnum;
use quorate_testkit::{Process, free_port, read_log};

use super::harm::working_tasks;
use super::list::Incident;
use super::rust_client;
use super::scene::{Equipment, Scene, USER};
use crate::go::Go;
use crate::kubernetes::{apiserver_command, kube_apiserver};
use crate::pki;
use crate::tools::{Python, script, target_dir};

/// Enough that each member has some of the leases and watches, which a client places at random.
const GO_INSTANCES: usize = 12;
const RUST_INSTANCES: usize = 6;
const PATRONI_CLUSTERS: usize = 9;

const UNUSED_PLUGINS: [&str; 8] = [
    "DefaultStorageClass",
    "MutatingAdmissionPolicy",
    "MutatingAdmissionWebhook",
    "PersistentVolumeClaimResize",
    "Priority",
    "RuntimeClass",
    "ValidatingAdmissionPolicy",
    "ValidatingAdmissionWebhook",
];

/// A program that uses the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Application {
    /// Locks, watches, writes and reads on etcd's Go client.
    Go,
    /// kube-apiserver and its clients.
    Kubernetes,
    /// The primaries of Patroni clusters.
    Patroni,
    /// The same as `go`, on Quorate's Rust client.
    Rust,
    /// The client that sends the burst, in the incidents that have one.
    Burst,
    /// Watches of quiet keys on etcd's Go client, in the incident that has them.
    Watchers,
}

impl Application {
    /// The name on the command line, of its log and in saved results.
    pub fn name(self) -> &'static str {
        match self {
            Application::Go => "go",
            Application::Kubernetes => "kubernetes",
            Application::Patroni => "patroni",
            Application::Rust => "rust",
            Application::Burst => "burst",
            Application::Watchers => "watchers",
        }
    }

    /// The heading of its table.
    pub fn title(self) -> &'static str {
        match self {
            Application::Go => "etcd's Go client",
            Application::Kubernetes => "kube-apiserver",
            Application::Patroni => "Patroni",
            Application::Rust => "Quorate's Rust client",
            Application::Burst => "The sender of a burst",
            Application::Watchers => "1,000 watches of quiet keys",
        }
    }

    /// The number of its tasks that run all the time.
    pub fn task_count(self) -> usize {
        match self {
            Application::Go => 3 * GO_INSTANCES,
            // Calls and a watch for each of three resources, the probe, and the counter of relists.
            Application::Kubernetes => 8,
            Application::Patroni => PATRONI_CLUSTERS,
            Application::Rust => 3 * RUST_INSTANCES,
            Application::Burst | Application::Watchers => 0,
        }
    }

    /// Whether only certain incidents start it.
    pub fn is_part_of_incident(self) -> bool {
        self.task_count() == 0
    }

    /// Whether it can reach the cluster in this incident.
    pub fn can_run(self, incident: &Incident, is_secure: bool) -> bool {
        let is_behind_grpc_proxy = incident.equipment == Equipment::GrpcProxy;
        match self {
            // It uses JSON, which the gRPC proxy does not serve, and which etcd refuses with a user's certificate.
            Application::Patroni => !is_secure && !is_behind_grpc_proxy,
            // It has no password, and its certificate ends at the proxy.
            Application::Kubernetes => !(is_secure && is_behind_grpc_proxy),
            Application::Go | Application::Rust | Application::Burst | Application::Watchers => true,
        }
    }

    pub(super) fn log_path(self, dir: &Path) -> PathBuf {
        dir.join(format!("{}.log", self.name()))
    }

    /// Starts the application without waiting for it. Reports a skip and returns `None` if a tool is missing.
    pub(super) fn start(self, scene: &Scene, has_steady_calls: bool) -> Option<Running> {
        let dir = scene.cluster.dir();
        let endpoints = scene.endpoints();
        let log = self.log_path(dir);
        let mut processes = Vec::new();
        let mut service = None;
        let mut run = |command, log: &Path| processes.push(Process::start(command, log.into()).expect("a program"));
        match self {
            Application::Go => {
                let mut command = Command::new(go_client()?);
                let mode = if has_steady_calls { "calls" } else { "service" };
                command.args([mode, &GO_INSTANCES.to_string()]).args(endpoints);
                if let Some(files) = scene.client_files() {
                    command.envs(["TLS_CA", "TLS_CERT", "TLS_KEY"].into_iter().zip(files));
                    command.envs(["LOGIN_NAME", "LOGIN_PASSWORD"].into_iter().zip(USER));
                }
                run(command, &log);
            }
            Application::Kubernetes => {
                let port = free_port().expect("a port");
                run(apiserver(scene, port)?, &dir.join("kube-apiserver.log"));
                let mut command = Command::new("python3");
                command.arg(script("incidents/kube_clients.py")).arg(port.to_string());
                run(command, &log);
            }
            Application::Patroni => {
                let members = if scene.is_indirect() { "fixed" } else { "discover" };
                let mut command = Python::with("patroni")?.command(&script("incidents/patroni_primaries.py"));
                command.args([&PATRONI_CLUSTERS.to_string(), members]).args(endpoints);
                run(command, &log);
            }
            Application::Rust => service = Some(rust_client::start(RUST_INSTANCES, has_steady_calls, scene, &log)),
            Application::Burst | Application::Watchers => {}
        }
        Some(Running { application: self, log, processes, _service: service })
    }
}

/// An application that runs until this is dropped.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) application: Application,
    log: PathBuf,
    processes: Vec<Process>,
    _service: Option<rust_client::Service>,
}

impl Running {
    pub(super) fn log(&self) -> String {
        read_log(&self.log)
    }

    /// The number of its tasks that are not known to work since `since_ms`. Panics if a process has exited.
    pub(super) fn waiting_tasks(&self, since_ms: u64) -> usize {
        self.processes.iter().for_each(|process| process.check_running().expect("the application runs"));
        self.application.task_count().saturating_sub(working_tasks(&self.log(), since_ms))
    }
}

/// Builds the Go program once for all runs of this process.
pub(super) fn go_client() -> Option<&'static Path> {
    static PROGRAM: OnceLock<Option<PathBuf>> = OnceLock::new();
    let build = || {
        let dir = target_dir().join("tools/go/incidents");
        std::fs::create_dir_all(&dir).expect("a directory");
        let mut command = Go::find()?.command(&dir);
        let built =
            command.current_dir(script("incidents/go")).args(["build", "-o"]).arg(dir.join("go_client")).status();
        assert!(built.expect("go").success(), "cannot build the Go program");
        Some(dir.join("go_client"))
    };
    PROGRAM.get_or_init(build).as_deref()
}

fn apiserver(scene: &Scene, port: u16) -> Option<Command> {
    let dir = scene.cluster.dir();
    pki::client_files(dir, None);
    std::fs::write(dir.join("tokens.csv"), "admin-token,admin,admin,system:masters\n").expect("a file");
    let mut command = apiserver_command(&kube_apiserver()?, dir, &scene.endpoints(), port);
    if let Some([ca, cert, key]) = scene.client_files() {
        command.arg("--etcd-cafile").arg(ca).arg("--etcd-certfile").arg(cert).arg("--etcd-keyfile").arg(key);
    }
    // Every run starts an API server, so it gets only the API groups that it needs itself, and no plugin that needs more.
    let groups = ["apiextensions", "apiregistration", "coordination", "discovery", "networking"]
        .map(|name| format!("{name}.k8s.io/v1"));
    command.arg(format!("--runtime-config=api/all=false,api/v1=true,{}", groups.join(",")));
    command.arg("--enable-priority-and-fairness=false");
    command.args(UNUSED_PLUGINS.map(|plugin| format!("--disable-admission-plugins={plugin}")));
    Some(command)
}
