//! Replaces a log with an encrypted copy of itself.
//!
//! [`StagedLog::write`] puts the copy beside the log, under names that recovery ignores. The caller then durably
//! records its decision to switch, and repeats [`StagedLog::install`] until that has succeeded once.

use crate::body;
use crate::cipher::BodyCipher;
use crate::disk::{Disk, DiskFile};
use crate::error::WalError;
use crate::format::{Kind, Record, SEGMENT_HEADER_BYTES, SegmentHeader, encode_record, record_bytes};
use crate::log::Wal;
use crate::segment::{FileName, segment_nonce};
use crate::shared::Shared;
use crate::state::{Entry, LogEntry, WrittenState};
use crate::writer::{encode_preamble, offset_u32};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const SUFFIX: &str = ".staged";

/// Bytes of entries per read, and of records per write.
const STEP_BYTES: u64 = 1 << 20;

/// The staged copy in a log's directory, which may or may not exist.
pub struct StagedLog<'a> {
    disk: &'a dyn Disk,
    dir: &'a Path,
}

impl<'a> StagedLog<'a> {
    /// Refers to the copy in `dir`.
    pub fn new(disk: &'a dyn Disk, dir: &'a Path) -> Self {
        Self { disk, dir }
    }

    /// Whether any part of a copy exists.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn exists(&self) -> Result<bool, WalError> {
        Ok(!self.sequences()?.is_empty())
    }

    /// Removes the copy. Must not be called once [`install`](Self::install) has been.
    ///
    /// # Errors
    /// The file system fails.
    pub fn discard(&self) -> Result<(), WalError> {
        self.sequences()?.into_iter().try_for_each(|sequence| self.remove(&self.path(sequence)))
    }

    /// Durably copies the votes, positions and live entries of `wal`, whose writer must have finished.
    ///
    /// # Errors
    /// The log is corrupt, or the file system fails or is full.
    pub fn write(&self, wal: &Wal, cipher: &dyn BodyCipher) -> Result<(), WalError> {
        self.discard()?;
        let shared = wal.shared();
        let groups: Vec<_> = shared.groups.lock().values().cloned().collect();
        let states = groups.iter().map(|group| (group.id, WrittenState::recovered(&group.state.lock()))).collect();
        // Continuing the sequence keeps the segment nonces unique, and tells the old segments from the new.
        let first = shared.segments.lock().last_key_value().map_or(1, |(last, _)| last + 1);
        // The copy must neither outgrow the log nor have a newer format.
        let compresses = groups.iter().any(|group| group.state.lock().entries.iter().any(Entry::is_compressed));
        let copy = LogCopy { staged: self, shared, states, first, compresses };
        let mut segment = copy.create_segment(first, 0)?;
        for group in groups {
            let log = wal.group(group.id);
            let mut next = 0;
            loop {
                let entries = log.read(next..u64::MAX, STEP_BYTES)?;
                let Some(last) = entries.last() else { break };
                next = last.index + 1;
                for entry in &entries {
                    let LogEntry { term, index, .. } = *entry;
                    let (kind, body) = body::encode(Some(cipher), group.id, entry, compresses);
                    copy.append(&mut segment, &Record { group: group.id, kind, term, index, body: &body })?;
                }
                segment.write_pending()?;
            }
        }
        // As after a clean shutdown, so that corruption in the last entries is not taken for a torn tail.
        copy.append(&mut segment, &Record { group: 0, kind: Kind::Mark, term: 0, index: 0, body: &[] })?;
        segment.finish()?;
        self.sync_dir()
    }

    /// Removes the old segments and the spares, and puts the copy in their place. Resumes an interrupted call, and does
    /// nothing after a complete one.
    ///
    /// # Errors
    /// The file system fails.
    pub fn install(&self) -> Result<(), WalError> {
        if let Some((&first, rest)) = self.sequences()?.split_first() {
            for name in self.list()? {
                match FileName::parse(&name) {
                    FileName::Segment(sequence) if sequence >= first => {}
                    FileName::Segment(_) | FileName::Spare(_) => self.remove(&self.dir.join(name))?,
                    FileName::Invalid | FileName::Other => {}
                }
            }
            rest.iter().try_for_each(|sequence| self.rename(*sequence))?;
            // The first segment goes last, because a resumed call needs it to tell the old segments from the new.
            self.sync_dir()?;
            self.rename(first)?;
        }
        self.sync_dir()
    }

    fn path(&self, sequence: u64) -> PathBuf {
        self.dir.join(FileName::segment(sequence) + SUFFIX)
    }

    fn list(&self) -> Result<Vec<String>, WalError> {
        self.disk.list(self.dir).map_err(|error| WalError::io("list", self.dir, error))
    }

    /// The staged segments, in ascending order.
    fn sequences(&self) -> Result<Vec<u64>, WalError> {
        let sequence = |name: &String| match FileName::parse(name.strip_suffix(SUFFIX)?) {
            FileName::Segment(sequence) => Some(sequence),
            FileName::Spare(_) | FileName::Invalid | FileName::Other => None,
        };
        Ok(self.list()?.iter().filter_map(sequence).collect())
    }

    fn remove(&self, path: &Path) -> Result<(), WalError> {
        self.disk.remove(path).map_err(|error| WalError::io("remove", path, error))
    }

    fn rename(&self, sequence: u64) -> Result<(), WalError> {
        let from = self.path(sequence);
        let to = self.dir.join(FileName::segment(sequence));
        self.disk.rename(&from, &to).map_err(|error| WalError::io("rename", &from, error))
    }

    fn sync_dir(&self) -> Result<(), WalError> {
        self.disk.sync_dir(self.dir).map_err(|error| WalError::sync(self.dir, error))
    }
}

/// What all segments of a copy have in common.
struct LogCopy<'a> {
    staged: &'a StagedLog<'a>,
    shared: &'a Shared,
    states: BTreeMap<u32, WrittenState>,
    first: u64,
    compresses: bool,
}

impl LogCopy<'_> {
    fn create_segment(&self, sequence: u64, previous_end: u64) -> Result<SegmentWriter, WalError> {
        let nonce = segment_nonce(self.shared.options.node_nonce, sequence);
        let mut pending = vec![0; SEGMENT_HEADER_BYTES as usize];
        encode_preamble(&mut pending, nonce, &self.states, self.first);
        let header = SegmentHeader {
            sequence,
            nonce,
            previous_end,
            preamble_end: pending.len() as u64,
            allows_compression: self.compresses,
        };
        pending[..SEGMENT_HEADER_BYTES as usize].copy_from_slice(&header.encode());
        let path = self.staged.path(sequence);
        let file = self.staged.disk.create(&path).map_err(|error| WalError::io("create", &path, error))?;
        Ok(SegmentWriter { path, file, header, written: 0, pending })
    }

    /// Adds a record, in a new segment if `segment` is full.
    fn append(&self, segment: &mut SegmentWriter, record: &Record<'_>) -> Result<(), WalError> {
        let segment_bytes = self.shared.options.bytes_of_segment(segment.header.sequence);
        let is_full = segment.end() + record_bytes(record.body.len()) as u64 > segment_bytes;
        if is_full && segment.end() > segment.header.preamble_end {
            segment.finish()?;
            *segment = self.create_segment(segment.header.sequence + 1, segment.end())?;
        }
        // The whole copy is durable before it is used, so each record can be its own batch.
        let batch_start = offset_u32(segment.end());
        encode_record(&mut segment.pending, segment.header.nonce, batch_start, record);
        Ok(())
    }
}

struct SegmentWriter {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    header: SegmentHeader,
    written: u64,
    pending: Vec<u8>,
}

impl SegmentWriter {
    fn end(&self) -> u64 {
        self.written + self.pending.len() as u64
    }

    fn write_pending(&mut self) -> Result<(), WalError> {
        self.file.write_at(self.written, &self.pending).map_err(|error| WalError::io("write", &self.path, error))?;
        self.written = self.end();
        self.pending.clear();
        Ok(())
    }

    fn finish(&mut self) -> Result<(), WalError> {
        self.write_pending()?;
        self.file.sync_data().map_err(|error| WalError::sync(&self.path, error))
    }
}
