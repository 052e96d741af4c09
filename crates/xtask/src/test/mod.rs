//! `cargo xtask test`: fetches tools, builds, runs a suite and lists what was skipped.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};

mod skips;

use crate::cargo::{cargo, target_dir, workspace_root};
use self::skips::Skips;
use crate::step::{Steps, exec};
use crate::{chaos, tools};

/// The tests that the default suite leaves out, as a nextest filterset.
const SLOW_OR_NIGHTLY: &str = "test(/(^|::)(slow|nightly)::/)";

/// The tests that CI leaves out, even if they are also inside a module named `slow`.
const NIGHTLY: &str = "test(/(^|::)nightly::/)";

/// Runs the default suite, the slow suite (`--slow`), its part for CI (`--slow --quick`), or the tests that other
/// arguments select for nextest.
pub fn run(args: &[String]) -> Result<()> {
    // Download the tools while the build uses the CPU.
    std::thread::scope(|scope| {
        let fetch = scope.spawn(tools::fetch_for_tests);
        build()?;
        fetch.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })?;
    let mut steps = Steps::default();
    let mut skips = Skips::default();
    match args {
        [] => {
            let filter = format!("not {SLOW_OR_NIGHTLY}");
            steps.run("tests", || run_nextest(nextest().args(["--filterset", &filter]), &mut skips));
            steps.run("doctests", || exec(cargo().args(["test", "--locked", "--quiet", "--workspace", "--doc"])));
        }
        [flag] if flag == "--slow" => {
            tools::fetch_for_slow_tests();
            steps.run("slow tests", || run_nextest(nextest().args(["--filterset", SLOW_OR_NIGHTLY]), &mut skips));
            steps.run("client tests against etcd", || {
                let filter = ["--filterset", "package(quorate-client) & kind(test)"];
                run_nextest(nextest().args(filter).env_remove("QUORATE_TEST_SERVER"), &mut skips)
            });
            steps.run("chaos", chaos::sample);
            steps.run("chaos with the production profile", chaos::sample_production);
            steps.run("chaos with a careless operator", chaos::sample_careless);
        }
        [slow, quick] if slow == "--slow" && quick == "--quick" => {
            tools::fetch_for_slow_tests();
            let filter = format!("{SLOW_OR_NIGHTLY} - {NIGHTLY}");
            steps.run("slow tests", || run_nextest(nextest().args(["--filterset", &filter]), &mut skips));
            steps.run("chaos with the production profile", chaos::sample_production);
        }
        _ => steps.run("selected tests", || run_nextest(nextest().args(args), &mut skips)),
    }
    steps.finish().and(skips.report(std::env::var("CI").as_deref() == Ok("true")))
}

/// Builds all binaries, tests and examples together, so that dependencies are compiled with one set of features.
pub fn build() -> Result<()> {
    exec(cargo().args(["build", "--locked", "--workspace", "--bins", "--tests", "--examples"]))
}

/// The `quorate` binary that [`build`] produces.
pub fn binary() -> PathBuf {
    target_dir().join("debug").join("quorate")
}

/// A nextest command that finds the built server and the fetched tools.
pub fn nextest() -> Command {
    let mut command = cargo();
    command.args(["nextest", "run", "--locked", "--workspace"]).env("PATH", tools::search_path());
    command.env("QUORATE_TEST_SERVER", format!("{} server", binary().display()));
    if std::env::var_os("QUORATE_BIN").is_none() {
        command.env("QUORATE_BIN", binary());
    }
    command
}

fn run_nextest(command: &mut Command, skips: &mut Skips) -> Result<()> {
    // nextest ignores CARGO_TARGET_DIR for its reports.
    let report = workspace_root().join("target/nextest/default/junit.xml");
    if report.exists() {
        std::fs::remove_file(&report)?;
    }
    let outcome = exec(command);
    let junit = std::fs::read_to_string(&report).with_context(|| format!("cannot read {}", report.display()));
    outcome.and(junit.map(|junit| skips.collect(&junit)))
}
