//! Replaces an `:authority` that h2 would reject, in HPACK data (RFC 7541).
//!
//! grpc-go accepts any text there, and clients send URLs, socket paths and address lists. h2 resets such a stream
//! before the request can be seen. The replacement is one byte long, so h2's dynamic table evicts no entry earlier than
//! the client's, and the client's indexes stay valid. The exception is an indexed empty authority, which grows by one
//! byte: if the table then fills exactly and the client refers to its oldest entry, h2 closes the connection.

#[cfg(test)]
mod tests;

use super::huffman;
use http::uri::Authority;
use std::borrow::Cow;

/// The string `-`, which is no host name and so passes no `--host-whitelist`.
const REPLACEMENT: &[u8] = b"\x01-";
const STATIC_INDEX: usize = 1;
const FIRST_DYNAMIC_INDEX: usize = 62;

/// Rewrites the header blocks of one connection, in order.
#[derive(Default)]
pub struct AuthorityRewriter {
    /// Bit `n` is set if the `n`-th newest dynamic entry is named `:authority`. The 4 KiB table holds at most 128
    /// entries.
    dynamic_entries: u128,
}

impl AuthorityRewriter {
    /// Returns the corrected block, or `None` if it needs no change or is malformed.
    pub fn rewrite(&mut self, block: &[u8]) -> Option<Vec<u8>> {
        let mut input = block;
        let mut output = Vec::new();
        let mut copied = 0;
        while let Some(&first) = input.first() {
            let (mask, is_literal, is_inserted) = match first {
                0x80.. => (0x7f, false, false), // Indexed field.
                0x40.. => (0x3f, true, true),   // Literal with indexing.
                0x20.. => (0x1f, false, false), // Table size update.
                _ => (0x0f, true, false),       // Literal without indexing.
            };
            let index = integer(&mut input, mask)?;
            if !is_literal {
                continue;
            }
            let is_authority = match index {
                0 => Literal::read(&mut input)?.is_authority_name(),
                1..FIRST_DYNAMIC_INDEX => index == STATIC_INDEX,
                _ => self.dynamic_entries.unbounded_shr((index - FIRST_DYNAMIC_INDEX) as u32) & 1 == 1,
            };
            if is_inserted {
                self.dynamic_entries = self.dynamic_entries << 1 | u128::from(is_authority);
            }
            let value_start = block.len() - input.len();
            let value = Literal::read(&mut input)?;
            if is_authority && value.decode().is_none_or(|text| Authority::try_from(&*text).is_err()) {
                output.extend_from_slice(&block[copied..value_start]);
                output.extend_from_slice(REPLACEMENT);
                copied = block.len() - input.len();
            }
        }
        (copied > 0).then(|| [&output, &block[copied..]].concat())
    }
}

/// Reads an integer whose prefix occupies the bits of `mask`. Like h2, accepts at most five bytes.
fn integer(input: &mut &[u8], mask: u8) -> Option<usize> {
    let mut value = usize::from(input.split_off_first()? & mask);
    if value < usize::from(mask) {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = input.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

struct Literal<'a> {
    is_huffman: bool,
    bytes: &'a [u8],
}

impl<'a> Literal<'a> {
    fn read(input: &mut &'a [u8]) -> Option<Self> {
        let is_huffman = input.first()? & 0x80 != 0;
        let length = integer(input, 0x7f)?;
        Some(Self { is_huffman, bytes: input.split_off(..length)? })
    }

    fn is_authority_name(&self) -> bool {
        if self.is_huffman { self.bytes == b"\xb8\x3b\x53\x39\xec\x32\x7d\x7f" } else { self.bytes == b":authority" }
    }

    fn decode(&self) -> Option<Cow<'a, [u8]>> {
        if self.is_huffman { huffman::decode(self.bytes).map(Cow::Owned) } else { Some(Cow::Borrowed(self.bytes)) }
    }
}
