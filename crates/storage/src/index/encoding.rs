//! Helpers for the index's packed in-memory formats. Nothing here is stored or sent.

/// Writes `value` seven bits at a time, lowest first.
pub(super) fn write_varint(mut value: u64, write: &mut impl FnMut(u8)) {
    while value >= 0x80 {
        write(value as u8 | 0x80);
        value >>= 7;
    }
    write(value as u8);
}

/// Reads what [`write_varint`] wrote, and advances `bytes` past it.
pub(super) fn read_varint(bytes: &mut &[u8]) -> u64 {
    let mut value = 0;
    let mut shift = 0;
    while let Some(&byte) = bytes.split_off_first() {
        value |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
        shift += 7;
    }
    value
}

pub(super) fn common_prefix_len(a: &[u8], b: &[u8]) -> usize {
    let len = a.len().min(b.len());
    let mut equal = 0;
    while let (Some(a), Some(b)) = (a[equal..].first_chunk(), b[equal..].first_chunk()) {
        match u64::from_le_bytes(*a) ^ u64::from_le_bytes(*b) {
            0 => equal += 8,
            difference => return equal + difference.trailing_zeros() as usize / 8,
        }
    }
    while equal < len && a[equal] == b[equal] {
        equal += 1;
    }
    equal
}
