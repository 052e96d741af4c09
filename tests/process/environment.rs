//! A member whose surroundings fail: its log is not read, its files are deleted, or it has no file descriptors left.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Stdio};

use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use quorate_testkit::{Member, Process, Server, program};
use quorate_tests::client::Client;
use quorate_tests::http;
use rustix::process::{Pid, Resource, Rlimit, Signal, kill_process, prlimit};

use crate::compression::incompressible;

/// `None` if the tests run against etcd.
fn quorate() -> Option<Server> {
    Some(Server::find().unwrap()).filter(Server::is_quorate)
}

async fn connect(member: &Member) -> Client {
    let client = Client::new(&member.client_url(), WAIT_TIMEOUT);
    eventually("a first write", async || client.put("first", "value").await).await;
    client
}

async fn start(server: &Server, dir: &Path, flags: &[&str]) -> (Member, Process, Client) {
    let member = Member::new(dir, "m").unwrap();
    let mut command = server.command();
    command.args(member.flags()).args(flags);
    let process = Process::start(command, member.log_path()).unwrap();
    let client = connect(&member).await;
    (member, process, client)
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts a member whose standard error is already full, and returns the end that nobody has read.
async fn start_with_blocked_log(server: &Server, member: &Member) -> (KillOnDrop, UnixStream) {
    let (unread, mut stderr) = UnixStream::pair().unwrap();
    stderr.set_nonblocking(true).unwrap();
    while stderr.write(&[b'\n'; 1024]).is_ok() {}
    stderr.set_nonblocking(false).unwrap();
    let mut command = server.command();
    command.args(member.flags()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(OwnedFd::from(stderr));
    let child = KillOnDrop(command.spawn().unwrap());
    connect(member).await;
    (child, unread)
}

#[tokio::test]
async fn a_member_serves_and_stops_while_its_log_is_not_read() {
    let Some(server) = quorate() else { return };
    let dir = tempfile::tempdir().unwrap();
    let member = Member::new(dir.path(), "m").unwrap();
    let (mut child, _unread) = start_with_blocked_log(&server, &member).await;
    let alive = http::request(&format!("127.0.0.1:{}", member.client.port()), "GET /livez").await.unwrap();
    assert_eq!(alive.body, "ok\n");
    kill_process(Pid::from_child(&child.0), Signal::TERM).unwrap();
    eventually("the exit", async || child.0.try_wait().unwrap().is_some()).await;
    assert!(child.0.wait().unwrap().success());
}

#[tokio::test]
async fn a_log_reader_that_resumes_gets_the_first_line_and_the_last() {
    let Some(server) = quorate() else { return };
    let dir = tempfile::tempdir().unwrap();
    let (child, unread) = start_with_blocked_log(&server, &Member::new(dir.path(), "m").unwrap()).await;
    unread.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let mut lines = BufReader::new(unread).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("serving clients")));
    kill_process(Pid::from_child(&child.0), Signal::TERM).unwrap();
    assert!(lines.any(|line| line.contains(r#""stopped""#)));
}

#[tokio::test]
async fn every_acknowledged_write_can_be_saved_after_the_wal_is_deleted() {
    let Some(server) = quorate() else { return };
    let dir = tempfile::tempdir().unwrap();
    let (member, process, client) = start(&server, dir.path(), &[]).await;
    let mut acknowledged = client.put("key", "before").await.unwrap();
    std::fs::remove_dir_all(member.data_dir.join("wal")).unwrap();
    eventually("a write to fail", async || {
        client.put("key", "after").await.map(|revision| acknowledged = revision).is_err()
    })
    .await;
    process.wait_exit();
    let mut save = program(server.binary());
    save.args(["snapshot", "save"]).arg(dir.path().join("saved.db")).arg("--data-dir").arg(&member.data_dir);
    assert!(!save.output().unwrap().status.success(), "a missing WAL is not skipped silently");
    let output = save.arg("--wal-dir=/dev/null").output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    // The write that failed may have been applied too.
    assert!((0..2).any(|extra| text.contains(&format!("at revision {},", acknowledged + extra))), "{text}");
}

#[tokio::test]
async fn the_log_grows_while_connections_hold_every_file_descriptor() {
    write_without_descriptors(&["--storage-engine=redb", "--wal-segment-bytes=1048576"], 100, 6).await;
}

async fn write_without_descriptors(flags: &[&str], descriptors: u64, puts: usize) {
    let Some(server) = quorate() else { return };
    let dir = tempfile::tempdir().unwrap();
    // The idle connections must keep their descriptors, however long the writes take.
    let flags = [flags, &["--header-read-timeout=1h"]].concat();
    let (member, process, client) = start(&server, dir.path(), &flags).await;
    // The member has derived its connection limit from the higher limit that it started with.
    let limit = Rlimit { current: Some(descriptors), maximum: Some(descriptors) };
    prlimit(Pid::from_raw(process.id().cast_signed()), Resource::Nofile, limit).unwrap();
    let _idle: Vec<_> =
        (0..descriptors).map(|_| TcpStream::connect(("127.0.0.1", member.client.port())).unwrap()).collect();
    process.wait_until("a failed accept", || process.log().contains("Too many open files"));
    for _ in 0..puts {
        client.put("key", &incompressible(600_000)).await.unwrap();
    }
    process.check_running().unwrap();
}

mod slow {
    use super::*;

    #[tokio::test]
    async fn a_member_stops_when_its_files_are_deleted_or_replaced() {
        let Some(server) = quorate() else { return };
        let delete_segment: fn(&Path) = |data| std::fs::remove_file(data.join("wal/0000000000000001.wal")).unwrap();
        let replace_segment: fn(&Path) = |data| {
            let segment = data.join("wal/0000000000000001.wal");
            std::fs::copy(&segment, data.join("copy")).unwrap();
            std::fs::rename(data.join("copy"), segment).unwrap();
        };
        let empty_segment: fn(&Path) = |data| std::fs::write(data.join("wal/0000000000000001.wal"), "").unwrap();
        let delete_engine: fn(&Path) = |data| std::fs::remove_file(data.join("engine.redb")).unwrap();
        for (damage, message) in [
            (delete_segment, "1.wal was deleted or replaced"),
            (replace_segment, "1.wal was deleted or replaced"),
            (empty_segment, "1.wal was deleted or replaced"),
            (delete_engine, "the file was deleted while it was in use"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let (member, process, _) = start(&server, dir.path(), &["--storage-engine=redb"]).await;
            damage(&member.data_dir);
            assert_eq!(process.wait_exit().code(), Some(1));
            assert!(process.log().contains(message), "{message}");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn sled_is_not_reopened_while_connections_hold_every_file_descriptor() {
        let flags = [
            "--storage-engine=sled",
            "--engine-cache-bytes=1048576",
            "--write-buffer-bytes=1048576",
            "--compression=false",
        ];
        write_without_descriptors(&flags, 200, 50).await;
    }
}
