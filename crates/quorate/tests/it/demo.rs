//! The demo cluster starts, survives the loss of its leader, and leaves no processes behind.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Instant;

use crate::programs::{QUORATE, etcd_server};
use quorate_testkit::wait::WAIT_TIMEOUT;
use rustix::process::{Pid, Signal, kill_process};

/// A running demo and its output.
struct Demo {
    process: Child,
    lines: Receiver<String>,
}

impl Demo {
    fn start(dir: &Path, server: &[String], flags: &[&str]) -> Self {
        let mut command = Command::new(QUORATE);
        command.arg("demo").arg("--dir").arg(dir).args(flags);
        // Members can be any program that accepts etcd's options.
        if let [program] = server {
            command.args(["--program", program]);
        }
        let mut process = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().unwrap();
        let stdout = BufReader::new(process.stdout.take().unwrap());
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || stdout.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Demo { process, lines }
    }

    /// Waits for lines that contain these texts, in any order.
    fn expect_all(&self, texts: &[&str]) {
        let mut missing = texts.to_vec();
        while !missing.is_empty() {
            let line = self.expect("");
            missing.retain(|text| !line.contains(text));
        }
    }

    /// Returns the next line that contains `text`.
    fn expect(&self, text: &str) -> String {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let line = self.lines.recv_timeout(left).unwrap_or_else(|_| panic!("no line contained: {text}"));
            println!("{line}");
            if line.contains(text) {
                return line;
            }
        }
    }

    /// Parses the introduction. Returns the members' process IDs and the endpoints.
    fn introduction(&self) -> (Vec<Pid>, String) {
        let pids = ["  n1  http", "  n2  http", "  n3  http"].map(|name| {
            let line = self.expect(name);
            let (_, rest) = line.split_once(" pid ").unwrap();
            Pid::from_raw(rest.split(' ').next().unwrap().parse().unwrap()).unwrap()
        });
        let line = self.expect("ETCDCTL_ENDPOINTS=");
        (pids.to_vec(), line.split_once("ETCDCTL_ENDPOINTS=").unwrap().1.to_owned())
    }

    fn stop(mut self) {
        let pid = Pid::from_child(&self.process);
        kill_process(pid, Signal::INT).unwrap();
        self.expect("Stopped");
        assert!(self.process.wait().unwrap().success());
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        // After a successful test the process has exited, and its ID may have been reused.
        if matches!(self.process.try_wait(), Ok(None)) {
            let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
            let _ = self.process.wait();
        }
    }
}

/// Reserves a client and a peer port for each member. Other tests may hold the default ports.
fn base_port(nodes: u16) -> String {
    quorate_testkit::free_port_range(2 * nodes).unwrap().to_string()
}

fn quorate(endpoints: &str, args: &[&str]) -> String {
    let mut command = Command::new(QUORATE);
    let output = command.args(args).env_clear().env("QUORATE_ENDPOINTS", endpoints).output().unwrap();
    assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Whether the process exists and is not a zombie.
fn is_running(pid: Pid) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    !status.is_empty() && !status.contains("State:\tZ")
}

#[test]
fn the_demo_survives_a_failover_and_resumes_its_data() {
    let Some(server) = etcd_server() else {
        quorate_testkit::skip("etcd");
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let demo = Demo::start(dir.path(), &server, &["--base-port", &base_port(3)]);
    let announcement = demo.expect(" is the leader (term ");
    let (name, _) = announcement.split_once(" is the leader").unwrap();
    let leader = name.chars().last().unwrap().to_digit(10).unwrap() as usize;
    let (pids, endpoints) = demo.introduction();
    assert_eq!(quorate(&endpoints, &["put", "greeting", "hello"]), "OK\n");

    kill_process(pids[leader - 1], Signal::KILL).unwrap();
    demo.expect(&format!("n{leader} is down: killed by signal 9"));
    // The member may restart before the election finishes, and may even win it.
    demo.expect_all(&[&format!("n{leader} is back"), " is the leader"]);
    assert_eq!(quorate(&endpoints, &["get", "greeting"]), "greeting\nhello\n");
    demo.stop();
    assert!(!pids.into_iter().any(is_running));

    let again = Demo::start(dir.path(), &server, &[]);
    let (pids, same_endpoints) = again.introduction();
    assert_eq!(same_endpoints, endpoints);
    assert_eq!(quorate(&endpoints, &["get", "greeting"]), "greeting\nhello\n");
    again.stop();
    assert!(!pids.into_iter().any(is_running));
}

mod slow {
    use super::*;

    #[test]
    fn a_member_that_cannot_start_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(QUORATE);
        command.arg("demo").arg("--dir").arg(dir.path()).args(["--nodes", "1", "--program", "/does/not/exist"]);
        let output = command.args(["--base-port", &base_port(1)]).output().unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1));
        assert!(errors.contains("n1 failed to start (spawn failed: "), "{errors}");
    }
}
