//! Encodes and decodes segment headers and records. The crate documentation specifies the layout, and golden tests pin
//! it.

use crate::error::WalError;
use std::path::Path;

/// The first bytes of every segment.
pub(crate) const MAGIC: [u8; 8] = *b"QRTEWAL\n";
/// The newest format version that this build reads. It writes that only with
/// [compression](crate::Wal::set_compression).
pub const FORMAT_VERSION: u32 = 2;
/// The version of a segment that has no compressed entries.
const UNCOMPRESSED_VERSION: u32 = 1;
/// Size of a segment's header; the first record follows it.
pub(crate) const SEGMENT_HEADER_BYTES: u64 = 64;
/// Size of a record's header; the body follows it.
pub(crate) const RECORD_HEADER_BYTES: usize = 48;
/// The maximum size of a record body: 256 MiB.
pub const RECORD_BODY_BYTES_MAX: u64 = 256 << 20;
/// Record alignment. It makes scanning for the next record after an invalid one cheap.
pub(crate) const RECORD_ALIGN: usize = 8;

/// On-disk size of a record with a body of `body_bytes`, including header and padding.
pub(crate) const fn record_bytes(body_bytes: usize) -> usize {
    (RECORD_HEADER_BYTES + body_bytes).next_multiple_of(RECORD_ALIGN)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// The segment's sequence number. These start at 1 and are contiguous.
    pub sequence: u64,
    /// Unique per segment. Distinguishes its records from stale ones in a recycled file.
    pub nonce: u64,
    /// End offset of the previous segment's records; 0 in the first segment.
    pub previous_end: u64,
    /// End offset of the preamble, which was durable before the file was renamed to a segment.
    pub preamble_end: u64,
    /// Whether the segment's version allows [`Kind::CompressedAppend`].
    pub allows_compression: bool,
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> [u8; SEGMENT_HEADER_BYTES as usize] {
        let mut out = [0; SEGMENT_HEADER_BYTES as usize];
        out[0..8].copy_from_slice(&MAGIC);
        let version = if self.allows_compression { FORMAT_VERSION } else { UNCOMPRESSED_VERSION };
        out[8..12].copy_from_slice(&version.to_le_bytes());
        out[16..24].copy_from_slice(&self.sequence.to_le_bytes());
        out[24..32].copy_from_slice(&self.nonce.to_le_bytes());
        out[32..40].copy_from_slice(&self.previous_end.to_le_bytes());
        out[40..48].copy_from_slice(&self.preamble_end.to_le_bytes());
        let crc = header_crc(&out);
        out[12..16].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Decodes the header of the segment at `path`. A file shorter than a header is reported as foreign.
    pub(crate) fn decode(path: &Path, bytes: &[u8]) -> Result<SegmentHeader, WalError> {
        if bytes.len() < SEGMENT_HEADER_BYTES as usize {
            return Err(WalError::Foreign { path: path.to_owned() });
        }
        let magic = &bytes[0..8];
        let version = u32_at(bytes, 8);
        let crc = u32_at(bytes, 12);
        let mut known_versions = UNCOMPRESSED_VERSION..=FORMAT_VERSION;
        if magic != MAGIC || !known_versions.contains(&version) || crc != header_crc(bytes) {
            // If the checksum matches once our magic and version are restored, those two fields are corrupt. Otherwise
            // the version takes precedence over the checksum, because a newer format may use another layout.
            let mut repaired = bytes[..SEGMENT_HEADER_BYTES as usize].to_vec();
            repaired[0..8].copy_from_slice(&MAGIC);
            let ours = known_versions.any(|known| {
                repaired[8..12].copy_from_slice(&known.to_le_bytes());
                crc == header_crc(&repaired)
            });
            return Err(match (ours, magic == MAGIC) {
                (false, false) => WalError::Foreign { path: path.to_owned() },
                (false, true) if version > FORMAT_VERSION => {
                    WalError::NewerFormat { path: path.to_owned(), version, supported: FORMAT_VERSION }
                }
                (true, _) | (false, true) => {
                    WalError::corrupt(path, 0, "the segment header does not match its checksum")
                }
            });
        }
        Ok(SegmentHeader {
            sequence: u64_at(bytes, 16),
            nonce: u64_at(bytes, 24),
            previous_end: u64_at(bytes, 32),
            preamble_end: u64_at(bytes, 40),
            allows_compression: version > UNCOMPRESSED_VERSION,
        })
    }
}

fn header_crc(header: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&header[0..12]), &header[16..SEGMENT_HEADER_BYTES as usize])
}

/// The record type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// One entry: term, index, body.
    Append,
    /// The body is the group's vote.
    Vote,
    /// The body is the group's committed position.
    Committed,
    /// Removes entries from `index` onward.
    Truncate,
    /// Removes entries up to and including `index`, whose term is `term`.
    Purge,
    /// Segments with a sequence number below `index` may be freed. Belongs to no group.
    Floor,
    /// Written on clean shutdown to show that all earlier records are durable. Belongs to no group.
    Mark,
    /// As `Truncate`. The body consists of `Append` records that restore the removed entries.
    Rewrite,
    /// As `Append`, with a compressed body.
    CompressedAppend,
}

impl Kind {
    pub(crate) const fn is_entry(self) -> bool {
        matches!(self, Kind::Append | Kind::CompressedAppend)
    }

    const fn code(self) -> u8 {
        match self {
            Kind::Append => 1,
            Kind::Vote => 2,
            Kind::Committed => 3,
            Kind::Truncate => 4,
            Kind::Purge => 5,
            Kind::Floor => 6,
            Kind::Mark => 7,
            Kind::Rewrite => 8,
            Kind::CompressedAppend => 9,
        }
    }

    const fn from_code(code: u8) -> Option<Kind> {
        match code {
            1 => Some(Kind::Append),
            2 => Some(Kind::Vote),
            3 => Some(Kind::Committed),
            4 => Some(Kind::Truncate),
            5 => Some(Kind::Purge),
            6 => Some(Kind::Floor),
            7 => Some(Kind::Mark),
            8 => Some(Kind::Rewrite),
            9 => Some(Kind::CompressedAppend),
            _ => None,
        }
    }
}

/// A record without its frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Record<'a> {
    pub group: u32,
    pub kind: Kind,
    pub term: u64,
    pub index: u64,
    pub body: &'a [u8],
}

impl Record<'_> {
    /// The distance to the next record to replay, which for a rewrite is the first one in its body.
    pub(crate) fn replayed_bytes(&self) -> u64 {
        record_bytes(if self.kind == Kind::Rewrite { 0 } else { self.body.len() }) as u64
    }
}

/// Appends the framed and padded record to `out`. `batch_start` is the segment offset of the record's batch; everything
/// before it must already be durable.
pub(crate) fn encode_record(out: &mut Vec<u8>, nonce: u64, batch_start: u32, record: &Record<'_>) {
    let start = out.len();
    let body_bytes = u32::try_from(record.body.len()).expect("bodies are limited to 256 MiB when they are queued");
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&body_bytes.to_le_bytes());
    out.extend_from_slice(&nonce.to_le_bytes());
    out.extend_from_slice(&batch_start.to_le_bytes());
    out.extend_from_slice(&record.group.to_le_bytes());
    out.extend_from_slice(&[record.kind.code(), 0, 0, 0, 0, 0, 0, 0]);
    out.extend_from_slice(&record.term.to_le_bytes());
    out.extend_from_slice(&record.index.to_le_bytes());
    out.extend_from_slice(record.body);
    let crc = crc32c::crc32c(&out[start + 4..]);
    out[start..start + 4].copy_from_slice(&crc.to_le_bytes());
    out.resize(start + record_bytes(record.body.len()), 0);
}

/// The header fields needed to read the rest of a record. Not yet verified against the checksum.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Frame {
    pub body_bytes: usize,
    pub batch_start: u64,
}

/// Parses the [`RECORD_HEADER_BYTES`] read at `offset`. Returns `None` if they cannot start a record of the segment
/// with this nonce. The length is validated here, before the caller allocates for it.
pub(crate) fn peek_frame(header: &[u8], nonce: u64, offset: u64) -> Option<Frame> {
    let body_bytes = u64::from(u32_at(header, 4));
    let batch_start = u64::from(u32_at(header, 16));
    let plausible = u64_at(header, 8) == nonce
        && body_bytes <= RECORD_BODY_BYTES_MAX
        && (SEGMENT_HEADER_BYTES..=offset).contains(&batch_start);
    plausible.then_some(Frame { body_bytes: body_bytes as usize, batch_start })
}

/// Why a record with the right nonce is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BadRecord {
    Checksum,
    /// The checksum matches but the kind is unknown: a newer build wrote it without raising the format version.
    Kind(u8),
}

/// Decodes and verifies a record whose frame came from [`peek_frame`]. `bytes` may extend past the record.
pub(crate) fn decode_record<'a>(bytes: &'a [u8], frame: &Frame) -> Result<Record<'a>, BadRecord> {
    let end = RECORD_HEADER_BYTES + frame.body_bytes;
    if u32_at(bytes, 0) != crc32c::crc32c(&bytes[4..end]) {
        return Err(BadRecord::Checksum);
    }
    let kind = Kind::from_code(bytes[24]).ok_or(BadRecord::Kind(bytes[24]))?;
    Ok(Record {
        group: u32_at(bytes, 20),
        kind,
        term: u64_at(bytes, 32),
        index: u64_at(bytes, 40),
        body: &bytes[RECORD_HEADER_BYTES..end],
    })
}

pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut raw = [0; 4];
    raw.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(raw)
}

pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut raw = [0; 8];
    raw.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(raw)
}
