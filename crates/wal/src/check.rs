//! Read-only verification: [`check`] reports every fault in a closed log, and [`Wal::sealed_after`] scrubs the sealed
//! segments of an open one.
//!
//! Unlike recovery, [`check`] continues after a fault, from the next valid record.

use crate::body;
use crate::cipher::BodyCipher;
use crate::disk::Disk;
use crate::error::WalError;
use crate::format::{Kind, RECORD_ALIGN, SEGMENT_HEADER_BYTES, SegmentHeader, record_bytes};
use crate::log::Wal;
use crate::recover::{Reader, corrupt_preamble, read_header};
use crate::segment::{FileName, Segment};
use crate::state::LogEntry;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// An integrity problem found by [`check`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WalFault {
    /// The file.
    pub path: PathBuf,
    /// Byte offset of the invalid header or record, or `None` if the fault concerns the whole file.
    pub offset: Option<u64>,
    /// A description of the fault.
    pub problem: String,
}

impl From<WalError> for WalFault {
    fn from(error: WalError) -> WalFault {
        let problem = error.to_string();
        match error {
            WalError::Corrupt { path, offset, problem } => WalFault { path, offset: Some(offset), problem },
            WalError::Missing { path } => WalFault { path, offset: None, problem: "the segment is missing".into() },
            WalError::Foreign { path } => {
                WalFault { path, offset: None, problem: "the file is not a segment of this log".into() }
            }
            WalError::NewerFormat { path, .. } | WalError::Io { path, .. } | WalError::NoSpace { path } => {
                WalFault { path, offset: None, problem }
            }
            WalError::RecordTooLarge { .. } | WalError::OutOfOrder { .. } | WalError::Closed | WalError::Stopped(_) => {
                WalFault { path: PathBuf::new(), offset: None, problem }
            }
        }
    }
}

/// The summary of a [`check`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WalCheck {
    /// Segments that were read.
    pub segments: u64,
    /// Spare files. Their content is not checked.
    pub spares: u64,
    /// Valid records.
    pub records: u64,
    /// Total size of the valid records.
    pub bytes: u64,
    /// The offset of a torn tail, if any. It is not a fault: the next open discards it.
    pub torn_at: Option<u64>,
    /// Term and index of each group's last purged entry.
    pub purged: BTreeMap<u32, (u64, u64)>,
}

/// Receives the entries and faults that [`check`] finds.
pub trait CheckVisitor {
    /// Called for each entry with a valid checksum. Return `Err` to report its body as invalid.
    fn entry(&mut self, group: u32, entry: LogEntry) -> Result<(), Box<dyn std::error::Error>>;
    /// Called for each fault.
    fn fault(&mut self, fault: WalFault);
}

/// Verifies the log in `dir`, which must not be open, and reports to `visitor`. Holds one record in memory at a time.
///
/// # Errors
/// The directory cannot be listed.
pub fn check(disk: &dyn Disk, dir: &Path, visitor: &mut dyn CheckVisitor) -> Result<WalCheck, WalError> {
    check_log(disk, dir, None, visitor)
}

/// Like [`check`], for a log that was written with `cipher`. The visitor receives plaintext.
///
/// # Errors
/// The directory cannot be listed.
pub fn check_encrypted(
    disk: &dyn Disk,
    dir: &Path,
    cipher: &dyn BodyCipher,
    visitor: &mut dyn CheckVisitor,
) -> Result<WalCheck, WalError> {
    check_log(disk, dir, Some(cipher), visitor)
}

fn check_log(
    disk: &dyn Disk,
    dir: &Path,
    cipher: Option<&dyn BodyCipher>,
    visitor: &mut dyn CheckVisitor,
) -> Result<WalCheck, WalError> {
    let names = disk.list(dir).map_err(|error| WalError::io("list", dir, error))?;
    let mut summary = WalCheck::default();
    let mut sequences = Vec::new();
    for name in names {
        match FileName::parse(&name) {
            FileName::Segment(sequence) => sequences.push(sequence),
            FileName::Spare(_) => summary.spares += 1,
            FileName::Invalid => visitor.fault(WalError::Foreign { path: dir.join(&name) }.into()),
            FileName::Other => {}
        }
    }
    sequences.sort_unstable();
    let mut log = LogCheck { cipher, visitor, summary, groups: BTreeMap::new(), floor: 0 };
    let mut next = sequences.first().map(|first| (*first, log.open(disk, dir, *first)));
    for following in sequences.iter().skip(1).map(Some).chain([None]) {
        let Some((sequence, opened)) = next.take() else { break };
        next = following.map(|following| (*following, log.open(disk, dir, *following)));
        let follows = next.as_ref().is_some_and(|(following, _)| sequence + 1 == *following);
        if next.is_some() && !follows {
            let path = dir.join(FileName::segment(sequence + 1));
            log.visitor.fault(WalError::Missing { path }.into());
        }
        let segment_end = match &next {
            None => SegmentEnd::Last,
            Some((_, Some((_, header)))) if follows => SegmentEnd::Sealed(header.previous_end),
            Some(_) => SegmentEnd::Unknown,
        };
        match opened {
            Some((segment, header)) => log.segment(&segment, &header, segment_end),
            None => log.reset_ranges(),
        }
        if matches!(segment_end, SegmentEnd::Unknown) {
            log.reset_ranges();
        }
    }
    log.finish(dir, sequences.first().copied());
    Ok(log.summary)
}

/// What is known about where a segment ends.
#[derive(Clone, Copy)]
enum SegmentEnd {
    /// The next segment's header gives the end offset.
    Sealed(u64),
    /// This is the last segment.
    Last,
    /// The next segment is missing or unreadable.
    Unknown,
}

/// A group's live entries are `first..next`.
#[derive(Default)]
struct GroupCheck {
    first: u64,
    next: u64,
    purged: Option<(u64, u64)>,
}

struct LogCheck<'a> {
    cipher: Option<&'a dyn BodyCipher>,
    visitor: &'a mut dyn CheckVisitor,
    summary: WalCheck,
    groups: BTreeMap<u32, GroupCheck>,
    floor: u64,
}

impl LogCheck<'_> {
    fn open(&mut self, disk: &dyn Disk, dir: &Path, sequence: u64) -> Option<(Segment, SegmentHeader)> {
        let path = dir.join(FileName::segment(sequence));
        let opened = disk.open_read(&path).map_err(|error| WalError::io("open", &path, error));
        match opened.and_then(|file| read_header(path, file, sequence)) {
            Ok(opened) => Some(opened),
            Err(error) => {
                self.visitor.fault(error.into());
                None
            }
        }
    }

    fn segment(&mut self, segment: &Segment, header: &SegmentHeader, segment_end: SegmentEnd) {
        self.summary.segments += 1;
        if let Err(error) = self.records(segment, header, segment_end) {
            self.visitor.fault(error.into());
            self.reset_ranges();
        }
    }

    /// Checks all records. An error abandons the rest of the segment.
    fn records(&mut self, segment: &Segment, header: &SegmentHeader, segment_end: SegmentEnd) -> Result<(), WalError> {
        let mut reader = Reader::new(segment)?;
        let mut at = SEGMENT_HEADER_BYTES;
        loop {
            if let SegmentEnd::Sealed(end) = segment_end
                && at >= end
            {
                if at != end || header.preamble_end > end {
                    let problem = format!("the records end at {at}, but the next segment's header expects {end}");
                    self.visitor.fault(WalError::corrupt(&segment.path, at, problem).into());
                }
                return Ok(());
            }
            let problem = match reader.record(at)? {
                Ok((record, _)) => {
                    let bytes = record.replayed_bytes();
                    self.summary.records += 1;
                    self.summary.bytes += bytes;
                    let applied = self.apply(record.group, record.kind, record.term, record.index, record.body);
                    if let Err(problem) = applied {
                        self.visitor.fault(WalError::corrupt(&segment.path, at, problem).into());
                    }
                    at += bytes;
                    continue;
                }
                Err(problem) => problem,
            };
            let in_preamble = at < header.preamble_end;
            let mut next = reader.find_record(at + RECORD_ALIGN as u64)?;
            if matches!(segment_end, SegmentEnd::Last) && !in_preamble {
                // Records of the same batch belong to a torn tail. A later batch shows that this offset was durable.
                while let Some(found) = next.take_if(|found| found.batch_start <= at) {
                    self.summary.torn_at = Some(at);
                    next = reader.find_record(found.at + RECORD_ALIGN as u64)?;
                }
            }
            let Some(next) = next else { return Self::end(segment, at, problem, segment_end, in_preamble) };
            self.summary.torn_at = None;
            self.visitor.fault(WalError::corrupt(&segment.path, at, problem).into());
            self.reset_ranges();
            at = next.at;
        }
    }

    /// Handles an invalid record at `at` with no valid record after it.
    fn end(
        segment: &Segment,
        at: u64,
        problem: &str,
        segment_end: SegmentEnd,
        in_preamble: bool,
    ) -> Result<(), WalError> {
        match segment_end {
            SegmentEnd::Sealed(_) => Err(WalError::corrupt(&segment.path, at, problem)),
            SegmentEnd::Last | SegmentEnd::Unknown if in_preamble => Err(corrupt_preamble(segment, at, problem)),
            SegmentEnd::Last | SegmentEnd::Unknown => Ok(()),
        }
    }

    fn apply(&mut self, group: u32, kind: Kind, term: u64, index: u64, body: &[u8]) -> Result<(), String> {
        if kind == Kind::Floor {
            self.floor = index;
            return Ok(());
        }
        if kind == Kind::Mark {
            return Ok(());
        }
        let state = self.groups.entry(group).or_default();
        match kind {
            Kind::Append | Kind::CompressedAppend => {
                let is_empty = state.first == state.next;
                let purged = state.purged.is_some_and(|(_, purged)| index <= purged);
                let follows = (is_empty || index == state.next) && !purged;
                if is_empty || !follows {
                    state.first = index;
                }
                state.next = index + 1;
                if !follows {
                    return Err(format!("group {group}: entry {index} does not follow the previous entry"));
                }
                let stored = LogEntry { term, index, body: Bytes::copy_from_slice(body) };
                self.visitor
                    .entry(group, body::decode(self.cipher, group, kind, stored)?)
                    .map_err(|error| error.to_string())
            }
            Kind::Truncate | Kind::Rewrite => {
                state.next = state.next.min(index).max(state.first);
                Ok(())
            }
            Kind::Purge => {
                state.purged = Some((term, index));
                state.first = state.first.max(index + 1).min(state.next.max(index + 1));
                state.next = state.next.max(state.first);
                Ok(())
            }
            Kind::Vote | Kind::Committed | Kind::Floor | Kind::Mark => Ok(()),
        }
    }

    /// Resets the index ranges after unreadable data, so that the gap is not reported as a second fault.
    fn reset_ranges(&mut self) {
        for state in self.groups.values_mut() {
            state.first = 0;
            state.next = 0;
        }
    }

    fn finish(&mut self, dir: &Path, oldest: Option<u64>) {
        let Some(oldest) = oldest else {
            let problem = "the directory contains no segment".to_owned();
            return self.visitor.fault(WalFault { path: dir.to_owned(), offset: None, problem });
        };
        if oldest > self.floor && self.floor > 0 {
            let path = dir.join(FileName::segment(oldest - 1));
            self.visitor.fault(WalError::Missing { path }.into());
        }
        for (group, state) in &self.groups {
            let Some((term, purged)) = state.purged else { continue };
            self.summary.purged.insert(*group, (term, purged));
            if state.first < state.next && state.first > 0 && state.first != purged + 1 {
                let problem =
                    format!("group {group}: purged up to entry {purged}, but the first entry is {}", state.first);
                let path = dir.join(FileName::segment(oldest));
                self.visitor.fault(WalFault { path, offset: None, problem });
            }
        }
    }
}

/// A scrub cursor over a sealed segment of an open log. The file is not recycled while this exists.
pub struct SealedSegment {
    segment: Arc<Segment>,
    end: u64,
    at: u64,
}

impl SealedSegment {
    /// The segment's sequence number.
    pub fn sequence(&self) -> u64 {
        self.segment.sequence
    }

    /// Verifies about `bytes_max` more bytes of whole records. Returns the number of bytes verified, or 0 at the end.
    ///
    /// # Errors
    /// [`WalError::Corrupt`] with the offset, or `Io` if the file cannot be read.
    pub fn step(&mut self, bytes_max: u64) -> Result<u64, WalError> {
        let start = self.at;
        let mut reader = Reader::new(&self.segment)?;
        while self.at < self.end && self.at - start < bytes_max {
            // Data read past this step would be discarded, and would escape the caller's rate limit.
            reader.read_ahead((bytes_max - (self.at - start)).min(self.end - self.at));
            match reader.record(self.at)? {
                Ok((_, frame)) => self.at += record_bytes(frame.body_bytes) as u64,
                Err(problem) => return Err(WalError::corrupt(&self.segment.path, self.at, problem)),
            }
        }
        Ok(self.at - start)
    }
}

impl Wal {
    /// Returns the first sealed segment with a sequence number above `after`, if any. Verifies its header and that of
    /// the next segment, which holds its end offset.
    ///
    /// # Errors
    /// As for [`SealedSegment::step`], plus the corrupt segment's sequence number so that the caller can skip it.
    pub fn sealed_after(&self, after: u64) -> Result<Option<SealedSegment>, (u64, WalError)> {
        let (segment, next) = {
            let segments = self.shared().segments.lock();
            let mut newer = segments.range(after.saturating_add(1)..).map(|(_, segment)| Arc::clone(segment));
            let (Some(segment), Some(next)) = (newer.next(), newer.next()) else { return Ok(None) };
            (segment, next)
        };
        let header_of = |segment: &Segment| {
            let opened = read_header(segment.path.clone(), Arc::clone(&segment.file), segment.sequence);
            opened.map(|(_, header)| header).map_err(|error| (segment.sequence, error))
        };
        header_of(&segment)?;
        let header = header_of(&next)?;
        Ok(Some(SealedSegment { segment, end: header.previous_end, at: SEGMENT_HEADER_BYTES }))
    }
}
