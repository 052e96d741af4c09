//! `cargo xtask ci`, and the steps of it that can also run as separate commands.

use std::process::Command;

use anyhow::{Result, bail};

use crate::cargo::{self, array, cargo, packages, target_dir, text, workspace_root};
use crate::step::{Steps, exec};
use crate::{audit, console, dist, features, files, integration, layers, manual, rustdoc, smoke, test, tools, version};

/// The examples that run against a remote cluster if they are given its endpoint.
const STORE_EXAMPLES: [&str; 3] = ["leader_election", "live_configuration", "service_discovery"];

/// Runs the static checks, the examples and, unless `--no-tests` is given, both test suites.
pub fn run(args: &[String]) -> Result<()> {
    let with_tests = match args {
        [] => true,
        [flag] if flag == "--no-tests" => false,
        _ => bail!("usage: cargo xtask ci [--no-tests]"),
    };
    let mut steps = Steps::default();
    steps.run("format", || exec(cargo().args(["fmt", "--all", "--check"])));
    steps.run("crate layers", layers::run);
    steps.run("version strings", version::check);
    steps.run("dependency audit", audit::run);
    steps.run("clippy", clippy);
    steps.run("features", features::run);
    steps.run("documentation", rustdoc::check);
    steps.run("manual", manual::run);
    steps.run("shellcheck", shellcheck);
    steps.run("actionlint", actionlint);
    steps.run("Python lint and types", integration::check_python);
    steps.run("JavaScript lint and types", console::check);
    if with_tests {
        steps.run("tests", || test::run(&[]));
        steps.run("slow tests", || test::run(&["--slow".to_owned()]));
    }
    steps.run("examples", examples);
    steps.finish()
}

/// Lints all code. `clippy.toml` lists the calls that would make the simulation non-deterministic.
pub fn clippy() -> Result<()> {
    exec(cargo().args(["clippy", "--locked", "--workspace", "--all-targets", "--", "-D", "warnings"]))
}

fn shellcheck() -> Result<()> {
    tools::fetch_debian(&[("shellcheck", "shellcheck")])?;
    let mut command = Command::new("shellcheck");
    command.current_dir(workspace_root()).env("PATH", tools::search_path()).args([".ci/run", "tests/deploy/run"]);
    command.arg("crates/cli/src/commands/init/install.sh");
    exec(command.args(dist::MAINTAINER_SCRIPTS.map(|name| format!("deploy/debian/{name}"))))
}

/// Lints the GitHub workflows. It passes their scripts to shellcheck, which the step before has fetched.
fn actionlint() -> Result<()> {
    let mut command = Command::new(tools::fetch_actionlint()?);
    let workflows = files::list(&workspace_root().join(".github/workflows"))?;
    exec(command.args(workflows).current_dir(workspace_root()).env("PATH", tools::search_path()))
}

/// Runs every example in the workspace. Each must exit successfully.
pub fn examples() -> Result<()> {
    test::build()?;
    let metadata = cargo::metadata(&["--no-deps"])?;
    let mut count = 0;
    for package in packages(&metadata) {
        for target in array(&package["targets"]).filter(|target| array(&target["kind"]).any(|k| k == "example")) {
            // `cargo run` would select a single package and rebuild its dependencies with different features.
            let program = target_dir().join("debug").join("examples").join(text(&target["name"]));
            exec(Command::new(program).current_dir(workspace_root()))?;
            count += 1;
        }
    }
    println!("{count} examples ran");
    let built = target_dir().join("debug");
    smoke::with_demo(&built.join("quorate"), |endpoint| {
        STORE_EXAMPLES.iter().try_for_each(|name| exec(Command::new(built.join("examples").join(name)).arg(endpoint)))
    })
}
