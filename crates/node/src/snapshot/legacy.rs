//! Reads the legacy snapshot format, which Quorate no longer writes. Each block is validated before it is used.
//!
//! ```text
//! "QRTSNAP1"                                  8 bytes
//! block*   length u32 LE, CRC-32C u32 LE of the body, body
//!          first block: the system tables (SnapshotMeta), then record blocks, then an empty block
//! padding  zeros up to a multiple of 512
//! SHA-256  of all preceding bytes, 32 bytes
//! ```
//!
//! A record block is a sequence of a u32 LE length and a record from `quorate_core::codec::encode_record`. Only one
//! block is in memory at a time, limited by [`BLOCK_BYTES_MAX`].

use crate::common::error::Error;
use crate::snapshot::etcd;
use crate::snapshot::file::{HashCheck, InputFile, SECTOR_BYTES, SnapshotStatus};
use crate::snapshot::live_keys::LiveKeys;
use bytes::{Buf, Bytes};
use quorate_core::Record;
use quorate_core::codec::decode_record;
use quorate_crypto::Sha256;
use quorate_storage::SnapshotMeta;

/// The first bytes of a snapshot file in the legacy format.
pub const SNAPSHOT_MAGIC: &[u8; 8] = b"QRTSNAP1";

/// Larger than any valid block. The header block holds all leases, and a record block can overshoot by one record.
const BLOCK_BYTES_MAX: u64 = 1 << 30;

/// Read size for data that is not decoded.
const CHUNK_BYTES: u64 = 1 << 16;

/// A sequential reader for a legacy snapshot file.
pub(crate) struct BlockFile {
    input: InputFile,
    offset: u64,
    records: u64,
    sha: Sha256,
    crc: u32,
    meta: SnapshotMeta,
}

impl BlockFile {
    /// Reads the header.
    pub fn open(input: InputFile) -> Result<Self, Error> {
        let mut reader =
            Self { input, offset: 0, records: 0, sha: Sha256::default(), crc: 0, meta: SnapshotMeta::default() };
        if !reader.input.has_hash() && reader.input.hash != HashCheck::Skipped {
            return Err(reader.input.missing_hash());
        }
        reader.read(SNAPSHOT_MAGIC.len() as u64)?;
        let at = reader.offset;
        let header = reader.read_block()?;
        reader.meta = SnapshotMeta::decode(&header).map_err(|error| reader.input.reject(at, error))?;
        Ok(reader)
    }

    /// The current offset and the file, for error messages.
    pub fn input(&self) -> (u64, &InputFile) {
        (self.offset, &self.input)
    }

    /// The completed and total bytes.
    pub fn progress(&self) -> (u64, u64) {
        (self.offset, self.input.length)
    }

    /// Reads and validates the whole file.
    pub fn status(mut self, mut progress: impl FnMut(u64, u64)) -> Result<SnapshotStatus, Error> {
        let mut live = LiveKeys::default();
        while let records = self.next_records()?
            && !records.is_empty()
        {
            records.iter().for_each(|record| live.apply(record));
            let (done, total) = self.progress();
            progress(done, total);
        }
        let total = self.input.length;
        let total_bytes = self.input.body_end;
        let (meta, hash, _) = self.finish()?;
        progress(total, total);
        Ok(SnapshotStatus {
            hash,
            revision: meta.revision,
            compacted: meta.compacted,
            total_keys: live.count(),
            total_bytes,
            version: etcd::storage_version(),
        })
    }

    /// Returns the next records, or an empty vector at the end.
    pub fn next_records(&mut self) -> Result<Vec<Record>, Error> {
        let at = self.offset;
        let mut block = self.read_block()?;
        let mut records = Vec::new();
        while !block.is_empty() {
            let truncated = || self.input.reject(at, "truncated record");
            let length = block.try_get_u32_le().map_err(|_| truncated())? as usize;
            if length > block.len() {
                return Err(truncated());
            }
            let invalid = |error| self.input.reject(at, format_args!("cannot decode a snapshot record: {error}"));
            records.push(decode_record(block.split_to(length)).map_err(invalid)?);
        }
        self.records += records.len() as u64;
        Ok(records)
    }

    /// Validates the record count, the padding and the hash. Returns the header, and the CRC-32C and SHA-256 of
    /// everything before the trailing hash.
    pub fn finish(mut self) -> Result<(SnapshotMeta, u32, [u8; 32]), Error> {
        if self.records != self.meta.records {
            let reason =
                format!("the snapshot has {} records, but its header declares {}", self.records, self.meta.records);
            return Err(self.input.reject(self.offset, reason));
        }
        let body_end = self.input.body_end;
        let padding_end = self.offset.next_multiple_of(SECTOR_BYTES);
        while self.offset < body_end {
            let at = self.offset;
            let bytes = self.read(CHUNK_BYTES.min(body_end - at))?;
            if let Some(stray) = bytes.iter().position(|byte| *byte != 0) {
                return Err(self.input.reject(at + stray as u64, "unexpected data after the end of the snapshot"));
            }
        }
        if self.input.hash != HashCheck::Skipped && padding_end != body_end {
            return Err(self.input.reject(body_end, format!("the padding should end at {padding_end}")));
        }
        let sha256 = self.sha.finish();
        self.input.check_hash(sha256)?;
        Ok((self.meta, self.crc, sha256))
    }

    /// Reads a block and verifies its checksum.
    fn read_block(&mut self) -> Result<Bytes, Error> {
        let at = self.offset;
        let mut head = self.read(8)?;
        let length = u64::from(head.get_u32_le());
        let crc = head.get_u32_le();
        if length > BLOCK_BYTES_MAX.min(self.input.body_end - self.offset) {
            return Err(self.input.reject(at, format!("a block of {length} bytes extends past the end of the file")));
        }
        let body = self.read(length)?;
        if crc32c::crc32c(&body) != crc {
            return Err(self.input.reject(at, "block checksum does not match"));
        }
        Ok(body)
    }

    fn read(&mut self, length: u64) -> Result<Bytes, Error> {
        if length > self.input.body_end - self.offset {
            return Err(self.input.reject(self.input.length, "unexpected end of file; the snapshot is truncated"));
        }
        let mut bytes = vec![0; length as usize];
        self.input.read(self.offset, &mut bytes)?;
        self.offset += length;
        self.sha.update(&bytes);
        self.crc = crc32c::crc32c_append(self.crc, &bytes);
        Ok(bytes.into())
    }
}
