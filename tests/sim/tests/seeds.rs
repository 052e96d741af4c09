//! Runs fixed seeds through the simulator binary, most of them twice to check determinism. `cargo xtask sim` explores
//! other seeds.

use std::process::Command;

/// Keeps a seed cheap in an unoptimized build.
const SHORT: &[&str] = &["--members=3", "--clients-max=1", "--length-ms=3000"];

const RESTORE: &str = "restoring the latest write";

/// Runs seed 1, or seeds 1 to `QUORATE_SIM_SEEDS` if that is set.
fn run(mode: &str, limits: &[&str]) {
    let count = std::env::var("QUORATE_SIM_SEEDS").unwrap_or_else(|_| "1".to_owned());
    simulate(&[&["--mode", mode, "--seed", "1", "--seeds", &count, "--twice"], limits].concat());
}

/// Returns the output.
fn simulate(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_quorate-sim")).arg("--no-shrink").args(arguments).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    print!("{text}");
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    text
}

/// Runs a seed with few clients, and checks that it still draws the features that it was chosen for.
fn run_incidents(seed: &str, features: &[&str]) {
    let text = simulate(&["--keyspaces", "--seed", seed, "--clients-max=1", "--length-ms=4000", "--verbose"]);
    for feature in features {
        assert!(text.contains(feature), "seed {seed} no longer has {feature}; choose another");
    }
}

#[test]
fn grpc_simulation_passes_and_is_deterministic() {
    run("full", SHORT);
}

mod nightly {
    use super::*;

    #[test]
    fn node_simulation_passes_and_is_deterministic() {
        run("fast", SHORT);
    }

    #[test]
    fn careless_simulation_passes_and_is_deterministic() {
        simulate(&["--careless", "--twice"]);
    }

    /// `.ci/run` runs this seed in the optimized build.
    #[test]
    fn every_incident_in_one_run() {
        run_incidents("16", &["INCIDENT LoseQuorum", "INCIDENT SwapAddresses", "INCIDENT RollBack", RESTORE]);
    }

    #[test]
    fn incidents_in_an_encrypted_cluster() {
        run_incidents("4", &["encryption FromStart", "INCIDENT SwapAddresses", "INCIDENT LoseQuorum", RESTORE]);
    }

    #[test]
    fn incidents_while_encryption_is_turned_on() {
        run_incidents("40", &["encryption AtRestart", "INCIDENT SwapAddresses", "INCIDENT LoseQuorum"]);
    }

    #[test]
    fn a_rollback_without_autopilot() {
        run_incidents("28", &["autopilot None", "INCIDENT RollBack"]);
    }

    #[test]
    fn full_length_keyspace_simulation() {
        run("full", &["--keyspaces"]);
    }

    #[test]
    fn full_length_node_simulation() {
        run("fast", &[]);
    }

    #[test]
    fn full_length_grpc_simulation() {
        run("full", &[]);
    }
}

mod slow {
    use super::*;

    #[test]
    fn keyspace_simulation_passes_and_is_deterministic() {
        run("fast", &[SHORT, &["--keyspaces"]].concat());
    }
}
