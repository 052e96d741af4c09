//! Builds the published server with profile-guided optimization.
//!
//! A profile names functions by symbols that depend on the compiler, the target and the Cargo profile. So none is kept
//! in the repository, and a build for another architecture has none.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::cargo::{PUBLISHED, cargo, target_dir, workspace_root};
use crate::step::{capture, exec};
use crate::{bench, files, tools};

/// Builds an instrumented server, runs `quorate-bench train` on it, and builds it again. Returns its path.
pub fn build_server() -> Result<PathBuf> {
    let profdata = fetch_profdata()?;
    bench::build()?;
    let dir = target_dir().join("pgo");
    // Instrumented build scripts and macros write their counts to this directory, where nothing reads them.
    let instrumented = compile("profile-generate", &dir.join("build"))?;

    let counts = tempfile::tempdir()?;
    let mut train = Command::new(bench::program("quorate-bench"));
    exec(train.arg("train").arg(instrumented).env("LLVM_PROFILE_FILE", counts.path().join("%p.profraw")))?;
    let counts = files::list(counts.path())?;
    ensure!(!counts.is_empty(), "the instrumented server wrote no profile");

    let profile = dir.join("quorate.profdata");
    exec(Command::new(profdata).args(["merge", "--output"]).arg(&profile).args(counts))?;
    compile("profile-use", &profile)
}

/// Builds the server with one more code generation option than `RUSTFLAGS` has.
fn compile(option: &str, path: &Path) -> Result<PathBuf> {
    let given = std::env::var("RUSTFLAGS").unwrap_or_default();
    let added = format!("-C{option}={}", path.display());
    let flags: Vec<_> = given.split_whitespace().chain([added.as_str()]).collect();
    let mut build = cargo();
    // Unlike RUSTFLAGS, this form allows a space in the path.
    build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    exec(build.args(["build", "--locked", "--package", "quorate", "--profile", PUBLISHED]))?;
    Ok(target_dir().join(PUBLISHED).join("quorate"))
}

/// The format of the counts changes with LLVM's major version, so the tool must have the compiler's.
fn fetch_profdata() -> Result<PathBuf> {
    let versions = capture(Command::new("rustc").current_dir(workspace_root()).args(["--version", "--verbose"]))?;
    let version = versions.lines().find_map(|line| line.strip_prefix("LLVM version: "));
    let (major, _) = version.and_then(|version| version.split_once('.')).context("rustc names no LLVM version")?;
    tools::fetch_conda_program(&format!("llvm-tools={major}"), &format!("llvm-profdata-{major}"))
}
