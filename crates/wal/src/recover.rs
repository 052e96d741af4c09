//! Recovery: replays all segments in order, rebuilds each group's state and finds the end of the log.
//!
//! An invalid record counts as a torn tail only if it is in the last segment, after the preamble, and no record of a
//! later batch follows it. The rest of the torn batch is durably zeroed before any new write, so it cannot reappear.
//! Any other invalid record fails the open with its file and offset.
//!
//! The one exception needs [`WalOptions::state_has`](crate::WalOptions::state_has): a corrupt sealed segment and all
//! older ones are skipped if the state machines have applied every entry that they could hold. The next segment's
//! preamble supplies each group's vote and purged position, and the records that remain show which indexes were lost.

use crate::body::uncompressed_bytes;
use crate::disk::{Disk, DiskFile};
use crate::error::WalError;
use crate::format::{
    BadRecord, Frame, Kind, RECORD_ALIGN, RECORD_HEADER_BYTES, Record, SEGMENT_HEADER_BYTES, SegmentHeader,
    decode_record, peek_frame, record_bytes, u64_at,
};
use crate::segment::{FileName, Segment, SegmentPool, Spare, segment_nonce, write_zeros};
use crate::shared::Shared;
use crate::state::{Entry, GroupState, Location, Position, WrittenState};
use crate::writer::{LogEnd, encode_preamble};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Read-ahead size.
const WINDOW_BYTES: usize = 1 << 20;

/// The contents of the log's directory: contiguous segment sequence numbers in ascending order, and the spares.
pub(crate) struct Listing {
    pub sequences: Vec<u64>,
    pub pool: SegmentPool,
}

/// Lists the directory without reading any file, and removes spares over the limit.
pub(crate) fn list(disk: &dyn Disk, dir: &Path, spares_max: usize) -> Result<Listing, WalError> {
    let names = disk.list(dir).map_err(|error| WalError::io("list", dir, error))?;
    let mut sequences = Vec::new();
    let mut spares = Vec::new();
    let mut next_spare = 0;
    for name in names {
        let path = dir.join(&name);
        match FileName::parse(&name) {
            FileName::Segment(sequence) => sequences.push(sequence),
            FileName::Spare(_) if spares.len() >= spares_max.max(1) => {
                disk.remove(&path).map_err(|error| WalError::io("remove", &path, error))?;
            }
            FileName::Spare(number) => {
                let file = disk.open(&path).map_err(|error| WalError::io("open", &path, error))?;
                let allocated_to = file.len().map_err(|error| WalError::io("read the length of", &path, error))?;
                spares.push(Spare { path, file, allocated_to });
                next_spare = next_spare.max(number);
            }
            FileName::Invalid => return Err(WalError::Foreign { path }),
            FileName::Other => {}
        }
    }
    Ok(Listing { sequences: contiguous(dir, sequences)?, pool: SegmentPool::new(spares, next_spare) })
}

/// Sorts the sequence numbers, and fails if one is missing.
fn contiguous(dir: &Path, mut sequences: Vec<u64>) -> Result<Vec<u64>, WalError> {
    sequences.sort_unstable();
    match sequences.windows(2).find(|pair| pair[0] + 1 != pair[1]) {
        Some(gap) => Err(WalError::Missing { path: dir.join(FileName::segment(gap[0] + 1)) }),
        None => Ok(sequences),
    }
}

/// What a replay is for.
#[derive(Clone, Copy, Default)]
enum Scope {
    /// Appending to the log, which needs every group.
    #[default]
    WholeLog,
    /// Reading one group. The files are opened read-only, and the other groups' records are ignored.
    ReadGroup(u32),
}

/// Replays one group into `shared`, without changing any file. Returns `false` if the directory holds no segment, or
/// those of a log with another [`node_nonce`](crate::WalOptions::node_nonce).
pub(crate) fn recover_read_only(shared: &Shared, group: u32) -> Result<bool, WalError> {
    let dir = &shared.options.dir;
    let names = shared.disk.list(dir).map_err(|error| WalError::io("list", dir, error))?;
    let sequence = |name: &String| match FileName::parse(name) {
        FileName::Segment(sequence) => Some(sequence),
        FileName::Spare(_) | FileName::Invalid | FileName::Other => None,
    };
    let sequences = contiguous(dir, names.iter().filter_map(sequence).collect())?;
    let Some(&last) = sequences.last() else { return Ok(false) };
    let scope = Scope::ReadGroup(group);
    if open_segment(shared, last, scope)?.0.nonce != segment_nonce(shared.options.node_nonce, last) {
        return Ok(false);
    }
    let (_, mut read) = replay_skipping_corrupt(shared, &sequences, scope)?;
    read.segments.insert(last, Arc::new(read.segment));
    *shared.segments.lock() = read.segments;
    *shared.group(group).state.lock() = read.replay.groups.remove(&group).unwrap_or_default();
    Ok(true)
}

/// Replays the segments into `shared` and returns the end of the log. Creates a new log if there are none.
pub(crate) fn recover(shared: &Shared, sequences: &[u64]) -> Result<LogEnd, WalError> {
    let Some(&last_sequence) = sequences.last() else {
        return create_log(shared);
    };
    let (skipped, read) = replay_skipping_corrupt(shared, sequences, Scope::WholeLog)?;
    let Replayed { replay, mut segments, segment, header, end } = read;
    let written: BTreeMap<_, _> =
        replay.groups.iter().map(|(&id, state)| (id, WrittenState::recovered(state))).collect();
    let oldest = written.values().filter_map(WrittenState::oldest_segment).min().unwrap_or(last_sequence);
    if oldest < replay.floor {
        let problem = format!("the log begins at segment {:016x}, but segment {oldest:016x} is in use", replay.floor);
        return Err(WalError::corrupt(&segment.path, SEGMENT_HEADER_BYTES, problem));
    }
    repair_tail(shared, &segment, &end)?;

    let file_bytes = file_len(&segment.path, &*segment.file)?;
    let segment = Arc::new(segment);
    segments.insert(last_sequence, Arc::clone(&segment));
    for &sequence in skipped {
        // Never read again. It is registered only so that it is freed once the purge of its entries is written.
        let path = shared.segment_path(sequence);
        let file = shared.disk.open(&path).map_err(|error| WalError::io("open", &path, error))?;
        segments.insert(sequence, Arc::new(Segment { path, file, sequence, nonce: 0 }));
    }
    // Segments below the floor remain if a crash interrupted their removal.
    let needed = segments.split_off(&replay.floor);
    shared.pool.free(segments.into_values());
    *shared.segments.lock() = needed;
    for (id, state) in replay.groups {
        *shared.group(id).state.lock() = state;
    }
    Ok(LogEnd {
        segment,
        position: end.position,
        preamble_end: header.preamble_end,
        allows_compression: header.allows_compression,
        allocated_to: file_bytes.max(end.position),
        floor: replay.floor,
        written,
        skipped_segments: !skipped.is_empty(),
    })
}

/// The result of replaying a run of segments.
struct Replayed {
    replay: Replay,
    /// All segments but the last.
    segments: BTreeMap<u64, Arc<Segment>>,
    /// The last segment, with its header and tail below.
    segment: Segment,
    header: SegmentHeader,
    end: Tail,
}

/// Replays the log, skipping a corrupt prefix of segments if that is safe. Also returns the skipped sequence numbers.
fn replay_skipping_corrupt<'a>(
    shared: &Shared,
    sequences: &'a [u64],
    scope: Scope,
) -> Result<(&'a [u64], Replayed), WalError> {
    let state_has = &shared.options.state_has;
    let mut first = 0;
    let mut corruption = None;
    loop {
        let error = match replay_segments(shared, &sequences[first..], scope) {
            Ok(mut read) => {
                if let Some(corruption) = corruption
                    && !read.replay.purge_applied(state_has)
                {
                    return Err(corruption);
                }
                read.replay.check(shared, sequences[0])?;
                return Ok((&sequences[..first], read));
            }
            Err(error) => error,
        };
        let is_corrupt = |&sequence: &u64| {
            let segment_path = shared.segment_path(sequence);
            matches!(&error, WalError::Corrupt { path, .. } if *path == segment_path)
        };
        let sealed = &sequences[..sequences.len() - 1];
        let Some(at) = sealed.iter().position(is_corrupt).filter(|at| *at >= first && !state_has.is_empty()) else {
            return Err(corruption.unwrap_or(error));
        };
        first = at + 1;
        corruption.get_or_insert(error);
    }
}

/// Replays consecutive segments, up to the last one in the log.
fn replay_segments(shared: &Shared, sequences: &[u64], scope: Scope) -> Result<Replayed, WalError> {
    let mut replay = Replay { scope, ..Replay::default() };
    let mut segments = BTreeMap::new();
    let (mut segment, mut header) = open_segment(shared, sequences[0], scope)?;
    for &next in &sequences[1..] {
        let (next, next_header) = open_segment(shared, next, scope)?;
        replay.sealed_segment(&segment, &header, next_header.previous_end)?;
        segments.insert(segment.sequence, Arc::new(segment));
        segment = next;
        header = next_header;
    }
    let end = replay.last_segment(&segment, &header)?;
    Ok(Replayed { replay, segments, segment, header, end })
}

/// An invalid record in the preamble. It cannot be a torn write, because the preamble is synced before any other batch.
pub(super) fn corrupt_preamble(segment: &Segment, at: u64, problem: &str) -> WalError {
    let problem = format!("{problem}, in the part that was synced when the segment was created");
    WalError::corrupt(&segment.path, at, problem)
}

fn create_log(shared: &Shared) -> Result<LogEnd, WalError> {
    const FIRST: u64 = 1;
    let written = BTreeMap::new();
    let (segment, end, allocated_to) =
        shared.create_segment(FIRST, 0, false, |out, nonce| encode_preamble(out, nonce, &written, FIRST))?;
    shared.segments.lock().insert(FIRST, Arc::clone(&segment));
    Ok(LogEnd {
        segment,
        position: end,
        preamble_end: end,
        allows_compression: false,
        allocated_to,
        floor: FIRST,
        written,
        skipped_segments: false,
    })
}

fn open_segment(shared: &Shared, sequence: u64, scope: Scope) -> Result<(Segment, SegmentHeader), WalError> {
    let path = shared.segment_path(sequence);
    let opened = match scope {
        Scope::WholeLog => shared.disk.open(&path),
        Scope::ReadGroup(_) => shared.disk.open_read(&path),
    };
    let file = opened.map_err(|error| WalError::io("open", &path, error))?;
    read_header(path, file, sequence)
}

/// Reads the header of `file` and checks that it has the expected sequence number.
pub(crate) fn read_header(
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    sequence: u64,
) -> Result<(Segment, SegmentHeader), WalError> {
    let mut bytes = [0; SEGMENT_HEADER_BYTES as usize];
    let n = file.read_at(0, &mut bytes).map_err(|error| WalError::io("read", &path, error))?;
    let header = SegmentHeader::decode(&path, &bytes[..n])?;
    if header.sequence != sequence {
        let problem = format!("the header belongs to segment {:016x}; the file was renamed", header.sequence);
        return Err(WalError::corrupt(&path, 16, problem));
    }
    Ok((Segment { path, file, sequence, nonce: header.nonce }, header))
}

fn file_len(path: &Path, file: &dyn DiskFile) -> Result<u64, WalError> {
    file.len().map_err(|error| WalError::io("read the length of", path, error))
}

/// The end of the last segment.
struct Tail {
    position: u64,
    /// Start offset of the batch that holds the last valid record.
    batch_start: u64,
    /// End offset of the last leftover record of the torn batch, or `position` if there is none.
    leftover_end: u64,
}

/// Makes the recovered tail durable before the log is used.
///
/// Leftover records of a torn batch are zeroed, so that a new record can never make them reachable again. The last
/// batch is then rewritten and synced. It may exist only in the page cache, and after a failed fsync the kernel marks
/// pages clean that never reached the disk.
fn repair_tail(shared: &Shared, segment: &Segment, end: &Tail) -> Result<(), WalError> {
    let path = &segment.path;
    let file = &*segment.file;
    write_zeros(path, file, end.position, end.leftover_end)?;
    let mut chunk = vec![0; WINDOW_BYTES];
    let mut at = end.batch_start;
    while at < end.position {
        let n = (end.position - at).min(WINDOW_BYTES as u64) as usize;
        let got = file.read_at(at, &mut chunk[..n]).map_err(|error| WalError::io("read", path, error))?;
        if got < n {
            return Err(WalError::corrupt(path, at, "the file was truncated during the read"));
        }
        file.write_at(at, &chunk[..n]).map_err(|error| WalError::io("write", path, error))?;
        at += n as u64;
    }
    shared.sync(path, file)?;
    // The process may also have exited between a rename and its directory sync.
    shared.sync_dir()
}

/// The state rebuilt during replay.
#[derive(Default)]
struct Replay {
    scope: Scope,
    groups: BTreeMap<u32, GroupState>,
    /// By group: the segments before the replayed ones hold no live entry at or after this index.
    older_ends: BTreeMap<u32, u64>,
    floor: u64,
}

impl Replay {
    /// Replays a sealed segment, whose end offset is known.
    fn sealed_segment(&mut self, segment: &Segment, header: &SegmentHeader, end: u64) -> Result<(), WalError> {
        let mut reader = Reader::new(segment)?;
        let mut at = SEGMENT_HEADER_BYTES;
        while at < end {
            match reader.record(at)? {
                Ok((record, _)) => {
                    self.apply(segment, at, &record)?;
                    at += record.replayed_bytes();
                }
                Err(problem) => return Err(WalError::corrupt(&segment.path, at, problem)),
            }
        }
        if at != end || header.preamble_end > end {
            let problem = format!("the records end at {at}, but the next segment's header expects {end}");
            return Err(WalError::corrupt(&segment.path, at, problem));
        }
        Ok(())
    }

    /// Replays the last segment up to its first invalid record.
    fn last_segment(&mut self, segment: &Segment, header: &SegmentHeader) -> Result<Tail, WalError> {
        let mut reader = Reader::new(segment)?;
        let mut end = Tail {
            position: SEGMENT_HEADER_BYTES,
            batch_start: SEGMENT_HEADER_BYTES,
            leftover_end: SEGMENT_HEADER_BYTES,
        };
        let problem = loop {
            match reader.record(end.position)? {
                Ok((record, frame)) => {
                    self.apply(segment, end.position, &record)?;
                    end.batch_start = frame.batch_start;
                    end.position += record.replayed_bytes();
                }
                Err(problem) => break problem,
            }
        };
        if end.position < header.preamble_end {
            return Err(corrupt_preamble(segment, end.position, problem));
        }
        end.leftover_end = end.position;
        let mut at = end.position + RECORD_ALIGN as u64;
        while let Some(found) = reader.find_record(at)? {
            if found.batch_start > end.position {
                let problem = format!("{problem}, and a record of a later batch follows at {}", found.at);
                return Err(WalError::corrupt(&segment.path, end.position, problem));
            }
            end.leftover_end = found.at + record_bytes(found.body_bytes) as u64;
            at = found.at + RECORD_ALIGN as u64;
        }
        Ok(end)
    }

    fn apply(&mut self, segment: &Segment, offset: u64, record: &Record<'_>) -> Result<(), WalError> {
        let &Record { group, kind, term, index, body } = record;
        if kind == Kind::Floor {
            self.floor = index;
            return Ok(());
        }
        if kind == Kind::Mark || matches!(self.scope, Scope::ReadGroup(wanted) if wanted != group) {
            return Ok(());
        }
        let state = self.groups.entry(group).or_default();
        let is_first_entry = kind.is_entry() && state.entries.is_empty();
        if is_first_entry || matches!(kind, Kind::Truncate | Kind::Rewrite) {
            let older_end = self.older_ends.entry(group).or_insert(index);
            *older_end = index.min(*older_end);
        }
        match kind {
            Kind::Append | Kind::CompressedAppend => {
                // Earlier entries may have been purged along with their segments, so the first entry may have any
                // index. `check` validates it once all purges are known.
                let expected = if state.entries.is_empty() { index } else { state.end_index() };
                let purged = state.purged.is_some_and(|(_, purged)| index <= purged);
                if index != expected || purged {
                    let problem = format!("group {group}: entry {index} does not follow the previous entry");
                    return Err(WalError::corrupt(&segment.path, offset, problem));
                }
                let stored_bytes = body.len() as u32;
                let body_bytes = if kind == Kind::Append { Some(stored_bytes) } else { uncompressed_bytes(body) };
                let body_bytes = body_bytes
                    .ok_or_else(|| WalError::corrupt(&segment.path, offset, "the entry's length is invalid"))?;
                let location = Location::Durable(Position { sequence: segment.sequence, offset });
                state.push(index, Entry { term, body_bytes, stored_bytes, location, body: None });
            }
            Kind::Vote => state.vote = Some(Bytes::copy_from_slice(body)),
            Kind::Committed => state.committed = Some(Bytes::copy_from_slice(body)),
            Kind::Truncate | Kind::Rewrite => {
                state.truncate(index);
            }
            Kind::Purge => {
                state.purge(term, index);
            }
            Kind::Floor | Kind::Mark => {}
        }
        Ok(())
    }

    /// Purges the applied entries after older segments were skipped. Returns `false` if those segments may have held
    /// anything else.
    ///
    /// INVARIANT(log-given-up): only entries can be lost, because a later preamble repeats all other state. Each one
    /// must be purged or durably applied. A group fails the check if no record shows where its lost entries end, which
    /// happens when it is idle and an earlier version wrote the preambles: it may have acknowledged entries that it
    /// never applied. A group that no record mentions has never voted, and so has acknowledged nothing.
    fn purge_applied(&mut self, state_has: &BTreeMap<u32, (u64, u64)>) -> bool {
        let all_in_log = state_has.keys().all(|group| self.groups.contains_key(group));
        all_in_log
            && self.groups.iter_mut().all(|(group, state)| {
                if let Some(&(term, index)) = state_has.get(group) {
                    if state.entry(index).is_some_and(|entry| entry.term != term) {
                        return false;
                    }
                    state.purge(term, index);
                }
                let first_needed = state.purged.map_or(0, |(_, index)| index + 1);
                self.older_ends.get(group).is_some_and(|older_end| *older_end <= first_needed)
            })
    }

    /// Checks that no segment or entry is missing at the start of the log.
    fn check(&self, shared: &Shared, oldest: u64) -> Result<(), WalError> {
        if oldest > self.floor {
            return Err(WalError::Missing { path: shared.segment_path(oldest - 1) });
        }
        for (group, state) in &self.groups {
            let Some((_, purged)) = state.purged else { continue };
            if !state.entries.is_empty() && state.first_index != purged + 1 {
                let problem =
                    format!("group {group}: purged up to entry {purged}, but the first entry is {}", state.first_index);
                return Err(WalError::corrupt(&shared.segment_path(oldest), SEGMENT_HEADER_BYTES, problem));
            }
        }
        Ok(())
    }
}

pub(crate) struct FoundRecord {
    pub at: u64,
    pub batch_start: u64,
    pub body_bytes: usize,
}

/// A buffered, sequential reader of one segment.
pub(crate) struct Reader<'a> {
    segment: &'a Segment,
    file_bytes: u64,
    window_start: u64,
    window: Vec<u8>,
    window_bytes: usize,
}

impl<'a> Reader<'a> {
    pub fn new(segment: &'a Segment) -> Result<Reader<'a>, WalError> {
        let file_bytes = file_len(&segment.path, &*segment.file)?;
        Ok(Reader { segment, file_bytes, window_start: 0, window: Vec::new(), window_bytes: WINDOW_BYTES })
    }

    /// Limits each read to `bytes`, unless a record is larger.
    pub fn read_ahead(&mut self, bytes: u64) {
        self.window_bytes = bytes.min(WINDOW_BYTES as u64) as usize;
    }

    /// Returns `n` bytes at `at`, or `None` past the end of the file. `n` is at most the size of one record.
    fn bytes(&mut self, at: u64, n: usize) -> Result<Option<&[u8]>, WalError> {
        if at + n as u64 > self.file_bytes {
            return Ok(None);
        }
        if at < self.window_start || at + n as u64 > self.window_start + self.window.len() as u64 {
            let wanted = (n.max(self.window_bytes) as u64).min(self.file_bytes - at) as usize;
            self.window.resize(wanted, 0);
            self.window_start = at;
            let path = &self.segment.path;
            let got = self.segment.file.read_at(at, &mut self.window);
            self.window.truncate(got.map_err(|error| WalError::io("read", path, error))?);
            if self.window.len() < n {
                return Err(WalError::corrupt(path, at, "the file was truncated during the read"));
            }
        }
        let from = (at - self.window_start) as usize;
        Ok(Some(&self.window[from..from + n]))
    }

    /// Returns the record at `at`, or why it is invalid. The outer error is a failed read or an unknown record kind.
    pub fn record(&mut self, at: u64) -> Result<Result<(Record<'_>, Frame), &'static str>, WalError> {
        let nonce = self.segment.nonce;
        let path = &self.segment.path;
        let Some(header) = self.bytes(at, RECORD_HEADER_BYTES)? else {
            return Ok(Err("the file ends where a record is expected"));
        };
        let Some(frame) = peek_frame(header, nonce, at) else {
            return Ok(Err("the record header is invalid"));
        };
        let Some(bytes) = self.bytes(at, record_bytes(frame.body_bytes))? else {
            return Ok(Err("the file ends within a record"));
        };
        match decode_record(bytes, &frame) {
            Ok(record) => Ok(Ok((record, frame))),
            Err(BadRecord::Checksum) => Ok(Err("the record does not match its checksum")),
            Err(BadRecord::Kind(kind)) => Err(WalError::corrupt(path, at, format!("unknown record kind {kind}"))),
        }
    }

    /// Scans for the next valid record at or after `at`.
    pub fn find_record(&mut self, mut at: u64) -> Result<Option<FoundRecord>, WalError> {
        const NONCE_AT: usize = 8;
        let nonce = self.segment.nonce;
        while let Some(header) = self.bytes(at, RECORD_HEADER_BYTES)? {
            if u64_at(header, NONCE_AT) == nonce
                && let Ok((_, Frame { body_bytes, batch_start })) = self.record(at)?
            {
                return Ok(Some(FoundRecord { at, batch_start, body_bytes }));
            }
            at += RECORD_ALIGN as u64;
        }
        Ok(None)
    }
}
