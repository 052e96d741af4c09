//! `cargo xtask integration`: runs the files in `deploy/` with the real tools.

use std::process::Command;

use anyhow::{Result, bail};

use crate::cargo::{target_dir, workspace_root};
use crate::step::exec;
use crate::{compat, dist, files, licenses, release, test, tools};

/// The integrations whose slow tests upgrade from the previous release.
const UPGRADED: [&str; 3] = ["ansible", "debian", "puppet"];

/// Runs the named integrations, or all of them. `--quick` leaves out the tests that take minutes.
///
/// The tests use the binary in `QUORATE_BIN` (by default the debug build) and packages made from it. The release's
/// tests use the artifacts in `QUORATE_ARTIFACTS`, and by default a release of debug builds.
pub fn run(args: &[String]) -> Result<()> {
    let directory = workspace_root().join("tests/deploy");
    let mut command = Command::new(directory.join("run"));
    for arg in args {
        let module = format!("test_{arg}.py");
        if arg == "--quick" {
            command.args(["-m", "not slow"]);
        } else if arg == "console" {
            // Its tests are divided into several files.
            command.args(["-k", "test_console"]);
        } else if directory.join(&module).is_file() {
            command.arg(module);
        } else {
            let name = |path: &std::path::Path| Some(path.file_stem()?.to_str()?.strip_prefix("test_")?.to_owned());
            let names: Vec<_> = files::list(&directory)?.iter().filter_map(|path| name(path)).collect();
            bail!("unknown integration `{arg}`; choose from {}", names.join(", "));
        }
    }
    let binary = match std::env::var_os("QUORATE_BIN") {
        Some(binary) => std::path::absolute(binary)?,
        None => test::build().map(|()| test::binary())?,
    };
    let packages = target_dir().join("integration");
    // The tests expect one package of each kind, and another version would have left a second.
    if packages.exists() {
        std::fs::remove_dir_all(&packages)?;
    }
    let licenses = packages.join("licenses");
    licenses::write(&licenses)?;
    dist::pack(&binary, &licenses, &packages)?;
    command.env("QUORATE_BIN", binary).env("QUORATE_DIST", packages).env("THIRD_PARTY_LICENSES", licenses);
    let is_quick = args.iter().any(|arg| arg == "--quick");
    if !is_quick && (args.is_empty() || args.iter().any(|arg| UPGRADED.contains(&arg.as_str()))) {
        command.env("QUORATE_PREVIOUS_RELEASE", compat::previous_release()?);
    }
    if !is_quick && (args.is_empty() || args.iter().any(|arg| arg == "release")) {
        let artifacts = match std::env::var_os("QUORATE_ARTIFACTS") {
            Some(directory) => std::path::absolute(directory)?,
            None => release::build_for_tests()?,
        };
        command.env("QUORATE_ARTIFACTS", artifacts);
    }
    tools::fetch_venv()?;
    exec(command.env("QUORATE_TOOLS", target_dir().join("tools")).env("PATH", tools::search_path()))
}

/// Lints and type-checks the Python sources.
pub fn check_python() -> Result<()> {
    let bin = tools::fetch_venv()?;
    for args in [&["check"][..], &["format", "--check"]] {
        exec(Command::new(bin.join("ruff")).args(args).current_dir(workspace_root()))?;
    }
    let mut mypy = Command::new(bin.join("mypy"));
    mypy.args(["--strict", "--cache-dir"]).arg(target_dir().join("tools/mypy-cache"));
    exec(
        mypy.args(["harness", "conftest.py", "../../docs/repository_links.py"])
            .arg("../../deploy/terraform/shared/cluster_snapshot.py")
            .current_dir(workspace_root().join("tests/deploy")),
    )
}
