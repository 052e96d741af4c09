//! A background process that logs to a file and does not outlive its test.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};

use crate::wait::eventually_blocking;

const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A running process. Dropping it kills the process and, if the test failed, prints the tail of its log.
#[derive(Debug)]
pub struct Process {
    command: Command,
    child: Mutex<Child>,
    log: PathBuf,
}

impl Process {
    /// Starts `command` and appends its output to `log`.
    ///
    /// # Errors
    /// If the log cannot be opened or the program cannot be started.
    pub fn start(mut command: Command, log: PathBuf) -> Result<Process> {
        let file = File::options().create(true).append(true).open(&log).with_context(|| log.display().to_string())?;
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let child = command.spawn().with_context(|| format!("cannot start {}", command.get_program().display()))?;
        Ok(Process { command, child: Mutex::new(child), log })
    }

    /// Kills the process if it is running, and starts the same command again.
    ///
    /// # Panics
    /// If the program cannot be started.
    pub fn restart(&mut self) {
        self.kill();
        self.child = Mutex::new(self.command.spawn().expect("restart the process"));
    }

    /// The process ID.
    pub fn id(&self) -> u32 {
        self.child().id()
    }

    /// Everything that the process has logged, across restarts.
    pub fn log(&self) -> String {
        read_log(&self.log)
    }

    /// Sends SIGKILL and waits for the exit. Does nothing if the process has already exited.
    pub fn kill(&self) {
        let mut child = self.child();
        let _ = child.kill();
        let _ = child.wait();
    }

    /// Sends a signal, unless the process has exited.
    ///
    /// # Panics
    /// If the signal cannot be sent.
    pub fn signal(&self, signal: Signal) {
        if self.exit_status().is_none() {
            kill_process(Pid::from_child(&self.child()), signal).expect("send a signal");
        }
    }

    /// Sends SIGSTOP and waits until it has taken effect. Connections stay open, and [`Signal::CONT`] resumes.
    ///
    /// # Panics
    /// On timeout.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        // Threads keep running until one of them is scheduled to handle the signal.
        eventually_blocking("the process to pause", || self.exit_status().is_some() || !has_active_thread(self.id()));
    }

    /// The exit status, or `None` while the process is running.
    ///
    /// # Panics
    /// If the process cannot be polled.
    pub fn exit_status(&self) -> Option<ExitStatus> {
        self.child().try_wait().expect("poll the process")
    }

    /// Checks that the process is still running.
    ///
    /// # Errors
    /// If it has exited. The error includes the tail of its log.
    pub fn check_running(&self) -> Result<()> {
        match self.exit_status() {
            Some(status) => bail!("the process exited ({status})\n{}", log_tail(&self.log)),
            None => Ok(()),
        }
    }

    /// Waits for the process to exit.
    ///
    /// # Panics
    /// On timeout.
    #[track_caller]
    pub fn wait_exit(&self) -> ExitStatus {
        eventually_blocking(&format!("the exit of the process that logs to {}", self.log.display()), || {
            self.exit_status()
        })
    }

    /// Polls until `condition` holds.
    ///
    /// # Panics
    /// On timeout, or as soon as the process has exited.
    #[track_caller]
    pub fn wait_until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        eventually_blocking(what, || {
            // Read the status first: the process may fulfil the condition just before it exits.
            let status = self.exit_status();
            let holds = condition();
            assert!(holds || status.is_none(), "the process exited ({status:?}) while waiting for {what}");
            holds
        });
    }

    /// Asks the process to exit, and gives it some time.
    fn terminate(&self) {
        self.signal(Signal::TERM);
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while self.exit_status().is_none() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    fn child(&self) -> MutexGuard<'_, Child> {
        self.child.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // A server that is instrumented for profile-guided optimization writes no counts if it is killed.
        if std::env::var_os("LLVM_PROFILE_FILE").is_some() {
            self.terminate();
        }
        self.kill();
        if std::thread::panicking() {
            eprintln!("{}", log_tail(&self.log));
        }
    }
}

/// The content of a log file, which is empty if the file does not exist.
pub fn read_log(path: &Path) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

/// The last lines of a log file, under a heading with its path.
pub fn log_tail(path: &Path) -> String {
    let log = read_log(path);
    let mut lines: Vec<_> = log.lines().rev().take(30).map(|line| format!("{line:.400}")).collect();
    lines.reverse();
    format!("--- tail of {}\n{}", path.display(), lines.join("\n"))
}

fn has_active_thread(pid: u32) -> bool {
    std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().any(|thread| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        // The state follows the thread name, which is in parentheses.
        stat.rsplit_once(") ").is_some_and(|(_, fields)| fields.starts_with(['R', 'S', 'D']))
    })
}
