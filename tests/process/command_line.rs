//! How long-running and multi-endpoint `quorate` commands handle failures.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

use quorate_testkit::wait::eventually;
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::programs::Program;
use quorate_tests::quorate::Quorate;

/// Starts a single member and returns it with the CLI.
async fn start() -> Option<(Cluster, Quorate)> {
    let quorate = Quorate::find()?;
    Some((Cluster::start(ClusterSpec::new(1)).await?, quorate))
}

/// Like `start`, with auth enabled. The password of root is `pw`.
async fn start_with_a_user() -> Option<(Cluster, Quorate)> {
    let (cluster, quorate) = start().await?;
    run(&cluster, &quorate, "user add root:pw");
    run(&cluster, &quorate, "auth enable");
    Some((cluster, quorate))
}

fn command(cluster: &Cluster, quorate: &Quorate, line: &str) -> Command {
    let mut command = quorate.command();
    command.args(["--endpoints", &cluster.endpoint(0)]).args(line.split(' '));
    command
}

/// Runs a command that must succeed and returns its stdout.
#[track_caller]
fn run(cluster: &Cluster, quorate: &Quorate, line: &str) -> String {
    let output = command(cluster, quorate, line).output().expect("quorate");
    assert!(output.status.success(), "quorate {line}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_reauthenticates_when_its_token_is_invalidated() {
    let Some((mut cluster, quorate)) = start_with_a_user().await else { return };
    run(&cluster, &quorate, "--user root:pw put a 1");
    let mut watch = Program::start(command(&cluster, &quorate, "--user root:pw watch a --rev 1"));
    ["PUT", "a", "1"].iter().for_each(|line| watch.expect_line(line));
    // Invalidate all tokens, then break the stream.
    run(&cluster, &quorate, "--user root:pw auth disable");
    run(&cluster, &quorate, "auth enable");
    cluster.kill9(0);
    cluster.restart(0);
    run(&cluster, &quorate, "--user root:pw --command-timeout 20s put a 2");
    ["PUT", "a", "2"].iter().for_each(|line| watch.expect_line(line));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_command_exits_and_releases_its_keys() {
    let Some((cluster, quorate)) = start().await else { return };
    run(&cluster, &quorate, "put a 1");
    let mut watch = command(&cluster, &quorate, "watch -i").stdin(Stdio::piped()).spawn().expect("quorate");
    // Keep stdin open: neither `cat` nor the exit may wait for more input.
    let mut input = watch.stdin.take().expect("piped stdin");
    writeln!(input, "watch a --rev 1 -- sh -c 'cat; exit 3'").expect("write to stdin");
    let status = eventually("the watch to exit", async || watch.try_wait().expect("poll the process")).await;
    assert_eq!(status.code(), Some(1));

    let mut candidate = command(&cluster, &quorate, "elect e me").spawn().expect("quorate");
    // Close stdout, so that printing the election result fails.
    drop(candidate.stdout.take());
    assert_eq!(candidate.wait().expect("the process exits").code(), Some(1));
    assert_eq!(run(&cluster, &quorate, "get --prefix e/"), "", "the leader key is released");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_conflict_changes_nothing_and_exits_with_7() {
    let Some((cluster, quorate)) = start().await else { return };
    let run = |line: &str| run(&cluster, &quorate, &format!("--command-timeout 2m {line}"));
    let conflict = |line: &str| {
        let output = command(&cluster, &quorate, line).args(["--command-timeout", "2m"]).output().expect("quorate");
        assert_eq!(output.status.code(), Some(7), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert_eq!(run("put k 1 --if-absent --ttl 10m"), "OK\n");
    assert!(conflict("put k 2 --if-absent").contains("key \"k\" already exists, at revision 2"));
    assert!(conflict("put k 2 --if-revision 1").contains("is at revision 2, not 1"));
    for line in ["put k 2 --if-revision -1", "del k --if-revision 0"] {
        let output = command(&cluster, &quorate, line).output().expect("quorate");
        assert!(String::from_utf8_lossy(&output.stderr).contains("is not in 1.."), "{output:?}");
    }
    assert!(conflict("del other --if-revision 2").contains("does not exist"));
    assert!(!run("get k -w fields").contains("\"Lease\" : 0"));
    assert_eq!(run("put k 3 --if-revision 2 --prev-kv"), "OK\nk\n1\n");
    assert_eq!(run("del k --if-revision 3"), "1\n");
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn get_put_and_del_survive_a_frozen_leader() {
        let Some(quorate) = Quorate::find() else { return };
        let Some(mut cluster) = Cluster::start(ClusterSpec::new(3).with_fast_elections()).await else { return };
        let endpoints = format!("--endpoints={}", cluster.endpoints().join(","));
        let run = |line: &str| quorate.run(&[vec![&*endpoints], line.split(' ').collect()].concat()).unwrap();
        run("put k 1");
        let leader = cluster.wait_leader().await;
        cluster.stop(leader);
        assert_eq!(run("put k 2 --prev-kv"), "OK\nk\n1\n");
        assert!(run("get k -w fields").contains("\"Version\" : 2"));
        assert_eq!(run("del k"), "1\n");
        cluster.cont(leader);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn keep_alive_resumes_after_an_outage_shorter_than_the_ttl() {
        let Some((mut cluster, quorate)) = start().await else { return };
        let granted = run(&cluster, &quorate, "lease grant 18");
        let id = granted.split_whitespace().nth(1).expect("an id");
        let renewed = format!("lease {id} keepalived with TTL(18)");
        let line = format!("lease keep-alive --command-timeout 2s {id}");
        let mut keep_alive = Program::start(command(&cluster, &quorate, &line));
        keep_alive.expect_line(&renewed);
        cluster.stop(0);
        // The next renewal is due after 6 s, and times out 2 s later.
        tokio::time::sleep(Duration::from_millis(8500)).await;
        cluster.cont(0);
        keep_alive.expect_line(&renewed);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_password_is_read_once_and_a_down_member_does_not_hide_the_others() {
        let Some((cluster, quorate)) = start_with_a_user().await else { return };
        let password_file = cluster.dir().join("typed");
        std::fs::write(&password_file, "pw\n").expect("a file");
        let with_password_input = |line| {
            let mut command = command(&cluster, &quorate, line);
            command.stdin(File::open(&password_file).expect("a file"));
            command
        };
        let health = "--endpoints 127.0.0.1:1 --command-timeout 5s --user root endpoint health";
        let output = with_password_input(health).output().expect("quorate");
        let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(printed.contains(" is healthy") && printed.contains("127.0.0.1:1 is unhealthy"), "{printed}");
        assert_eq!(output.status.code(), Some(1));

        let mut holder = with_password_input("--user root lock l").spawn().expect("quorate");
        let mut key = String::new();
        BufReader::new(holder.stdout.take().expect("piped stdout")).read_line(&mut key).expect("a line");
        holder.kill().expect("the process exits");
        holder.wait().expect("the process exits");
        assert!(key.starts_with("l/"), "the lock is held: {key:?}");
    }
}
