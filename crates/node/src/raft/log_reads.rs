//! Reads entries from the log, and keeps a backlog of them out of memory until it is applied.
//!
//! openraft collects all committed entries before it applies the first, and a follower whose engine is slow may be
//! gigabytes behind. So openraft gets only the first bodies, and the state machine reads the others again. The entries
//! in between have an empty body, which no stored entry has.

use super::codec;
use super::types::{Entry, EntryData};
use bytes::Bytes;
use openraft::entry::EntryPayload;
use quorate_wal::GroupLog;
use std::io;
use std::ops::Range;

/// Size limit of an append message that has more than one entry. The whole message is resent if its connection breaks.
pub(super) const READ_BYTES_MAX: u64 = 512 << 10;

/// The bodies that openraft gets with one batch to apply. It holds a few batches at once.
const BATCH_BYTES_MAX: u64 = 1 << 20;

/// Reads at least one entry of `range` if there is any, and more up to `bytes_max`.
pub(super) fn read(log: &GroupLog, range: Range<u64>, bytes_max: u64) -> io::Result<Vec<Entry>> {
    let disk_bytes = log.uncached_bytes(range.clone(), bytes_max);
    let read = || log.read(range, bytes_max);
    let entries = if disk_bytes > 0 { crate::env::blocking(read) } else { read() }.map_err(io::Error::other)?;
    entries.into_iter().map(|e| codec::entry_from_body(e.term, e.index, e.body)).collect()
}

/// Reads all of `range`, but leaves the bodies beyond [`BATCH_BYTES_MAX`] to [`DeferredBodies`].
pub(super) fn read_batch(log: &GroupLog, range: Range<u64>) -> io::Result<Vec<Entry>> {
    let end = range.end;
    let mut entries = read(log, range, BATCH_BYTES_MAX)?;
    while let Some(next) = entries.last().map(|last| last.log_id.index + 1).filter(|next| *next < end) {
        let rest = read(log, next..end, READ_BYTES_MAX)?;
        if rest.is_empty() {
            break;
        }
        entries.extend(rest.into_iter().map(without_body));
    }
    Ok(entries)
}

fn without_body(mut entry: Entry) -> Entry {
    if let EntryPayload::Normal(EntryData(body)) = &mut entry.payload {
        *body = Bytes::new();
    }
    entry
}

/// Restores the bodies of one batch. It must not outlive that, because it reads ahead into uncommitted entries.
pub(super) struct DeferredBodies<'a> {
    log: Option<&'a GroupLog>,
    ahead: std::vec::IntoIter<Entry>,
}

impl<'a> DeferredBodies<'a> {
    pub fn new(log: Option<&'a GroupLog>) -> Self {
        Self { log, ahead: Default::default() }
    }

    /// Returns `entry` with its body.
    pub fn restore(&mut self, entry: Entry) -> io::Result<Entry> {
        let is_deferred = matches!(&entry.payload, EntryPayload::Normal(EntryData(body)) if body.is_empty());
        if !is_deferred {
            return Ok(entry);
        }
        let id = entry.log_id;
        if let Some(whole) = self.ahead.find(|ahead| ahead.log_id == id) {
            return Ok(whole);
        }
        if let Some(log) = self.log {
            self.ahead = read(log, id.index..u64::MAX, READ_BYTES_MAX)?.into_iter();
        }
        let whole = self.ahead.next().filter(|next| next.log_id == id);
        whole.ok_or_else(|| io::Error::other(format!("the committed entry {} has left the log", id.index)))
    }
}
