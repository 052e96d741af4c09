//! How commands exit when standard error is closed, the cluster is unreachable, or a lock is lost.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use crate::programs::{Etcd, QUORATE, quorate_server};

fn start(endpoints: &str, args: &[&str]) -> Child {
    Command::new(QUORATE)
        .args(["--endpoints", endpoints])
        .args(args)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

#[test]
fn closed_stderr_does_not_abort_the_process() {
    let mut get = start("127.0.0.1:1", &["--command-timeout=1s", "get", "a"]);
    // The command writes its error only after the one-second timeout.
    drop(get.stderr.take());
    assert_eq!(get.wait().unwrap().code(), Some(1));
}

/// Starts a command, and returns it with the first line that it prints, such as its key.
fn hold(server: &Etcd, line: &[&str]) -> (Child, String) {
    let mut holder = start(&server.endpoint(), &[&["--command-timeout=60s"], line].concat());
    let mut key = String::new();
    BufReader::new(holder.stdout.as_mut().unwrap()).read_line(&mut key).unwrap();
    (holder, key.trim().to_owned())
}

fn run(server: &Etcd, line: &[&str]) {
    assert!(start(&server.endpoint(), &[&["--command-timeout=60s"], line].concat()).wait().unwrap().success());
}

/// Checks that `holder` fails with `message`. Its output ends only once every process that it started has exited.
#[track_caller]
fn assert_fails(holder: Child, message: &str) -> String {
    let output = holder.wait_with_output().unwrap();
    assert!(output.status.code() == Some(1) && String::from_utf8_lossy(&output.stderr).contains(message), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn losing_a_lock_stops_its_command_and_fails_although_that_succeeds() {
    let server = Etcd::start(&quorate_server());
    let script = "trap 'exit 0' TERM; (echo $ETCD_LOCK_KEY; sleep 100; echo survived)";
    let (holder, key) = hold(&server, &["lock", "l", "--ttl=600", "--", "sh", "-c", script]);
    run(&server, &["lease", "revoke", key.strip_prefix("l/").expect("the lock key")]);
    assert_eq!(assert_fails(holder, "so the command was stopped"), "");
}

#[test]
fn losing_a_lock_kills_a_subprocess_that_ignores_sigterm() {
    let server = Etcd::start(&quorate_server());
    let script = "(trap '' TERM; echo $ETCD_LOCK_KEY; sleep 100; echo survived); echo next step";
    let (holder, key) = hold(&server, &["lock", "l", "--ttl=600", "--", "sh", "-c", script]);
    run(&server, &["del", &key]);
    assert_eq!(assert_fails(holder, "so the command was stopped"), "");
}

#[test]
#[cfg(target_os = "linux")]
fn losing_a_lock_stops_a_worker_whose_parent_has_exited() {
    let server = Etcd::start(&quorate_server());
    let script = "( (sleep 100; echo survived) & ); echo $ETCD_LOCK_KEY; sleep 100";
    let (holder, key) = hold(&server, &["lock", "l", "--ttl=600", "--", "sh", "-c", script]);
    run(&server, &["del", &key]);
    assert_eq!(assert_fails(holder, "so the command was stopped"), "");
}

#[test]
fn a_watch_does_not_resume_in_a_new_keyspace_of_the_same_name() {
    let server = Etcd::start(&quorate_server());
    run(&server, &["keyspace", "create", "a"]);
    run(&server, &["--keyspace=a", "put", "k", "old"]);
    let (watcher, _) = hold(&server, &["--keyspace=a", "watch", "k", "--rev=1", "-w=json"]);
    let signal =
        |name: &str| assert!(Command::new("kill").args([name, &watcher.id().to_string()]).status().unwrap().success());
    // Otherwise it could find no keyspace at all, and fail for that.
    signal("-STOP");
    run(&server, &["keyspace", "delete", "a", "--yes"]);
    run(&server, &["keyspace", "create", "a"]);
    signal("-CONT");

    let output = watcher.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(5), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("has been replaced"), "{output:?}");
}

#[test]
fn a_lock_that_is_lost_as_its_command_ends_is_a_failure() {
    let server = Etcd::start(&quorate_server());
    let script = r#"echo; exec "$0" --endpoints "$1" --command-timeout=60s del "$ETCD_LOCK_KEY""#;
    let (holder, _) = hold(&server, &["lock", "l", "--ttl=600", "--", "sh", "-c", script, QUORATE, &server.endpoint()]);
    assert_fails(holder, "the lock is lost");
}

#[test]
fn a_holder_without_a_command_fails_when_its_key_is_deleted() {
    let server = Etcd::start(&quorate_server());
    for (line, message) in
        [(["lock", "l", "--ttl=600"], "the lock is lost"), (["elect", "e", "me"], "leadership is lost")]
    {
        let (holder, key) = hold(&server, &line);
        run(&server, &["del", &key]);
        assert_fails(holder, message);
    }
}

#[test]
fn an_interrupted_restore_removes_its_directory() {
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join("s.db");
    let dir = root.path().join("n1");
    // A sparse file with a snapshot's magic number, large enough that reading it takes a while.
    std::fs::write(&file, [&[0_u8; 16][..], &0xED0C_DAED_u32.to_le_bytes()].concat()).unwrap();
    std::fs::OpenOptions::new().write(true).open(&file).unwrap().set_len((16 << 30) + 32).unwrap();
    let paths = [&file, &dir].map(|path| path.to_str().unwrap());
    let mut restore = start("127.0.0.1:1", &["snapshot", "restore", paths[0], "--data-dir", paths[1]]);
    while !dir.exists() {
        assert!(restore.try_wait().unwrap().is_none(), "the restore exited early");
        std::thread::sleep(Duration::from_millis(1));
    }
    assert!(Command::new("kill").args(["-TERM", &restore.id().to_string()]).status().unwrap().success());
    assert_eq!(restore.wait().unwrap().code(), Some(5));
    assert!(!dir.exists());
}

mod slow {
    use quorate_testkit::wait::eventually_blocking;

    use super::*;

    const SESSION_TTL: Duration = Duration::from_secs(60);

    #[test]
    fn keep_alive_fails_when_an_outage_outlasts_the_lease() {
        let server = Etcd::start(&quorate_server());
        let keeper = eventually_blocking("a renewal before the lease expires", || {
            let (_, granted) = hold(&server, &["lease", "grant", "5"]);
            let (keeper, renewed) = hold(&server, &["lease", "keep-alive", granted.split(' ').nth(1)?]);
            renewed.contains("keepalived").then_some(keeper)
        });
        drop(server);
        assert_eq!(keeper.wait_with_output().unwrap().status.code(), Some(2));
    }

    #[test]
    fn elect_does_not_wait_for_its_session_when_the_cluster_is_unreachable() {
        let server = Etcd::start(&quorate_server());
        // As in etcdctl, a trailing comma is ignored.
        let endpoints = format!("{},", server.endpoint());
        let mut attempt = 0;
        // The short timeout also applies to the campaign, whose key would then block the same election.
        let (mut leader, started) = eventually_blocking("a campaign within the command's timeout", || {
            attempt += 1;
            let started = Instant::now();
            let mut leader = start(&endpoints, &["--command-timeout=3s", "elect", &format!("e{attempt}"), "me"]);
            let mut key = String::new();
            BufReader::new(leader.stdout.as_mut().unwrap()).read_line(&mut key).unwrap();
            if key.is_empty() {
                return Err(leader.wait_with_output());
            }
            assert!(key.starts_with(&format!("e{attempt}/")), "expected the leader key: {key:?}");
            Ok((leader, started))
        });
        drop(server);
        assert!(Command::new("kill").args(["-TERM", &leader.id().to_string()]).status().unwrap().success());
        assert_eq!(leader.wait().unwrap().code(), Some(1));
        assert!(started.elapsed() < SESSION_TTL, "the command waited for its session to expire");
    }
}
