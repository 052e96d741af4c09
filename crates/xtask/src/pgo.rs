//! Builds the published server with profile-guided optimization.
//!
//! A profile names functions by symbols that depend on the compiler, the target and the Cargo profile. So none is kept
//! in the repository, and a build for another architecture has none.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::cargo::{PUBLISHED, cargo, target_dir, workspace_root};
use crate::step::{capture, exec};
use crate::{bench, files};

/// The arguments of each run of `quorate-bench`. The compiler makes whatever they leave out small instead of fast. All
/// but the first have little data, so that their loops do not outweigh the ordinary requests.
const TRAINING: [&str; 6] = [
    "train",
    "--no-peer --scenarios restart,catch-up,restore,cold,lists,compaction,delete --sizes 100000 --seconds 0.2 --settle 0 \
     --a-arg=--wal-keep-bytes=1",
    "backup --pods --megabytes 50 --rounds 1 --round-megabytes 25",
    "revert --keys 10000 --pods 2000",
    "transfer --formats csv,mongodb,dynamodb QUORATE 10000",
    "fleet --seconds 2 idle 20 3",
];

/// Where [`build_server`] puts it.
pub fn server() -> PathBuf {
    target_dir().join(PUBLISHED).join("quorate")
}

/// Builds the benchmarks and an instrumented server, trains it, and builds it again.
pub fn build_server() -> Result<()> {
    let profdata = fetch_profdata()?;
    bench::build_without_server()?;
    let dir = target_dir().join("pgo");
    // Instrumented build scripts and macros write their counts to this directory, where nothing reads them.
    compile("profile-generate", &dir.join("build"))?;

    let counts = tempfile::tempdir()?;
    for line in TRAINING {
        train(line, counts.path())?;
    }
    let counts = files::list(counts.path())?;
    ensure!(!counts.is_empty(), "the instrumented server wrote no profile");

    let profile = dir.join("quorate.profdata");
    std::fs::create_dir_all(&dir)?;
    exec(Command::new(profdata).args(["merge", "--output"]).arg(&profile).args(counts))?;
    compile("profile-use", &profile)
}

fn train(line: &str, counts: &Path) -> Result<()> {
    let server = server();
    let args = line.split_whitespace().map(|word| if word == "QUORATE" { server.as_os_str() } else { word.as_ref() });
    let mut bench = Command::new(bench::program("quorate-bench"));
    // With `%m`, all processes add their counts to one file.
    exec(bench.args(args).env("QUORATE_BIN", &server).env("LLVM_PROFILE_FILE", counts.join("%m.profraw")))
}

/// Builds the server with one more code generation option than `RUSTFLAGS` has.
fn compile(option: &str, path: &Path) -> Result<()> {
    let given = std::env::var("RUSTFLAGS").unwrap_or_default();
    let added = format!("-C{option}={}", path.display());
    let flags: Vec<_> = given.split_whitespace().chain([added.as_str()]).collect();
    let mut build = cargo();
    // Unlike RUSTFLAGS, this form allows a space in the path.
    build.env("CARGO_ENCODED_RUSTFLAGS", flags.join("\x1f"));
    exec(build.args(["build", "--locked", "--package", "quorate", "--profile", PUBLISHED]))
}

/// The format of the counts changes with LLVM's major version, so the tool must be the compiler's own.
fn fetch_profdata() -> Result<PathBuf> {
    exec(Command::new("rustup").current_dir(workspace_root()).args(["component", "add", "llvm-tools"]))?;
    let libraries = capture(Command::new("rustc").current_dir(workspace_root()).args(["--print", "target-libdir"]))?;
    Ok(Path::new(libraries.trim_end()).with_file_name("bin").join("llvm-profdata"))
}
