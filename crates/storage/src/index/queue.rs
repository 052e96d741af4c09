//! A packed first-in, first-out queue of keys.
//!
//! Hundreds of thousands of keys can wait for the checkpoint, and an allocation for each would rival the index itself.
//! The queue stores only the bytes in which a key differs from the one before, in blocks that it frees as it drains.

use super::encoding::{common_prefix_len, read_varint, write_varint};
use crate::low_priority::yield_if_due;
use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::ControlFlow;

const BLOCK_BYTES: usize = 16 << 10;
/// The three varints before a key: its tag, the length that it shares with the previous key, and the remaining length.
const HEADER_BYTES_MAX: usize = 30;
/// Bytes of keys that are unpacked at a time for sorting.
const SORT_RUN_BYTES: usize = 256 << 10;

/// A queue of keys, each with a number (its *tag*).
#[derive(Default)]
pub(crate) struct KeyQueue {
    blocks: VecDeque<Vec<u8>>,
    /// Where the first key starts in the first block.
    offset: usize,
    len: usize,
    /// The packed size of the keys.
    bytes: usize,
    last_pushed: Vec<u8>,
    last_popped: Vec<u8>,
}

impl KeyQueue {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn push(&mut self, tag: u64, key: &[u8]) {
        let shared = common_prefix_len(&self.last_pushed, key);
        let rest = &key[shared..];
        let bytes = HEADER_BYTES_MAX + rest.len();
        let block = match self.blocks.back_mut() {
            Some(block) if block.capacity() - block.len() >= bytes => block,
            Some(_) | None => {
                // Large keys get blocks of their own size, or each could leave half a block unused.
                let capacity = if bytes > BLOCK_BYTES / 8 { bytes } else { BLOCK_BYTES };
                if let Some(full) = self.blocks.back_mut().filter(|_| capacity == bytes) {
                    full.shrink_to_fit();
                }
                self.blocks.push_back_mut(Vec::with_capacity(capacity))
            }
        };
        let start = block.len();
        for value in [tag, shared as u64, rest.len() as u64] {
            write_varint(value, &mut |byte| block.push(byte));
        }
        block.extend_from_slice(rest);
        self.bytes += block.len() - start;
        self.last_pushed.truncate(shared);
        self.last_pushed.extend_from_slice(rest);
        self.len += 1;
    }

    /// The tag of the first key.
    pub fn first_tag(&self) -> Option<u64> {
        self.blocks.front().map(|block| read_varint(&mut &block[self.offset..]))
    }

    /// Removes the first key and passes it to `take` with its tag. Returns `None` if the queue is empty.
    pub fn pop<T>(&mut self, take: impl FnOnce(u64, &[u8]) -> T) -> Option<T> {
        let block = self.blocks.front()?;
        let mut rest = &block[self.offset..];
        let tag = read_key(&mut rest, &mut self.last_popped);
        let end = block.len() - rest.len();
        self.bytes -= end - self.offset;
        self.offset = end;
        if rest.is_empty() {
            self.blocks.pop_front();
            self.offset = 0;
        }
        self.len -= 1;
        let taken = take(tag, &self.last_popped);
        if self.is_empty() {
            *self = Self::default();
        }
        Some(taken)
    }

    /// Visits the keys from the first, without removing them, until `visit` breaks.
    pub fn peek(&self, mut visit: impl FnMut(&[u8]) -> ControlFlow<()>) {
        let mut key = self.last_popped.clone();
        let mut offset = self.offset;
        for block in &self.blocks {
            let mut rest = &block[std::mem::take(&mut offset)..];
            while !rest.is_empty() {
                read_key(&mut rest, &mut key);
                if visit(&key).is_break() {
                    return;
                }
            }
        }
    }

    /// Sorts the keys by `rank` and then by their bytes, and removes duplicates. Each key's rank becomes its tag.
    ///
    /// This is a merge sort, so that most keys stay packed at any time.
    pub fn into_sorted(mut self, rank: impl Fn(&[u8]) -> u64) -> Self {
        let mut runs = Vec::new();
        while !self.is_empty() {
            let mut keys = Vec::new();
            let mut bytes = 0;
            while bytes < SORT_RUN_BYTES
                && let Some(key) = self.pop(|_, key| key.to_vec())
            {
                yield_if_due();
                bytes += size_of_val(&key) + key.len();
                keys.push((rank(&key), key));
            }
            keys.sort_unstable();
            let mut run = Self::default();
            keys.iter().for_each(|(rank, key)| run.push(*rank, key));
            runs.push(run);
        }
        let head = |(index, run): (usize, &mut Self)| run.pop(|rank, key| Reverse((rank, key.to_vec(), index)));
        let mut heads: BinaryHeap<_> = runs.iter_mut().enumerate().filter_map(head).collect();
        let mut sorted = Self::default();
        while let Some(mut smallest) = heads.peek_mut() {
            yield_if_due();
            let Reverse((rank, key, index)) = &mut *smallest;
            if sorted.is_empty() || sorted.last_pushed != *key {
                sorted.push(*rank, key);
            }
            let advanced = runs[*index].pop(|next_rank, next_key| {
                *rank = next_rank;
                next_key.clone_into(key);
            });
            if advanced.is_none() {
                PeekMut::pop(smallest);
            }
        }
        sorted
    }
}

/// Turns `key` into the next key in `bytes`, and returns its tag.
fn read_key(bytes: &mut &[u8], key: &mut Vec<u8>) -> u64 {
    let tag = read_varint(bytes);
    let shared = read_varint(bytes);
    let len = read_varint(bytes);
    let (rest, after) = bytes.split_at(len as usize);
    key.truncate(shared as usize);
    key.extend_from_slice(rest);
    *bytes = after;
    tag
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        let padding = prop::sample::select(vec![0, 0, 0, 9, 1500, BLOCK_BYTES, SORT_RUN_BYTES / 3]);
        (0..3_u8, padding, prop::collection::vec(0..2_u8, 0..3))
            .prop_map(|(byte, padding, tail)| [vec![byte; padding], tail].concat())
    }

    proptest! {
        #[test]
        fn behaves_like_a_deque_and_sorts_like_a_set(
            steps in prop::collection::vec(prop::option::weighted(0.7, (any::<u64>(), key())), 0..80),
        ) {
            let mut queue = KeyQueue::default();
            let mut model = VecDeque::new();
            for step in steps {
                match step {
                    Some((tag, key)) => {
                        queue.push(tag, &key);
                        model.push_back((tag, key));
                    }
                    None => assert!(queue.pop(|tag, key| (tag, key.to_vec())) == model.pop_front()),
                }
                assert_eq!((queue.len(), queue.first_tag()), (model.len(), model.front().map(|(tag, _)| *tag)));
            }
            let mut peeked = Vec::new();
            queue.peek(|key| {
                peeked.push(key.to_vec());
                ControlFlow::Continue(())
            });
            assert!(peeked.iter().eq(model.iter().map(|(_, key)| key)));

            let rank = |key: &[u8]| key.len() as u64 % 2;
            let mut sorted = queue.into_sorted(rank);
            let expected: BTreeSet<_> = peeked.into_iter().map(|key| (rank(&key), key)).collect();
            assert!(std::iter::from_fn(|| sorted.pop(|rank, key| (rank, key.to_vec()))).eq(expected));
            assert_eq!(sorted.blocks.capacity() + sorted.last_pushed.capacity() + sorted.last_popped.capacity(), 0);
        }
    }
}
