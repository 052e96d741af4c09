//! Reads a bbolt snapshot written by Quorate or by etcd.
//!
//! Quorate adds a bucket with its own state and checksums of all preceding pages, so corruption is reported with its
//! offset even if the trailing SHA-256 is skipped. That bucket is trusted only while the database is unmodified. Once
//! etcd has written to the file, it is treated as an etcd snapshot.

use super::etcd::{self, Elements, Entry, Imported};
use super::file::{FileHash, HashCheck, InputFile, SnapshotStatus};
use super::live_keys::LiveKeys;
use super::{REGION_BYTES, RegionSums};
use crate::common::error::{Context, Error};
use crate::env::Env;
use bytes::{Buf, BufMut, Bytes};
use quorate_bolt::{Bucket, Cursor, Database, ReadError, Source};
use quorate_core::{Record, Rev, Revision};
use quorate_crypto::Sha256;
use quorate_storage::{Gaps, SnapshotMeta};
use quorate_wal::{Disk, DiskFile};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// Quorate's own bucket. Its name sorts after all of etcd's.
pub(super) const OWN: &[u8] = b"quorate";

/// [`SnapshotMeta`], as storage encodes it.
const STATE: &[u8] = b"state";
/// `crc u32 LE | covered bytes u64 LE | CRC-32C of each region u32 LE`. The leading `crc` covers the rest of the value.
const CHECKSUMS: &[u8] = b"checksums";

/// Read size for data that is not decoded.
const CHUNK_BYTES: u64 = 1 << 18;

/// The elements of the [`OWN`] bucket, which starts at offset `before`.
pub(super) fn own_elements(meta: &SnapshotMeta, before: u64, sums: &RegionSums) -> Elements {
    let mut content = Vec::new();
    content.put_u64_le(before);
    sums.sums.iter().for_each(|sum| content.put_u32_le(*sum));
    let crc = crc32c::crc32c(&content).to_le_bytes();
    [(STATE.to_vec(), meta.encode().to_vec()), (CHECKSUMS.to_vec(), [&crc, content.as_slice()].concat())].into()
}

struct File(Arc<dyn DiskFile>);

impl Source for File {
    fn size(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(offset, buffer)
    }
}

/// The members recorded in an etcd database, each as etcd's JSON document with `id`, `name` and `peerURLs`.
///
/// # Errors
/// [`Error::Fatal`] if the file is unreadable or corrupt.
pub fn etcd_members(disk: &dyn Disk, path: &Path) -> Result<Vec<Bytes>, Error> {
    Ok(etcd_bucket(disk, path, etcd::MEMBERS)?.into_values().map(Bytes::from).collect())
}

/// The elements of one small bucket of an etcd database.
pub(super) fn etcd_bucket(disk: &dyn Disk, path: &Path, name: &[u8]) -> Result<Elements, Error> {
    let read = || -> Result<_, ReadError> {
        let database = Database::open(File(disk.open_read(path)?))?;
        let mut elements = Elements::new();
        for bucket in database.buckets()?.iter().filter(|bucket| bucket.name() == name) {
            let mut cursor = bucket.cursor();
            while let Some((_, leaf)) = cursor.next_leaf(&database)? {
                elements.extend(leaf.into_iter().map(|(key, value)| (key.to_vec(), value.to_vec())));
            }
        }
        Ok(elements)
    };
    Ok(read().context(path.display())?)
}

/// The first pass over the file, which computes its hashes.
pub(crate) struct Scan {
    input: InputFile,
    offset: u64,
    hashing: Hashing,
    sums: RegionSums,
}

enum Hashing {
    InThisPass(Box<Sha256>),
    InBackground(FileHash),
}

impl Hashing {
    fn check(self, input: &InputFile) -> Result<FileHash, Error> {
        match self {
            Self::InThisPass(sha) => {
                let sha256 = sha.finish();
                input.check_hash(sha256).map(|()| FileHash::Verified(sha256))
            }
            Self::InBackground(hash) => Ok(hash),
        }
    }
}

/// Quorate's bucket, if it can be trusted.
fn own_bucket<'a>(database: &Database<File>, buckets: &'a [Bucket]) -> Option<&'a Bucket> {
    buckets.iter().find(|bucket| bucket.name() == OWN).filter(|_| database.is_unmodified())
}

/// The header in Quorate's bucket, if it can be read. It has a checksum of its own.
fn stored_state(database: &Database<File>, own: &Bucket) -> Option<Bytes> {
    let mut cursor = own.cursor();
    loop {
        let (_, leaf) = cursor.next_leaf(database).ok()??;
        if let Some((_, state)) = leaf.into_iter().find(|(key, _)| key == STATE) {
            return Some(state);
        }
    }
}

impl Scan {
    /// The header that Quorate wrote, without waiting for the scan.
    pub(super) fn header(&self) -> Option<Bytes> {
        let database = Database::open(File(self.input.file.clone())).ok()?;
        stored_state(&database, own_bucket(&database, &database.buckets().ok()?)?)
    }

    pub(super) fn new(input: InputFile) -> Result<Self, Error> {
        if !input.has_hash() && input.hash == HashCheck::Required {
            return Err(input.missing_hash());
        }
        Ok(Self { input, offset: 0, hashing: Hashing::InThisPass(Box::default()), sums: RegionSums::default() })
    }

    /// See [`Opened::hash_in_background`](super::Opened::hash_in_background).
    pub(super) fn hash_in_background(&mut self, env: &dyn Env) {
        let Ok(database) = Database::open(File(self.input.file.clone())) else { return };
        let has_checksums = database.buckets().is_ok_and(|buckets| own_bucket(&database, &buckets).is_some());
        if has_checksums && database.size() == self.input.body_end {
            self.hashing = Hashing::InBackground(self.input.verify_hash_in_background(env));
        }
    }

    /// The total is twice the length, because the file is read twice.
    pub(super) fn progress(&self) -> (u64, u64) {
        (self.offset, self.input.length * 2)
    }

    pub(super) fn step(&mut self) -> Result<bool, Error> {
        let mut bytes = vec![0; CHUNK_BYTES.min(self.input.body_end - self.offset) as usize];
        self.input.read(self.offset, &mut bytes)?;
        if let Hashing::InThisPass(sha) = &mut self.hashing {
            sha.update(&bytes);
        }
        self.sums.update(&bytes);
        self.offset += bytes.len() as u64;
        Ok(!bytes.is_empty())
    }

    /// Checks the hashes and opens the database.
    pub(super) fn finish(self) -> Result<DatabaseFile, Error> {
        let Self { input, hashing, sums, .. } = self;
        let read_error = |error| read_error(&input, error);
        let database = Database::open(File(input.file.clone())).map_err(read_error)?;
        let buckets = database.buckets().map_err(read_error)?;
        let Some(own) = own_bucket(&database, &buckets) else {
            if database.is_unmodified() && !buckets.is_empty() {
                return Err(input.reject(0, "the checksum bucket is missing"));
            }
            let sha256 = hashing.check(&input)?;
            return DatabaseFile::from_etcd(input, database, buckets, sha256);
        };
        if !input.has_hash() && input.hash != HashCheck::Skipped {
            return Err(input.missing_hash());
        }
        let meta = check_own(&input, &database, own, &sums)?;
        let sha256 = hashing.check(&input)?;
        if input.hash != HashCheck::Skipped && input.body_end != database.size() {
            return Err(input.reject(database.size(), "unexpected data after the end of the snapshot"));
        }
        Ok(DatabaseFile::new(input, database, buckets, sha256, Content::Own(Box::new(meta))))
    }
}

fn read_error(input: &InputFile, error: ReadError) -> Error {
    match error {
        ReadError::Damaged { offset, what } => input.reject(offset, what),
        ReadError::Io(error) => input.reject(0, error),
    }
}

/// Verifies the file against its embedded checksums, and returns the stored metadata.
fn check_own(
    input: &InputFile,
    database: &Database<File>,
    own: &Bucket,
    found: &RegionSums,
) -> Result<SnapshotMeta, Error> {
    let mut rows = BTreeMap::new();
    let mut at = 0;
    let mut cursor = own.cursor();
    while let Some((offset, leaf)) = cursor.next_leaf(database).map_err(|error| read_error(input, error))? {
        at = offset;
        rows.extend(leaf);
    }
    let corrupt = || input.reject(at, "the file's checksums are corrupt");
    let mut sums = rows.get(CHECKSUMS).cloned().ok_or_else(corrupt)?;
    let crc = sums.try_get_u32_le().map_err(|_| corrupt())?;
    if crc32c::crc32c(&sums) != crc {
        return Err(corrupt());
    }
    let before = sums.try_get_u64_le().map_err(|_| corrupt())?;
    let regions = before.div_ceil(REGION_BYTES as u64);
    if before > input.body_end || sums.len() as u64 != regions * 4 {
        return Err(corrupt());
    }
    for region in 0..regions {
        let start = region * REGION_BYTES as u64;
        let found = if start + REGION_BYTES as u64 <= before {
            found.sums.get(region as usize).copied()
        } else {
            // The last region is partial, because it ends where the checksum bucket starts.
            let mut bytes = vec![0; (before - start) as usize];
            input.read(start, &mut bytes)?;
            Some(crc32c::crc32c(&bytes))
        };
        if found != Some(sums.get_u32_le()) {
            let end = before.min(start + REGION_BYTES as u64);
            return Err(input.reject(start, format!("the checksum of the bytes up to {end} does not match")));
        }
    }
    let state = rows.get(STATE).ok_or_else(|| input.reject(at, "the state is missing"))?;
    SnapshotMeta::decode(state).map_err(|error| input.reject(at, error))
}

/// A database whose checksums or hash have been verified.
pub(crate) struct DatabaseFile {
    input: InputFile,
    database: Database<File>,
    buckets: Vec<Bucket>,
    /// Covers everything before the trailing hash.
    sha256: FileHash,
    content: Content,
    gaps: Gaps,
    keys: Option<Cursor>,
    /// The offset of the last page read.
    offset: u64,
    records: u64,
    /// The newest revision read so far. `last` is the newest record above the compacted revision.
    newest: Revision,
    last: Option<Rev>,
    read_bytes: u64,
}

enum Content {
    Own(Box<SnapshotMeta>),
    Etcd(Box<Imported>),
}

impl DatabaseFile {
    fn new(
        input: InputFile,
        database: Database<File>,
        buckets: Vec<Bucket>,
        sha256: FileHash,
        content: Content,
    ) -> Self {
        let keys = buckets.iter().find(|bucket| bucket.name() == etcd::KEY).map(Bucket::cursor);
        let gaps = match &content {
            Content::Own(meta) => meta.gaps().clone(),
            // etcd only adds to the history, so the gaps of a file that it has modified are still there.
            Content::Etcd(_) => {
                let state =
                    buckets.iter().find(|bucket| bucket.name() == OWN).and_then(|own| stored_state(&database, own));
                let meta = state.and_then(|state| SnapshotMeta::decode(&state).ok());
                meta.map(|meta| meta.gaps().clone()).unwrap_or_default()
            }
        };
        Self {
            gaps,
            input,
            database,
            buckets,
            sha256,
            content,
            keys,
            offset: 0,
            records: 0,
            newest: Revision::ZERO,
            last: None,
            read_bytes: 0,
        }
    }

    /// Imports the system buckets of an etcd database.
    fn from_etcd(
        input: InputFile,
        database: Database<File>,
        buckets: Vec<Bucket>,
        sha256: FileHash,
    ) -> Result<Self, Error> {
        if !buckets.iter().any(|bucket| bucket.name() == etcd::KEY) {
            return Err(input.reject(0, "not an etcd database: the `key` bucket is missing"));
        }
        let mut imported = Imported::default();
        for bucket in buckets.iter().filter(|bucket| Imported::includes(bucket.name())) {
            let mut cursor = bucket.cursor();
            while let Some((offset, leaf)) = cursor.next_leaf(&database).map_err(|error| read_error(&input, error))? {
                for (key, value) in leaf {
                    imported.add(bucket.name(), &key, &value).map_err(|reason| input.reject(offset, reason))?;
                }
            }
        }
        imported.finish();
        Ok(Self::new(input, database, buckets, sha256, Content::Etcd(Box::new(imported))))
    }

    /// The current offset and the file, for error messages.
    pub(super) fn input(&self) -> (u64, &InputFile) {
        (self.offset, &self.input)
    }

    pub(super) fn progress(&self) -> (u64, u64) {
        let length = self.input.length;
        (length + self.read_bytes.min(length), length * 2)
    }

    pub(super) fn next_records(&mut self) -> Result<Vec<Record>, Error> {
        let mut records = Vec::new();
        // A leaf has no records if the bucket is empty or the leaf holds only a revision mark.
        while records.is_empty() {
            let Some(keys) = &mut self.keys else { break };
            let leaf = keys.next_leaf(&self.database).map_err(|error| read_error(&self.input, error))?;
            let Some((offset, leaf)) = leaf else { break };
            for (key, value) in leaf {
                records.extend(self.decode_element(offset, &key, value)?);
            }
        }
        Ok(records)
    }

    /// Decodes an element of the `key` bucket, and checks that there are no gaps above the compacted revision.
    fn decode_element(&mut self, offset: u64, key: &[u8], value: Bytes) -> Result<Option<Record>, Error> {
        self.offset = offset;
        self.read_bytes += (key.len() + value.len()) as u64;
        let compacted = match &self.content {
            Content::Own(meta) => meta.compacted,
            Content::Etcd(imported) => imported.compacted(),
        };
        let entry = etcd::decode_entry(key, value).map_err(|reason| self.input.reject(offset, reason))?;
        let record = match entry {
            Entry::Mark(revision) => {
                self.newest = revision;
                if revision > compacted && self.gaps.last_written(revision) == revision {
                    return Err(self.input.reject(offset, format!("revision {revision} has no key")));
                }
                return Ok(None);
            }
            Entry::Record(record) => record,
        };
        let rev = record.rev;
        if rev.main > compacted {
            let first_after = |revision: Revision| Rev::new(self.gaps.next_written(revision.next()), 0);
            let follows = match self.last {
                None => rev == first_after(compacted.max(Revision::INITIAL)),
                Some(last) => rev == Rev::new(last.main, last.sub + 1) || rev == first_after(last.main),
            };
            if !follows {
                return Err(self.input.reject(offset, format!("a change before revision {rev} is missing")));
            }
            self.last = Some(rev);
        }
        self.newest = rev.main;
        self.records += 1;
        Ok(Some(record))
    }

    /// Call this after reading all records.
    pub(super) fn finish(self) -> Result<(SnapshotMeta, FileHash), Error> {
        match self.content {
            Content::Own(meta) if meta.records == self.records => Ok((*meta, self.sha256)),
            Content::Own(meta) => {
                let reason =
                    format!("the snapshot has {} records, but its metadata declares {}", self.records, meta.records);
                Err(self.input.reject(self.offset, reason))
            }
            Content::Etcd(imported) => {
                let compacted = imported.compacted();
                let revision = self.newest.max(compacted).max(Revision::INITIAL);
                let compacting = imported.scheduled > imported.finished;
                let meta = SnapshotMeta::foreign(revision, compacted, compacting, self.records, &imported.changes);
                Ok((meta.with_gaps(self.gaps), self.sha256))
            }
        }
    }

    /// Reads and validates the whole file.
    pub(super) fn status(mut self, mut progress: impl FnMut(u64, u64)) -> Result<SnapshotStatus, Error> {
        let mut hash = 0;
        let mut live = LiveKeys::default();
        let mut version = String::new();
        for bucket in std::mem::take(&mut self.buckets) {
            let name = bucket.name();
            hash = crc32c::crc32c_append(hash, name);
            let mut cursor = bucket.cursor();
            while let Some((offset, leaf)) =
                cursor.next_leaf(&self.database).map_err(|error| read_error(&self.input, error))?
            {
                for (key, value) in leaf {
                    hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, &key), &value);
                    if name == etcd::KEY {
                        if let Some(record) = self.decode_element(offset, &key, value)? {
                            live.apply(&record);
                        }
                    } else if name == etcd::META && key == etcd::STORAGE_VERSION {
                        version = String::from_utf8_lossy(&value).into_owned();
                    }
                }
                let (done, total) = self.progress();
                progress(done, total);
            }
        }
        let revision = self.newest;
        let total_bytes = self.database.size();
        let total = self.input.length * 2;
        let (meta, _) = self.finish()?;
        progress(total, total);
        Ok(SnapshotStatus { hash, revision, compacted: meta.compacted, total_keys: live.count(), total_bytes, version })
    }
}
