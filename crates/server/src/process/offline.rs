//! Operations that need no running member: snapshot save, status, hash and restore, verification, and defragmentation.
//! This module handles flags and directories; `quorate-node` handles the file contents.

use super::data_dir;
use super::new_data_dir::{CleanupGuard, NewDataDir};
use super::owner::Owner;
use crate::error::StartError;
pub use quorate_core::Revision;
use quorate_node::archive::keyspaces_in_base;
use quorate_node::env::{Env, OsEnv};
pub use quorate_node::{BUMP_AT_START, Defragmented, REVISION_BUMP, bump_amount, bump_to, revision_at};
use quorate_node::{Error, Keyring};
use std::ffi::OsString;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

pub use quorate_node::{
    DiskFault, HashKv, ReplicaSnapshot, RestorePurpose, Restored, SNAPSHOT_CONTEXT, SnapshotStatus, Verified,
    VerifiedReplica,
};

/// The parameters of [`restore`].
#[derive(Clone, Debug)]
pub struct RestoreRequest {
    /// The snapshot file.
    pub snapshot: PathBuf,
    /// Whether the file must end with a valid SHA-256.
    pub check_hash: bool,
    /// The amount to add to the snapshot's revision. If it is not zero, all earlier revisions are marked as compacted.
    /// For several members, use [`BUMP_AT_START`].
    pub revision_bump: u64,
    /// Server flags that set the member's identity and directories, such as `--name=n1`.
    pub flags: Vec<OsString>,
}

/// Creates the data directory of a member of a new cluster from a snapshot. `progress` receives the bytes processed and
/// the file size. If the restore fails or is cancelled, the files it created are removed.
///
/// # Errors
/// [`StartError::Config`] for invalid flags or a non-empty directory; [`StartError::Node`] for a corrupt file (with the
/// offset) or a disk error.
pub async fn restore(
    request: RestoreRequest,
    progress: impl FnMut(u64, u64) + Send,
) -> Result<(Restored, PathBuf), StartError> {
    restore_with(request, None, progress).await
}

/// Like [`restore`]. With a `keyring`, the snapshot may be encrypted, and the new data directory is.
///
/// # Errors
/// As [`restore`], or [`StartError::Node`] if the snapshot's key is missing or wrong.
pub async fn restore_with(
    request: RestoreRequest,
    keyring: Option<&Keyring>,
    progress: impl FnMut(u64, u64) + Send,
) -> Result<(Restored, PathBuf), StartError> {
    let (restored, _, data_dir) = restore_as(request, None, keyring, progress).await?;
    Ok((restored, data_dir))
}

/// Like [`restore_with`], and also returns the purpose, which it infers unless it is `declared`.
///
/// # Errors
/// As [`restore_with`].
pub async fn restore_as(
    request: RestoreRequest,
    declared: Option<RestorePurpose>,
    keyring: Option<&Keyring>,
    progress: impl FnMut(u64, u64) + Send,
) -> Result<(Restored, RestorePurpose, PathBuf), StartError> {
    let RestoreRequest { snapshot, check_hash, revision_bump, flags } = request;
    let new = NewDataDir::claim(flags)?;
    let restore = quorate_node::Restore { snapshot, check_hash, revision_bump, config: new.config.clone() };
    let (restored, purpose) = quorate_node::restore_as(&restore, declared, keyring, &new.env, progress).await?;
    Ok((restored, purpose, new.keep()?))
}

/// Like [`restore_with`], from a point in a continuous backup. `flags` are as in [`RestoreRequest`].
///
/// # Errors
/// As [`restore_with`], for a missing or corrupt object, or a missing keyspace that the plan does not skip.
#[cfg(feature = "backup")]
pub async fn restore_backup(
    plan: &quorate_backup::Plan,
    flags: Vec<OsString>,
    keyring: Option<&Keyring>,
    revision_bump: u64,
    progress: impl FnMut(u64, u64) + Send,
) -> Result<(Restored, PathBuf), StartError> {
    let (restored, data_dir) = restore_cluster_backup(plan, flags, keyring, revision_bump, progress).await?;
    Ok((restored.member, data_dir))
}

/// Like [`restore_backup`], and tells what became of each named keyspace.
///
/// # Errors
/// As [`restore_backup`].
#[cfg(feature = "backup")]
pub async fn restore_cluster_backup(
    plan: &quorate_backup::Plan,
    flags: Vec<OsString>,
    keyring: Option<&Keyring>,
    revision_bump: u64,
    progress: impl FnMut(u64, u64) + Send,
) -> Result<(quorate_backup::RestoredCluster, PathBuf), StartError> {
    let new = NewDataDir::claim(flags)?;
    let restored = plan.restore_cluster(&new.config, keyring, revision_bump, &new.env, progress).await;
    let restored = restored.map_err(|error| match &error {
        quorate_backup::BackupError::Keyspace { name, .. } => {
            Error::Fatal(format!("{error}; to restore the other keyspaces without it, add --skip-keyspace {name}"))
        }
        _ => Error::Fatal(error.to_string()),
    })?;
    Ok((restored, new.keep()?))
}

/// The named keyspaces that existed beside the default one in this snapshot, which does not hold them. Empty if the file
/// cannot be read, which a restore reports.
#[doc(hidden)]
pub fn keyspaces_beside_file(path: &Path, keyring: Option<&Keyring>) -> Vec<String> {
    let header = quorate_node::snapshot_header(OsEnv::new().disk().as_ref(), path, keyring);
    header.and_then(|header| keyspaces_in_base(&header).ok()).unwrap_or_default()
}

/// Fails if `path` is the database in a directory of etcd, whose log has later writes.
///
/// # Errors
/// The database lacks writes, or it or the log is unreadable.
#[doc(hidden)]
pub fn check_etcd_database(path: &Path) -> Result<(), Error> {
    quorate_node::check_etcd_database(OsEnv::new().disk().as_ref(), path, None)
}

/// As [`keyspaces_beside_file`], for a snapshot that is yet to be saved.
///
/// # Errors
/// [`Error::Fatal`] if the catalog cannot be decoded.
#[doc(hidden)]
pub fn keyspaces_beside_replica(snapshot: &ReplicaSnapshot) -> Result<Vec<String>, Error> {
    keyspaces_in_base(snapshot.header())
}

/// Verifies a whole snapshot file and summarizes its contents. `progress` receives the bytes processed and the total.
///
/// # Errors
/// [`Error::Fatal`] with the file, the offset and the problem.
pub fn snapshot_status(path: &Path, progress: impl FnMut(u64, u64)) -> Result<SnapshotStatus, Error> {
    snapshot_status_with(path, None, progress)
}

/// Like [`snapshot_status`], for a file that may be encrypted.
///
/// # Errors
/// As [`snapshot_status`], or if the key is missing or wrong.
pub fn snapshot_status_with(
    path: &Path,
    keyring: Option<&Keyring>,
    progress: impl FnMut(u64, u64),
) -> Result<SnapshotStatus, Error> {
    quorate_node::snapshot_status_with(OsEnv::new().disk().as_ref(), path, keyring, progress)
}

/// Computes the KV hash that a member would report for the snapshot's data, up to `revision` (0 means the latest).
/// Needs enough free space for the data in the temporary directory. `progress` receives the bytes processed and the
/// file size.
///
/// # Errors
/// [`Error::Fatal`] for a corrupt file (with the offset) or a disk error; [`Error::Rejected`] for a compacted or future
/// revision.
pub async fn snapshot_hash(path: &Path, revision: i64, progress: impl FnMut(u64, u64) + Send) -> Result<HashKv, Error> {
    snapshot_hash_with(path, None, revision, progress).await
}

/// Like [`snapshot_hash`]. With a `keyring`, the file may be encrypted, and the temporary files are.
///
/// # Errors
/// As [`snapshot_hash`], or if the key is missing or wrong.
pub async fn snapshot_hash_with(
    path: &Path,
    keyring: Option<&Keyring>,
    revision: i64,
    progress: impl FnMut(u64, u64) + Send,
) -> Result<HashKv, Error> {
    let create_in = |parent: &Path| {
        let scratch = parent.join(format!("quorate-hash-{:016x}", rand::random::<u64>()));
        std::fs::DirBuilder::new().mode(0o700).create(&scratch).map(|()| scratch)
    };
    // A container with a read-only root can often write only to the volume that holds the snapshot.
    let temporary = std::env::temp_dir();
    let scratch = create_in(&temporary).or_else(|error| {
        let cause = format!("cannot write to {}: {error}; set TMPDIR to a writable directory", temporary.display());
        create_in(&path.with_file_name("")).map_err(|_| Error::Fatal(cause))
    })?;
    // Armed only after `create` succeeds, so that an existing directory is never removed.
    let _cleanup = CleanupGuard::for_created(scratch.clone());
    quorate_node::snapshot_hash_with(&OsEnv::new(), path, keyring, Revision::new(revision), &scratch, progress).await
}

/// Verifies all on-disk data of a stopped member. `fault` receives each problem as it is found. `progress` receives the
/// storage engine bytes processed and the total.
///
/// # Errors
/// [`Error::Fatal`] if the directory is in use or is not a data directory, or on a disk error.
pub fn verify(
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
    fault: &mut dyn FnMut(DiskFault),
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Verified, Error> {
    verify_with(data_dir, wal_dir, None, fault, progress)
}

/// Like [`verify`], for a directory that may be encrypted.
///
/// # Errors
/// As [`verify`], or if the key is missing or wrong.
pub fn verify_with(
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
    keyring: Option<&Keyring>,
    fault: &mut dyn FnMut(DiskFault),
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Verified, Error> {
    verify_keyspaces(data_dir, wal_dir, keyring, fault, progress).map(|(summary, _)| summary)
}

/// Like [`verify_with`], and also returns the results for each replica, the default keyspace's first.
///
/// # Errors
/// As [`verify_with`].
pub fn verify_keyspaces(
    data_dir: PathBuf,
    wal_dir: Option<PathBuf>,
    keyring: Option<&Keyring>,
    fault: &mut dyn FnMut(DiskFault),
    progress: &mut dyn FnMut(u64, u64),
) -> Result<(Verified, Vec<VerifiedReplica>), Error> {
    let wal_dir = wal_dir.map(|wal_dir| data_dir::offline_wal_dir(&data_dir, wal_dir));
    let request = quorate_node::Verify { data_dir, wal_dir, scratch: std::env::temp_dir() };
    quorate_node::verify_keyspaces(&request, keyring, &OsEnv::new(), fault, progress)
}

/// Opens a snapshot of the replica of `keyspace` in a stopped member's data directory, or in its `removed/`. `wal_dir`
/// is the member's `--wal-dir`, if it has one. Changes nothing in either. Blocks on disk I/O.
///
/// # Errors
/// As [`ReplicaSnapshot::open`].
pub fn snapshot_replica(
    data_dir: &Path,
    wal_dir: Option<PathBuf>,
    keyspace: &str,
    keyring: Option<&Keyring>,
) -> Result<ReplicaSnapshot, Error> {
    let wal_dir = wal_dir.map(|wal_dir| data_dir::offline_wal_dir(data_dir, wal_dir));
    ReplicaSnapshot::open(data_dir, wal_dir.as_deref(), keyspace, keyring, &std::env::temp_dir(), &OsEnv::new())
}

/// Returns the unused space of every keyspace's storage engine to the file system. `progress` receives the row bytes
/// processed and the total, for one engine after another.
///
/// # Errors
/// [`Error::Fatal`] if the directory is in use or is not a data directory, or on a disk error.
pub fn defragment(data_dir: &Path, progress: &mut dyn FnMut(u64, u64)) -> Result<Defragmented, Error> {
    defragment_with(data_dir, None, progress)
}

/// Like [`defragment`], for a directory that may be encrypted.
///
/// # Errors
/// As [`defragment`], or if the key is missing or wrong.
pub fn defragment_with(
    data_dir: &Path,
    keyring: Option<&Keyring>,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<Defragmented, Error> {
    let env = OsEnv::new();
    let is_member = matches!(quorate_node::data_dir_id(data_dir, &env), Ok(Some(_)));
    let defragmented = quorate_node::defragment_with(data_dir, keyring, &env, progress);
    // Even after a failure, some engines may have new files.
    let taken = Owner::of(data_dir).filter(|_| is_member).map_or(Ok(()), |owner| owner.take(data_dir));
    defragmented.and_then(|defragmented| taken.map(|()| defragmented))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn restore_locks_its_directory_and_cleans_up_only_its_own() {
        let root = tempfile::tempdir().unwrap();
        let snapshot = root.path().join("s");
        // The file passes as a snapshot until it has been read completely.
        let mut bytes = vec![0; 4096 + 32];
        bytes[16..20].copy_from_slice(&0xED0C_DAED_u32.to_le_bytes());
        std::fs::write(&snapshot, bytes).unwrap();
        let data_dir = root.path().join("new/n1");
        let other = root.path().join("new/n2");
        let flags = vec![format!("--data-dir={}", data_dir.display()).into()];
        let request = RestoreRequest { snapshot, check_hash: false, revision_bump: 0, flags };
        let mut starts = Vec::new();
        let restored = restore(request, |_, _| {
            std::fs::create_dir_all(&other).unwrap();
            starts.push(OsEnv::new().lock_dir(&data_dir).err().map(|error| error.kind()));
        });
        assert!(restored.await.is_err());
        assert_eq!(starts.first(), Some(&Some(std::io::ErrorKind::WouldBlock)));
        assert!(other.exists() && !data_dir.exists());
    }
}
