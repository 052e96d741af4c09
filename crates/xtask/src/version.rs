//! `cargo xtask version`: keeps every copy of the version equal to the one in `Cargo.toml`.

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use crate::cargo::{cargo, workspace_root};
use crate::files;
use crate::step::exec;

/// The workspace's version.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Manifests by file name, and the start of each line in them that holds the version.
const MANIFESTS: [(&str, &[&str]); 4] = [
    ("Cargo.toml", &["version = ", "quorate-"]),
    ("Chart.yaml", &["version: ", "appVersion: "]),
    ("metadata.json", &["  \"version\": "]),
    ("metadata.rb", &["version "]),
];

/// What precedes the version in the names of our artifacts, which examples mention.
const ARTIFACTS: [&str; 6] = ["quorate ", "quorate_", "quorate-", "quorate-operator-", "quorate:", "image.tag="];

/// The files and directories that are searched. The changelog is not, because it names earlier versions.
const SEARCHED: [&str; 5] = ["Cargo.toml", "README.md", "CONTRIBUTING.md", "deploy", "docs"];

/// These name the version that was measured, which a release must not change.
const FIGURES_PAGES: [&str; 2] = ["PERFORMANCE.md", "INCIDENTS.md"];

/// Without arguments, checks the copies. With a version, writes it everywhere.
pub fn run(args: &[String]) -> Result<()> {
    match args {
        [] => check().map(|()| println!("{VERSION}")),
        [version] => {
            ensure!(leading_version(version) == Some(version), "`{version}` is not a version such as {VERSION}");
            for (path, text) in outdated(workspace_root(), version)? {
                std::fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
                println!("updated {}", path.display());
            }
            exec(cargo().args(["update", "--workspace", "--offline"]))
        }
        _ => bail!("usage: cargo xtask version [MAJOR.MINOR.PATCH]"),
    }
}

/// Fails if any file names another version than `Cargo.toml`.
pub fn check() -> Result<()> {
    let paths: Vec<_> =
        outdated(workspace_root(), VERSION)?.iter().map(|(path, _)| path.display().to_string()).collect();
    ensure!(
        paths.is_empty(),
        "these files name another version; run `cargo xtask version {VERSION}`:\n{}",
        paths.join("\n")
    );
    Ok(())
}

/// The files that name another version, each with its corrected text.
fn outdated(root: &Path, version: &str) -> Result<Vec<(PathBuf, String)>> {
    let mut pending = SEARCHED.map(|name| root.join(name)).to_vec();
    let mut outdated = Vec::new();
    while let Some(path) = pending.pop() {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if path.is_dir() {
            // Tests upgrade between versions, and hidden directories hold what other tools downloaded.
            if name != "tests" && !name.starts_with('.') {
                pending.extend(files::list(&path)?);
            }
            continue;
        }
        if FIGURES_PAGES.contains(&name.as_str()) {
            continue;
        }
        let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let Ok(text) = String::from_utf8(bytes) else { continue };
        let updated: String = text.split_inclusive('\n').map(|line| with_version(&name, line, version)).collect();
        if updated != text {
            outdated.push((path, updated));
        }
    }
    Ok(outdated)
}

/// Replaces each copy of our version in a line of the named file.
fn with_version(file_name: &str, line: &str, version: &str) -> String {
    let is_manifest_line =
        MANIFESTS.iter().any(|(name, starts)| *name == file_name && starts.iter().any(|start| line.starts_with(start)));
    let mut updated = line.to_owned();
    for range in versions(line).into_iter().rev() {
        if is_manifest_line || ARTIFACTS.iter().any(|prefix| line[..range.start].ends_with(prefix)) {
            updated.replace_range(range, version);
        }
    }
    updated
}

/// The position of each `MAJOR.MINOR.PATCH` in a line.
fn versions(line: &str) -> Vec<Range<usize>> {
    let starts = line.char_indices().map(|(at, _)| at).filter(|at| !line[..*at].ends_with(is_digit_or_dot));
    starts.filter_map(|at| Some(at..at + leading_version(&line[at..])?.len())).collect()
}

/// The version that `text` starts with. An IPv4 address is not one.
fn leading_version(text: &str) -> Option<&str> {
    let version = text.split(|c| !is_digit_or_dot(c)).next()?.trim_end_matches('.');
    let is_number = |part: &str| part == "0" || !part.is_empty() && !part.starts_with('0');
    (version.split('.').count() == 3 && version.split('.').all(is_number)).then_some(version)
}

fn is_digit_or_dot(c: char) -> bool {
    c.is_ascii_digit() || c == '.'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_file_names_the_current_version() {
        check().unwrap();
    }

    #[test]
    fn a_new_version_reaches_every_manifest() {
        let outdated = outdated(workspace_root(), "99.0.0").unwrap();
        for (name, _) in MANIFESTS {
            assert!(outdated.iter().any(|(path, _)| path.ends_with(name)), "{name}");
        }
    }

    #[test]
    fn only_our_version_is_replaced() {
        for (file_name, line, expected) in [
            ("Cargo.toml", r#"quorate-wal = { version = "0.1.0" }"#, r#"quorate-wal = { version = "0.10.0" }"#),
            ("Cargo.toml", r#"prost = { version = "0.14.6" }"#, r#"prost = { version = "0.14.6" }"#),
            ("Chart.yaml", "appVersion: \"0.1.0\"\r\n", "appVersion: \"0.10.0\"\r\n"),
            ("Chart.yaml", "kubeVersion: \">=1.27.0-0\"", "kubeVersion: \">=1.27.0-0\""),
            ("a.md", "µ quorate_0.1.0_arm64.deb quorate-0.1.0.tgz", "µ quorate_0.10.0_arm64.deb quorate-0.10.0.tgz"),
            ("a.md", "version: 0.1.0 on quorate-10.0.0.1", "version: 0.1.0 on quorate-10.0.0.1"),
        ] {
            assert_eq!(with_version(file_name, line, "0.10.0"), expected);
        }
    }

    #[test]
    fn a_malformed_version_is_rejected() {
        for wrong in ["", "1.2", "v1.2.3", "1.2.3.", "1.02.3", "1.2.3-rc.1"] {
            assert!(run(&[wrong.to_owned()]).unwrap_err().to_string().contains("is not a version"), "{wrong}");
        }
    }
}
