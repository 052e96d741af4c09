//! `cargo xtask upgrade`: a cluster of an earlier commit's build becomes one of this one's and goes back, under load.
//!
//! The earlier commit is checked out below the build directory, and has a build directory of its own. Cargo does not tell two checkouts
//! apart that share one: it would take the earlier program for this commit's, and the test would upgrade it to itself.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::cargo::{cargo, target_dir, workspace_root};
use crate::ci;
use crate::step::exec;

/// Where upgrades come from, unless it is said otherwise.
const FROM: &str = "HEAD~1";

/// Builds the earlier commit and this one, and runs the test.
pub fn run(args: &[String]) -> Result<()> {
    let from = match args {
        [] => FROM,
        [flag, revision] if flag == "--from" => revision,
        _ => bail!("usage: cargo xtask upgrade [--from REVISION]"),
    };
    let commit = commit(from)?;
    println!("from {from}, which is {commit}");
    let old = build(&commit)?;
    ci::build()?;
    exec(
        cargo()
            .args(["nextest", "run", "--locked", "--workspace", "--filterset", "binary(rolling)"])
            .args(["--run-ignored", "only", "--no-capture"])
            .env("QUORATE_OLD_BIN", old)
            .env("QUORATE_BIN", target_dir().join("debug").join("quorate")),
    )
}

/// The full name of a commit.
fn commit(revision: &str) -> Result<String> {
    let output = git(workspace_root())
        .args(["rev-parse", "--verify", "--quiet", "--end-of-options"])
        .arg(format!("{revision}^{{commit}}"))
        .output()
        .context("cannot run git")?;
    if !output.status.success() {
        bail!("{revision} is no commit of this repository");
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

/// Builds the server of a commit; gives the binary.
fn build(commit: &str) -> Result<PathBuf> {
    let dir = target_dir().join("upgrade");
    let source = dir.join("source");
    if source.join("Cargo.toml").is_file() {
        exec(git(&source).args(["checkout", "--quiet", "--force", "--detach", commit]))?;
    } else {
        // One that was deleted by hand is still known to git.
        exec(git(workspace_root()).args(["worktree", "prune"]))?;
        exec(git(workspace_root()).args(["worktree", "add", "--quiet", "--detach"]).arg(&source).arg(commit))?;
    }
    let target = dir.join("target");
    let mut build = cargo();
    build.current_dir(&source).env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_DEBUG", "false");
    exec(build.args(["build", "--locked", "--package", "quorate", "--target-dir"]).arg(&target))?;
    Ok(target.join("debug").join("quorate"))
}

fn git(dir: &Path) -> Command {
    let mut command = Command::new("git");
    command.arg("-C").arg(dir);
    command
}
