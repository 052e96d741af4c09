//! `cargo xtask test`: fetches tools, builds, runs a suite and lists what was skipped.

mod names;
mod selection;
mod skips;

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

pub use self::selection::FEATURE_ANCHORS;
use self::selection::Program;
use self::skips::Skips;
use crate::cargo::{cargo, target_dir, workspace_root};
use crate::step::{Steps, exec};
use crate::{chaos, etcd, tools};

/// The tests that the default suite leaves out, as a nextest filterset.
const SLOW_OR_NIGHTLY: &str = "test(/(^|::)(slow|nightly)::/)";

/// The tests that CI leaves out, even if they are also inside a module named `slow`.
const NIGHTLY: &str = "test(/(^|::)nightly::/)";

/// Runs the default suite, the slow suite (`--slow`), its part for CI (`--slow --quick`), or the tests that other
/// arguments select for nextest.
pub fn run(args: &[String]) -> Result<()> {
    let mut runs = Runs { programs: Program::all()?, skips: Skips::default(), test_count: 0 };
    let outcome = match selection::filters(args) {
        Some(filters) => run_filtered(&mut runs, &filters, args),
        None => run_suite(&mut runs, args),
    };
    outcome.and(runs.skips.report(std::env::var("CI").as_deref() == Ok("true")))
}

/// Builds only the programs that may have a matching test.
fn run_filtered(runs: &mut Runs, filters: &[&str], args: &[String]) -> Result<()> {
    let mut steps = Steps::default();
    for selection in selection::select(&runs.programs, filters) {
        // In one command with the tests, the server gets the same features and is compiled beside them.
        let build_server = || exec(cargo().args(["build", "--locked", "--bin=quorate"]).args(&selection.args));
        build_beside_fetch(|| if selection.needs_server { build_server() } else { Ok(()) })?;
        steps.run("selected tests", || runs.run(nextest_of(&selection.args).arg("--no-tests=pass").args(args)));
    }
    steps.finish()?;
    ensure!(runs.test_count > 0, "no test ran whose name contains {}", filters.join(" or "));
    Ok(())
}

fn run_suite(runs: &mut Runs, args: &[String]) -> Result<()> {
    build_beside_fetch(build)?;
    let mut steps = Steps::default();
    match args {
        [] => {
            let filter = format!("not {SLOW_OR_NIGHTLY}");
            steps.run("tests", || runs.run(nextest().args(["--filterset", &filter])));
            steps.run("doctests", || exec(cargo().args(["test", "--locked", "--quiet", "--workspace", "--doc"])));
        }
        [flag] if flag == "--slow" => {
            fetch_for_slow_tests();
            steps.run("slow tests", || runs.run(nextest().args(["--filterset", SLOW_OR_NIGHTLY])));
            steps.run("client tests against etcd", || {
                let filter = ["--filterset", "package(quorate-client) & kind(test)"];
                runs.run(nextest().args(filter).env_remove("QUORATE_TEST_SERVER"))
            });
            steps.run("chaos", chaos::sample);
            steps.run("chaos with the production profile", chaos::sample_production);
            steps.run("chaos with a careless operator", chaos::sample_careless);
        }
        [slow, quick] if slow == "--slow" && quick == "--quick" => {
            fetch_for_slow_tests();
            let filter = format!("{SLOW_OR_NIGHTLY} - {NIGHTLY}");
            steps.run("slow tests", || runs.run(nextest().args(["--filterset", &filter])));
            steps.run("chaos with the production profile", chaos::sample_production);
        }
        _ => steps.run("selected tests", || runs.run(nextest().args(args))),
    }
    steps.finish()
}

fn fetch_for_slow_tests() {
    tools::fetch_for_slow_tests();
    etcd::fetch_for_tests();
}

/// Downloads the tools while the build uses the CPU.
fn build_beside_fetch(build: impl FnOnce() -> Result<()>) -> Result<()> {
    std::thread::scope(|scope| {
        let fetch = scope.spawn(tools::fetch_for_tests);
        build()?;
        fetch.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Builds all binaries, tests and examples together, so that dependencies are compiled with one set of features.
pub fn build() -> Result<()> {
    exec(cargo().args(["build", "--locked", "--workspace", "--bins", "--tests", "--examples"]))
}

/// The `quorate` binary that [`build`] produces.
pub fn binary() -> PathBuf {
    target_dir().join("debug").join("quorate")
}

/// A nextest command for the whole workspace, which finds the built server and the fetched tools.
pub fn nextest() -> Command {
    nextest_of(&["--workspace".to_owned()])
}

fn nextest_of(selection: &[String]) -> Command {
    let mut command = cargo();
    command.args(["nextest", "run", "--locked"]).args(selection).env("PATH", tools::search_path());
    command.env("QUORATE_TEST_SERVER", format!("{} server", binary().display()));
    if std::env::var_os("QUORATE_BIN").is_none() {
        command.env("QUORATE_BIN", binary());
    }
    command
}

/// Collects the results of nextest's runs.
struct Runs {
    programs: Vec<Program>,
    skips: Skips,
    test_count: usize,
}

impl Runs {
    fn run(&mut self, nextest: &mut Command) -> Result<()> {
        // nextest ignores CARGO_TARGET_DIR for its reports.
        let report = workspace_root().join("target/nextest/default/junit.xml");
        if report.exists() {
            std::fs::remove_file(&report)?;
        }
        let outcome = exec(nextest);
        let read = std::fs::read_to_string(&report).with_context(|| format!("cannot read {}", report.display()));
        let collected = read.and_then(|junit| {
            self.skips.collect(&junit);
            self.test_count += junit.matches("<testcase ").count();
            selection::check_finds_all(&self.programs, &junit)
        });
        outcome.and(collected)
    }
}
