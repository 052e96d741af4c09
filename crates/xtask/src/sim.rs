//! `cargo xtask sim`: builds an optimized simulation, and runs it.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::cargo::{cargo, target_dir, workspace_root};
use crate::dependency_cache;
use crate::step::exec;

/// The crates that a simulation keeps busy. All others are built as for the tests, so their artifacts can be reused.
/// A profile would prevent that, because cargo's fingerprints include the name of its directory.
const OPTIMIZED: [&str; 7] = [
    "quorate-checker",
    "quorate-core",
    "quorate-node",
    "quorate-proto",
    "quorate-sim",
    "quorate-storage",
    "quorate-wal",
];

/// One code generation unit compiles generic code once, which saves CPU time.
const SETTINGS: [&str; 3] = ["opt-level=1", "codegen-units=1", "incremental=false"];

/// What a build adds to the product's code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variant {
    Plain,
    Failpoints,
    /// Failpoints, and the deliberate bugs of a patched tree.
    Mutated,
}

/// Builds and runs `quorate-sim`. `--rare` enables failpoints, and all other arguments are forwarded.
pub fn run(args: &[String]) -> Result<()> {
    let (rare, args): (Vec<_>, Vec<_>) = args.iter().partition(|arg| *arg == "--rare");
    let variant = if rare.is_empty() { Variant::Plain } else { Variant::Failpoints };
    exec(Command::new(build(workspace_root(), false, variant)?).args(args))
}

/// Builds the simulation in `tree`, and copies it to a path that other builds do not overwrite.
pub fn build(tree: &Path, is_dev: bool, variant: Variant) -> Result<PathBuf> {
    let debug = target_dir().join("debug");
    let target = if is_dev { target_dir() } else { target_dir().join("sim") };
    let directory = target.join("debug");
    if !is_dev {
        dependency_cache::copy(&std::fs::read_to_string(tree.join("Cargo.lock"))?, &debug, &directory)?;
    }
    let mut command = cargo();
    command.current_dir(tree).env("CARGO_TARGET_DIR", target);
    // A test among the targets selects the dependency features that the test suite has already built. This is the smallest.
    command.args(["build", "--workspace", "--bin", "quorate-sim", "--test", "absent"]);
    for package in OPTIMIZED.iter().filter(|_| !is_dev) {
        command.args(SETTINGS.map(|setting| format!("--config=profile.dev.package.{package}.{setting}")));
    }
    command.args((variant != Variant::Plain).then_some("--features=quorate-sim/sabotage"));
    // The patched tree has its own version, so its lock file must change.
    exec(command.args((variant != Variant::Mutated).then_some("--locked")))?;
    let built = directory.join("quorate-sim");
    let program = directory.join(format!("quorate-sim-{variant:?}").to_lowercase());
    // A running program cannot be overwritten.
    let _ = std::fs::remove_file(&program);
    std::fs::copy(&built, &program).with_context(|| format!("cannot copy {}", built.display()))?;
    Ok(program)
}
