//! What containers and small machines take away: signals, `/tmp`, programs, threads and disk space.

use quorate_tests::disk::Disk;
use quorate_tests::tools::skip;

use crate::home::Home;

const CLIENT: &str = "quorate --endpoints 127.0.0.1:2379";
const SERVER: &str = "quorate server --listen-client-urls http://127.0.0.1:2379 \
                      --advertise-client-urls http://127.0.0.1:2379 --listen-peer-urls http://127.0.0.1:2380 \
                      --initial-advertise-peer-urls http://127.0.0.1:2380";

fn privileged_home() -> Option<Home> {
    let home = Home::new()?;
    if let Err(error) = Disk::permitted(&home.path("")) {
        skip(&format!("mounts: {error}"));
        return None;
    }
    Some(home)
}

/// Starts a member through `wrapper`, and waits until it takes a write.
fn start(home: &mut Home, wrapper: &str, flags: &str) {
    home.start(&format!("{wrapper} {SERVER} {flags} >>log 2>&1 & echo $! >pid"));
    home.wait_for(&format!("{CLIENT} put k v"), &["OK"]);
}

/// Kills the member, which may have exited already, and waits until it has closed its files.
fn kill(home: &Home) {
    home.run("kill -KILL $(cat pid) || true");
    wait_for_exit(home);
}

fn wait_for_exit(home: &Home) {
    home.wait_for("! grep -qs '^State:.[^Z]' /proc/$(cat pid)/task/*/status && echo gone", &["gone"]);
}

/// A wrapper that runs its command with a file system of its own at `disk`.
fn mounting(arguments: &str) -> String {
    format!(r#"mkdir disk; unshare -m sh -c 'mount {arguments} && exec "$@"' sh"#)
}

#[test]
fn a_command_that_is_the_first_process_ends_on_sigterm() {
    let Some(mut home) = privileged_home() else { return };
    start(&mut home, "", "");
    home.start(&format!(
        "(unshare -pf --kill-child {CLIENT} watch k --rev 1 >events & echo $! >outer; wait $! || echo $? >status) &"
    ));
    home.wait_for("cat events", &["PUT"]);
    home.run("kill -TERM $(cat /proc/$(cat outer)/task/*/children)");
    home.wait_for("cat status", &["143"]);
}

#[test]
fn a_snapshot_is_hashed_without_a_temporary_directory() {
    let Some(mut home) = Home::new() else { return };
    start(&mut home, "", "");
    home.run(&format!("mkdir volume; {CLIENT} snapshot save volume/file"));
    assert_eq!(home.run("TMPDIR=missing quorate hashkv volume/file"), home.run("quorate hashkv volume/file"));
    assert_eq!(home.run("ls volume"), "file\n");
}

#[test]
fn a_file_system_without_a_size_is_not_full() {
    let Some(mut home) = privileged_home() else { return };
    start(&mut home, &mounting("-t ramfs none disk"), "--data-dir disk/data");
    assert_eq!(home.run(&format!("{CLIENT} alarm list")), "");
}

#[test]
fn root_may_use_the_blocks_that_are_reserved_for_it() {
    let Some(mut home) = privileged_home() else { return };
    home.run("truncate -s 500M image; mkfs.ext4 -q -m 50 image");
    let fill = "fallocate -l $(df -B1 --output=avail disk | tail -1) disk/logs";
    start(&mut home, &mounting(&format!("-o loop image disk && {fill}")), "--data-dir disk/data");
    assert_eq!(home.run(&format!("{CLIENT} alarm list")), "");
}

#[test]
fn a_new_sled_member_survives_a_power_cut_without_the_sync_program() {
    let Some(mut home) = privileged_home() else { return };
    let disk = Disk::new(&home.path("disk"), 400).unwrap();
    let flags = "--data-dir disk/data --storage-engine sled";
    start(&mut home, "PATH=$(dirname $(command -v quorate))", flags);
    home.run(&format!("{CLIENT} put kept yes"));
    disk.cut().unwrap();
    kill(&home);
    disk.restore().unwrap();
    start(&mut home, "", flags);
    assert_eq!(home.run(&format!("{CLIENT} get kept")), "kept\nyes\n");
    // The member must let go of the disk before that is unmounted.
    kill(&home);
}

mod slow {
    use futures::future::try_join_all;
    use quorate_client::{Client, ConnectOptions, GetOptions, Op, Txn};
    use quorate_testkit::wait::WAIT_TIMEOUT;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_burst_of_reads_leaves_threads_for_a_snapshot() {
        const THREADS_MAX: usize = 64;
        const KEYS: usize = 4000;
        let Some(mut home) = privileged_home() else { return };
        // The limit does not bind root, and counts all threads of a user.
        let user = 100_000 + std::process::id();
        let limited = format!(
            "prlimit --nproc={THREADS_MAX} setpriv --reuid {user} --inh-caps +dac_override --ambient-caps +dac_override"
        );
        let endpoint = home.run("echo http://127.0.0.1:2379");
        let connect = async || Client::connect([endpoint.trim()], ConnectOptions::new().timeout(WAIT_TIMEOUT)).await;
        start(&mut home, &limited, "");
        let client = connect().await.unwrap();
        for first in (0..KEYS).step_by(100) {
            let puts = (first..first + 100).map(|number| Op::put(format!("k/{number}"), "value", None));
            client.txn(Txn::new().then(puts)).await.unwrap();
        }
        // After a clean restart, no value is in memory.
        home.run("kill -TERM $(cat pid)");
        wait_for_exit(&home);
        start(&mut home, &limited, "");

        let client = connect().await.unwrap();
        let reads = (0..KEYS).map(|number| match number % 20 {
            0 => client.get("k/".to_owned(), GetOptions::new().prefix().count_only()),
            _ => client.get(format!("k/{number}"), GetOptions::new()),
        });
        try_join_all(reads).await.unwrap();
        let threads = home.run("ls /proc/$(cat pid)/task").lines().count();
        assert!(threads < THREADS_MAX, "the member has {threads} threads");
        home.run(&format!("{CLIENT} --command-timeout {}s snapshot save file", WAIT_TIMEOUT.as_secs()));
        client.put("after", "v", None).await.unwrap();
    }

    #[test]
    fn the_log_leaves_room_on_a_small_disk() {
        let Some(mut home) = privileged_home() else { return };
        start(
            &mut home,
            &mounting("-t tmpfs -o size=100m none disk"),
            "--data-dir disk/data --auto-compaction-retention 1s",
        );
        home.run("head -c 1000000 /dev/urandom >value");
        for _ in 0..150 {
            home.wait_for(&format!("{CLIENT} put k <value"), &["OK"]);
        }
    }
}
