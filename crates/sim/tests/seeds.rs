//! Runs fixed seeds through the simulator binary, twice each to check determinism. `cargo xtask sim` explores
//! other seeds.

use std::process::Command;

/// Keeps a seed cheap in an unoptimized build.
const SHORT: &[&str] = &["--members=3", "--clients-max=1", "--length-ms=3000"];

/// Runs seed 1, or seeds 1 to `QUORATE_SIM_SEEDS` if that is set.
fn run(mode: &str, limits: &[&str]) {
    let count = std::env::var("QUORATE_SIM_SEEDS").unwrap_or_else(|_| "1".to_owned());
    let arguments = ["--mode", mode, "--seed", "1", "--seeds", &count, "--twice", "--no-shrink"];
    let output = Command::new(env!("CARGO_BIN_EXE_quorate-sim")).args(arguments).args(limits).output().unwrap();
    print!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn node_simulation_passes_and_is_deterministic() {
    run("fast", SHORT);
}

#[test]
fn grpc_simulation_passes_and_is_deterministic() {
    run("full", SHORT);
}

#[test]
fn keyspace_simulation_passes_and_is_deterministic() {
    run("fast", &[SHORT, &["--keyspaces"]].concat());
}

mod slow {
    #[test]
    fn full_length_keyspace_simulation() {
        super::run("full", &["--keyspaces"]);
    }

    #[test]
    fn full_length_node_simulation() {
        super::run("fast", &[]);
    }

    #[test]
    fn full_length_grpc_simulation() {
        super::run("full", &[]);
    }
}
