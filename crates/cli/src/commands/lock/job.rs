//! Signals a command together with the processes that it has started, such as the current step of a shell script.
//!
//! A process group would be simpler, but would take the command off the terminal, where `sudo` and `ssh` ask for
//! passwords.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, kill_process};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The only child of this process, and its descendants.
pub struct Job {
    command_id: u32,
    /// The command's status, once it has exited. Its ID may then be another process's.
    status: Option<ExitStatus>,
    child_exits: unix::Signal,
    /// The IDs of the processes to wait for. Empty until the first signal, so a command may leave a daemon behind.
    running: BTreeSet<u32>,
}

impl Job {
    pub fn start(command: &mut Command) -> io::Result<Self> {
        // Otherwise a process would escape when its parent exits, like a worker that a script starts with `&`.
        quorate_os::adopt_orphans();
        let child_exits = unix::signal(SignalKind::child())?;
        let command_id = command.spawn()?.id();
        Ok(Job { command_id, status: None, child_exits, running: BTreeSet::new() })
    }

    /// Sends `signal` to every process that runs now.
    pub fn signal(&mut self, signal: Signal) {
        self.refresh();
        // The command comes first, so that a script does not go on to its next step.
        let command = self.status.is_none().then_some(self.command_id);
        let others = self.running.iter().copied().filter(|id| Some(*id) != command);
        for pid in command.into_iter().chain(others).filter_map(|id| Pid::from_raw(id.cast_signed())) {
            // It has just exited, or it belongs to another user and `wait` goes on waiting for it.
            let _ = kill_process(pid, signal);
        }
    }

    /// Waits for the command and, after a signal, for its descendants too. Cancel-safe.
    pub async fn wait(&mut self) -> ExitStatus {
        loop {
            self.reap();
            if !self.running.is_empty() {
                sleep(POLL_INTERVAL).await;
                self.refresh();
            } else if let Some(status) = self.status {
                return status;
            } else {
                self.child_exits.recv().await;
            }
        }
    }

    /// Collects the children that have exited. The adopted ones would pile up as zombies.
    fn reap(&mut self) {
        while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
            if pid.as_raw_nonzero().get().cast_unsigned() == self.command_id {
                self.status.get_or_insert(ExitStatus::from_raw(status.as_raw()));
            }
        }
    }

    /// Sends SIGKILL until no process is left.
    pub async fn kill(&mut self) {
        self.signal(Signal::KILL);
        while timeout(2 * POLL_INTERVAL, self.wait()).await.is_err() {
            self.signal(Signal::KILL);
        }
    }

    /// Forgets the processes that have exited, and adds the new ones.
    fn refresh(&mut self) {
        let parents = quorate_os::process_parents();
        self.running.retain(|id| parents.contains_key(id));
        let own_id = std::process::id();
        loop {
            let count = self.running.len();
            for (id, parent) in &parents {
                if *parent == own_id || self.running.contains(parent) {
                    self.running.insert(*id);
                }
            }
            if self.running.len() == count {
                return;
            }
        }
    }
}
