//! Tests the chaos checker itself. It must report lost writes after power cuts when fsync is disabled, and none
//! otherwise.

use std::process::{Command, Output};

use quorate_testkit::Server;
use quorate_tests::disk::Disk;
use quorate_tests::tools::{scratch_dir, skip};

/// Runs `quorate-chaos`. Reports a skip and returns `None` if loop mounts are unavailable or etcd is under test.
fn chaos(args: &[&str]) -> Option<Output> {
    let scratch = scratch_dir().expect("a directory");
    if let Err(error) = Disk::permitted(scratch.path()) {
        skip(&format!("loop mounts of ext4 (root, Debian e2fsprogs, python3): {error:#}"));
        return None;
    }
    if !Server::find().expect("a server binary").is_quorate() {
        skip("Quorate as the server");
        return None;
    }
    let output = Command::new(env!("CARGO_BIN_EXE_quorate-chaos")).args(args).output().expect("the program starts");
    println!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    Some(output)
}

/// Removes the directory that a failed run keeps.
fn clean_up(text: &str) {
    let kept =
        text.split("kept in ").nth(1).and_then(|rest| rest.split(['"', ':', '\n']).find(|part| part.starts_with('/')));
    if let Some(kept) = kept {
        let _ = std::fs::remove_dir_all(kept);
    }
}

#[test]
fn power_cuts_without_fsync_lose_acknowledged_writes() {
    let Some(output) = chaos(&["--count-power-cuts", "5", "--unsafe-no-fsync"]) else { return };
    let text = String::from_utf8_lossy(&output.stderr);
    clean_up(&text);
    assert!(!output.status.success(), "no loss was detected");
    let error = text.lines().find_map(|line| line.strip_prefix("error: "));
    let counts = error.and_then(|error| error.split_once(" acknowledged writes are lost: "));
    let (lost, all) = counts.and_then(|(counts, _)| counts.split_once(" of ")).expect("the error reports lost writes");
    let (lost, all): (usize, usize) = (lost.parse().expect("a number"), all.parse().expect("a number"));
    assert!(0 < lost && lost <= all, "{lost} of {all}");
}

#[test]
fn power_cuts_with_fsync_lose_nothing() {
    let Some(output) = chaos(&["--count-power-cuts", "3"]) else { return };
    clean_up(&String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "the run failed");
    let text = String::from_utf8_lossy(&output.stdout);
    let (_, summary) = text.split_once("3 power cuts of a single member on redb: ").expect("a summary");
    let (all, _) = summary.split_once(" acknowledged writes, 0 lost;").expect("nothing is lost");
    assert!(all.parse::<usize>().expect("a number") >= 3, "each cut comes after an acknowledged write: {summary}");
}
