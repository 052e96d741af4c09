//! The systemd protocol: socket activation, a low file limit, startup, readiness and watchdog notifications, and
//! shutdown. Python stands in for systemd, because passing file descriptors from Rust needs unsafe code.

use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};

use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_testkit::{Member, Process, Signal, program};

use crate::programs::QUORATE;

const LAUNCHER: &str = "
import os, resource, socket, sys
listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
listener.bind(('127.0.0.1', int(sys.argv[1])))
listener.listen(16)
if listener.fileno() != 3:
    os.dup2(listener.fileno(), 3)
os.set_inheritable(3, True)
resource.setrlimit(resource.RLIMIT_NOFILE, (64, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
os.environ['LISTEN_FDS'] = '1'
os.environ['LISTEN_PID'] = str(os.getpid())
os.execv(sys.argv[2], sys.argv[2:])
";

#[test]
fn socket_activation_and_watchdog_notifications_work() {
    if Command::new("python3").arg("--version").stdout(Stdio::null()).status().is_err() {
        quorate_testkit::skip("python3");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let notified = UnixDatagram::bind(dir.path().join("notify")).unwrap();
    notified.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let member = Member::new(dir.path(), "default").unwrap();
    let mut command = program("python3".as_ref());
    command
        .args(["-c", LAUNCHER, &member.client.port().to_string(), QUORATE, "server", "--storage-engine", "memory"])
        .args(member.flags())
        .arg(format!("--initial-cluster=default={}", member.peer_url()))
        .env("NOTIFY_SOCKET", dir.path().join("notify"))
        .env("WATCHDOG_USEC", "500000");
    let process = Process::start(command, member.log_path()).unwrap();
    // The socket is listening before the server starts, so connections wait in its backlog.
    process.wait_until("the socket", || TcpStream::connect(("127.0.0.1", member.client.port())).is_ok());
    let starting = "EXTEND_TIMEOUT_USEC=30000000\nWATCHDOG=1";
    let mut expected = vec![starting, "READY=1", "WATCHDOG=1", "WATCHDOG=1", "STOPPING=1"];
    let mut is_terminated = false;
    while let Some(next) = expected.first() {
        let mut buffer = [0; 64];
        let length = notified.recv(&mut buffer).unwrap_or_else(|error| panic!("did not receive {next}: {error}"));
        let got = std::str::from_utf8(&buffer[..length]).unwrap();
        // Extra watchdog pings are allowed.
        if got == *next {
            expected.remove(0);
        } else {
            assert!(got.ends_with("WATCHDOG=1"), "{got}");
        }
        if got == "READY=1" {
            let limits = std::fs::read_to_string(format!("/proc/{}/limits", process.id())).unwrap();
            let files = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
            let files: Vec<_> = files.split_whitespace().collect();
            assert_eq!(files[0], files[1], "the soft limit must be raised to the hard limit");
        }
        // More pings may be queued, and a second signal would cut the shutdown short.
        if expected == ["STOPPING=1"] && !std::mem::replace(&mut is_terminated, true) {
            process.signal(Signal::TERM);
        }
    }
    assert!(process.wait_exit().success());
}
