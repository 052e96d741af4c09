//! Converts between an entry and the body of its record, which may be compressed and then encrypted.
//!
//! The queue and the cache hold the entry itself, and only the disk sees the stored form.

use crate::cipher::{BodyCipher, open_entry, seal_body};
use crate::format::{Kind, RECORD_BODY_BYTES_MAX};
use crate::state::LogEntry;
use bytes::Bytes;

/// Clients wait for the log, so this level leaves out zstd's entropy coding.
const LEVEL: i32 = -1;

/// The uncompressed length at the start of a compressed body. It is not encrypted, so that recovery needs no key.
const LENGTH_BYTES: usize = 4;

/// The kind and the body of the entry's record.
pub(crate) fn encode(
    cipher: Option<&dyn BodyCipher>,
    group: u32,
    entry: &LogEntry,
    may_compress: bool,
) -> (Kind, Bytes) {
    let seal = |body: Bytes| match cipher {
        Some(cipher) => seal_body(cipher, group, &LogEntry { body, ..*entry }).into(),
        None => body,
    };
    if may_compress && let Some(frame) = quorate_compression::compress(&[], &entry.body, LEVEL) {
        let length = (entry.body.len() as u32).to_le_bytes();
        return (Kind::CompressedAppend, [&length[..], &seal(frame.into())].concat().into());
    }
    (Kind::Append, seal(entry.body.clone()))
}

/// The size of the entry in a compressed body. `None` if the body is invalid.
pub(crate) fn uncompressed_bytes(body: &[u8]) -> Option<u32> {
    let length = u32::from_le_bytes(*body.first_chunk::<LENGTH_BYTES>()?);
    (u64::from(length) <= RECORD_BODY_BYTES_MAX).then_some(length)
}

/// The inverse of [`encode`]. The error describes the corruption.
pub(crate) fn decode(
    cipher: Option<&dyn BodyCipher>,
    group: u32,
    kind: Kind,
    stored: LogEntry,
) -> Result<LogEntry, String> {
    let open = |stored| match cipher {
        Some(cipher) => open_entry(cipher, group, stored),
        None => Ok(stored),
    };
    if kind != Kind::CompressedAppend {
        return open(stored);
    }
    let invalid = |reason: &str| format!("entry {} of group {group} cannot be decompressed: {reason}", stored.index);
    let length = uncompressed_bytes(&stored.body).ok_or_else(|| invalid("its length is invalid"))?;
    let frame = open(LogEntry { body: stored.body.slice(LENGTH_BYTES..), ..stored })?.body;
    let body = quorate_compression::decompress(&frame, length as usize, None);
    Ok(LogEntry { body: body.map_err(|error| invalid(&error.to_string()))?.into(), ..stored })
}
