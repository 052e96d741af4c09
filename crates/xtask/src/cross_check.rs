//! `cargo xtask macos` and `cargo xtask windows`: type-check for those systems, on Linux.
//!
//! Without their SDKs, this compiles no C and links nothing.

use std::process::Command;

use anyhow::Result;

use crate::cargo::{target_dir, workspace_root};
use crate::step::exec;
use crate::{files, tools};

/// A version for which conda-forge has both targets.
const RUST_VERSION: &str = "1.96.0";

/// Stands in for the C compiler and for Windows' archiver in build scripts. It writes empty files, which a type check
/// never reads. Questions about the compiler go to the host's.
const NO_COMPILER: &str = r#"#!/bin/sh
case "$1" in -out:*) : > "${1#-out:}"; exit ;; esac
case " $* " in *" -c "*) ;; *) exec cc "$@" ;; esac
while [ $# -gt 1 ]; do
    if [ "$1" = -o ]; then : > "$2"; fi
    shift
done
"#;

/// Checks the binary and its libraries.
pub fn macos() -> Result<()> {
    check("aarch64-apple-darwin", "quorate")
}

/// Checks the client.
pub fn windows() -> Result<()> {
    check("x86_64-pc-windows-msvc", "quorate-client")
}

fn check(target: &str, package: &str) -> Result<()> {
    let toolchain = tools::fetch_cross_toolchain(RUST_VERSION, target)?;
    let build = target_dir().join("cross");
    let compiler = build.join("no-compiler");
    files::write(&compiler, NO_COMPILER, 0o755)?;
    let mut check = Command::new(toolchain.join("cargo"));
    check.current_dir(workspace_root()).args(["check", "--locked", "--package", package, "--target", target]);
    check.env("RUSTC", toolchain.join("rustc")).env("CARGO_TARGET_DIR", &build).env("CARGO_INCREMENTAL", "0");
    // conda's toolchain would link build scripts with a compiler that is only in its own environment.
    check.args(["--config", r#"target.'cfg(target_os = "linux")'.linker = "cc""#]);
    check.env("AR_x86_64_pc_windows_msvc", &compiler);
    exec(check.env("TARGET_CC", &compiler).env("TARGET_CXX", &compiler).env("SDKROOT", &build))
}
