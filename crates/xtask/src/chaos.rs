//! `cargo xtask chaos`: injects faults into a cluster of real server processes.

use std::process::Command;

use anyhow::Result;

use crate::cargo::{cargo, target_dir};
use crate::step::exec;
use crate::tools;

/// Long enough to inject most kinds of fault once.
const CI_MINUTES: &str = "1.2";

/// Fixed, so that every commit is tested with the same faults.
const CI_SEED: &str = "20812";

/// Six faults, which between them interrupt every kind of operation on keyspaces.
const CI_PRODUCTION_ARGS: &str =
    "--production --seed 22 --minutes 0.4 --engine redb --faults kill,pause,isolate,split,power-cut,replace";

/// Builds and runs `quorate-chaos`. `--dev` selects debug builds, and all other arguments are forwarded.
pub fn run(args: &[String]) -> Result<()> {
    let is_dev = args.iter().any(|arg| arg == "--dev");
    if is_dev {
        // Any smaller selection has other features, and would compile the dependencies a second time.
        crate::test::build()?;
    } else {
        let packages = ["--package", "quorate", "--package", "quorate-tests", "--bins"];
        exec(cargo().args(["build", "--locked", "--release"]).args(packages))?;
    }
    let bin = target_dir().join(if is_dev { "debug" } else { "release" });
    let args = args.iter().filter(|arg| *arg != "--dev");
    exec(
        Command::new(bin.join("quorate-chaos"))
            .args(args)
            .env("QUORATE_BIN", bin.join("quorate"))
            .env("PATH", tools::search_path()),
    )
}

/// The short run in the slow suite. The binaries must already be built.
pub fn sample() -> Result<()> {
    run_built(["--seed", CI_SEED, "--minutes", CI_MINUTES, "--members", "3", "--engine", "mixed"])
}

/// As [`sample`], with named keyspaces and every feature on.
pub fn sample_production() -> Result<()> {
    run_built(CI_PRODUCTION_ARGS.split(' '))
}

/// One episode with a careless operator.
pub fn sample_careless() -> Result<()> {
    run_built(["--careless", "--minutes", "0"])
}

fn run_built<'a>(args: impl IntoIterator<Item = &'a str>) -> Result<()> {
    let bin = target_dir().join("debug");
    let mut command = Command::new(bin.join("quorate-chaos"));
    exec(command.args(args).env("QUORATE_BIN", bin.join("quorate")).env("PATH", tools::search_path()))
}
