//! Opens and validates snapshot files of either format. The file is untrusted input, and every validation error names
//! the file and the offset.

use super::database::{DatabaseFile, Scan};
use super::encrypted::decrypted;
use crate::common::error::{Context, Error};
use crate::env::Env;
use crate::snapshot::error::SnapshotError;
use crate::snapshot::legacy::{BlockFile, SNAPSHOT_MAGIC};
use bytes::Bytes;
use quorate_core::{Record, Revision};
use quorate_crypto::{Keyring, Sha256};
use quorate_storage::{Installer, SnapshotMeta};
use quorate_wal::{Disk, DiskFile};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::oneshot;

/// Size of the trailing SHA-256.
pub(super) const HASH_BYTES: u64 = 32;
/// The body is a whole number of sectors, so the file's length shows whether a hash follows it.
pub(crate) const SECTOR_BYTES: u64 = 512;
/// Read size for hashing.
const HASH_CHUNK_BYTES: usize = 1 << 20;
/// Offset of the magic number in a bbolt database.
const BOLT_MAGIC_OFFSET: usize = 16;
const BOLT_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();

/// A summary of a fully validated snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotStatus {
    /// The hash as etcd computes it: a CRC-32C over each bucket's name and elements, in order. For the legacy format,
    /// it covers everything except the trailing SHA-256.
    pub hash: u32,
    /// The newest revision.
    pub revision: Revision,
    /// The oldest readable revision.
    pub compacted: Revision,
    /// Keys that exist at the newest revision.
    pub total_keys: u64,
    /// The size without the trailing SHA-256.
    pub total_bytes: u64,
    /// The file's etcd storage version. Empty if it has none, as before etcd 3.6.
    pub version: String,
}

/// How to check the trailing SHA-256.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashCheck {
    /// It must be present and correct.
    Required,
    /// It must be correct if present. A copy of etcd's live database file has none.
    IfPresent,
    /// It is not checked.
    Skipped,
}

/// Validates a whole snapshot file and summarizes it. Calls `progress` with the completed and total bytes. Blocks on
/// disk I/O.
///
/// # Errors
/// [`Error::Fatal`] with the file, the offset and the problem.
pub fn snapshot_status(disk: &dyn Disk, path: &Path, progress: impl FnMut(u64, u64)) -> Result<SnapshotStatus, Error> {
    snapshot_status_with(disk, path, None, progress)
}

/// Like [`snapshot_status`], for a file that may be encrypted. The summary describes the plaintext.
///
/// # Errors
/// As [`snapshot_status`], or if the key is missing or wrong.
pub fn snapshot_status_with(
    disk: &dyn Disk,
    path: &Path,
    keyring: Option<&Keyring>,
    mut progress: impl FnMut(u64, u64),
) -> Result<SnapshotStatus, Error> {
    let mut opened = Opened::open(disk, path, keyring, HashCheck::IfPresent)?;
    while opened.scan_step()? {
        let (done, total) = opened.progress();
        progress(done, total);
    }
    match opened.checked()? {
        SnapshotFile::Blocks(file) => file.status(progress),
        SnapshotFile::Database(file) => file.status(progress),
    }
}

/// The [header](crate::archive::BaseExport::header) of a snapshot that Quorate saved. `None` for etcd's snapshots, and for
/// a file that cannot be read. Checks nothing else. Blocks on disk I/O.
pub fn snapshot_header(disk: &dyn Disk, path: &Path, keyring: Option<&Keyring>) -> Option<Bytes> {
    match Opened::open(disk, path, keyring, HashCheck::Skipped).ok()? {
        Opened::Database(scan) => scan.header(),
        Opened::Blocks(_) => None,
    }
}

/// An open snapshot file, with helpers that build errors for it.
#[derive(Clone)]
pub(crate) struct InputFile {
    path: PathBuf,
    pub file: Arc<dyn DiskFile>,
    pub length: u64,
    /// The offset of the trailing hash, or the file's length if it has none.
    pub body_end: u64,
    pub hash: HashCheck,
}

impl InputFile {
    pub fn has_hash(&self) -> bool {
        self.body_end < self.length
    }

    pub fn reject(&self, offset: u64, reason: impl Display) -> Error {
        SnapshotError::Corrupt { path: self.path.clone(), offset, reason: reason.to_string() }.into()
    }

    /// The error for a file that lacks a required hash.
    pub fn missing_hash(&self) -> Error {
        self.reject(
            self.length,
            "snapshot missing hash but --skip-hash-check=false: the file is truncated or is not from `snapshot save`",
        )
    }

    pub fn read(&self, offset: u64, bytes: &mut [u8]) -> Result<(), Error> {
        let read = self.file.read_at(offset, bytes).map_err(|error| self.reject(offset, error))?;
        if read < bytes.len() {
            return Err(self.reject(offset + read as u64, "unexpected end of file; the snapshot is truncated"));
        }
        Ok(())
    }

    /// Hashes the body and compares the result with the trailing hash, in a pass of its own.
    fn verify_hash(&self, is_canceled: impl Fn() -> bool) -> Result<[u8; HASH_BYTES as usize], Error> {
        let mut sha = Sha256::default();
        let mut offset = 0;
        let mut bytes = vec![0; HASH_CHUNK_BYTES];
        while offset < self.body_end {
            if is_canceled() {
                return Err(Error::Stopped);
            }
            let remaining = usize::try_from(self.body_end - offset).unwrap_or(usize::MAX);
            let bytes = &mut bytes[..remaining.min(HASH_CHUNK_BYTES)];
            self.read(offset, bytes)?;
            sha.update(bytes);
            offset += bytes.len() as u64;
        }
        let sha256 = sha.finish();
        self.check_hash(sha256).map(|()| sha256)
    }

    /// Runs [`Self::verify_hash`] on another thread, for as long as the result is wanted.
    pub fn verify_hash_in_background(&self, env: &dyn Env) -> FileHash {
        let (sender, receiver) = oneshot::channel();
        let input = self.clone();
        let verify = async move {
            let outcome = input.verify_hash(|| sender.is_closed());
            let _ = sender.send(outcome);
        };
        env.spawn_dedicated("quorate-hash", Box::pin(verify));
        FileHash::Pending(receiver)
    }

    /// Compares the trailing hash with the computed one, unless it is absent or the check is skipped.
    pub fn check_hash(&self, found: [u8; HASH_BYTES as usize]) -> Result<(), Error> {
        if !self.has_hash() || self.hash == HashCheck::Skipped {
            return Ok(());
        }
        let mut expected = [0; HASH_BYTES as usize];
        self.read(self.body_end, &mut expected)?;
        if expected == found {
            return Ok(());
        }
        Err(self.reject(self.body_end, format!("expected sha256 {expected:?}, got {found:?}: the file is corrupt")))
    }
}

/// The computed SHA-256 of a file, which may have none of its own.
pub(crate) enum FileHash {
    Verified([u8; 32]),
    /// Only after [`Opened::hash_in_background`].
    Pending(oneshot::Receiver<Result<[u8; 32], Error>>),
}

impl FileHash {
    /// Fails if it differs from the file's trailing hash.
    pub(crate) async fn verified(self) -> Result<[u8; 32], Error> {
        match self {
            Self::Verified(sha256) => Ok(sha256),
            Self::Pending(outcome) => outcome.await.unwrap_or(Err(Error::Stopped)),
        }
    }
}

/// A file whose format has been detected, but which is not validated yet.
pub(crate) enum Opened {
    Blocks(Box<BlockFile>),
    Database(Box<Scan>),
}

impl Opened {
    pub(crate) fn open(
        disk: &dyn Disk,
        path: &Path,
        keyring: Option<&Keyring>,
        hash: HashCheck,
    ) -> Result<Self, Error> {
        let context = format!("{}: cannot read the snapshot", path.display());
        let file = disk.open_read(path).and_then(|file| decrypted(file, keyring)).context(&context)?;
        let length = file.len().context(&context)?;
        let body_end = if length % SECTOR_BYTES == HASH_BYTES { length - HASH_BYTES } else { length };
        let input = InputFile { path: path.to_owned(), file, length, body_end, hash };
        let mut head = vec![0; (BOLT_MAGIC_OFFSET + BOLT_MAGIC.len()).min(body_end as usize)];
        input.read(0, &mut head)?;
        if head.get(BOLT_MAGIC_OFFSET..) == Some(&BOLT_MAGIC) {
            return Scan::new(input).map(Box::new).map(Self::Database);
        }
        if head.starts_with(SNAPSHOT_MAGIC) {
            return BlockFile::open(input).map(Box::new).map(Self::Blocks);
        }
        if input.has_hash() {
            // This looks like a snapshot with a corrupt header, so report the hash mismatch as etcd does.
            input.verify_hash(|| false)?;
        }
        Err(input.reject(0, "this is not a snapshot from `quorate snapshot save` or `etcdctl snapshot save`"))
    }

    /// Lets the SHA-256 be computed while the records are read, if the file's own checksums protect them meanwhile.
    /// Call it before the first step, and [wait for the result](FileHash::verified) before trusting the file.
    pub(crate) fn hash_in_background(&mut self, env: &dyn Env) {
        if let Self::Database(scan) = self {
            scan.hash_in_background(env);
        }
    }

    /// Scans the next chunk for validation. Returns whether there is more to scan.
    pub(crate) fn scan_step(&mut self) -> Result<bool, Error> {
        match self {
            // Blocks are validated as they are read.
            Self::Blocks(_) => Ok(false),
            Self::Database(scan) => scan.step(),
        }
    }

    /// The completed and total bytes.
    pub(crate) fn progress(&self) -> (u64, u64) {
        match self {
            Self::Blocks(file) => file.progress(),
            Self::Database(scan) => scan.progress(),
        }
    }

    /// Finishes validation. Call this once [`Self::scan_step`] returns `false`.
    pub(crate) fn checked(self) -> Result<SnapshotFile, Error> {
        match self {
            Self::Blocks(file) => Ok(SnapshotFile::Blocks(file)),
            Self::Database(scan) => scan.finish().map(Box::new).map(SnapshotFile::Database),
        }
    }
}

/// A snapshot file that is ready to yield records.
pub(crate) enum SnapshotFile {
    Blocks(Box<BlockFile>),
    Database(Box<DatabaseFile>),
}

impl SnapshotFile {
    /// Returns the next records, or an empty vector at the end.
    pub(crate) fn next_records(&mut self) -> Result<Vec<Record>, Error> {
        match self {
            Self::Blocks(file) => file.next_records(),
            Self::Database(file) => file.next_records(),
        }
    }

    /// Installs what [`SnapshotFile::next_records`] returned.
    pub(crate) fn install(&self, records: Vec<Record>, installer: &mut Installer) -> Result<(), Error> {
        let installed = records.into_iter().try_for_each(|record| match self {
            Self::Blocks(_) => installer.push(record),
            // etcd's buckets do not record which revision a change replaced.
            Self::Database(_) => installer.push_foreign(record),
        });
        let (at, input) = match self {
            Self::Blocks(file) => file.input(),
            Self::Database(file) => file.input(),
        };
        installed.map_err(|error| input.reject(at, Error::from(error)))
    }

    /// The completed and total bytes.
    pub(crate) fn progress(&self) -> (u64, u64) {
        match self {
            Self::Blocks(file) => file.progress(),
            Self::Database(file) => file.progress(),
        }
    }

    /// Call this after reading all records.
    pub(crate) fn finish(self) -> Result<(SnapshotMeta, FileHash), Error> {
        match self {
            Self::Blocks(file) => file.finish().map(|(meta, _, sha256)| (meta, FileHash::Verified(sha256))),
            Self::Database(file) => file.finish(),
        }
    }
}
