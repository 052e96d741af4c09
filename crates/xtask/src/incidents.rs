//! `cargo xtask incidents`: compares what applications suffer in incidents on etcd and on Quorate.

use std::process::Command;

use anyhow::Result;

use crate::cargo::{cargo, target_dir};
use crate::step::exec;
use crate::{etcd, test, tools};

/// Builds and runs `quorate-incidents`. `--dev` selects debug builds, and all other arguments are forwarded.
///
/// It measures the server in `QUORATE_BIN`, or else the one that it builds.
pub fn run(args: &[String]) -> Result<()> {
    let is_dev = args.iter().any(|arg| arg == "--dev");
    let mut build = cargo();
    build.args(["build", "--locked", "--package=quorate-tests", "--bin=quorate-incidents", "--bin=quorate"]);
    build.args(test::FEATURE_ANCHORS.map(|name| format!("--package={name}")));
    // These packages have no examples. Asking for them gives the dependencies the features that the tests build with.
    exec(build.arg(if is_dev { "--examples" } else { "--release" }))?;
    tools::run()?;
    etcd::fetch()?;

    let bin = target_dir().join(if is_dev { "debug" } else { "release" });
    let server = std::env::var_os("QUORATE_BIN").map_or_else(|| bin.join("quorate"), Into::into);
    let mut command = Command::new(bin.join("quorate-incidents"));
    command.env("QUORATE_BIN", std::path::absolute(server)?).env("PATH", tools::search_path());
    exec(command.args(args.iter().filter(|arg| *arg != "--dev")))
}
