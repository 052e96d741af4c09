//! Inspects a member's data directory for the replicas and values of named keyspaces.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

/// A running member may delete a file at any time.
fn unless_deleted<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

/// Returns the keyspace of each replica, and the file name of anything that belongs to no replica, sorted.
///
/// Replica `N` consists of the directory `keyspaces/N` and the file `keyspaces/N.replica`, which names its keyspace.
pub(super) fn replicas(data_dir: &Path) -> Result<Vec<String>> {
    let mut found = Vec::new();
    for entry in unless_deleted(std::fs::read_dir(data_dir.join("keyspaces")))?.into_iter().flatten() {
        let entry = entry?;
        let path = entry.path();
        let marker = entry.path().with_extension("replica");
        if path == marker {
            found.extend(unless_deleted(std::fs::read_to_string(&path))?.map(|name| name.trim().to_owned()));
        } else if !marker.exists() {
            found.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    found.sort();
    Ok(found)
}

/// Returns the files that contain `text`, including the WAL.
pub(in crate::chaos) fn containing(data_dir: &Path, text: &str) -> Result<Vec<String>> {
    // The exit status is also an error if a file is deleted during the search, so only the output counts.
    let output = Command::new("grep").args(["-rlsF", text]).arg(data_dir).output().context("cannot run grep")?;
    Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_replicas_leftovers_and_values() {
        let dir = tempfile::tempdir().expect("a directory");
        assert_eq!(replicas(dir.path()).expect("a list"), [""; 0]);
        let keyspaces = dir.path().join("keyspaces");
        for id in ["2", "7"] {
            std::fs::create_dir_all(keyspaces.join(id)).expect("a directory");
        }
        std::fs::write(keyspaces.join("2.replica"), "ks1\n").expect("a marker");
        std::fs::write(keyspaces.join("7/engine"), b"\0\xffvalue-of-ks3:1\0").expect("a file");
        assert_eq!(replicas(dir.path()).expect("a list"), ["7", "ks1"]);
        assert_eq!(containing(dir.path(), "value-of-ks3:").expect("a search").len(), 1);
        assert_eq!(containing(dir.path(), "value-of-ks1:").expect("a search"), [""; 0]);
    }
}
