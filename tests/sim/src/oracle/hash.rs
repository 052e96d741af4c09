//! Computes the expected `HashKV` result from the ledger alone.

use super::{Ledger, Oracle};
use crate::history::{Event, KeyState};

/// Hashes the records that survive a compaction to `compacted`, up to the newest revision. Returns `None` if the ledger
/// is incomplete.
pub fn hash_kv(ledger: &Ledger, compacted: i64) -> Option<u32> {
    if ledger.compacted > 0 {
        return None;
    }
    let oracle = Oracle::new(ledger, &[]);
    let any_live = oracle.keys.keys().any(|key| oracle.at(key, ledger.newest).is_some());
    let mut hash = crc32c::crc32c(b"key");
    // The ledger can extend past `newest` if a lease expired after that revision was read.
    for (&revision, events) in ledger.revisions.range(..=ledger.newest) {
        for (index, event) in events.iter().enumerate() {
            let kept = revision > compacted
                || match event {
                    // As in etcd, older records count only if they are still current. If no key is live at all, the
                    // state at the compaction revision is used instead.
                    Event::Put(kv) => {
                        let at = if any_live { ledger.newest } else { compacted };
                        oracle.at(&kv.key, at).is_some_and(|now| now.mod_revision == revision)
                    }
                    Event::Delete { .. } => false,
                };
            if kept {
                hash = crc32c::crc32c_append(hash, &row(revision, index, event));
            }
        }
    }
    Some(hash)
}

/// Encodes the event as a key and value of etcd's `key` bucket.
fn row(revision: i64, index: usize, event: &Event) -> Vec<u8> {
    let mut out = revision.to_be_bytes().to_vec();
    out.push(b'_');
    out.extend((index as u64).to_be_bytes());
    match event {
        Event::Delete { key, .. } => {
            out.push(b't');
            text(&mut out, 1, key);
        }
        Event::Put(KeyState { key, value, create_revision, mod_revision, version, lease }) => {
            text(&mut out, 1, key);
            for (field, number) in [(2, create_revision), (3, mod_revision), (4, version)] {
                out.push(field << 3);
                varint(&mut out, number.cast_unsigned());
            }
            text(&mut out, 5, value);
            if *lease != 0 {
                out.push(6 << 3);
                varint(&mut out, lease.cast_unsigned());
            }
        }
    }
    out
}

fn text(out: &mut Vec<u8>, field: u8, text: &str) {
    if !text.is_empty() {
        out.push(field << 3 | 2);
        varint(out, text.len() as u64);
        out.extend(text.as_bytes());
    }
}

fn varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}
