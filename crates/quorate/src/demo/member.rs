//! Supervises one member's process and polls its status.

use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use quorate_client::{Client, ConnectOptions};
use quorate_proto::etcdserverpb::StatusRequest;
use rustix::process::{Pid, Signal, getppid, kill_process};
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::narrator::{Event, Status};

/// Delay before restarting a member; long enough to watch the others react.
const RESTART_DELAY: Duration = Duration::from_secs(3);
/// Time allowed for a graceful shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const POLL_TIMEOUT: Duration = Duration::from_secs(1);
/// The supervisor gives up after `QUICK_EXITS_MAX` consecutive runs shorter than this.
const QUICK_EXIT: Duration = Duration::from_secs(2);
const QUICK_EXITS_MAX: u32 = 3;
/// Passes the demo's process ID to its members.
const PARENT_VARIABLE: &str = "QUORATE_DEMO_PARENT";

/// If this process is a demo member, arranges for it to die with the demo, even if the demo is killed.
///
/// # Errors
/// Fails if the demo has already exited.
pub fn exit_with_parent() -> Result<(), String> {
    let Some(parent) = std::env::var_os(PARENT_VARIABLE) else { return Ok(()) };
    // SIGKILL loses no data, and a graceful shutdown could be slow.
    quorate_os::exit_with_parent().map_err(|error| format!("cannot watch for the demo's exit: {error}"))?;
    let actual = getppid().map_or(0, Pid::as_raw_pid);
    match parent.to_str() == Some(actual.to_string().as_str()) {
        true => Ok(()),
        false => Err("the demo has exited".to_owned()),
    }
}

/// Keeps a member's process running. Dropping the supervisor kills the process.
pub struct Supervisor {
    /// Index of the member in the layout.
    pub index: usize,
    /// The program and its leading arguments.
    pub command: Vec<OsString>,
    /// The member's own arguments.
    pub arguments: Vec<OsString>,
    /// File that receives the member's output.
    pub log: PathBuf,
    /// Receives start and exit events.
    pub events: mpsc::Sender<Event>,
    /// Becomes true on shutdown.
    pub stopping: watch::Receiver<bool>,
}

impl Supervisor {
    /// Starts the process and restarts it whenever it exits, until shutdown.
    pub async fn run(mut self) {
        let member = self.index;
        let mut quick_exits = 0;
        loop {
            let start = Instant::now();
            let reason = match self.spawn() {
                Ok(mut child) => {
                    let pid = child.id().unwrap_or_default();
                    self.send(Event::Started { member, pid }).await;
                    tokio::select! {
                        exit = child.wait() => describe(exit),
                        () = stopped(&mut self.stopping) => return stop(child).await,
                    }
                }
                Err(error) => format!("spawn failed: {error}"),
            };
            quick_exits = if start.elapsed() < QUICK_EXIT { quick_exits + 1 } else { 0 };
            if quick_exits >= QUICK_EXITS_MAX {
                self.send(Event::GaveUp { member, reason }).await;
                return;
            }
            self.send(Event::Exited { member, reason, delay: RESTART_DELAY }).await;
            tokio::select! {
                () = sleep(RESTART_DELAY) => {}
                () = stopped(&mut self.stopping) => return,
            }
        }
    }

    async fn send(&self, event: Event) {
        // Fails only if the demo is shutting down.
        let _ = self.events.send(event).await;
    }

    fn spawn(&self) -> io::Result<Child> {
        let log = OpenOptions::new().create(true).append(true).open(&self.log)?;
        let (program, first) = self.command.split_first().expect("the command is not empty");
        Command::new(program)
            .args(first)
            .args(&self.arguments)
            .env(PARENT_VARIABLE, std::process::id().to_string())
            // A configuration file would override all flags.
            .env_remove("ETCD_CONFIG_FILE")
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            // Ctrl-C must reach only the demo, which then stops its members.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
    }
}

/// Resolves on shutdown, or when the sender is dropped.
async fn stopped(stopping: &mut watch::Receiver<bool>) {
    let _ = stopping.wait_for(|stop| *stop).await;
}

fn describe(exit: io::Result<ExitStatus>) -> String {
    match exit {
        Ok(status) => match status.signal() {
            Some(signal) => format!("killed by signal {signal}"),
            None => format!("exited with code {}", status.code().unwrap_or_default()),
        },
        Err(error) => error.to_string(),
    }
}

/// Sends SIGTERM, then SIGKILL if the process does not exit in time.
async fn stop(mut child: Child) {
    let pid = child.id().and_then(|pid| Pid::from_raw(pid.try_into().ok()?));
    // The process may have just exited.
    let signaled = pid.is_some_and(|pid| kill_process(pid, Signal::TERM).is_ok());
    if !signaled || timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
        let _ = child.kill().await;
    }
}

/// Polls a member's status until shutdown.
pub async fn poll(member: usize, url: String, events: mpsc::Sender<Event>, mut stopping: watch::Receiver<bool>) {
    let options = ConnectOptions::new().timeout(POLL_TIMEOUT).connect_timeout(POLL_TIMEOUT);
    let client = match Client::connect([url], options).await {
        Ok(client) => client,
        Err(error) => {
            let _ = events.send(Event::GaveUp { member, reason: error.to_string() }).await;
            return;
        }
    };
    let poll_loop = async {
        loop {
            let status = client.maintenance().status(StatusRequest {}).await.ok().map(|status| Status {
                id: status.header.map_or(0, |header| header.member_id),
                leader: status.leader,
                term: status.raft_term,
            });
            if events.send(Event::Status { member, status }).await.is_err() {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = poll_loop => {}
        () = stopped(&mut stopping) => {}
    }
}
