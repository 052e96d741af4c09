//! The public handles: [`Wal`] for the node's log and [`GroupLog`] for one group.

use crate::body;
use crate::cipher::BodyCipher;
use crate::disk::Disk;
use crate::error::WalError;
use crate::format::{
    Kind, RECORD_BODY_BYTES_MAX, RECORD_HEADER_BYTES, Record, decode_record, peek_frame, record_bytes,
};
use crate::options::WalOptions;
use crate::prepare::Preparer;
use crate::queue::{Completion, Op};
use crate::recover;
use crate::segment::{Segment, SegmentPool};
use crate::shared::{FatalHook, Shared, WalMetrics};
use crate::state::{Entry, Group, GroupState, Location, LogEntry, LogState};
use crate::writer::Writer;
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Consecutive entries within this many bytes are fetched with one read.
const READ_SPAN_BYTES: u64 = 1 << 20;

/// The node's log. Cheap to clone. It closes when the last `Wal` or [`GroupLog`] handle is dropped.
#[derive(Clone)]
pub struct Wal {
    handle: Arc<Handle>,
}

/// Closes the log on drop.
struct Handle(Arc<Shared>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.queue.close(WalError::Closed);
    }
}

impl Wal {
    /// Opens or creates the log in `options.dir`. Replays all segments, discards a torn tail and syncs the recovered
    /// state.
    ///
    /// `fatal` is called once, on the failing task, if a write or fsync fails. The on-disk state is then unknown, so in
    /// production it exits the process. If it returns, all pending and future operations fail with
    /// [`WalError::Stopped`].
    ///
    /// The caller must run the [`Writer`], or nothing becomes durable, and should run the [`Preparer`]. It must also
    /// lock the data directory, because only one process may open the log at a time.
    ///
    /// # Errors
    /// [`WalError::Corrupt`] (but see [`WalOptions::state_has`]), [`Missing`](WalError::Missing),
    /// [`Foreign`](WalError::Foreign) or [`NewerFormat`](WalError::NewerFormat) if the log is unusable; `Io` or
    /// `NoSpace` if the file system fails.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: WalOptions,
        fatal: FatalHook,
    ) -> Result<(Wal, Writer, Preparer), WalError> {
        Self::open_with_cipher(disk, options, fatal, None)
    }

    /// Like [`open`](Self::open). With a `cipher`, the bodies of all entries are encrypted on disk. A log must be
    /// opened with the cipher that wrote it; a [`StagedLog`](crate::StagedLog) converts one.
    ///
    /// # Errors
    /// As for [`open`](Self::open).
    pub fn open_with_cipher(
        disk: Arc<dyn Disk>,
        options: WalOptions,
        fatal: FatalHook,
        cipher: Option<Arc<dyn BodyCipher>>,
    ) -> Result<(Wal, Writer, Preparer), WalError> {
        let options = options.clamped();
        disk.create_dir_all(&options.dir).map_err(|error| WalError::io("create", &options.dir, error))?;
        let listing = recover::list(&*disk, &options.dir, options.recycled_segments_max)?;
        let shared = Arc::new(Shared::new(options, disk, fatal, cipher, listing.pool));
        let end = recover::recover(&shared, &listing.sequences)?;
        let wal = Wal { handle: Arc::new(Handle(Arc::clone(&shared))) };
        if end.skipped_segments {
            wal.write_purges()?;
        }
        Ok((wal, Writer::new(Arc::clone(&shared), end), Preparer::new(shared)))
    }

    /// Queues the purges that recovery applied in memory. Skipped segments stay on disk until these are written.
    fn write_purges(&self) -> Result<(), WalError> {
        let groups: Vec<Arc<Group>> = self.handle.0.groups.lock().values().cloned().collect();
        for group in groups {
            let purged = group.state.lock().purged;
            if let Some((term, index)) = purged {
                self.handle.0.queue.push(Op::Purge { group, term, index })?;
            }
        }
        Ok(())
    }

    /// Returns the log of one group, which is empty if the group is new.
    pub fn group(&self, group: u32) -> GroupLog {
        GroupLog { handle: Arc::clone(&self.handle), group: self.handle.0.group(group) }
    }

    /// IDs of all recovered or requested groups, in ascending order.
    pub fn groups(&self) -> Vec<u32> {
        self.handle.0.groups.lock().keys().copied().collect()
    }

    /// Purges a group's entries and forgets its vote. Its handles must no longer be used, nor its ID reused.
    ///
    /// Recovery finds the group again, without entries once the purge is durable, for as long as a segment mentions it.
    /// The owner then repeats this call.
    ///
    /// # Errors
    /// [`WalError::Closed`], [`WalError::Stopped`].
    pub fn remove_group(&self, group: u32) -> Result<(), WalError> {
        let log = self.group(group);
        if let Some((term, index)) = log.state().last {
            log.purge(term, index)?;
        }
        self.handle.0.groups.lock().remove(&group);
        self.handle.0.queue.forget(group)
    }

    /// Returns the current metrics.
    pub fn metrics(&self) -> WalMetrics {
        self.handle.0.metrics()
    }

    /// Returns a handle that follows the end of the synced records.
    pub fn durable_end(&self) -> crate::DurableEnd {
        self.handle.0.durable_end.clone()
    }

    /// Returns the path of a required segment that was deleted, replaced or emptied while the log was open. The log
    /// keeps working without it, but cannot be recovered, so the owner should call this periodically. Blocks on the
    /// disk.
    pub fn lost_segment(&self) -> Option<std::path::PathBuf> {
        let segments = &self.handle.0.segments;
        // Holding the segments themselves would keep their files from being recycled.
        let copies: Vec<Segment> = segments.lock().values().map(|it| Segment::clone(it)).collect();
        // A freed segment leaves the map before its file is renamed, reused or removed.
        let mut lost = copies.into_iter().filter(Segment::is_lost);
        lost.find(|it| segments.lock().contains_key(&it.sequence)).map(|it| it.path)
    }

    /// Retries after a full disk.
    ///
    /// On a full disk the writer keeps its batch and acknowledges nothing. It has no timer, so the caller must call
    /// this periodically while [`WalMetrics::short_of_space`] is set. That flag is set early, as soon as the next
    /// segment cannot be preallocated, so a node that then rejects client writes still has space for internal ones.
    pub fn retry_space(&self) {
        self.handle.0.pool.want_spare();
        self.handle.0.queue.wake_writer();
    }

    /// Sets whether the disk is low on space. While it is, the log keeps at most one spare file.
    pub fn set_low_space(&self, low_space: bool) {
        self.handle.0.pool.set_low_space(low_space);
    }

    /// Sets whether large entries are compressed, from the next segment at the latest. A build that knows only format
    /// version 1 cannot open a log with such a segment.
    pub fn set_compression(&self, is_enabled: bool) {
        self.handle.0.compresses.store(is_enabled, Relaxed);
    }

    /// Calls `observer` with the duration of every write of a batch, without its fsync. Needs [`WalOptions::clock`].
    /// Only the first observer is kept.
    pub fn observe_writes(&self, observer: impl Fn(Duration) + Send + Sync + 'static) {
        self.handle.0.write_observer.get_or_init(|| Box::new(observer));
    }

    /// The 99th percentile of the fsyncs of the last minute, or the age of the fsync in flight if that is greater.
    /// `None` if there was no fsync, or without [`WalOptions::clock`].
    pub fn recent_fsync_latency(&self) -> Option<Duration> {
        self.handle.0.recent_fsync_latency()
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.handle.0
    }

    /// Pins a segment, as a reader does during a read.
    #[cfg(test)]
    pub(crate) fn hold_segment(&self, sequence: u64) -> Arc<Segment> {
        Arc::clone(&self.handle.0.segments.lock()[&sequence])
    }

    /// Rejects new operations. The writer flushes the queue, writes the shutdown mark and returns from `run`.
    pub fn close(&self) {
        self.handle.0.queue.close(WalError::Closed);
    }
}

/// One group's log. The caller must serialize mutations; reads may run concurrently with them.
#[derive(Clone)]
pub struct GroupLog {
    handle: Arc<Handle>,
    group: Arc<Group>,
}

impl GroupLog {
    /// Reads one group of a log that is not open, without changing any file. A torn tail is ignored, and every mutation
    /// fails with [`WalError::Closed`]. [`WalOptions::state_has`] must name no other group.
    ///
    /// Returns `None` if the directory holds no log, or one that was written with another [`WalOptions::node_nonce`].
    ///
    /// # Errors
    /// As for [`Wal::open`].
    pub fn open_read_only(
        disk: Arc<dyn Disk>,
        options: WalOptions,
        cipher: Option<Arc<dyn BodyCipher>>,
        group: u32,
    ) -> Result<Option<GroupLog>, WalError> {
        // Only a write can call the hook.
        let fatal: FatalHook = Arc::new(|_| {});
        let shared = Arc::new(Shared::new(options.clamped(), disk, fatal, cipher, SegmentPool::new(Vec::new(), 0)));
        shared.queue.close(WalError::Closed);
        let is_found = recover::recover_read_only(&shared, group)?;
        Ok(is_found.then(|| GroupLog { group: shared.group(group), handle: Arc::new(Handle(shared)) }))
    }

    /// See [`WalMetrics::short_of_space`].
    pub fn is_short_of_space(&self) -> bool {
        self.handle.0.metrics.is_short_of_space()
    }

    /// The group's ID.
    pub fn id(&self) -> u32 {
        self.group.id
    }

    /// The current state, including operations that are not durable yet.
    pub fn state(&self) -> LogState {
        let state = self.group.state.lock();
        LogState {
            vote: state.vote.clone(),
            committed: state.committed.clone(),
            purged: state.purged,
            last: state.last(),
        }
    }

    /// Appends entries. They are readable as soon as this returns, and `done` is called once they are durable. Waits
    /// while the queue is full; dropping the future during that wait appends nothing.
    ///
    /// # Errors
    /// [`WalError::OutOfOrder`] if the entries do not follow the last index (an empty group that has never purged may
    /// start at any index), [`WalError::RecordTooLarge`], [`WalError::Closed`] or [`WalError::Stopped`]. On error,
    /// nothing is appended and `done` is dropped without being called.
    pub async fn append(&self, entries: Vec<LogEntry>, done: Completion) -> Result<(), WalError> {
        let shared = self.shared();
        let overhead = shared.cipher.as_ref().map_or(0, |cipher| cipher.overhead_bytes());
        entries.iter().try_for_each(|entry| check_body(entry.body.len() + overhead))?;
        let permits = shared.queue.reserve(&entries).await?;
        let mut state = self.group.state.lock();
        if let Err(error) = state.check_follows(self.group.id, &entries) {
            shared.queue.release(permits);
            return Err(error);
        }
        let first_ticket = state.next_ticket;
        let added = entries.clone();
        shared.queue.push(Op::Append { group: Arc::clone(&self.group), first_ticket, entries, permits, done })?;
        self.push_queued(&mut state, added);
        Ok(())
    }

    /// Queues a copy of all the group's entries, so that the old segments that hold them can be freed. A crash leaves
    /// either the originals or the copies. `entries` must come from [`read`](Self::read). Returns false, and does
    /// nothing, unless they are still exactly the group's entries. Waits as [`append`](Self::append) does.
    ///
    /// Version 0.1.0 cannot open a log that contains such a copy.
    ///
    /// # Errors
    /// [`WalError::RecordTooLarge`] if they exceed the size of one record, [`WalError::Closed`], [`WalError::Stopped`].
    pub async fn rewrite(&self, entries: Vec<LogEntry>) -> Result<bool, WalError> {
        let shared = self.shared();
        let permits = shared.queue.reserve(&entries).await?;
        let mut state = self.group.state.lock();
        let live = (state.first_index..).zip(&state.entries).map(|(index, entry)| (index, entry.term));
        let is_current = !entries.is_empty() && live.eq(entries.iter().map(|entry| (entry.index, entry.term)));
        let overhead = shared.cipher.as_ref().map_or(0, |cipher| cipher.overhead_bytes());
        let fits = check_body(entries.iter().map(|entry| record_bytes(entry.body.len() + overhead)).sum());
        if !is_current || fits.is_err() {
            shared.queue.release(permits);
            return fits.map(|()| false);
        }
        let group = Arc::clone(&self.group);
        let first_ticket = state.next_ticket;
        shared.queue.push(Op::Rewrite { group, first_ticket, entries: entries.clone(), permits })?;
        state.truncate(0);
        self.push_queued(&mut state, entries);
        Ok(true)
    }

    /// Makes entries readable that have just been queued.
    fn push_queued(&self, state: &mut GroupState, entries: Vec<LogEntry>) {
        let shared = self.shared();
        let overhead = shared.cipher.as_ref().map_or(0, |cipher| cipher.overhead_bytes());
        shared.add_to_cache(&self.group, state.next_ticket, &entries);
        for entry in entries {
            let location = Location::Queued(state.next_ticket);
            state.next_ticket += 1;
            let body_bytes = (entry.body.len() + overhead) as u32;
            state.push(
                entry.index,
                Entry { term: entry.term, body_bytes, stored_bytes: 0, location, body: Some(entry.body) },
            );
        }
    }

    /// Saves the vote; `done` is called when it is durable.
    ///
    /// # Errors
    /// As for [`append`](GroupLog::append); never waits.
    pub fn save_vote(&self, vote: Bytes, done: Completion) -> Result<(), WalError> {
        check_body(vote.len())?;
        let mut state = self.group.state.lock();
        self.shared().queue.push(Op::Vote { group: Arc::clone(&self.group), vote: vote.clone(), done })?;
        state.vote = Some(vote);
        Ok(())
    }

    /// Saves the committed position lazily, with the next batch or when the log closes. After a crash, recovery may
    /// return an older one.
    ///
    /// # Errors
    /// As for [`append`](GroupLog::append); never waits.
    pub fn save_committed(&self, committed: Bytes) -> Result<(), WalError> {
        check_body(committed.len())?;
        let mut state = self.group.state.lock();
        self.shared().queue.set_committed(&self.group, committed.clone())?;
        state.committed = Some(committed);
        Ok(())
    }

    /// Removes the entries after `last`, or all entries if it is `None`. The purged position is unchanged. The
    /// truncation is only queued, and is durable once any later operation is.
    ///
    /// # Errors
    /// [`WalError::Closed`], [`WalError::Stopped`].
    pub fn truncate_after(&self, last: Option<u64>) -> Result<(), WalError> {
        let first_removed = last.map_or(0, |last| last.saturating_add(1));
        let mut state = self.group.state.lock();
        if state.entries.is_empty() || state.end_index() <= first_removed {
            return Ok(());
        }
        self.shared().queue.push(Op::Truncate { group: Arc::clone(&self.group), first_removed })?;
        state.truncate(first_removed);
        Ok(())
    }

    /// Removes the entries up to and including `index`, whose term is `term`. `index` may be past the last entry, as
    /// when a snapshot replaces the log. The purge is only queued.
    ///
    /// # Errors
    /// [`WalError::Closed`], [`WalError::Stopped`].
    pub fn purge(&self, term: u64, index: u64) -> Result<(), WalError> {
        let mut state = self.group.state.lock();
        if state.purged.is_some_and(|(_, purged)| purged >= index) {
            return Ok(());
        }
        self.shared().queue.push(Op::Purge { group: Arc::clone(&self.group), term, index })?;
        state.purge(term, index);
        Ok(())
    }

    /// Returns the available entries in `range`, up to `bytes_max` bytes of bodies but at least one entry if any
    /// exists. Uncached entries are read from disk with blocking IO and verified.
    ///
    /// # Errors
    /// [`WalError::Corrupt`] if a record fails verification, or [`WalError::Io`].
    pub fn read(&self, range: Range<u64>, bytes_max: u64) -> Result<Vec<LogEntry>, WalError> {
        let planned = self.plan_read(range, bytes_max);
        let mut entries = Vec::with_capacity(planned.len());
        let mut rest = planned.as_slice();
        while let Some(first) = rest.first() {
            let span = match &first.source {
                Source::Memory(body) => {
                    entries.push(LogEntry { term: first.term, index: first.index, body: body.clone() });
                    1
                }
                Source::Disk(segment, from) => {
                    let near = rest.iter().take_while(|planned| planned.is_near(segment, *from)).count().max(1);
                    let to = rest[near - 1].end().max(first.end());
                    let bytes = read_exact(segment, *from, (to - from) as usize)?;
                    for planned in &rest[..near] {
                        let (kind, stored) = planned.decode(segment, self.group.id, &bytes, *from)?;
                        let entry = body::decode(self.shared().cipher.as_deref(), self.group.id, kind, stored);
                        entries.push(
                            entry.map_err(|problem| WalError::corrupt(&segment.path, planned.offset(), problem))?,
                        );
                    }
                    near
                }
            };
            rest = &rest[span..];
        }
        Ok(entries)
    }

    /// How many bytes of bodies the same call to [`read`](Self::read) would now have to load from disk.
    pub fn uncached_bytes(&self, range: Range<u64>, bytes_max: u64) -> usize {
        let planned = self.plan_read(range, bytes_max);
        planned
            .iter()
            .filter(|entry| matches!(entry.source, Source::Disk(..)))
            .map(|entry| entry.stored_bytes as usize)
            .sum()
    }

    /// The term at `index`, if that is a live entry or the last purged one.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        let state = self.group.state.lock();
        match state.purged {
            Some((term, purged)) if purged == index => Some(term),
            Some(_) | None => state.entry(index).map(|entry| entry.term),
        }
    }

    /// The size of the unpurged entries before compression, which is the most that a purge could reclaim.
    pub fn bytes_after_purge(&self) -> u64 {
        self.group.state.lock().record_bytes
    }

    /// The nominal size of the sealed segments that this group's oldest entry keeps from being freed. 0 if the log has
    /// no other group, because [`bytes_after_purge`](Self::bytes_after_purge) then accounts for them.
    pub fn pinned_bytes(&self) -> u64 {
        let Some(age) = self.entry_age() else { return 0 };
        self.group.state.lock().entries.front().map_or(0, age)
    }

    /// The last index that has to be purged for [`pinned_bytes`](Self::pinned_bytes) to be at most `bytes_max`.
    pub fn last_pinning(&self, bytes_max: u64) -> Option<u64> {
        let age = self.entry_age()?;
        let state = self.group.state.lock();
        let count = state.entries.partition_point(|entry| age(entry) > bytes_max) as u64;
        Some(state.first_index + count.checked_sub(1)?)
    }

    /// [`WalOptions::disk_bytes`](crate::WalOptions::disk_bytes).
    pub fn disk_bytes(&self) -> Option<u64> {
        self.shared().options.disk_bytes
    }

    /// Gives the size of the sealed segments from an entry's onward. `None` if the log has no other group.
    fn entry_age(&self) -> Option<impl Fn(&Entry) -> u64> {
        let shared = self.shared();
        if shared.groups.lock().len() < 2 {
            return None;
        }
        let newest = *shared.segments.lock().last_key_value()?.0;
        Some(move |entry: &Entry| match entry.location {
            Location::Durable(at) => shared.options.bytes_of_segments(at.sequence..newest),
            Location::Queued(_) => 0,
        })
    }

    fn shared(&self) -> &Shared {
        &self.handle.0
    }

    /// Locates the entries under the lock, so that the IO can happen outside it. The plan pins its segments, which
    /// prevents them from being recycled during the read.
    fn plan_read(&self, range: Range<u64>, bytes_max: u64) -> Vec<PlannedEntry> {
        let state = self.group.state.lock();
        let from = range.start.max(state.first_index);
        let to = range.end.min(state.end_index());
        let mut planned: Vec<PlannedEntry> = Vec::new();
        let mut bytes = 0;
        let mut held: Option<Arc<Segment>> = None;
        for index in from..to {
            let Some(entry) = state.entry(index) else { break };
            bytes += u64::from(entry.body_bytes);
            if bytes > bytes_max && !planned.is_empty() {
                break;
            }
            let source = match (&entry.body, entry.location) {
                (Some(body), _) => Source::Memory(body.clone()),
                (None, Location::Durable(position)) => {
                    let same = held.take().filter(|segment| segment.sequence == position.sequence);
                    let segment = same.or_else(|| self.shared().segments.lock().get(&position.sequence).cloned());
                    // INVARIANT(wal-live-entry): a segment is freed only after the purge of all its entries was
                    // written.
                    let segment = segment.expect("a segment with a live entry is never freed");
                    held = Some(Arc::clone(&segment));
                    Source::Disk(segment, position.offset)
                }
                (None, Location::Queued(_)) => unreachable!("only durable entries leave the cache"),
            };
            planned.push(PlannedEntry { index, term: entry.term, stored_bytes: entry.stored_bytes, source });
        }
        planned
    }
}

/// An entry to read, and its source.
struct PlannedEntry {
    index: u64,
    term: u64,
    stored_bytes: u32,
    source: Source,
}

enum Source {
    Memory(Bytes),
    /// The segment and the record's offset in it.
    Disk(Arc<Segment>, u64),
}

impl PlannedEntry {
    fn offset(&self) -> u64 {
        match self.source {
            Source::Memory(_) => 0,
            Source::Disk(_, offset) => offset,
        }
    }

    /// The end offset of the record in its segment.
    fn end(&self) -> u64 {
        self.offset() + record_bytes(self.stored_bytes as usize) as u64
    }

    fn is_near(&self, segment: &Arc<Segment>, from: u64) -> bool {
        match &self.source {
            Source::Memory(_) => false,
            Source::Disk(own, _) => Arc::ptr_eq(own, segment) && self.end() - from <= READ_SPAN_BYTES,
        }
    }

    /// Decodes the entry from `bytes`, which were read at offset `from`, and verifies its checksum and identity.
    fn decode(&self, segment: &Segment, group: u32, bytes: &Bytes, from: u64) -> Result<(Kind, LogEntry), WalError> {
        let at = (self.offset() - from) as usize;
        let raw = &bytes[at..];
        let frame = peek_frame(raw, segment.nonce, self.offset());
        let frame = frame.filter(|frame| frame.body_bytes == self.stored_bytes as usize);
        let record = frame.and_then(|frame| decode_record(raw, &frame).ok());
        let record = record.filter(|record| {
            record.kind.is_entry() && (record.group, record.term, record.index) == (group, self.term, self.index)
        });
        let Some(Record { kind, .. }) = record else {
            let problem = format!("entry {} of group {group} does not match what was written", self.index);
            return Err(WalError::corrupt(&segment.path, self.offset(), problem));
        };
        let body = at + RECORD_HEADER_BYTES;
        let body = bytes.slice(body..body + self.stored_bytes as usize);
        Ok((kind, LogEntry { term: self.term, index: self.index, body }))
    }
}

fn read_exact(segment: &Segment, at: u64, n: usize) -> Result<Bytes, WalError> {
    let mut bytes = vec![0; n];
    let got = segment.file.read_at(at, &mut bytes).map_err(|error| WalError::io("read", &segment.path, error))?;
    if got < n {
        return Err(WalError::corrupt(&segment.path, at, "the file ends within a record"));
    }
    Ok(Bytes::from(bytes))
}

fn check_body(body_bytes: usize) -> Result<(), WalError> {
    let bytes = body_bytes as u64;
    if bytes > RECORD_BODY_BYTES_MAX {
        return Err(WalError::RecordTooLarge { bytes, bytes_max: RECORD_BODY_BYTES_MAX });
    }
    Ok(())
}
