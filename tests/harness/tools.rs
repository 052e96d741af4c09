//! Finds third-party programs, and reports a skip when one is missing.

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use anyhow::{Context, Result, bail};
pub use quorate_testkit::{bundled, in_path, program, recent_etcd, scratch_dir, skip, target_dir};

/// A program fetched from conda-forge or found in `PATH`. Reports a [`skip`] if there is none.
pub fn conda_program(program: &str) -> Option<PathBuf> {
    let installed = target_dir().join("tools/conda/bin").join(program);
    let found = Some(installed).filter(|path| path.is_file()).or_else(|| in_path(program));
    if found.is_none() {
        skip(&format!("{program} (cargo xtask install-tools, with micromamba)"));
    }
    found
}

/// Python with packages installed by `cargo xtask install-tools`.
#[derive(Clone, Debug)]
pub struct Python {
    packages: PathBuf,
}

impl Python {
    /// Finds Python with `package`, or reports a skip.
    pub fn with(package: &str) -> Option<Python> {
        Python::of("python", package)
    }

    /// Like [`with`](Self::with), for a package installed in a separate directory because of its dependencies.
    pub fn of(directory: &str, package: &str) -> Option<Python> {
        let packages = target_dir().join("tools").join(directory);
        if in_path("python3").is_none() || !packages.join(package).is_dir() {
            skip(&format!("python3 with {package} (cargo xtask install-tools)"));
            return None;
        }
        Some(Python { packages })
    }

    /// Runs a script.
    pub fn command(&self, script: &Path) -> Command {
        let mut command = Command::new("python3");
        command.env("PYTHONPATH", &self.packages).arg("-u").arg(script);
        command
    }

    /// The package directory.
    pub fn packages(&self) -> &Path {
        &self.packages
    }
}

/// Returns a Node.js command that can load `package` from `cargo xtask install-tools`, or reports a skip. The caller
/// adds the script.
pub fn node_with(package: &str) -> Option<Command> {
    let packages = target_dir().join("tools/node/node_modules");
    let (Some(node), true) = (in_path("node"), packages.join(package).is_dir()) else {
        skip(&format!("node with {package} (cargo xtask install-tools)"));
        return None;
    };
    let mut command = Command::new(node);
    command.env("NODE_PATH", packages);
    Some(command)
}

/// The path of a script in `tests/programs`.
pub fn script(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("programs").join(name)
}

/// Appends `command`, with its arguments and environment, to the wrapper command `outer`.
pub(crate) fn wrap_command(mut outer: Command, command: &Command) -> Command {
    outer.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => outer.env(name, value),
            None => outer.env_remove(name),
        };
    }
    outer
}

/// One of etcd's command line clients.
#[derive(Clone, Debug)]
pub struct Etcdctl {
    binary: PathBuf,
    /// The version, such as `3.4.23`.
    pub version: String,
    endpoints: String,
}

impl Etcdctl {
    /// Finds every available etcdctl: the system's, and the one from `cargo xtask install-tools`.
    pub fn all() -> Vec<Etcdctl> {
        let candidates = in_path("etcdctl").into_iter().chain(bundled("etcdctl"));
        candidates.filter_map(|binary| Etcdctl::at(&binary)).collect()
    }

    fn at(binary: &Path) -> Option<Etcdctl> {
        let output = program(binary).arg("version").env("ETCDCTL_API", "3").output().ok()?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let version = text.lines().find_map(|line| line.strip_prefix("etcdctl version: "))?.to_owned();
        Some(Etcdctl { binary: binary.to_owned(), version, endpoints: String::new() })
    }

    /// Returns a copy that uses `endpoints`.
    pub fn with_endpoints(&self, endpoints: &[String]) -> Etcdctl {
        Etcdctl { endpoints: endpoints.join(","), ..self.clone() }
    }

    /// A command with `args`, ready to run.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = program(&self.binary);
        command
            .env("ETCDCTL_API", "3")
            .args(["--endpoints", &self.endpoints, "--command-timeout", "10s", "--dial-timeout", "5s"])
            .args(args)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Runs etcdctl and returns its stdout.
    ///
    /// # Errors
    /// When the command fails. The error includes its output.
    pub fn run(&self, args: &[&str]) -> Result<String> {
        check(args, self.command(args).output()?)
    }

    /// Runs etcdctl with `input` on stdin.
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn run_with_input(&self, args: &[&str], input: &str) -> Result<String> {
        use std::io::Write;
        let mut child = self.command(args).stdin(Stdio::piped()).spawn()?;
        child.stdin.take().context("no standard input")?.write_all(input.as_bytes())?;
        check(args, child.wait_with_output()?)
    }
}

fn check(args: &[&str], output: Output) -> Result<String> {
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    if !output.status.success() {
        bail!("etcdctl {}: {}\n{stdout}{stderr}", args.join(" "), output.status);
    }
    Ok(stdout.into_owned())
}
