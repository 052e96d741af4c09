//! `cargo xtask dist`: builds a tarball and a Debian package for this machine in `target/dist`.
//!
//! `cargo xtask release` uses the same packaging for each architecture.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::architecture::Architecture;
use crate::cargo::{target_dir, workspace_root};
use crate::step::{capture, exec};
use crate::version::VERSION;
use crate::{files, licenses, pgo, smoke, test};

/// The scripts in `deploy/debian`.
pub const MAINTAINER_SCRIPTS: [&str; 3] = ["postinst", "prerm", "postrm"];

const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "share/bash-completion/completions/quorate"),
    ("fish", "share/fish/vendor_completions.d/quorate.fish"),
    ("zsh", "share/zsh/site-functions/_quorate"),
];

/// Builds the profile-guided server, packs both archives and runs the binary in each. `--dev` packs the unoptimised
/// binary, to test the packaging.
pub fn run(args: &[String]) -> Result<()> {
    let (binary, output) = match args {
        [] => {
            pgo::build_server()?;
            (pgo::server(), target_dir().join("dist"))
        }
        [flag] if flag == "--dev" => {
            test::build()?;
            (test::binary(), target_dir().join("debug/dist"))
        }
        _ => bail!("usage: cargo xtask dist [--dev]"),
    };
    let licenses = tempfile::tempdir()?;
    licenses::write(licenses.path())?;
    pack(&binary, licenses.path(), &output)?;
    println!("The packages are in {}", output.display());
    Ok(())
}

/// Packs `binary` into a tarball and a Debian package in `output`, and runs the binary in each.
///
/// `licenses` is the directory that [`licenses::write`] filled.
pub fn pack(binary: &Path, licenses: &Path, output: &Path) -> Result<()> {
    let architecture = Architecture::of(binary)?;
    std::fs::create_dir_all(output)?;
    let unpacked = tempfile::tempdir()?;

    let tarball = tarball(binary, licenses, architecture, output)?;
    exec(Command::new("tar").args(["--strip-components=1", "-xzf"]).arg(&tarball).current_dir(&unpacked))?;
    let installed = unpacked.path().join("bin/quorate");
    if architecture.is_native() {
        smoke::demo(&installed)?;
    } else {
        // The demo executes its own binary, which qemu-user cannot follow.
        exec(architecture.command(&installed).arg("--version"))?;
    }

    let deb =
        deb(binary, licenses, architecture, output).context("cannot build the Debian package, which needs dpkg-dev")?;
    exec(Command::new("dpkg-deb").arg("--extract").arg(&deb).arg(unpacked.path()))?;
    let installed = unpacked.path().join("usr/bin/quorate");
    exec(architecture.command(&installed).args(["config", "check", "etc/quorate.yaml"]).current_dir(&unpacked))
}

/// Installs the binary, unit, licences, manual pages and completions under a prefix such as `/usr`.
fn stage(binary: &Path, licenses: &Path, architecture: Architecture, prefix: &Path) -> Result<()> {
    files::copy(binary, &prefix.join("bin/quorate"), 0o755)?;
    copy_source("deploy/systemd/quorate.service", &prefix.join("lib/systemd/system"), 0o644)?;
    copy_source("README.md", &prefix.join("share/doc/quorate"), 0o644)?;
    files::copy_tree(licenses, &prefix.join("share/doc/quorate/third-party"))?;
    exec(architecture.command(binary).arg("man").arg(prefix.join("share/man/man1")))?;
    exec(Command::new("gzip").arg("-9nr").arg(prefix.join("share/man")))?;
    for (shell, path) in COMPLETIONS {
        files::write(&prefix.join(path), capture(architecture.command(binary).args(["completion", shell]))?, 0o644)?;
    }
    Ok(())
}

fn tarball(binary: &Path, licenses: &Path, architecture: Architecture, output: &Path) -> Result<PathBuf> {
    let name = format!("quorate-{VERSION}-{}", architecture.platform());
    let dir = tempfile::tempdir()?;
    let prefix = dir.path().join(&name);
    stage(binary, licenses, architecture, &prefix)?;
    for source in ["LICENSE", "deploy/systemd/quorate.yaml"] {
        copy_source(source, &prefix.join("share/doc/quorate"), 0o644)?;
    }
    let archive = output.join(format!("{name}.tar.gz"));
    let options = ["--owner=0", "--group=0", "--mode=go=rX", "--sort=name", "-czf"];
    exec(Command::new("tar").args(options).arg(&archive).arg(name).current_dir(&dir))?;
    Ok(archive)
}

fn deb(binary: &Path, licenses: &Path, architecture: Architecture, output: &Path) -> Result<PathBuf> {
    let dir = tempfile::tempdir()?;
    let run = |program: &str, args: &[&str]| {
        capture(Command::new(program).args(args).current_dir(&dir).env("DEB_HOST_ARCH", architecture.name))
    };
    // The dpkg tools look for the package's files here.
    let (debian, root) = (dir.path().join("debian"), dir.path().join("debian/tmp"));
    stage(binary, licenses, architecture, &root.join("usr"))?;
    std::fs::rename(root.join("usr/share/zsh/site-functions"), root.join("usr/share/zsh/vendor-completions"))?;
    copy_source("deploy/systemd/quorate.yaml", &root.join("etc"), 0o644)?;
    copy_source("deploy/debian/control", &debian, 0o644)?;
    copy_source("deploy/debian/copyright", &root.join("usr/share/doc/quorate"), 0o644)?;
    copy_source("deploy/debian/conffiles", &root.join("DEBIAN"), 0o644)?;
    copy_source("deploy/debian/lintian-overrides/quorate", &root.join("usr/share/lintian/overrides"), 0o644)?;
    for script in MAINTAINER_SCRIPTS {
        copy_source(&format!("deploy/debian/{script}"), &root.join("DEBIAN"), 0o755)?;
    }

    let control = std::fs::read_to_string(debian.join("control"))?;
    let maintainer = control.lines().find_map(|line| line.strip_prefix("Maintainer: ")).context("no maintainer")?;
    let date = run("date", &["--rfc-email"])?;
    let changelog =
        format!("quorate ({VERSION}) stable; urgency=medium\n\n  * Release {VERSION}.\n\n -- {maintainer}  {date}");
    for directory in [&debian, &root.join("usr/share/doc/quorate")] {
        files::write(&directory.join("changelog"), &changelog, 0o644)?;
    }
    run("gzip", &["-9n", "debian/tmp/usr/share/doc/quorate/changelog"])?;
    let libraries = format!("-l{}/lib", architecture.sysroot().display());
    let mut options = vec!["-O", "debian/tmp/usr/bin/quorate"];
    if !architecture.is_native() {
        options.insert(0, &libraries);
    }
    // A cross toolchain's libraries are in packages such as libgcc-s1-arm64-cross, which the target calls libgcc-s1.
    let depends = run("dpkg-shlibdeps", &options)?.replace(&format!("-{}-cross", architecture.name), "");
    let depends = depends.replace(&format!(":{}", architecture.name), "");
    run("dpkg-gencontrol", &[&format!("-V{}", depends.trim_end())])?;
    run("chmod", &["-R", "go=rX", "debian/tmp"])?;

    let archive = output.join(format!("quorate_{VERSION}_{}.deb", architecture.name));
    exec(Command::new("dpkg-deb").args(["--root-owner-group", "-z1", "--build"]).arg(root).arg(&archive))?;
    Ok(archive)
}

/// Copies a file of the repository into a directory.
fn copy_source(source: &str, directory: &Path, mode: u32) -> Result<()> {
    let source = workspace_root().join(source);
    files::copy(&source, &directory.join(source.file_name().context("no file name")?), mode)
}
