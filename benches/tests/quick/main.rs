//! Short runs of the benchmarks.

mod nightly;

use std::process::Command;

#[test]
fn the_measurements_of_a_store_run() {
    let phases = [
        (["engine", "redb"], "compaction"),
        (["engine", "redb"], "hash of everything"),
        (["index", "load"], "load"),
        (["index", "read"], "estimated index size"),
        (["index", "install"], "install"),
        (["index", "delete"], "load again"),
    ];
    let dir = tempfile::tempdir().unwrap();
    for (args, expected) in phases {
        let data = dir.path().join(args[0]);
        std::fs::create_dir_all(&data).unwrap();
        let output =
            Command::new(env!("CARGO_BIN_EXE_quorate-bench")).args(args).arg("2000").arg(data).output().unwrap();
        assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
}
