//! The command line of the binary under test.

use std::process::{Command, Output, Stdio};

use anyhow::{Result, bail};
use quorate_testkit::Server;
use quorate_testkit::wait::WAIT_TIMEOUT;

use crate::tools::program;

/// Runs `quorate` subcommands.
#[derive(Clone, Debug)]
pub struct Quorate {
    server: Server,
}

impl Quorate {
    /// Returns the binary under test, or `None` if that is etcd.
    ///
    /// # Panics
    /// When there is no server.
    pub fn find() -> Option<Quorate> {
        let server = Server::find().expect("a server binary");
        server.is_quorate().then_some(Quorate { server })
    }

    /// The path of the binary.
    pub fn binary(&self) -> &std::path::Path {
        self.server.binary()
    }

    /// Runs a command without checking its exit status.
    ///
    /// # Panics
    /// When the process cannot be started.
    pub fn output(&self, args: &[&str]) -> Output {
        let mut command = self.command();
        command.args(args).output().expect("quorate")
    }

    /// Returns a command with no arguments, null stdin and piped output.
    pub fn command(&self) -> Command {
        let mut command = program(self.server.binary());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a command that should succeed, however long it takes, and returns its stdout.
    ///
    /// # Errors
    /// When the command fails. The error includes its output.
    pub fn run(&self, args: &[&str]) -> Result<String> {
        let timeout = format!("{}s", WAIT_TIMEOUT.as_secs());
        let output = self.command().env("QUORATE_COMMAND_TIMEOUT", timeout).args(args).output()?;
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        if !output.status.success() {
            bail!("quorate {}: {}\n{stdout}{stderr}", args.join(" "), output.status);
        }
        Ok(stdout.into_owned())
    }

    /// Runs a command that must fail, and returns its exit code and stderr.
    ///
    /// # Panics
    /// When the command succeeds.
    pub fn run_failing(&self, args: &[&str]) -> (Option<i32>, String) {
        let output = self.output(args);
        assert!(!output.status.success(), "quorate {} should have failed", args.join(" "));
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    }
}
