//! What containers and small machines take away: signals, `/tmp`, programs and disk space.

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
    use super::*;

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
