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

#[test]
fn losing_a_lock_while_its_command_runs_prints_a_warning() {
    let server = Etcd::start(&quorate_server());
    // The command runs until this file exists, or for a minute.
    let done = server.dir().join("done");
    let script = r#"echo $ETCD_LOCK_KEY; for _ in $(seq 600); do test -e "$0" || sleep 0.1; done"#;
    let mut holder = start(&server.endpoint(), &["lock", "l", "--", "sh", "-c", script, done.to_str().unwrap()]);
    let mut stdout = BufReader::new(holder.stdout.take().unwrap());
    let mut key = String::new();
    stdout.read_line(&mut key).unwrap();
    let lease = key.trim().strip_prefix("l/").expect("the lock key");
    assert!(start(&server.endpoint(), &["lease", "revoke", lease]).wait().unwrap().success());
    let mut errors = BufReader::new(holder.stderr.take().unwrap()).lines();
    assert!(errors.any(|line| line.unwrap().contains("the lock is lost")), "no warning was printed");
    std::fs::write(done, "").unwrap();
    assert!(holder.wait().unwrap().success());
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
