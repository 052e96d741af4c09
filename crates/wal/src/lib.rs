//! A segmented write-ahead log, shared by all Raft groups on a node. Payloads are opaque bytes.
//!
//! Each group's [`GroupLog`] supports five operations: append entries, save the vote, save the committed position,
//! truncate and purge. Operations from all groups form one ordered stream. The [`Writer`] takes everything queued,
//! writes it to preallocated space with one `pwrite`, calls `fdatasync` once, and then runs the completions, newest
//! first. The [`Preparer`] preallocates the next segment file and recycles freed ones.
//!
//! Guarantees:
//! - An operation that completed with `Ok` survives any crash or power loss, as does everything queued before it.
//! - Recovery yields a prefix of the operation stream, with no partial records.
//! - An entry is readable as soon as `append` returns. Reads from disk verify the checksum.
//! - After a failed write or fsync, nothing completes with `Ok` and the fsync is never retried.
//! - The queue and the entry cache are limited in bytes, and recycled files in number. The index adds about 100 bytes
//!   per unpurged entry.
//!
//! A full disk is not fatal: the writer keeps its batch, acknowledges nothing and retries (see [`Wal::retry_space`]).
//! The exception is an fsync that runs out of space, because the written data may be lost.
//!
//! Segments are freed oldest first, so one old entry of an idle group keeps all later segments. Its owner must purge it
//! (see [`GroupLog::last_pinning`]), [rewrite](GroupLog::rewrite) it, or [remove the group](Wal::remove_group).
//!
//! # The format, versions 1 and 2
//!
//! All integers are little-endian. Offsets and lengths are in bytes.
//!
//! **Files.** A segment is named `<sequence>.wal` and a spare file `spare-<number>.wal`, both with 16 lowercase hex
//! digits. Sequence numbers start at 1 and are contiguous; only the oldest segments are ever freed. A spare's content
//! is meaningless. Any other `.wal` file is an error, and files with other extensions are ignored. To create a segment,
//! the writer writes the header and first batch to a spare, syncs it, renames it and syncs the directory. Every segment
//! is therefore fully initialized, and all but the last are sealed.
//!
//! **Segment header**, 64 bytes:
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 8 | magic, `QRTEWAL\n` |
//! | 8 | 4 | format version: 2 if the segment may have compressed entries, otherwise 1 |
//! | 12 | 4 | CRC-32C of bytes 0 to 11 and 16 to 63 |
//! | 16 | 8 | sequence number, matching the file name |
//! | 24 | 8 | nonce: unique among all segments that the node ever writes |
//! | 32 | 8 | end offset of the previous segment's records; 0 in segment 1 |
//! | 40 | 8 | end offset of this segment's first batch |
//! | 48 | 16 | zero |
//!
//! **Record**: a 48-byte header, a body, and zero padding to a multiple of 8. Records follow the segment header back to
//! back.
//!
//! | offset | size | field |
//! |---|---|---|
//! | 0 | 4 | CRC-32C of everything from offset 4 to the end of the body |
//! | 4 | 4 | length of the body, at most 256 MiB |
//! | 8 | 8 | the segment's nonce |
//! | 16 | 4 | start offset of this record's batch; everything before it was already durable |
//! | 20 | 4 | group |
//! | 24 | 1 | kind |
//! | 25 | 7 | zero |
//! | 32 | 8 | term, or 0 |
//! | 40 | 8 | index, or 0 |
//! | 48 | | body |
//!
//! | kind | name | meaning |
//! |---|---|---|
//! | 1 | append | an entry with this term, index and body; the index is the group's last index plus one |
//! | 2 | vote | the body is the group's vote |
//! | 3 | committed | the body is the group's committed position |
//! | 4 | truncate | removes the group's entries from `index` onward |
//! | 5 | purge | removes the group's entries up to and including `index`, whose term is `term` |
//! | 6 | floor | segments with a sequence below `index` may be freed; group is 0 |
//! | 7 | mark | written on clean shutdown to show that all earlier records are durable; group is 0 |
//! | 8 | rewrite | as truncate, then replays the append records in its body; only in logs with named keyspaces |
//! | 9 | compressed append | as append; the body is the entry's length (4 bytes) and a zstd frame |
//!
//! **Batches.** A batch is a run of records written and synced together. Only the last batch can be unsynced. A batch
//! never spans segments, and a segment exceeds its nominal size only to fit a single oversized record. The first batch
//! of a segment, its *preamble*, repeats the floor and each group's vote, purged position and committed position. Old
//! segments can therefore be freed, oldest first, once they hold no live entry: the writer syncs a floor record, and
//! the files are then renamed to spares or removed. A recycled file is not erased, because its stale records have a
//! different nonce. If the log has several groups, the preamble also has a truncate record for each, at the index after
//! its last entry. It removes nothing, and tells a recovery that skips the older segments which entries they held.
//!
//! **Recovery** replays the segments in order.
//! - A sealed segment's records must end at the offset stored in the next segment's header.
//! - The last segment ends at the first offset without a valid record bearing its nonce. If that offset is inside the
//!   preamble, or a later valid record belongs to a batch that starts after it, durable data is corrupt. Otherwise it
//!   is a torn tail, and the remaining valid records of the torn batch are zeroed.
//! - Every segment from the latest floor onward must exist.
//! - The last batch is rewritten and synced, along with the directory, before the log is used. It may exist only in the
//!   page cache if the process exited before its fsync or after a failed one.
//!
//! Any other inconsistency fails the open with an error that gives the file, the offset and the fix. One limitation:
//! after an unclean shutdown, corruption in the last batch is indistinguishable from a torn tail.
//!
//! **Encryption.** With a [`BodyCipher`], the body of each append record is sealed with its group (4 bytes), term and
//! index as the context. The checksum covers the sealed body, so recovery and scrubbing need no key. The log does not
//! record whether it is encrypted; its owner must. `<sequence>.wal.staged` files belong to a [`StagedLog`]. In a
//! compressed append, only the frame is sealed.
//!
//! **Power loss.** The log assumes that 512-byte sector writes are atomic.

#![cfg_attr(not(test), deny(clippy::disallowed_methods, clippy::disallowed_types))]

mod body;
mod check;
mod cipher;
mod descriptors;
mod disk;
mod durable_end;
mod error;
#[cfg(any(test, feature = "testing"))]
pub mod fault;
mod format;
mod latency;
mod log;
mod options;
mod prepare;
mod queue;
mod recover;
mod segment;
mod shared;
mod staged;
mod state;
#[cfg(test)]
mod tests;
mod writer;

pub use check::{CheckVisitor, SealedSegment, WalCheck, WalFault, check, check_encrypted};
pub use cipher::BodyCipher;
pub use disk::{Disk, DiskFile, OsDisk, SyncTime};
pub use durable_end::DurableEnd;
pub use error::WalError;
pub use format::{FORMAT_VERSION, RECORD_BODY_BYTES_MAX};
pub use log::{GroupLog, Wal};
pub use options::{Clock, FsyncObserver, WalOptions};
pub use prepare::Preparer;
pub use queue::Completion;
pub use shared::{FatalHook, WalMetrics};
pub use staged::StagedLog;
pub use state::{LogEntry, LogState};
pub use writer::Writer;
