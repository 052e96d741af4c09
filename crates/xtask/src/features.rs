//! `cargo xtask features`: each feature of the libraries builds alone, and the least of them stay light.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::cargo::{self, cargo, packages, text};
use crate::files;
use crate::step::{capture, exec};

/// Each library, the least features with which it is useful, and how many crates it may then build.
const LIBRARIES: [(&str, &str, usize); 2] = [("quorate-client", "", 80), ("quorate-node", "redb", 130)];

/// The features of these are checked. The node's engines are features of its storage.
const CHECKED: [&str; 3] = ["quorate-client", "quorate-node", "quorate-storage"];

pub fn run() -> Result<()> {
    for (library, least, crates_max) in LIBRARIES {
        check_weight(library, least, crates_max)?;
    }
    let metadata = cargo::metadata(&["--no-deps"])?;
    for library in CHECKED {
        let package = packages(&metadata).find(|package| package["name"] == library).context("no such package")?;
        let conditions = conditions(&Path::new(text(&package["manifest_path"])).with_file_name("src"))?;
        let features = package["features"].as_object().into_iter().flatten().map(|(name, _)| name.as_str());
        // Any other feature leaves the crate's code as it is, and only turns on features that are checked themselves.
        let changes_code = |name: &&str| conditions.contains(&format!("feature = \"{name}\""));
        for feature in [""].into_iter().chain(features.filter(changes_code)) {
            exec(cargo().arg("clippy").args(selection(library, feature)).args(["--", "-D", "warnings"]))?;
        }
    }
    Ok(())
}

/// The lines below `path` that make code depend on a feature. `cfg!` does not, because both branches are compiled.
fn conditions(path: &Path) -> Result<String> {
    if path.is_dir() {
        return files::list(path)?.iter().map(|entry| conditions(entry)).collect();
    }
    let source = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok(source.lines().filter(|line| line.contains("feature = ") && !line.contains("cfg!(")).collect())
}

fn selection<'a>(library: &'a str, features: &'a str) -> [&'a str; 6] {
    ["--locked", "--package", library, "--no-default-features", "--features", features]
}

fn check_weight(library: &str, features: &str, crates_max: usize) -> Result<()> {
    let mut tree = cargo();
    let tree =
        capture(tree.args(["tree", "--edges=normal,build", "--prefix=none"]).args(selection(library, features)))?;
    // A line has a name and a version, and then remarks in parentheses.
    let crates: BTreeSet<&str> = tree.lines().filter_map(|line| line.split(" (").next()).collect();
    println!("{library} builds {} crates with its least features", crates.len());
    ensure!(crates.len() <= crates_max, "{library} may build at most {crates_max} crates");
    ensure!(!crates.iter().any(|name| name.starts_with("cc ")), "{library} must not need a C compiler");
    Ok(())
}
