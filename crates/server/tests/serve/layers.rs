//! Checks that imports between the crate's top-level modules point one way.

/// The top-level modules, highest first. Each may use only those that follow it.
const LAYERS: &[&str] = &[
    "process",
    "proxy",
    "http",
    "grpc",
    "transport",
    "auth",
    "telemetry",
    "kubernetes",
    "config",
    "os",
    "request",
    "error",
    "version",
];

#[test]
fn modules_use_only_lower_layers() {
    quorate_testkit::assert_layers(concat!(env!("CARGO_MANIFEST_DIR"), "/src"), LAYERS);
}
