//! `cargo xtask upgrade` and `cargo xtask api`: the compatibility promises, checked against the latest release.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::cargo::{cargo, target_dir, workspace_root};
use crate::rustdoc::{self, json};
use crate::step::{Steps, capture, exec};
use crate::{api_breaks, dependency_cache, test, tools};

/// The commit of the latest release, 0.4.0. An upgrade from an earlier one goes through it.
const LATEST_RELEASE: &str = "bde5180b";

const TOOLCHAIN_FILE: &str = "rust-toolchain.toml";

/// The crates that users depend on. The others change freely.
const USER_CRATES: [&str; 5] = ["quorate-admin", "quorate-backup", "quorate-client", "quorate-node", "quorate-server"];

/// The model checker turns this on in the current build, whose dependencies a baseline reuses.
const SHARED_FEATURES: [&str; 2] = ["--features", "serde/rc"];

/// Builds what [`upgrade`] and [`api`] need from outside this tree: the release's binary and the API checker.
///
/// This never locks the workspace's build directory, so it can run beside the tests.
pub fn prepare(args: &[String]) -> Result<()> {
    Baseline::select(args)?.build()?;
    tools::fetch_api_checker().map(drop)
}

/// Builds the latest release and returns its source tree, which has the binary at `target/debug/quorate`.
pub fn previous_release() -> Result<PathBuf> {
    let baseline = Baseline::extract(LATEST_RELEASE)?;
    baseline.build()?;
    Ok(baseline.source)
}

/// Runs the tests that mix the baseline's binary with the current one.
pub fn upgrade(args: &[String]) -> Result<()> {
    let baseline = Baseline::select(args)?;
    tools::fetch_for_tests()?;
    // First, so that the baseline can reuse its dependencies.
    test::build()?;
    baseline.build()?;
    exec(
        test::nextest()
            .args(["--filterset", "test(/rolling_upgrade|mixed_version/)", "--run-ignored", "only"])
            .env("QUORATE_OLD_BIN", baseline.target().join("debug").join("quorate")),
    )
}

/// Checks that the [`USER_CRATES`] keep the baseline's public API, apart from the [accepted breaks](api_breaks).
pub fn api(args: &[String]) -> Result<()> {
    let baseline = Baseline::select(args)?;
    let checker = tools::fetch_api_checker()?;
    // First, so that the baseline can reuse its dependencies.
    rustdoc::check()?;
    baseline.document()?;
    let mut steps = Steps::default();
    for name in USER_CRATES {
        let mut check = Command::new(&checker);
        check.args(["semver-checks", "--release-type", "minor"]);
        check.arg("--baseline-rustdoc").arg(json(&baseline.target(), name));
        check.arg("--current-rustdoc").arg(json(&target_dir(), name));
        steps.run(&format!("{name} against {}", baseline.revision), || api_breaks::check(name, &mut check));
    }
    steps.finish()
}

/// Builds the latest release with optimizations, and returns its binary.
pub fn build_release() -> Result<PathBuf> {
    let baseline = Baseline::extract(LATEST_RELEASE)?;
    exec(baseline.cargo().args(["build", "--locked", "--release", "--package", "quorate"]))?;
    Ok(baseline.target().join("release").join("quorate"))
}

/// The source tree of an earlier commit.
struct Baseline {
    revision: String,
    source: PathBuf,
}

impl Baseline {
    /// The commit that the arguments name, or else the latest release.
    fn select(args: &[String]) -> Result<Self> {
        match args {
            [] => Self::extract(LATEST_RELEASE),
            [flag, revision] if flag == "--from" => Self::extract(revision),
            _ => bail!("expected no arguments or --from REVISION"),
        }
    }

    fn extract(revision: &str) -> Result<Self> {
        let commit =
            capture(git().args(["rev-parse", "--verify", "--end-of-options", &format!("{revision}^{{commit}}")]))
                .with_context(|| format!("this clone has no commit {revision}; fetch the full history"))?;
        let parent = target_dir().join("baseline");
        let source = parent.join(commit.trim());
        if !source.is_dir() {
            std::fs::create_dir_all(&parent)?;
            let archive = tempfile::NamedTempFile::new()?;
            let partial = tempfile::tempdir_in(&parent)?;
            exec(git().args(["archive", "--format=tar", commit.trim(), "--output"]).arg(archive.path()))?;
            exec(Command::new("tar").arg("-xf").arg(archive.path()).current_dir(&partial))?;
            std::fs::rename(partial.keep(), &source)?;
        }
        // The release's own compiler may not be installed, and its rustdoc would write another format.
        std::fs::copy(workspace_root().join(TOOLCHAIN_FILE), source.join(TOOLCHAIN_FILE))?;
        Ok(Self { revision: revision.to_owned(), source })
    }

    /// A separate build directory. In a shared one, cargo would mistake the baseline's crates for the current ones.
    fn target(&self) -> PathBuf {
        self.source.join("target")
    }

    /// Builds the unoptimized binary.
    fn build(&self) -> Result<()> {
        self.reuse_dependencies()?;
        // Selecting an example enables the features that dev-dependencies ask for, as in the current build.
        // Dependencies with other features could not be reused.
        exec(
            self.cargo()
                .args(["build", "--locked", "--workspace", "--bin", "quorate", "--example", "embedded"])
                .args(SHARED_FEATURES),
        )
    }

    fn document(&self) -> Result<()> {
        self.reuse_dependencies()?;
        rustdoc::write_json(self.cargo(), &self.target(), "--cap-lints=allow")
    }

    /// Copies compiled dependencies from the current build.
    fn reuse_dependencies(&self) -> Result<()> {
        let lock_file = std::fs::read_to_string(self.source.join("Cargo.lock"))?;
        dependency_cache::copy(&lock_file, &target_dir().join("debug"), &self.target().join("debug"))
    }

    fn cargo(&self) -> Command {
        let mut command = cargo();
        command.current_dir(&self.source).env("CARGO_TARGET_DIR", self.target());
        command.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "false");
        command
    }
}

fn git() -> Command {
    let mut command = Command::new("git");
    command.current_dir(workspace_root());
    command
}
