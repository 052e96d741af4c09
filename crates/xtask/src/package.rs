//! `cargo xtask package`: checks that the product crates work outside the checkout, from their packages or from git.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::cargo::{cargo, product_crates, target_dir, workspace_root};
use crate::step::exec;
use crate::version::VERSION;
use crate::{files, smoke, test};

/// Uses the packages or, with `--git`, the committed state of this repository.
pub fn run(args: &[String]) -> Result<()> {
    let has = |flag: &str| args.iter().any(|arg| arg == flag);
    let is_known = |arg: &String| arg == "--git" || arg == "--libraries";
    ensure!(args.iter().all(is_known), "usage: cargo xtask package [--git] [--libraries]");
    let dir = tempfile::tempdir()?;
    let git_url = has("--git").then(|| format!("file://{}", workspace_root().display()));
    if git_url.is_none() {
        unpack_packages(dir.path())?;
    }
    if has("--libraries") { run_dependent(dir.path(), git_url) } else { install(dir.path(), git_url) }
}

fn cargo_in(dir: &Path) -> Command {
    let mut command = cargo();
    command.current_dir(dir).env("CARGO_PROFILE_DEV_DEBUG", "false").env("CARGO_INCREMENTAL", "0");
    command.env("CARGO_TARGET_DIR", target_dir().join("install"));
    command
}

/// Installs the binary, and runs the demo.
fn install(dir: &Path, git_url: Option<String>) -> Result<()> {
    let mut install = cargo_in(dir);
    install.args(["install", "--debug", "--locked", "--root", "."]);
    match git_url {
        Some(url) => install.args(["--git", &url, "quorate"]),
        None => install.args(["--path", &format!("quorate-{VERSION}")]),
    };
    exec(&mut install)?;
    smoke::demo(&dir.join("bin/quorate"))
}

/// Runs `tests/programs/dependent.rs` with the default features, and then with the least on the same data.
fn run_dependent(dir: &Path, git_url: Option<String>) -> Result<()> {
    test::build()?;
    let source = git_url.map_or_else(|| format!("version = '{VERSION}'"), |url| format!("git = '{url}'"));
    let manifest = format!(
        "[package]\nname = 'dependent'\nedition = '2024'\n\
         [features]\ndefault = ['quorate-client/default', 'quorate-node/default']\n\
         [dependencies]\n\
         quorate-client = {{ {source}, default-features = false }}\n\
         quorate-node = {{ {source}, default-features = false, features = ['redb'] }}\n\
         tokio = {{ version = '1', features = ['macros', 'rt-multi-thread'] }}\n"
    );
    let program = dir.join("dependent");
    files::write(&program.join("Cargo.toml"), manifest, 0o644)?;
    files::copy(&workspace_root().join("tests/programs/dependent.rs"), &program.join("src/main.rs"), 0o644)?;
    // Unlike the workspace, it has no lock file, so it gets the newest versions.
    exec(cargo_in(&program).arg("generate-lockfile"))?;
    let versions = std::fs::read_to_string(program.join("Cargo.lock"))?.matches("name = \"aws-lc-sys\"").count();
    anyhow::ensure!(versions == 1, "a dependent would compile AWS-LC {versions} times");
    for features in ["--features=default", "--no-default-features"] {
        exec(cargo_in(&program).args(["build", features]))?;
        let mut dependent = Command::new(target_dir().join("install/debug/dependent"));
        smoke::with_demo(&target_dir().join("debug/quorate"), |endpoint| {
            exec(dependent.arg(endpoint).current_dir(dir))
        })?;
    }
    Ok(())
}

/// Unpacks the `.crate` files into `dir`, and has cargo use them there in place of a registry.
fn unpack_packages(dir: &Path) -> Result<()> {
    let crates = product_crates()?;
    // The caller compiles the packages, so cargo need not verify them one by one.
    let mut package = cargo();
    package.args(["package", "--locked", "--allow-dirty", "--no-verify"]);
    exec(package.args(crates.iter().flat_map(|name| ["--package", name])))?;
    let mut config = "[patch.crates-io]\n".to_owned();
    for name in crates {
        let unpacked = format!("{name}-{VERSION}");
        let archive = target_dir().join("package").join(format!("{unpacked}.crate"));
        // Packaged files have a fixed mtime, which would make an earlier build look up to date.
        exec(Command::new("tar").args(["--touch", "-xzf"]).arg(archive).current_dir(dir))?;
        if name != "quorate" {
            config += &format!("{name}.path = '{unpacked}'\n");
        }
    }
    files::write(&dir.join(".cargo/config.toml"), config, 0o644)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cargo::{metadata, packages, text};

    #[test]
    fn every_published_crate_has_the_licence() {
        let licence = std::fs::read(workspace_root().join("LICENSE")).unwrap();
        let metadata = metadata(&["--no-deps"]).unwrap();
        for package in packages(&metadata).filter(|package| package["publish"].is_null()) {
            let path = Path::new(text(&package["manifest_path"])).with_file_name("LICENSE");
            assert!(std::fs::read(&path).is_ok_and(|text| text == licence), "link {} to ours", path.display());
        }
    }

    /// Neither can be corrected once a version is published.
    #[test]
    fn every_published_crate_has_a_readme_and_pins_the_others() {
        let metadata = metadata(&["--no-deps"]).unwrap();
        for package in packages(&metadata).filter(|package| package["publish"].is_null()) {
            let name = text(&package["name"]);
            let readme = Path::new(text(&package["manifest_path"])).with_file_name(text(&package["readme"]));
            assert!(readme.is_file(), "{name} has no README");
            for dependency in package["dependencies"].as_array().unwrap() {
                if dependency["path"].is_string() && dependency["kind"] != "dev" {
                    assert_eq!(dependency["req"], format!("={VERSION}"), "{name} depends on {}", dependency["name"]);
                }
            }
        }
    }
}
