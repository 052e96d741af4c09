//! Runs rustdoc once for two checks: its own lints, and the JSON that `cargo xtask api` compares.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::cargo::{cargo, target_dir};
use crate::files;
use crate::step::exec;

/// The JSON output is unstable, so this enables it for rustdoc alone, and dependencies are not rebuilt. Cargo takes a
/// crate for documented only if it has a page, and would otherwise run rustdoc every time.
const WRAPPER: &str = r#"#!/bin/sh
RUSTC_BOOTSTRAP=1 rustdoc "$@" || exit
[ -z "$CARGO_CRATE_NAME" ] || { mkdir -p "$DOC_DIR/$CARGO_CRATE_NAME" && touch "$DOC_DIR/$CARGO_CRATE_NAME/index.html"; }
"#;

const FLAGS: &str = "-Zunstable-options --output-format=json --document-private-items --document-hidden-items";

/// Documents this workspace, and fails on any warning.
pub fn check() -> Result<()> {
    write_json(cargo(), &target_dir(), "-Dwarnings")
}

/// Documents the workspace in which `cargo` runs. `target` is its build directory.
pub fn write_json(mut cargo: Command, target: &Path, lints: &str) -> Result<()> {
    let wrapper = target_dir().join("rustdoc-json");
    files::write(&wrapper, WRAPPER, 0o755)?;
    cargo.env("RUSTDOC", &wrapper).env("RUSTDOCFLAGS", format!("{FLAGS} {lints}")).env("DOC_DIR", target.join("doc"));
    exec(cargo.args(["doc", "--locked", "--workspace", "--no-deps"]))
}

/// The file that [`write_json`] writes for a package.
pub fn json(target: &Path, package: &str) -> PathBuf {
    target.join("doc").join(format!("{}.json", package.replace('-', "_")))
}
