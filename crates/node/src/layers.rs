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
    "timeline",
    "data_dir",
    "env",
    "common",
];

/// What any folder may import from the crate root: items of `common`, and the deprecated aliases.
const ROOT_ITEMS: &[&str] = &[
    "Autopilot",
    "Config",
    "EngineKind",
    "Error",
    "InitialClusterState",
    "NodeOptions",
    "REQUEST_BYTES_MAX",
    "Retention",
    "StartProgress",
    "deprecated",
];

#[test]
fn folders_import_only_from_lower_layers() {
    quorate_testkit::assert_layers(concat!(env!("CARGO_MANIFEST_DIR"), "/src"), &[FOLDERS, ROOT_ITEMS].concat());
}
