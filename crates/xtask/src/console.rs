//! `cargo xtask console`: checks the web console's JavaScript. Only this command needs Node.js.

use std::process::{Command, Stdio};

use anyhow::Result;

use crate::cargo::workspace_root;
use crate::step::exec;

/// Runs the type checker, the linter and the format check.
pub fn check() -> Result<()> {
    for args in [&["ci", "--loglevel=error"][..], &["run", "check"]] {
        let directory = workspace_root().join("crates/server/console");
        exec(Command::new("npm").args(args).current_dir(directory).stdin(Stdio::null()))?;
    }
    Ok(())
}
