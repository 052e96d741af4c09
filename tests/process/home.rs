//! Runs shell scripts as a user would, in a directory and on loopback addresses of their own.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use quorate_testkit::wait::{accept_if, eventually_blocking};
use quorate_testkit::{free_network, log_tail};
use quorate_tests::quorate::Quorate;
use quorate_tests::tools::{program, scratch_dir};
use rustix::process::{Pid, Signal, kill_process_group};

/// A user's home directory, and what their shell has left running.
pub struct Home {
    /// Each leads a process group, which also holds its background jobs.
    shells: Vec<Child>,
    dir: tempfile::TempDir,
    quorate: Quorate,
    /// The loopback prefix that replaces `127.0.0.`.
    network: String,
}

impl Home {
    pub fn new() -> Option<Self> {
        let quorate = Quorate::find()?;
        Some(Self { shells: Vec::new(), dir: scratch_dir().unwrap(), quorate, network: free_network() })
    }

    pub fn path(&self, relative: &str) -> PathBuf {
        self.dir.path().join(relative)
    }

    fn shell(&self, script: &str) -> Command {
        let path = format!("{}:{}", self.quorate.binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
        let mut shell = program(Path::new("sh"));
        // A file instead of a pipe, which background jobs would hold open.
        shell.args(["-ec", &format!("exec > output 2>&1\n{}", script.replace("127.0.0.", &self.network))]);
        shell.current_dir(self.dir.path()).env("PATH", path).env("XDG_CONFIG_HOME", self.path("config"));
        shell.env("QUORATE_COMMAND_TIMEOUT", "10s").env_remove("QUORATE_CONTEXT").stdin(Stdio::null());
        shell
    }

    /// Returns whether the script succeeded, and its output.
    pub fn try_run(&self, script: &str) -> (bool, String) {
        let is_success = self.shell(script).status().unwrap().success();
        (is_success, self.last_output())
    }

    /// Runs a script that starts members in the background. They are killed when the test ends.
    #[track_caller]
    pub fn start(&mut self, script: &str) -> String {
        let shell = self.shell(script).process_group(0).spawn().unwrap();
        self.shells.push(shell);
        assert!(self.shells.last_mut().unwrap().wait().unwrap().success(), "{}", self.last_output());
        self.last_output()
    }

    fn last_output(&self) -> String {
        std::fs::read_to_string(self.path("output")).unwrap()
    }

    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let (is_success, output) = self.try_run(script);
        assert!(is_success, "{script}: {output}");
        output
    }

    #[track_caller]
    pub fn fails(&self, script: &str, expected: &str) {
        let (is_success, output) = self.try_run(script);
        assert!(!is_success && output.contains(expected), "{script}: {output}");
    }

    /// As [`Self::fails`], but repeats a script that fails with a timeout, as it may on a busy machine.
    #[track_caller]
    pub fn fails_when_answered(&self, script: &str, expected: &str) {
        let is_answered = |(is_success, output): &(bool, String)| *is_success || !output.contains("timed out");
        let (is_success, output) = eventually_blocking(script, || accept_if(self.try_run(script), is_answered));
        assert!(!is_success && output.contains(expected), "{script}: {output}");
    }

    /// Repeats a script until its output has every one of `expected`.
    #[track_caller]
    pub fn wait_for(&self, script: &str, expected: &[&str]) -> String {
        let has_all = |output: &String| expected.iter().all(|text| output.contains(text));
        eventually_blocking(&format!("{expected:?} from {script}"), || accept_if(self.try_run(script).1, has_all))
    }

    /// The path and contents of every file below a directory, without links.
    pub fn files(&self, relative: &str) -> Vec<(PathBuf, Vec<u8>)> {
        let listed = self.run(&format!("find {relative} -type f | sort"));
        listed.lines().map(|file| (self.path(file), std::fs::read(self.path(file)).unwrap())).collect()
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        for shell in &self.shells {
            // Its jobs may all have exited.
            let _ = kill_process_group(Pid::from_child(shell), Signal::KILL);
        }
        if std::thread::panicking() {
            let (_, logs) = self.try_run("find . -type f -name '*log*' ! -path './backup/*' | sort");
            logs.lines().for_each(|log| eprintln!("{}", log_tail(&self.path(log))));
        }
    }
}
