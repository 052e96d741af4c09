//! The contents of frames: log entries or records, each with a length prefix.

use bytes::{Buf, BufMut, Bytes};
use quorate_core::codec::{decode_entry_time, decode_record, encode_record};
use quorate_core::{Record, Term};
use quorate_crypto::Sha256;
use quorate_node::archive::CommittedEntry;

/// Identifies an entry. Never 0. Commands include a time and a random sequence number, so those of two clusters differ.
pub(crate) fn entry_hash(term: Term, index: u64, commands: &[u8]) -> u64 {
    Sha256::of(&[&term.get().to_be_bytes(), &index.to_be_bytes(), commands]).as_slice().get_u64().max(1)
}

/// When the entry was proposed. Raft's own entries have no time.
pub(crate) fn entry_time_ms(commands: &Bytes) -> Option<u64> {
    decode_entry_time(commands.clone()).ok()
}

pub(crate) fn encode_entries(entries: &[CommittedEntry]) -> Vec<u8> {
    let mut out = Vec::with_capacity(entries.iter().map(|entry| 12 + entry.commands.len()).sum());
    for entry in entries {
        out.put_u64(entry.term.get());
        out.put_u32(entry.commands.len() as u32);
        out.put_slice(&entry.commands);
    }
    out
}

/// Returns the term and the commands of each entry.
pub(crate) fn decode_entries(mut frame: Bytes) -> Option<Vec<(Term, Bytes)>> {
    let mut entries = Vec::new();
    while !frame.is_empty() {
        entries.push((Term::new(frame.try_get_u64().ok()?), item(&mut frame)?));
    }
    Some(entries)
}

pub(crate) fn encode_records(records: &[Record]) -> Vec<u8> {
    let mut out = Vec::new();
    for record in records {
        let start = out.len();
        out.put_u32(0);
        encode_record(record, &mut out);
        let length = (out.len() - start - 4) as u32;
        out[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }
    out
}

pub(crate) fn decode_records(mut frame: Bytes) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    while !frame.is_empty() {
        records.push(decode_record(item(&mut frame)?).ok()?);
    }
    Some(records)
}

fn item(frame: &mut Bytes) -> Option<Bytes> {
    let length = frame.try_get_u32().ok()? as usize;
    (length <= frame.len()).then(|| frame.split_to(length))
}
