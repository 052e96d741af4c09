//! Runs client scripts that synchronize with the test through lines on stdin and stdout.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use crate::secure::SecureCluster;

/// A running script, killed on drop.
#[derive(Debug)]
pub struct Program {
    process: Child,
    /// `None` once stdin is closed.
    input: Option<ChildStdin>,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Program {
    /// Starts a script.
    ///
    /// # Panics
    /// When the process cannot be started.
    pub fn start(mut command: Command) -> Program {
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("a script's interpreter");
        let input = process.stdin.take();
        let lines = BufReader::new(process.stdout.take().expect("piped stdout")).lines();
        Program { process, input, lines }
    }

    /// Starts a script against a cluster [`with_users`](SecureCluster::with_users). The certificate paths are passed in
    /// the environment.
    ///
    /// # Panics
    /// When the process cannot be started.
    pub fn start_on(cluster: &SecureCluster, mut command: Command) -> Program {
        for (variable, file) in [("TLS_CA", "ca.pem"), ("TLS_CERT", "client.pem"), ("TLS_KEY", "client.key")] {
            command.env(variable, cluster.file(file));
        }
        command.env("SERVER", if cluster.is_quorate() { "quorate" } else { "etcd" });
        Program::start(command)
    }

    /// Reads the next line and asserts that it is `expected`.
    ///
    /// # Panics
    /// When the script prints a different line or exits.
    pub fn expect_line(&mut self, expected: &str) {
        let line = self.lines.next().map(|line| line.expect("a line"));
        assert_eq!(line.as_deref(), Some(expected), "the script's output");
    }

    /// Writes a line to the script's stdin.
    ///
    /// # Panics
    /// When the script has exited.
    pub fn send_line(&mut self, line: &str) {
        let input = self.input.as_mut().expect("stdin is open");
        writeln!(input, "{line}").expect("write to the script");
    }

    /// Closes the script's stdin, then calls [`finish`](Self::finish).
    ///
    /// # Panics
    /// When the script fails.
    pub fn close_input_and_finish(mut self) {
        drop(self.input.take());
        self.finish();
    }

    /// Waits for the script to print `ok` and exit successfully.
    ///
    /// # Panics
    /// When the script fails.
    pub fn finish(mut self) {
        self.expect_line("ok");
        let status = self.process.wait().expect("the process exits");
        assert!(status.success(), "{status}");
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
