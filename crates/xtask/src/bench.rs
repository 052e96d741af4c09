//! `cargo xtask bench`: runs the load generator against a release build of the server.

use std::process::Command;

use anyhow::Result;

use crate::cargo::{cargo, target_dir};
use crate::step::exec;
use crate::{compat, tools};

/// Builds both binaries, fetches or builds the peer, and forwards `args` to `quorate-bench`.
pub fn run(args: &[String]) -> Result<()> {
    let (baseline, args): (Vec<_>, Vec<_>) = args.iter().partition(|arg| *arg == "--baseline");
    exec(cargo().args(["build", "--locked", "--release", "--package", "quorate", "--package", "quorate-benches"]))?;
    let bin = target_dir().join("release");
    let mut bench = Command::new(bin.join("quorate-bench"));
    if baseline.is_empty() {
        tools::fetch_etcd();
    } else {
        bench.arg("--b-bin").arg(compat::build_release()?);
    }
    exec(bench.args(args).env("QUORATE_BIN", bin.join("quorate")))
}
