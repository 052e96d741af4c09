//! Builds or finds the binaries of one architecture, and checks that they belong in this release.

use std::path::PathBuf;

use anyhow::{Result, ensure};

use crate::architecture::Architecture;
use crate::cargo::{PROGRAMS, PUBLISHED, cargo, target_dir};
use crate::step::{capture, exec};
use crate::version::VERSION;
use crate::{pgo, test};

/// Where the binaries come from.
pub enum Source {
    /// A build with the [`PUBLISHED`] profile.
    Optimised,
    /// A debug build, to test the packaging.
    Debug,
    /// A directory with a subdirectory for each architecture, such as `arm64`.
    Directory(PathBuf),
}

/// The directory that holds the [`PROGRAMS`] of one architecture.
pub struct Binaries {
    pub architecture: Architecture,
    directory: PathBuf,
}

impl Binaries {
    /// Fails unless each program has the architecture, runs, and reports the workspace's version.
    pub fn obtain(source: &Source, architecture: Architecture) -> Result<Self> {
        let directory = match source {
            Source::Optimised => compile(architecture, true)?,
            Source::Debug if architecture.is_native() => test::build().map(|()| target_dir().join("debug"))?,
            Source::Debug => compile(architecture, false)?,
            Source::Directory(directory) => directory.join(architecture.name),
        };
        let binaries = Self { architecture, directory };
        PROGRAMS.into_iter().try_for_each(|program| binaries.check(program))?;
        Ok(binaries)
    }

    /// The path of one of the [`PROGRAMS`].
    pub fn path(&self, program: &str) -> PathBuf {
        self.directory.join(program)
    }

    fn check(&self, program: &str) -> Result<()> {
        let path = self.path(program);
        let found = Architecture::of(&path)?;
        ensure!(found == self.architecture, "{} is for {}, not {}", path.display(), found.name, self.architecture.name);
        let output = capture(found.command(&path).arg("--version"))?;
        let is_current = output.split_whitespace().take(2).eq([program, VERSION]);
        ensure!(
            is_current,
            "{} is not {program} {VERSION}; it reports {:?}",
            path.display(),
            output.lines().next().unwrap_or_default()
        );
        Ok(())
    }
}

/// Compiles the programs and returns their directory.
fn compile(architecture: Architecture, is_optimised: bool) -> Result<PathBuf> {
    let target = architecture.target();
    let profile = if is_optimised { PUBLISHED } else { "dev" };
    // One at a time, because cargo merges the features of the packages that it builds together. The operator's
    // Kubernetes client turns on `tracing/log`, which must not reach the server.
    for program in PROGRAMS {
        if program == "quorate" && is_optimised && architecture.is_native() {
            pgo::build_server()?;
            continue;
        }
        let mut build = cargo();
        build.args(["build", "--locked", "--package", program, "--profile", profile]);
        if !architecture.is_native() {
            let linker = format!("target.{target}.linker='{}-gcc'", architecture.gnu_triple());
            build.args(["--target", &target, "--config", &linker]);
        }
        exec(&mut build)?;
    }
    let directory = if architecture.is_native() { target_dir() } else { target_dir().join(target) };
    Ok(directory.join(if is_optimised { PUBLISHED } else { "debug" }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files;

    #[test]
    fn missing_misplaced_and_unrelated_binaries_are_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let source = Source::Directory(directory.path().to_owned());
        let error = |architecture| Binaries::obtain(&source, architecture).err().unwrap().to_string();
        for architecture in Architecture::ALL {
            assert!(error(architecture).starts_with("cannot read"));
            files::copy("/bin/true".as_ref(), &directory.path().join(architecture.name).join("quorate"), 0o755)
                .unwrap();
        }
        let foreign = Architecture::ALL.into_iter().find(|architecture| !architecture.is_native()).unwrap();
        assert!(error(foreign).ends_with(&format!(", not {}", foreign.name)));

        // A link, because a file that was just written can be busy while other tests start processes.
        let native = Architecture::of("/bin/true".as_ref()).unwrap();
        let path = directory.path().join(native.name).join("quorate");
        std::fs::remove_file(&path).unwrap();
        std::os::unix::fs::symlink("/bin/true", path).unwrap();
        assert!(error(native).contains(&format!("is not quorate {VERSION}")));
    }
}
