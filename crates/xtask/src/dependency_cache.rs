//! Copies compiled third-party crates from one build directory to another, so that cargo does not compile them again.
//!
//! Cargo names each artifact by a hash of its package's source and version, its features, its profile and its
//! dependencies, so it uses a copy only where it would have built the same. That does not hold for a workspace's own
//! crates, whose hash is the same in every checkout. They are never copied.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

const FINGERPRINTS: &str = ".fingerprint";

/// Paths per `cp`, well below the size limit of a command line.
const PATHS_PER_COPY: usize = 500;

/// Copies the artifacts of the registry packages in `lock_file` that `to` lacks. `from` and `to` are the directories of
/// one profile, such as `target/debug`.
pub fn copy(lock_file: &str, from: &Path, to: &Path) -> Result<()> {
    let packages = registry_packages(lock_file);
    // Each unit of compilation has a fingerprint directory named PACKAGE-HASH.
    let mut units = names(&from.join(FINGERPRINTS))?;
    units.retain(|unit| unit.rsplit_once('-').is_some_and(|(package, _)| packages.contains(package)));
    units.retain(|unit| !to.join(FINGERPRINTS).join(unit).exists());
    // Another cargo may be compiling in `from`. It writes a unit's JSON file when the unit is complete.
    let is_complete =
        |files: Vec<String>| files.iter().any(|file| Path::new(file).extension() == Some("json".as_ref()));
    units.retain(|unit| names(&from.join(FINGERPRINTS).join(unit)).is_ok_and(is_complete));
    let hashes: BTreeSet<&str> = units.iter().filter_map(|unit| hash(unit)).collect();
    // Fingerprints go last, so that cargo rebuilds whatever an interrupted copy has left incomplete.
    for folder in ["deps", "build", FINGERPRINTS] {
        let mut entries = names(&from.join(folder))?;
        entries.retain(|entry| hash(entry).is_some_and(|hash| hashes.contains(hash)));
        let target = std::path::absolute(to.join(folder))?;
        fs::create_dir_all(&target)?;
        for entries in entries.chunks(PATHS_PER_COPY) {
            // Cargo compares modification times, which -p keeps. Hard links would let it overwrite the originals.
            let mut cp = Command::new("cp");
            let status = cp.current_dir(from.join(folder)).arg("-pPR").args(entries).arg(&target).status()?;
            ensure!(status.success(), "cannot copy to {}: cp: {status}", target.display());
        }
    }
    println!("copied {} compiled dependencies to {}", units.len(), to.display());
    Ok(())
}

/// The names of the packages that come from a registry. Workspace members and patched crates have no `source`.
fn registry_packages(lock_file: &str) -> BTreeSet<&str> {
    let packages = lock_file.split("[[package]]").filter(|package| package.contains("\nsource = \"registry+"));
    packages.filter_map(|package| package.split_once("\nname = \"")?.1.split('"').next()).collect()
}

/// The hash in a name such as `tokio-util-32c374e0c92ef1ab` or `libtokio_util-32c374e0c92ef1ab.rlib`.
fn hash(name: &str) -> Option<&str> {
    Some(name.split('.').next()?.rsplit_once('-')?.1)
}

fn names(dir: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))?;
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_registry_packages_are_copied_and_keep_their_times() {
        let lock_file = "[[package]]\nname = \"quorate\"\nversion = \"0.1.0\"\n\n\
                         [[package]]\nname = \"tokio-util\"\nversion = \"1.0.0\"\nsource = \"registry+index\"\n";
        let files = [
            (".fingerprint/tokio-util-aa/lib.json", true),
            ("deps/libtokio_util-aa.rlib", true),
            (".fingerprint/tokio-util-bb/run.json", true),
            ("build/tokio-util-bb/out/generated.rs", true),
            (".fingerprint/tokio-util-dd/invoked.timestamp", false),
            ("deps/libtokio_util-dd.rmeta", false),
            (".fingerprint/quorate-cc/lib.json", false),
            ("deps/libquorate-cc.rlib", false),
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
