//! The byte layout and checksums of stored rows.
//!
//! Every row is `crc u32 LE | content`. The CRC-32C covers the row's engine key as well as the content, so a row that
//! ends up under the wrong key is detected.
//!
//! Content by table:
//! - format (one per engine): `version u32`
//! - state (one per group): see [`GroupState`]
//! - record: `last u8 | record`, encoded by [`quorate_core::codec`]. `last` is 1 for the last record of a revision,
//!   which makes gaps in the history detectable. It may be [`Compressed`].
//! - dictionary: a zstd dictionary
//! - index: versions, oldest first, each `kind u8 | main i64 | sub u32 | create i64 | version i64 | lease i64`
//! - system: see [`crate::system_tables`]

use crate::codec::{Decoder, Encoder};
use crate::compression::Ledger;
use crate::index::{History, Kind, Version};
use crate::keys::FORMAT_KEY;
use crate::{Applied, Batch, Engine, Result, StorageError};
use bytes::{Buf, Bytes};
use quorate_core::{Record, Rev, Revision, codec};

/// The version of an engine's rows, after decryption.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Format {
    /// It had a single group, and its [`TableDigest`] hashed row names instead of row checksums.
    First,
    /// The rows described here, apart from compression.
    Plain,
    /// Records may be [`Compressed`], and the engine may split them.
    Compressed,
    /// As `Compressed`, and the system tables may have [receipts](crate::receipts).
    Receipts,
    /// As `Receipts`, and the revision may jump: over a [gap](crate::gaps), or as a log entry is applied.
    Jumps,
}

impl Format {
    /// The highest number that a format row can have.
    pub const NUMBER_MAX: u32 = 9;

    /// The number in the format row. An [encrypted engine](crate::engine::EncryptedEngine) has numbers of its own.
    fn number(self, is_encrypted: bool) -> u32 {
        match self {
            Self::First => 1,
            Self::Plain => 2 + u32::from(is_encrypted),
            Self::Compressed => 4 + u32::from(is_encrypted),
            Self::Receipts => 6 + u32::from(is_encrypted),
            Self::Jumps => 8 + u32::from(is_encrypted),
        }
    }

    /// The format with this number, and whether it is encrypted.
    pub fn from_number(number: u32) -> Option<(Self, bool)> {
        match number {
            1 => Some((Self::First, false)),
            2 | 3 => Some((Self::Plain, number == 3)),
            4 | 5 => Some((Self::Compressed, number == 5)),
            6 | 7 => Some((Self::Receipts, number == 7)),
            8 | 9 => Some((Self::Jumps, number == 9)),
            _ => None,
        }
    }

    /// Adds the format row to `batch`.
    pub fn put(self, engine: &dyn Engine, batch: &mut Batch) {
        let number = self.number(engine.cipher().is_some());
        batch.put(FORMAT_KEY.to_vec(), seal(&FORMAT_KEY, &number.to_le_bytes()));
        if self >= Self::Compressed {
            batch.allow_split_records();
        }
    }
}

/// In a [`Compressed`] record, in place of a dictionary's ID.
pub(crate) const NO_DICTIONARY: u32 = 0;

/// The content of a compressed record row: `2 u8 | dictionary u32 | plain_bytes u32 | frame`.
pub(crate) struct Compressed<'a> {
    pub dictionary: u32,
    pub plain_bytes: usize,
    /// One zstd frame, with the content that the row would otherwise have.
    pub frame: &'a [u8],
}

impl<'a> Compressed<'a> {
    const TAG: u8 = 2;

    /// Everything before the frame.
    pub fn header(dictionary: u32, plain_bytes: usize) -> Vec<u8> {
        let mut row = Encoder::default();
        row.u8(Self::TAG);
        row.u32(dictionary);
        row.u32(u32::try_from(plain_bytes).expect("a record is smaller than 4 GiB"));
        row.0
    }

    /// Returns `None` for the content of an uncompressed record.
    pub fn parse(content: &'a [u8]) -> Option<Self> {
        let mut row = Decoder::new(content.strip_prefix(&[Self::TAG])?);
        Some(Self { dictionary: row.u32()?, plain_bytes: row.u32()? as usize, frame: row.rest() })
    }
}

const KIND_DELETE: u8 = 0;
const KIND_PUT: u8 = 1;

/// The encoded size of one version in an index row.
const VERSION_BYTES: usize = 37;

/// Prefixes `content` with its checksum, for storage under `key`.
pub(crate) fn seal(key: &[u8], content: &[u8]) -> Vec<u8> {
    let mut row = Vec::with_capacity(4 + content.len());
    row.extend_from_slice(&checksum(key, content).to_le_bytes());
    row.extend_from_slice(content);
    row
}

/// Adds the row with this content to `batch`, and returns the row.
pub(crate) fn put<'a>(batch: &'a mut Batch, key: &[u8], content: &[u8]) -> &'a [u8] {
    batch.put_parts(key, &[&checksum(key, content).to_le_bytes(), content])
}

/// Verifies a row's checksum and returns its content.
pub(crate) fn open<'a>(key: &[u8], row: &'a [u8]) -> Result<&'a [u8]> {
    if row.is_empty() {
        return Err(corrupt(key, "the row is empty or fails authentication"));
    }
    let Some((crc, content)) = row.split_first_chunk::<4>() else {
        return Err(corrupt(key, "the row is shorter than its checksum"));
    };
    if u32::from_le_bytes(*crc) != checksum(key, content) {
        return Err(corrupt(key, "the checksum does not match"));
    }
    Ok(content)
}

fn checksum(key: &[u8], content: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(key), content)
}

/// Builds the error for a corrupt or missing row.
pub(crate) fn corrupt(key: &[u8], what: &str) -> StorageError {
    let place = format!("storage row {}", key.escape_ascii());
    StorageError::Corrupt { place, what: what.to_owned() }
}

/// Reads the version from the format row.
pub(crate) fn decode_format(row: &[u8]) -> Result<u32> {
    let version = open(&FORMAT_KEY, row)?.try_into().map(u32::from_le_bytes);
    version.map_err(|_| corrupt(&FORMAT_KEY, "the format version cannot be decoded"))
}

/// Encodes the content of a record row. It replaces what `buffer` had.
pub(crate) fn encode_record<'a>(record: &Record, last: bool, buffer: &'a mut Vec<u8>) -> &'a [u8] {
    buffer.clear();
    buffer.reserve_exact(64 + record.payload_bytes());
    buffer.push(last.into());
    codec::encode_record(record, buffer);
    buffer
}

/// The size of `last` in a record row.
pub(crate) const RECORD_FLAG_BYTES: usize = 1;

/// The part of an uncompressed record row's content that [`codec`] has written.
pub(crate) fn encoded_record(content: &[u8]) -> &[u8] {
    content.get(RECORD_FLAG_BYTES..).unwrap_or_default()
}

/// Returns the record and whether it is the last of its revision. The key and value share the content's buffer.
pub(crate) fn decode_record(key: &[u8], rev: Rev, mut content: Bytes) -> Result<(Record, bool)> {
    let bad = |what: &str| corrupt(key, &format!("the record cannot be decoded: {what}"));
    let last = content.try_get_u8().map_err(|_| bad("it is empty"))?;
    let record = codec::decode_record(content).map_err(|error| bad(&error.to_string()))?;
    if record.rev != rev {
        return Err(bad("it belongs to a different revision"));
    }
    Ok((record, last != 0))
}

/// Encodes the content of an index checkpoint row.
pub(crate) fn encode_history(versions: &[Version]) -> Vec<u8> {
    let mut row = Encoder(Vec::with_capacity(versions.len() * VERSION_BYTES));
    for version in versions {
        row.u8(match version.kind {
            Kind::Put => KIND_PUT,
            Kind::Delete => KIND_DELETE,
        });
        row.i64(version.main);
        row.u32(version.sub);
        row.i64(version.create);
        row.i64(version.version);
        row.i64(version.lease);
    }
    row.0
}

/// Verifies and decodes an index checkpoint row.
pub(crate) fn decode_history(key: &[u8], row: &[u8]) -> Result<History> {
    let content = open(key, row)?;
    let bad = || corrupt(key, "the history cannot be decoded");
    let mut history = History::vacant();
    for bytes in content.chunks(VERSION_BYTES) {
        history.push(parse_version(bytes).ok_or_else(bad)?);
    }
    if content.is_empty() || !history.versions().is_sorted_by(|a, b| a.rev() < b.rev()) {
        return Err(bad());
    }
    Ok(history)
}

fn parse_version(bytes: &[u8]) -> Option<Version> {
    let mut row = Decoder::new(bytes);
    let kind = match row.u8()? {
        KIND_PUT => Kind::Put,
        KIND_DELETE => Kind::Delete,
        _ => return None,
    };
    let main = row.i64()?;
    let sub = row.u32()?;
    let create = row.i64()?;
    let version = row.i64()?;
    let lease = row.i64()?;
    row.end()?;
    Some(Version { main, create, version, lease, sub, kind })
}

/// An order-independent digest of a table: the row count and the wrapping sum of the rows' hashes.
///
/// INVARIANT(rows-newest): a lost write leaves an older copy of a row. Its own checksum is valid, but the sum differs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TableDigest {
    pub rows: u64,
    pub sum: u64,
}

impl TableDigest {
    pub fn add(&mut self, row: &[u8]) {
        self.rows += 1;
        self.sum = self.sum.wrapping_add(Self::row_hash(row));
    }

    pub fn remove(&mut self, row: &[u8]) {
        self.rows = self.rows.wrapping_sub(1);
        self.sum = self.sum.wrapping_sub(Self::row_hash(row));
    }

    /// Compares this digest with the one in the state row. `start` is the table's first key, for the error message.
    pub fn check(self, expected: Self, format: Format, start: &[u8]) -> Result<()> {
        if self.rows != expected.rows {
            return Err(corrupt(
                start,
                &format!("the table is incomplete: found {} of {} rows", self.rows, expected.rows),
            ));
        }
        if self.sum != expected.sum && format != Format::First {
            return Err(corrupt(start, "the table digest does not match: a row is stale or corrupt"));
        }
        Ok(())
    }

    fn row_hash(row: &[u8]) -> u64 {
        let checksum = row.first_chunk().map_or(0, |checksum| u32::from_le_bytes(*checksum));
        // Spread the checksum over 64 bits, so that errors in two rows are unlikely to cancel out.
        u64::from(checksum).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

/// The progress of compaction in the engine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CompactionState {
    /// The revision of the last completed compaction.
    pub done: Revision,
    /// The revision of the running compaction, or `done` if there is none.
    pub target: Revision,
    /// The next record to process.
    pub next: Rev,
}

/// The state row, which describes a group's rows in the engine. It is written in the same batch as they are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupState {
    /// The active generation.
    pub generation: u32,
    /// The lowest generation that was never used.
    pub generation_next: u32,
    /// The log position that the rows reflect.
    pub applied: Applied,
    pub revision: Revision,
    pub compacted: Revision,
    pub compaction: CompactionState,
    /// The index rows cover at least this revision. Every record above it exists.
    pub checkpoint: Revision,
    pub index: TableDigest,
    pub system: TableDigest,
    /// The Raft membership, opaque to this crate.
    pub membership: Bytes,
    /// Encoded only if it is not the default, which it is before [`Format::Compressed`].
    pub compression: Ledger,
}

impl GroupState {
    /// The state of an empty group.
    pub fn new() -> Self {
        Self {
            generation: 1,
            generation_next: 2,
            revision: Revision::INITIAL,
            checkpoint: Revision::INITIAL,
            ..Self::default()
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut row = Encoder::default();
        row.u32(self.generation);
        row.u32(self.generation_next);
        row.u64(self.applied.term);
        row.u64(self.applied.index);
        row.i64(self.revision.get());
        row.i64(self.compacted.get());
        row.i64(self.compaction.done.get());
        row.i64(self.compaction.target.get());
        row.i64(self.compaction.next.main.get());
        row.u32(self.compaction.next.sub);
        row.i64(self.checkpoint.get());
        for digest in [self.index, self.system] {
            row.u64(digest.rows);
            row.u64(digest.sum);
        }
        row.bytes(&self.membership);
        if self.compression != Ledger::default() {
            self.compression.encode(&mut row);
        }
        row.0
    }

    pub fn decode(key: &[u8], row: &[u8]) -> Result<Self> {
        Self::parse(open(key, row)?).ok_or_else(|| corrupt(key, "the state cannot be decoded"))
    }

    fn parse(content: &[u8]) -> Option<Self> {
        let mut row = Decoder::new(content);
        let state = Self {
            generation: row.u32()?,
            generation_next: row.u32()?,
            applied: Applied { term: row.u64()?, index: row.u64()? },
            revision: Revision::new(row.i64()?),
            compacted: Revision::new(row.i64()?),
            compaction: CompactionState {
                done: Revision::new(row.i64()?),
                target: Revision::new(row.i64()?),
                next: Rev::new(Revision::new(row.i64()?), row.u32()?),
            },
            checkpoint: Revision::new(row.i64()?),
            index: TableDigest { rows: row.u64()?, sum: row.u64()? },
            system: TableDigest { rows: row.u64()?, sum: row.u64()? },
            membership: row.bytes()?,
            compression: if row.rest().is_empty() { Ledger::default() } else { Ledger::parse(&mut row)? },
        };
        row.end()?;
        // A generation's keys end where those of its successor begin.
        (state.generation.max(state.generation_next) < u32::MAX).then_some(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compression::Dictionaries;
    use quorate_core::{Change, LeaseId};
    use std::fmt::Write;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").expect("writing to a string cannot fail");
            text
        })
    }

    fn record() -> Record {
        Record {
            rev: Rev::new(Revision::new(300), 1),
            key: "k".into(),
            change: Change::Put {
                create_revision: Revision::new(2),
                version: 3,
                lease: LeaseId::new(7),
                value: "v".into(),
            },
            replaces: Some(Rev::new(Revision::new(5), 0)),
        }
    }

    fn state() -> GroupState {
        GroupState {
            generation: 1,
            generation_next: 2,
            applied: Applied { term: 3, index: 4 },
            revision: Revision::new(5),
            compacted: Revision::new(6),
            compaction: CompactionState {
                done: Revision::new(7),
                target: Revision::new(8),
                next: Rev::new(Revision::new(9), 10),
            },
            checkpoint: Revision::new(11),
            index: TableDigest { rows: 12, sum: 13 },
            system: TableDigest { rows: 14, sum: 15 },
            membership: "m".into(),
            compression: Ledger::default(),
        }
    }

    #[test]
    fn a_state_with_an_impossible_generation_is_rejected() {
        let parses = |(generation, generation_next)| {
            GroupState::parse(&GroupState { generation, generation_next, ..state() }.encode()).is_some()
        };
        assert_eq!([(1, 2), (u32::MAX, 2), (1, u32::MAX)].map(parses), [true, false, false]);
    }

    /// Stored rows must stay readable, so changing these bytes requires a new [`Format`].
    #[test]
    fn row_encoding_is_stable() {
        assert_eq!(hex(&seal(b"key", b"content")), "d4455d8d636f6e74656e74");
        assert_eq!(hex(encode_record(&record(), true, &mut Vec::new())), "0102ac02010500016b0203070176");
        assert_eq!(
            hex(&encode_history(&[Version::of(&record())])),
            "012c0100000000000001000000020000000000000003000000000000000700000000000000"
        );
        assert_eq!(
            hex(&state().encode()),
            "010000000200000003000000000000000400000000000000050000000000000006000000000000000700000000000000080000000000000009000000000000000a0000000b000000000000000c000000000000000d000000000000000e000000000000000f00000000000000010000006d"
        );
        let mut digest = TableDigest::default();
        digest.add(&seal(b"key", b"content"));
        assert_eq!(digest, TableDigest { rows: 1, sum: 0xfb768b0ca10be679 });
    }

    #[test]
    fn rows_round_trip_and_every_bit_flip_is_detected() {
        let row = seal(b"key", &state().encode());
        assert_eq!(GroupState::decode(b"key", &row).expect("it decodes"), state());
        for bit in 0..row.len() * 8 {
            let mut flipped = row.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(GroupState::decode(b"key", &flipped).is_err());
        }
        let row = Bytes::from(seal(b"key", encode_record(&record(), true, &mut Vec::new())));
        let decode_record = |key: &[u8], rev, row: &Bytes| {
            Dictionaries::default().decode_record(key, rev, row.clone()).map(|stored| (stored.record, stored.last))
        };
        assert_eq!(decode_record(b"key", record().rev, &row).expect("it decodes"), (record(), true));
        assert!(decode_record(b"another", record().rev, &row).is_err());
        assert!(decode_record(b"key", Rev::default(), &row).is_err());
    }
}
