//! Encoding of log entries and the command batches in them.
//!
//! The member that receives requests encodes them once, as a batch. The leader combines batches from several members
//! into one entry without decoding them.

use super::auth::{read_caller, write_caller};
use super::command::{read_command, read_logged_command, write_command};
use super::primitive::{CodecError, Reader, write_bytes, write_number};
use crate::{Caller, Command, MemberId, Request};
use alloc::vec::Vec;
use bytes::Bytes;

const ENTRY_VERSION: u8 = 1;
const BATCH_VERSION: u8 = 1;
/// The longest encoding of a 64-bit number.
const NUMBER_BYTES_MAX: usize = 10;

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The proposer's wall-clock time, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The batches, in apply order.
    pub batches: Vec<Batch>,
}

/// Commands that one member received from its clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The member that waits for the replies.
    pub origin: MemberId,
    /// Request `i` has sequence number `first_seq + i`, which the origin uses to route its reply.
    pub first_seq: u64,
    /// The commands and their callers, in apply order.
    pub requests: Vec<Request>,
}

/// Encodes a batch incrementally.
#[derive(Debug)]
pub struct BatchEncoder {
    out: Vec<u8>,
    count: usize,
}

impl BatchEncoder {
    /// Starts a batch.
    pub fn new(origin: MemberId, first_seq: u64) -> Self {
        let mut out = Vec::new();
        out.push(BATCH_VERSION);
        write_number(origin.get(), &mut out);
        write_number(first_seq, &mut out);
        Self { out, count: 0 }
    }

    /// Appends a command and its caller.
    pub fn push(&mut self, caller: &Caller, command: &Command) {
        write_caller(caller, &mut self.out);
        write_command(command, &mut self.out);
        self.count += 1;
    }

    /// Number of commands so far.
    pub fn len(&self) -> usize {
        self.count
    }

    /// Whether the batch has no commands.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Encoded size so far, in bytes.
    pub fn len_bytes(&self) -> usize {
        self.out.len()
    }

    /// The encoded batch.
    pub fn finish(self) -> Bytes {
        self.out.into()
    }
}

/// Encodes a complete batch.
pub fn encode_batch(batch: &Batch) -> Bytes {
    let mut encoder = BatchEncoder::new(batch.origin, batch.first_seq);
    batch.requests.iter().for_each(|request| encoder.push(&request.caller, &request.command));
    encoder.finish()
}

/// Decodes a batch, for example to validate one from another member before it enters the log.
///
/// # Errors
/// The input is malformed, or uses a version or tag that this build does not support.
pub fn decode_batch(bytes: Bytes) -> Result<Batch, CodecError> {
    let mut reader = Reader::new(bytes);
    let batch = read_batch(&mut reader, read_command)?;
    reader.finish()?;
    Ok(batch)
}

fn read_batch(
    reader: &mut Reader,
    read_command: fn(&mut Reader) -> Result<Command, CodecError>,
) -> Result<Batch, CodecError> {
    reader.version(BATCH_VERSION)?;
    let origin = MemberId::new(reader.number()?);
    let first_seq = reader.number()?;
    let mut requests = Vec::new();
    while !reader.is_at_end() {
        requests.push(Request { caller: read_caller(reader)?, command: read_command(reader)? });
    }
    Ok(Batch { origin, first_seq, requests })
}

/// Combines encoded batches into an entry.
#[derive(Debug)]
pub struct EntryEncoder {
    out: Vec<u8>,
}

impl EntryEncoder {
    /// Starts an entry. `time_ms` is the proposer's wall-clock time, in milliseconds since the Unix epoch.
    pub fn new(time_ms: u64) -> Self {
        Self::after(Vec::new(), time_ms)
    }

    fn after(mut out: Vec<u8>, time_ms: u64) -> Self {
        out.push(ENTRY_VERSION);
        write_number(time_ms, &mut out);
        Self { out }
    }

    /// Appends a batch produced by [`BatchEncoder`] or [`encode_batch`].
    pub fn push(&mut self, batch: &[u8]) {
        write_bytes(batch, &mut self.out);
    }

    /// Encoded size so far, in bytes.
    pub fn len_bytes(&self) -> usize {
        self.out.len()
    }

    /// The encoded entry.
    pub fn finish(self) -> Bytes {
        self.out.into()
    }
}

/// Encodes an entry from encoded batches.
pub fn encode_entry(time_ms: u64, batches: &[Bytes]) -> Bytes {
    encode_entry_after(&[], time_ms, batches)
}

/// As [`encode_entry`], in one buffer with `prefix` before it.
#[doc(hidden)]
pub fn encode_entry_after(prefix: &[u8], time_ms: u64, batches: &[Bytes]) -> Bytes {
    let batch_bytes: usize = batches.iter().map(|batch| NUMBER_BYTES_MAX + batch.len()).sum();
    let mut out = Vec::with_capacity(prefix.len() + 1 + NUMBER_BYTES_MAX + batch_bytes);
    out.extend_from_slice(prefix);
    let mut encoder = EntryEncoder::after(out, time_ms);
    batches.iter().for_each(|batch| encoder.push(batch));
    encoder.finish()
}

/// Decodes only [`Entry::time_ms`].
///
/// # Errors
/// As [`decode_entry`].
pub fn decode_entry_time(bytes: Bytes) -> Result<u64, CodecError> {
    let mut reader = Reader::new(bytes);
    reader.version(ENTRY_VERSION)?;
    reader.number()
}

/// Decodes an entry. Keys and values share its memory. A transaction nested deeper than
/// [`TXN_DEPTH_MAX`](crate::TXN_DEPTH_MAX) decodes as an empty one, so that it cannot block the log.
///
/// # Errors
/// The input is malformed, or uses a version or tag that this build does not support.
pub fn decode_entry(bytes: Bytes) -> Result<Entry, CodecError> {
    let mut reader = Reader::new(bytes);
    reader.version(ENTRY_VERSION)?;
    let time_ms = reader.number()?;
    let mut batches = Vec::new();
    while !reader.is_at_end() {
        batches.push(reader.part(|reader| read_batch(reader, read_logged_command))?);
    }
    reader.finish()?;
    Ok(Entry { time_ms, batches })
}
