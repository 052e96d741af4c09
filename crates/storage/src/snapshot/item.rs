//! The encoding in which a snapshot's records travel between stores.
//!
//! ```text
//! item = record                        as quorate_core::codec encodes it; its first byte is 1 to 4
//!      | 128 id:u32 dictionary         before the first record that needs it
//!      | 129 compressed-content        as in a row
//! ```

use crate::codec::{Decoder, Encoder};
use crate::rows::{self, Compressed};
use crate::{Result, StorageError};
use bytes::Bytes;
use quorate_core::{Record, codec};

const DICTIONARY: u8 = 128;
const COMPRESSED: u8 = 129;

pub(super) enum Item<'a> {
    Record(Record),
    Dictionary { id: u32, content: &'a [u8] },
    Compressed(Compressed<'a>),
}

impl<'a> Item<'a> {
    pub fn parse(item: &'a Bytes) -> Result<Self> {
        let parsed = match item.split_first() {
            Some((&DICTIONARY, rest)) => {
                let mut fields = Decoder::new(rest);
                fields.u32().map(|id| Self::Dictionary { id, content: fields.rest() })
            }
            Some((&COMPRESSED, content)) => Compressed::parse(content).map(Self::Compressed),
            Some(_) | None => Some(Self::Record(codec::decode_record(item.clone()).map_err(invalid)?)),
        };
        parsed.ok_or_else(|| invalid("it is truncated"))
    }
}

pub(super) fn invalid(reason: impl std::fmt::Display) -> StorageError {
    rows::corrupt(b"snapshot", &format!("cannot decode a snapshot record: {reason}"))
}

/// Encodes items into one buffer.
#[derive(Default)]
pub(super) struct Items {
    buffer: Encoder,
    ends: Vec<usize>,
}

impl Items {
    pub fn bytes(&self) -> usize {
        self.buffer.0.len()
    }

    /// Adds a record that [`codec`] has encoded.
    pub fn push_record(&mut self, encoded: &[u8]) {
        self.end_with(encoded);
    }

    pub fn push_dictionary(&mut self, id: u32, content: &[u8]) {
        self.buffer.u8(DICTIONARY);
        self.buffer.u32(id);
        self.end_with(content);
    }

    pub fn push_compressed(&mut self, content: &[u8]) {
        self.buffer.u8(COMPRESSED);
        self.end_with(content);
    }

    fn end_with(&mut self, content: &[u8]) {
        self.buffer.0.extend_from_slice(content);
        self.ends.push(self.bytes());
    }

    pub fn finish(self) -> Vec<Bytes> {
        let buffer = Bytes::from(self.buffer.0);
        let mut start = 0;
        self.ends.into_iter().map(|end| buffer.slice(std::mem::replace(&mut start, end)..end)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members of different versions exchange these bytes.
    #[test]
    fn the_encoding_is_stable_and_a_truncated_item_is_an_error() {
        let mut items = Items::default();
        items.push_dictionary(3, b"words");
        items.push_compressed(&[Compressed::header(3, 500), b"frame".to_vec()].concat());
        let items = items.finish();
        assert_eq!(items, [&b"\x80\x03\0\0\0words"[..], b"\x81\x02\x03\0\0\0\xf4\x01\0\0frame"]);
        assert!(matches!(Item::parse(&items[0]), Ok(Item::Dictionary { id: 3, content: b"words" })));
        assert!(matches!(Item::parse(&items[1]), Ok(Item::Compressed(Compressed { plain_bytes: 500, .. }))));
        assert!(items.iter().all(|item| (0..5).all(|bytes| Item::parse(&item.slice(..bytes)).is_err())));
    }
}
