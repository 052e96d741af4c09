//! Checks that each folder of this crate imports only from the folders beneath it.

/// From top to bottom.
const FOLDERS: &[&str] = &[
    "api",
    "lifecycle",
    "recovery",
    "reconcile",
    "fleet",
    "replica",
    "integrity",
    "trash",
    "cluster",
    "snapshot",
    "keyspace",
    "raft",
    "peer",
    "condition",
    "journal",
    "timeline",
    "data_dir",
    "env",
    "common",
];

#[test]
fn folders_import_only_from_lower_layers() {
    quorate_testkit::assert_layers(concat!(env!("CARGO_MANIFEST_DIR"), "/src"), FOLDERS);
}

#[test]
fn the_modules_of_raft_import_in_no_cycle() {
    quorate_testkit::assert_no_import_cycles(concat!(env!("CARGO_MANIFEST_DIR"), "/src"), "raft");
}

#[test]
fn the_modules_that_run_replicas_import_in_no_cycle() {
    let fleet = ["fleet", "fleet/admin", "fleet/host", "fleet/restore", "fleet/status", "fleet/survey"];
    for folder in fleet.into_iter().chain(["replica", "reconcile", "lifecycle"]) {
        quorate_testkit::assert_no_import_cycles(concat!(env!("CARGO_MANIFEST_DIR"), "/src"), folder);
    }
}
