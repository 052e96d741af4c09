//! `cargo xtask macos` and `cargo xtask windows`: type-check for those systems, on Linux.
//!
//! Without their SDKs, this compiles no C and links nothing.

use std::process::Command;

use anyhow::Result;

use crate::cargo::{cargo, target_dir, workspace_root};
use crate::files;
use crate::step::exec;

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
    exec(Command::new("rustup").current_dir(workspace_root()).args(["target", "add", target]))?;
    let build = target_dir().join("cross");
    let compiler = build.join("no-compiler");
    files::write(&compiler, NO_COMPILER, 0o755)?;
    let mut check = cargo();
    check.args(["check", "--locked", "--package", package, "--target", target]);
    check.env("CARGO_TARGET_DIR", &build).env("CARGO_INCREMENTAL", "0");
    check.env("AR_x86_64_pc_windows_msvc", &compiler);
    exec(check.env("TARGET_CC", &compiler).env("TARGET_CXX", &compiler).env("SDKROOT", &build))
}
