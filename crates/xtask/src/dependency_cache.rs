//! Copies compiled third-party crates from one build directory to another, so that cargo does not compile them again.
//!
//! Cargo names each artifact by a hash of its package's source and version, its features, its profile and its
//! dependencies, so it uses a copy only where it would have built the same. That does not hold for a workspace's own
//! crates, whose hash is the same in every checkout. They are never copied.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::files;

/// Copies the artifacts of the registry packages in `lock_file` that `to` lacks. `from` and `to` are the directories of
/// one profile, such as `target/debug`.
pub fn copy(lock_file: &str, from: &Path, to: &Path) -> Result<()> {
    let mut count = 0;
    for package in registry_packages(lock_file) {
        // Each unit of compilation is in build/PACKAGE/HASH.
        let [from, to] = [from, to].map(|profile| profile.join("build").join(package));
        if !from.is_dir() {
            continue;
        }
        fs::create_dir_all(&to)?;
        for unit in files::list(&from)? {
            let copy = to.join(unit.file_name().unwrap_or_default());
            if copy.exists() || !is_complete(&unit) {
                continue;
            }
            // Cargo would trust an interrupted copy.
            let partial = tempfile::tempdir_in(&to)?;
            // Cargo compares modification times, which -p keeps. Hard links would let it overwrite the originals.
            let status = Command::new("cp").arg("-pPR").arg(unit.join(".")).arg(partial.path()).status()?;
            ensure!(status.success(), "cannot copy to {}: cp: {status}", copy.display());
            fs::rename(partial.keep(), copy)?;
            count += 1;
        }
    }
    println!("copied {count} compiled dependencies to {}", to.display());
    Ok(())
}

/// Another cargo may be compiling the unit. It writes the JSON file last.
fn is_complete(unit: &Path) -> bool {
    let is_json = |file: &PathBuf| file.extension() == Some("json".as_ref());
    files::list(&unit.join("fingerprint")).is_ok_and(|files| files.iter().any(is_json))
}

/// The names of the packages that come from a registry. Workspace members and patched crates have no `source`.
fn registry_packages(lock_file: &str) -> BTreeSet<&str> {
    let packages = lock_file.split("[[package]]").filter(|package| package.contains("\nsource = \"registry+"));
    packages.filter_map(|package| package.split_once("\nname = \"")?.1.split('"').next()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_registry_packages_are_copied_and_keep_their_times() {
        let lock_file = "[[package]]\nname = \"quorate\"\nversion = \"0.1.0\"\n\n\
                         [[package]]\nname = \"tokio-util\"\nversion = \"1.0.0\"\nsource = \"registry+index\"\n";
        let files = [
            ("build/tokio-util/aa/fingerprint/lib.json", true),
            ("build/tokio-util/aa/out/libtokio_util-aa.rlib", true),
            ("build/tokio-util/bb/fingerprint/run.json", true),
            ("build/tokio-util/bb/out/generated.rs", true),
            ("build/tokio-util/dd/fingerprint/invoked.timestamp", false),
            ("build/tokio-util/dd/out/libtokio_util-dd.rmeta", false),
            ("build/quorate/cc/fingerprint/lib.json", false),
            ("build/quorate/cc/out/libquorate-cc.rlib", false),
        ];
        let dir = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| dir.path().join(name));
        let time = std::time::UNIX_EPOCH + std::time::Duration::new(1_000_000, 5_000);
        for (file, _) in files {
            fs::create_dir_all(from.join(file).parent().unwrap()).unwrap();
            fs::File::create(from.join(file)).unwrap().set_modified(time).unwrap();
        }
        copy(lock_file, &from, &to).unwrap();
        for (file, is_copied) in files {
            let modified = fs::metadata(to.join(file)).and_then(|metadata| metadata.modified());
            assert_eq!(modified.ok(), is_copied.then_some(time), "{file}");
        }
    }
}
