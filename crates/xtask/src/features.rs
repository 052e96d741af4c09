//! `cargo xtask features`: each feature of the libraries builds alone, and the least of them stay light.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};

use crate::cargo::{self, cargo, packages};
use crate::step::{capture, exec};

/// Each library, the least features with which it is useful, and how many crates it may then build.
const LIBRARIES: [(&str, &str, usize); 2] = [("quorate-client", "", 80), ("quorate-node", "redb", 130)];

pub fn run() -> Result<()> {
    let metadata = cargo::metadata(&["--no-deps"])?;
    for (library, least, crates_max) in LIBRARIES {
        check_weight(library, least, crates_max)?;
        let package = packages(&metadata).find(|package| package["name"] == library).context("no such package")?;
        let features = package["features"].as_object().into_iter().flatten().map(|(name, _)| name.as_str());
        for feature in [""].into_iter().chain(features.filter(|name| *name != "default")) {
            exec(cargo().arg("clippy").args(selection(library, feature)).args(["--", "-D", "warnings"]))?;
        }
    }
    Ok(())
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
