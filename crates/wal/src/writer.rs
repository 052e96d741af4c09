//! The write loop: takes everything queued, writes it with one `pwrite`, syncs it with one fsync, and only then
//! acknowledges it. All groups share one writer, and so share the fsync.
//!
//! Only the last batch can be written but unsynced. Recovery relies on this to distinguish a torn tail from corruption.
//! Any error stops the log permanently, except a full disk before the fsync. Nothing is lost in that case, so the
//! writer keeps the batch and waits for space.

use crate::body;
use crate::error::WalError;
use crate::format::{Kind, RECORD_HEADER_BYTES, Record, encode_record, record_bytes};
use crate::queue::{Completion, Op};
use crate::segment::{Segment, zero_step};
use crate::shared::Shared;
use crate::state::{Group, Location, LogEntry, Position, WrittenState};
use quorate_sabotage::rarely;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

/// The disk writes whole pages, so compressing a smaller entry would save little. Tiny segments lower this limit.
const COMPRESSED_BYTES_MIN: u64 = 4096;

/// The task that writes the log, returned by [`Wal::open`](crate::Wal::open). It does blocking IO inline, spawns no
/// tasks and needs no timer.
pub struct Writer {
    shared: Arc<Shared>,
    segment: Arc<Segment>,
    /// The offset of the next batch.
    position: u64,
    /// End offset of the preamble. A segment with no records after it counts as empty.
    preamble_end: u64,
    /// Whether the segment's version allows compressed entries.
    allows_compression: bool,
    /// The allocated length of the file.
    allocated_to: u64,
    spare_wanted: bool,
    written: BTreeMap<u32, WrittenState>,
    /// The oldest required segment, according to the last floor record.
    floor: u64,
    batch: Batch,
}

/// Records that are encoded but not yet written.
#[derive(Default)]
struct Batch {
    bytes: Vec<u8>,
    appended: Vec<Appended>,
    done: Vec<Completion>,
    permits: u32,
}

struct Appended {
    group: Arc<Group>,
    index: u64,
    ticket: u64,
    offset: u64,
    stored_bytes: u32,
}

/// The end of the log, as found by recovery.
pub(crate) struct LogEnd {
    pub segment: Arc<Segment>,
    pub position: u64,
    pub preamble_end: u64,
    pub allows_compression: bool,
    pub allocated_to: u64,
    pub floor: u64,
    pub written: BTreeMap<u32, WrittenState>,
    /// Whether recovery skipped corrupt segments. The matching purge records still need to be written.
    pub skipped_segments: bool,
}

impl Writer {
    pub(crate) fn new(shared: Arc<Shared>, end: LogEnd) -> Writer {
        shared.durable_end.advance(end.segment.sequence, end.position);
        Writer {
            shared,
            segment: end.segment,
            position: end.position,
            preamble_end: end.preamble_end,
            allows_compression: end.allows_compression,
            allocated_to: end.allocated_to,
            spare_wanted: false,
            written: end.written,
            floor: end.floor,
            batch: Batch::default(),
        }
    }

    /// Runs until the log is closed or an error stops it. On close, it flushes the queue and writes the shutdown mark.
    pub async fn run(mut self) {
        loop {
            let taken = self.shared.queue.take().await;
            if let Some(stopped) = self.shared.queue.stopped() {
                // The preparer hit a fatal error, so queued operations are failed instead of written.
                return self.fail_pending(stopped, taken.unwrap_or_default().into_iter());
            }
            let Some(ops) = taken else { break };
            let mut ops = ops.into_iter();
            if let Err(error) = self.write(&mut ops).await {
                let stopped = self.stop(error);
                return self.fail_pending(stopped, ops);
            }
        }
        match self.write_mark().await {
            Ok(()) => self.shared.pool.close(),
            Err(error) => drop(self.stop(error)),
        }
    }

    fn stop(&self, error: WalError) -> WalError {
        match error {
            // The log was closed while waiting for space. No acknowledged data is at risk, so fail the pending
            // operations without calling the fatal hook.
            WalError::NoSpace { .. } => {
                self.shared.pool.close();
                WalError::Stopped(Arc::new(error))
            }
            error => self.shared.stop(error),
        }
    }

    async fn write(&mut self, ops: &mut std::vec::IntoIter<Op>) -> Result<(), WalError> {
        for op in ops {
            self.encode(op).await?;
        }
        self.flush().await?;
        self.raise_floor().await
    }

    /// Fails all pending operations, newest first as in `flush`.
    fn fail_pending(&mut self, stopped: WalError, rest: std::vec::IntoIter<Op>) {
        let rest = rest.filter_map(Op::into_completion);
        let mut done: Vec<Completion> = self.batch.done.drain(..).chain(rest).collect();
        for op in self.shared.queue.drain() {
            done.extend(op.into_completion());
        }
        for completion in done.into_iter().rev() {
            completion.complete(Err(stopped.clone()));
        }
    }

    async fn encode(&mut self, op: Op) -> Result<(), WalError> {
        match op {
            Op::Append { group, first_ticket, entries, permits, done } => {
                // No early return: `done` must reach the batch even on failure, so that it receives the error.
                self.batch.permits += permits;
                let mut outcome = Ok(());
                for (ticket, entry) in (first_ticket..).zip(&entries) {
                    outcome = self.encode_entry(&group, ticket, entry).await;
                    if outcome.is_err() {
                        break;
                    }
                }
                self.batch.done.push(done);
                outcome
            }
            Op::Rewrite { group, first_ticket, entries, permits } => {
                self.encode_rewrite(&group, first_ticket, &entries).await?;
                self.batch.permits += permits;
                Ok(())
            }
            Op::Vote { group, vote, done } => {
                let record = Record { group: group.id, kind: Kind::Vote, term: 0, index: 0, body: &vote };
                let outcome = self.encode_record(&record).await;
                self.written.entry(group.id).or_default().vote = Some(vote);
                self.batch.done.push(done);
                outcome.map(drop)
            }
            Op::Committed { group, committed } => {
                let record = Record { group: group.id, kind: Kind::Committed, term: 0, index: 0, body: &committed };
                self.encode_record(&record).await?;
                self.written.entry(group.id).or_default().committed = Some(committed);
                Ok(())
            }
            Op::Truncate { group, first_removed } => {
                let record = Record { group: group.id, kind: Kind::Truncate, term: 0, index: first_removed, body: &[] };
                self.encode_record(&record).await?;
                self.written.entry(group.id).or_default().truncate(first_removed);
                Ok(())
            }
            Op::Purge { group, term, index } => {
                let record = Record { group: group.id, kind: Kind::Purge, term, index, body: &[] };
                self.encode_record(&record).await?;
                self.written.entry(group.id).or_default().purge(term, index);
                Ok(())
            }
            Op::Forget { group } => {
                self.written.remove(&group);
                Ok(())
            }
        }
    }

    async fn encode_entry(&mut self, group: &Arc<Group>, ticket: u64, entry: &LogEntry) -> Result<(), WalError> {
        let LogEntry { term, index, .. } = *entry;
        let is_large = entry.body.len() as u64 >= COMPRESSED_BYTES_MIN.min(self.shared.options.segment_bytes / 64);
        let may_compress = is_large && self.allows_compression && self.shared.compresses.load(Relaxed);
        let (kind, body) = body::encode(self.shared.cipher.as_deref(), group.id, entry, may_compress);
        let offset = self.encode_record(&Record { group: group.id, kind, term, index, body: &body }).await?;
        self.written.entry(group.id).or_default().append(index, self.segment.sequence);
        let stored_bytes = body.len() as u32;
        self.batch.appended.push(Appended { group: Arc::clone(group), index, ticket, offset, stored_bytes });
        Ok(())
    }

    /// Puts all entries into one record, so that recovery finds either all the copies or none.
    async fn encode_rewrite(
        &mut self,
        group: &Arc<Group>,
        first_ticket: u64,
        entries: &[LogEntry],
    ) -> Result<(), WalError> {
        let Some(first) = entries.first().map(|entry| entry.index) else { return Ok(()) };
        let cipher = self.shared.cipher.clone();
        let overhead = cipher.as_ref().map_or(0, |cipher| cipher.overhead_bytes());
        let body_bytes = entries.iter().map(|entry| record_bytes(entry.body.len() + overhead)).sum();
        let body_offset = self.next_offset(body_bytes).await? + RECORD_HEADER_BYTES as u64;
        let nonce = self.segment.nonce;
        let batch_start = offset_u32(self.position);
        let written = self.written.entry(group.id).or_default();
        written.truncate(first);
        let mut copies = Vec::with_capacity(body_bytes);
        for (ticket, entry) in (first_ticket..).zip(entries) {
            let term = entry.term;
            let index = entry.index;
            let offset = body_offset + copies.len() as u64;
            let (kind, body) = body::encode(cipher.as_deref(), group.id, entry, false);
            encode_record(&mut copies, nonce, batch_start, &Record { group: group.id, kind, term, index, body: &body });
            written.append(index, self.segment.sequence);
            let stored_bytes = body.len() as u32;
            self.batch.appended.push(Appended { group: Arc::clone(group), index, ticket, offset, stored_bytes });
        }
        let record = Record { group: group.id, kind: Kind::Rewrite, term: 0, index: first, body: &copies };
        encode_record(&mut self.batch.bytes, nonce, batch_start, &record);
        Ok(())
    }

    /// Adds a record to the batch and returns its offset.
    async fn encode_record(&mut self, record: &Record<'_>) -> Result<u64, WalError> {
        let offset = self.next_offset(record.body.len()).await?;
        encode_record(&mut self.batch.bytes, self.segment.nonce, offset_u32(self.position), record);
        Ok(offset)
    }

    /// The offset of the next record. Rolls to a new segment if the current one cannot hold it.
    async fn next_offset(&mut self, body_bytes: usize) -> Result<u64, WalError> {
        let bytes = record_bytes(body_bytes) as u64;
        let empty = self.position == self.preamble_end && self.batch.bytes.is_empty();
        let full = self.position + self.batch.bytes.len() as u64 + bytes > self.segment_bytes();
        if !empty && (full || rarely!(WalRoll)) {
            self.flush().await?;
            self.roll().await?;
        }
        Ok(self.position + self.batch.bytes.len() as u64)
    }

    /// Where the current segment ends. A file that is already longer than its nominal size is used up.
    fn segment_bytes(&self) -> u64 {
        let options = &self.shared.options;
        options.bytes_of_segment(self.segment.sequence).max(self.allocated_to.min(options.segment_bytes))
    }

    /// Writes and syncs the batch, then completes the operations that are fully written.
    async fn flush(&mut self) -> Result<(), WalError> {
        if !self.batch.bytes.is_empty() {
            while let Err(error) = self.write_batch() {
                wait_for_space(&self.shared, error).await?;
            }
            if let Some(time) = self.shared.disk.sync_time() {
                time.await;
            }
            self.shared.sync(&self.segment.path, &*self.segment.file)?;
            if let Some(stopped) = self.shared.queue.stopped() {
                // The preparer hit a fatal error meanwhile. Nothing is acknowledged after that, even if durable.
                return Err(stopped);
            }
            self.shared.metrics.wrote(self.batch.bytes.len() as u64);
            self.position += self.batch.bytes.len() as u64;
            self.shared.durable_end.advance(self.segment.sequence, self.position);
            self.batch.bytes.clear();
            self.batch.bytes.shrink_to(BATCH_BYTES_KEPT);
            self.publish();
            self.shared.evict();
        }
        self.shared.queue.release(std::mem::take(&mut self.batch.permits));
        // Newest first: openraft then sees one watermark that covers the older ones, instead of waiting for each.
        for completion in self.batch.done.drain(..).rev() {
            completion.complete(Ok(()));
        }
        if !self.spare_wanted && self.position * 2 >= self.segment_bytes() {
            self.spare_wanted = true;
            self.shared.pool.want_spare();
        }
        Ok(())
    }

    /// Writes the batch at the current position. Idempotent, so it can be retried after a full disk.
    fn write_batch(&mut self) -> Result<(), WalError> {
        let path = &self.segment.path;
        let file = &*self.segment.file;
        self.shared.write(path, file, self.position, &self.batch.bytes)?;
        let end = self.position + self.batch.bytes.len() as u64;
        if end > self.allocated_to {
            // The file grew, so preallocate the next step for the following batches. This batch is intact even if there
            // is no space for that.
            let stepped = zero_step(path, file, end, self.segment_bytes());
            self.shared.metrics.set_short_of_space(matches!(stepped, Err(WalError::NoSpace { .. })));
            self.allocated_to = match stepped {
                Err(WalError::NoSpace { .. }) => end,
                other => other?,
            };
        }
        Ok(())
    }

    /// Publishes the on-disk positions of the batch's entries to readers.
    fn publish(&mut self) {
        let sequence = self.segment.sequence;
        for Appended { group, index, ticket, offset, stored_bytes } in self.batch.appended.drain(..) {
            let mut state = group.state.lock();
            if let Some(entry) = state.entry_mut(index)
                && entry.location == Location::Queued(ticket)
            {
                entry.location = Location::Durable(Position { sequence, offset });
                entry.stored_bytes = stored_bytes;
            }
        }
    }

    /// Switches to a new segment. The current one must be fully durable.
    async fn roll(&mut self) -> Result<(), WalError> {
        let sequence = self.segment.sequence + 1;
        // The version never goes back, because the entry that caused this roll may already be compressed.
        self.allows_compression |= self.shared.compresses.load(Relaxed);
        let (segment, end, allocated_to) = loop {
            let preamble = |out: &mut Vec<u8>, nonce| encode_preamble(out, nonce, &self.written, self.floor);
            match self.shared.create_segment(sequence, self.position, self.allows_compression, preamble) {
                Ok(created) => break created,
                Err(error) => wait_for_space(&self.shared, error).await?,
            }
        };
        self.shared.segments.lock().insert(sequence, Arc::clone(&segment));
        self.segment = segment;
        self.position = end;
        self.preamble_end = end;
        self.allocated_to = allocated_to;
        self.spare_wanted = false;
        Ok(())
    }

    /// Writes a floor record if old segments are no longer needed, and passes them to the preparer once it is durable.
    async fn raise_floor(&mut self) -> Result<(), WalError> {
        let oldest = self.written.values().filter_map(WrittenState::oldest_segment).min();
        let needed = oldest.unwrap_or(self.segment.sequence);
        if needed <= self.floor {
            return Ok(());
        }
        self.encode_record(&Record { group: 0, kind: Kind::Floor, term: 0, index: needed, body: &[] }).await?;
        self.flush().await?;
        self.floor = needed;
        let freed = {
            let mut segments = self.shared.segments.lock();
            let kept = segments.split_off(&needed);
            std::mem::replace(&mut *segments, kept)
        };
        self.shared.pool.free(freed.into_values());
        Ok(())
    }

    /// Marks a clean shutdown, so that recovery cannot mistake corruption in the last batch for a torn tail.
    async fn write_mark(&mut self) -> Result<(), WalError> {
        self.encode_record(&Record { group: 0, kind: Kind::Mark, term: 0, index: 0, body: &[] }).await?;
        self.flush().await
    }
}

/// If `error` is `NoSpace`, waits for `retry_space` or a new operation so that the caller can retry. Returns any other
/// error.
async fn wait_for_space(shared: &Shared, error: WalError) -> Result<(), WalError> {
    if !matches!(error, WalError::NoSpace { .. }) {
        return Err(error);
    }
    shared.metrics.set_writer_blocked(true);
    if shared.queue.is_closed() {
        return Err(error);
    }
    shared.queue.changed().await;
    shared.metrics.set_writer_blocked(false);
    Ok(())
}

/// The capacity that the batch buffer retains between batches.
const BATCH_BYTES_KEPT: usize = 4 << 20;

/// Encodes a segment's preamble: the floor, and each group's vote, purged position and committed position.
///
/// In a log with several groups, it also says where each group's entries end, as a truncation that removes nothing. An
/// idle group writes nothing else to the segment, so recovery could not otherwise tell what older segments hold of it.
pub(crate) fn encode_preamble(out: &mut Vec<u8>, nonce: u64, groups: &BTreeMap<u32, WrittenState>, floor: u64) {
    let start = offset_u32(out.len() as u64);
    let mut put = |group, kind, term, index, body: &[u8]| {
        encode_record(out, nonce, start, &Record { group, kind, term, index, body });
    };
    put(0, Kind::Floor, 0, floor, &[]);
    for (&group, written) in groups {
        if let Some(vote) = &written.vote {
            put(group, Kind::Vote, 0, 0, vote);
        }
        if let Some((term, index)) = written.purged {
            put(group, Kind::Purge, term, index, &[]);
        }
        if let Some(committed) = &written.committed {
            put(group, Kind::Committed, 0, 0, committed);
        }
        if groups.len() > 1 {
            put(group, Kind::Truncate, 0, written.end_index(), &[]);
        }
    }
}

pub(crate) fn offset_u32(offset: u64) -> u32 {
    u32::try_from(offset).expect("segments are limited to 1 GiB and one record")
}
