//! Locates the server binary under test.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

use anyhow::{Context, Result, bail};

use crate::{program, target_dir};

/// A Quorate or etcd server binary.
#[derive(Clone, Debug)]
pub struct Server {
    binary: PathBuf,
    quorate: bool,
}

impl Server {
    /// Returns `QUORATE_BIN` if set, otherwise the workspace's binary, rebuilt if necessary.
    ///
    /// # Errors
    /// When the build fails.
    pub fn find() -> Result<Server> {
        static FOUND: OnceLock<std::result::Result<PathBuf, String>> = OnceLock::new();
        let found = FOUND.get_or_init(|| match std::env::var_os("QUORATE_BIN") {
            Some(path) => Ok(path.into()),
            None => build().map_err(|error| format!("{error:#}")),
        });
        match found {
            Ok(binary) => Ok(Server::at(binary)),
            Err(error) => bail!("{error}"),
        }
    }

    /// Uses the binary at a path. It counts as Quorate if its name starts with `quorate`, and as etcd otherwise.
    pub fn at(binary: &Path) -> Server {
        let quorate = binary.file_name().is_some_and(|name| name.to_string_lossy().starts_with("quorate"));
        Server { binary: binary.to_owned(), quorate }
    }

    /// Whether this is Quorate, which accepts more flags than etcd.
    pub fn is_quorate(&self) -> bool {
        self.quorate
    }

    /// The path of the binary.
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// Returns the command that runs a server, without flags.
    pub fn command(&self) -> Command {
        let mut command = program(&self.binary);
        if self.quorate {
            command.arg("server");
        }
        command
    }

    /// Whether the server's `--help` mentions `flag`.
    pub fn knows(&self, flag: &str) -> bool {
        let output = self.command().arg("--help").stdin(Stdio::null()).output();
        output.is_ok_and(|output| {
            let text = [output.stdout, output.stderr].concat();
            String::from_utf8_lossy(&text).contains(flag)
        })
    }
}

/// Builds the binary in the profile of the running test; cargo does nothing if it is up to date.
fn build() -> Result<PathBuf> {
    let target = target_dir();
    let profile = if cfg!(debug_assertions) { "dev" } else { "release" };
    let status = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .args(["build", "--quiet", "--locked", "--package", "quorate", "--profile", profile, "--target-dir"])
        .arg(&target)
        .stdin(Stdio::null())
        .status()
        .context("cannot run cargo")?;
    if !status.success() {
        bail!("`cargo build --package quorate` failed: {status}");
    }
    Ok(target.join(if cfg!(debug_assertions) { "debug" } else { "release" }).join("quorate"))
}
