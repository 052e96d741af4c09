//! Unpacks Debian packages into a directory, without root and without installing them.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::files;
use crate::step::exec;

const UNSTABLE: &str =
    "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian sid main\n";

/// Unpacks each `(program, package)` and its missing dependencies into `tools/debian`, and puts a launcher in `tools/bin`.
pub fn unpack(programs: &[(&str, &str)], tools: &Path) -> Result<()> {
    let root = tools.join("debian");
    std::fs::create_dir_all(&root)?;
    let state = empty_state()?;
    exec(apt_get(state.path()).arg("update"))?;
    let download = ["install", "--download-only", "--reinstall", "--no-install-recommends"];
    exec(apt_get(state.path()).args(download).args(programs.iter().map(|(_, package)| package)))?;
    extract_archives(state.path(), &root)?;
    for (program, package) in programs {
        let mut candidates = ["usr/bin", "bin", "usr/sbin", "sbin"].into_iter().map(|bin| format!("{bin}/{program}"));
        let path = candidates.find(|path| root.join(path).is_file());
        let path = path.with_context(|| format!("the package {package} has no program {program}"))?;
        files::write(&tools.join("bin").join(program), launcher(&path), 0o755)?;
    }
    Ok(())
}

/// Unpacks packages of Debian unstable into `root`, without their dependencies. The machine's sources do not change.
///
/// apt checks the signature of the index against Debian's archive keys, and each package against the index.
pub fn unpack_from_unstable(packages: &[&str], root: &Path) -> Result<()> {
    let state = empty_state()?;
    let sources = state.path().join("unstable.list");
    std::fs::write(&sources, UNSTABLE)?;
    let apt_get = || {
        let mut command = apt_get(state.path());
        command.args(["-o", &format!("Dir::Etc::SourceList={}", sources.display()), "-o", "Dir::Etc::SourceParts=-"]);
        command.current_dir(state.path().join("archives"));
        command
    };
    exec(apt_get().args(["update", "--error-on=any"])).context("is debian-archive-keyring installed and current?")?;
    exec(apt_get().arg("download").args(packages.iter().map(|package| format!("{package}/unstable"))))?;
    extract_archives(state.path(), root)
}

/// A directory for apt's lists and downloads.
fn empty_state() -> Result<TempDir> {
    let state = tempfile::tempdir()?;
    for directory in ["lists/partial", "archives/partial"] {
        std::fs::create_dir_all(state.path().join(directory))?;
    }
    Ok(state)
}

fn extract_archives(state: &Path, root: &Path) -> Result<()> {
    for archive in files::list(&state.join("archives"))? {
        if archive.extension().is_some_and(|extension| extension == "deb") {
            exec(Command::new("dpkg-deb").arg("--extract").arg(archive).arg(root))?;
        }
    }
    Ok(())
}

fn apt_get(state: &Path) -> Command {
    let state = state.display();
    let mut command = Command::new("apt-get");
    command.args(["-qq", "-o", "Debug::NoLocking=true"]).stdin(Stdio::null());
    command.args(["-o", &format!("Dir::State::Lists={state}/lists"), "-o", &format!("Dir::Cache={state}")]);
    command
}

/// A script that runs an unpacked program with the unpacked libraries.
fn launcher(program: &str) -> String {
    let lib = format!("lib/{}-linux-gnu", std::env::consts::ARCH);
    format!(
        r#"#!/bin/sh
root="${{0%/*}}/../debian"
LD_LIBRARY_PATH="$root/usr/{lib}:$root/{lib}" exec "$root/{program}" "$@"
"#
    )
}
