//! Black-box tests of process and socket options, such as `--memory-mlock` and `--socket-reuse-port`.

use std::process::Command;

use quorate_testkit::{Member, Process, Url, program};

use crate::programs::{QUORATE, is_healthy};

struct Server {
    process: Process,
    member: Member,
    _dir: tempfile::TempDir,
}

impl Server {
    fn start(options: &[&str]) -> Self {
        Self::start_on(|_| (), options)
    }

    /// Starts a server after `set_ports` has changed its ports.
    fn start_on(set_ports: impl FnOnce(&mut Member), options: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut member = Member::new(dir.path(), "default").unwrap();
        set_ports(&mut member);
        let mut command = program(QUORATE.as_ref());
        command.args(["server", "--storage-engine=memory", "--log-level=error"]).args(member.flags()).args(options);
        Server { process: Process::start(command, member.log_path()).unwrap(), member, _dir: dir }
    }

    /// Waits for startup. Returns the log if the server exits, or `None` once it is healthy.
    fn failure(&self) -> Option<String> {
        self.process
            .wait_until("health or an exit", || self.process.exit_status().is_some() || is_healthy(&self.member));
        self.process.exit_status().map(|_| self.process.log())
    }

    /// Locked memory in KiB.
    fn locked(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.process.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmLck:")).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }
}

#[test]
fn memory_is_locked_or_startup_fails_with_a_reason() {
    let server = Server::start(&["--memory-mlock"]);
    // The outcome depends on the machine's memory lock limit.
    match server.failure() {
        Some(error) => assert!(error.contains("--memory-mlock: "), "{error}"),
        None => assert!(server.locked() > 0),
    }
    let server = Server::start(&[]);
    assert_eq!((server.failure(), server.locked()), (None, 0));
}

#[test]
fn a_port_is_shared_only_if_all_servers_set_reuse_port() {
    let first = Server::start(&["--socket-reuse-port"]);
    assert_eq!(first.failure(), None);
    let same_ports = |member: &mut Member| {
        member.client = first.member.client.clone();
        member.peer = first.member.peer.clone();
    };
    // Without the flag, a server cannot bind the shared ports.
    Server::start_on(same_ports, &[]).process.wait_exit();
    let second = Server::start_on(same_ports, &["--socket-reuse-port"]);
    second.process.wait_until("a second listener", || listeners(first.member.client.port()) >= 2);
    drop(first);
    assert_eq!(second.failure(), None);
}

/// The number of sockets listening on this loopback port.
fn listeners(port: u16) -> usize {
    const LISTENING: &str = "0A";
    let address = format!("0100007F:{port:04X}");
    let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let listens = |line: &&str| {
        let mut columns = line.split_whitespace().skip(1);
        columns.next() == Some(address.as_str()) && columns.nth(1) == Some(LISTENING)
    };
    sockets.lines().filter(listens).count()
}

#[test]
fn clients_connect_over_a_unix_socket() {
    let dir = tempfile::tempdir().unwrap();
    let socket = format!("unix://{}", dir.path().join("q.sock").display());
    let port = quorate_testkit::free_port().unwrap();
    let listen = format!("--listen-client-urls=http://127.0.0.1:{port},{socket}");
    let server = Server::start_on(|member| member.client = Url::loopback(port), &[&listen]);
    assert_eq!(server.failure(), None);
    let run = |args: &[&str]| {
        let output = Command::new(QUORATE).args(["--endpoints", &socket]).args(args).env_clear().output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    assert_eq!(run(&["put", "a", "1"]), (Some(0), "OK\n".to_owned()));
    assert_eq!(run(&["get", "a"]), (Some(0), "a\n1\n".to_owned()));
}

#[test]
fn a_data_directory_created_by_auto_tls_is_private() {
    let server = Server::start(&["--auto-tls"]);
    assert_eq!(server.failure(), None);
    let data = &server.member.data_dir;
    assert!(data.join("fixtures/client/cert.pem").exists());
    let mode = std::os::unix::fs::PermissionsExt::mode(&data.metadata().unwrap().permissions());
    assert_eq!(mode & 0o777, 0o700);
}

/// A failed start must not persist state that would override corrected options on the next start.
#[test]
fn a_port_in_use_is_reported_and_nothing_is_written() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let server = Server::start_on(|member| member.peer = Url::loopback(taken.local_addr().unwrap().port()), &[]);
    let error = server.failure().expect("startup fails");
    assert!(error.contains("cannot listen for peers on") && error.contains("another process listens there"), "{error}");
    let data = &server.member.data_dir;
    let mode = std::os::unix::fs::PermissionsExt::mode(&data.metadata().unwrap().permissions());
    assert_eq!(mode & 0o777, 0o700, "the directory must be private");
    assert!(!data.join("IDENTITY").exists());
}
