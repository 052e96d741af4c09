//! `cargo xtask bench`: runs the load generator against a release build of the server.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use crate::cargo::{cargo, target_dir};
use crate::step::exec;
use crate::{compat, etcd};

/// Builds both binaries, fetches or builds the peer, and forwards `args` to `quorate-bench`.
pub fn run(args: &[String]) -> Result<()> {
    let (baseline, args): (Vec<_>, Vec<_>) = args.iter().partition(|arg| *arg == "--baseline");
    build()?;
    let mut bench = Command::new(program("quorate-bench"));
    if baseline.is_empty() {
        etcd::fetch_for_tests();
    } else {
        bench.arg("--b-bin").arg(compat::build_release()?);
    }
    exec(bench.args(args).env("QUORATE_BIN", server_or(program("quorate"))?))
}

/// Builds the server and the benchmarks. Selecting only one would change the features of shared dependencies.
fn build() -> Result<()> {
    exec(cargo().args(["build", "--locked", "--release", "--package", "quorate", "--package", "quorate-benches"]))
}

/// Builds only the benchmarks, for a server that comes from another build.
pub fn build_without_server() -> Result<()> {
    exec(cargo().args(["build", "--locked", "--release", "--package", "quorate-benches"]))
}

/// A program of the release build.
pub fn program(name: &str) -> PathBuf {
    target_dir().join("release").join(name)
}

/// The server to measure: `QUORATE_BIN`, or else `built`.
pub fn server_or(built: PathBuf) -> Result<PathBuf> {
    Ok(std::path::absolute(std::env::var_os("QUORATE_BIN").map_or(built, PathBuf::from))?)
}
