//! A packed set of revisions that yields them in order.
//!
//! A compaction collects tens of millions of them. Each sorted run stores only the steps between its revisions, which
//! take one to four bytes instead of sixteen, and the runs are merged as they are read.

use super::encoding::{read_varint, write_varint};
use crate::low_priority::yield_if_due;
use quorate_core::{Rev, Revision};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

/// Revisions that are sorted and packed together.
const RUN_REVS: usize = 1 << 14;

#[derive(Default)]
pub(crate) struct RevHeap {
    unsorted: Vec<Rev>,
    runs: BinaryHeap<Reverse<Run>>,
    len: usize,
    packed_bytes: usize,
}

/// Ordered by its first revision.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Run {
    first: Rev,
    /// Where the step to the second revision starts.
    offset: usize,
    /// An even varint is twice a step in `sub`. An odd one is twice a step in `main` plus one, and `sub` follows it.
    steps: Box<[u8]>,
}

impl Run {
    fn pack(sorted: &[Rev]) -> Option<Self> {
        let mut steps = Vec::new();
        let mut write = |value| write_varint(value, &mut |byte| steps.push(byte));
        for [previous, rev] in sorted.array_windows() {
            if rev.main == previous.main {
                write(u64::from(rev.sub - previous.sub) << 1);
            } else {
                write(rev.main.get().abs_diff(previous.main.get()) << 1 | 1);
                write(rev.sub.into());
            }
        }
        Some(Self { first: *sorted.first()?, offset: 0, steps: steps.into() })
    }

    /// Drops the first revision, unless it is the last. Returns whether it did.
    fn advance(&mut self) -> bool {
        let mut rest = &self.steps[self.offset..];
        if rest.is_empty() {
            return false;
        }
        let step = read_varint(&mut rest);
        if step & 1 == 0 {
            self.first.sub += (step >> 1) as u32;
        } else {
            let main = Revision::new(self.first.main.get() + (step >> 1).cast_signed());
            self.first = Rev::new(main, read_varint(&mut rest) as u32);
        }
        self.offset = self.steps.len() - rest.len();
        true
    }
}

impl RevHeap {
    /// Counts a revision as often as it was pushed.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The memory that the revisions take.
    pub fn bytes(&self) -> usize {
        self.packed_bytes + size_of_val(&self.unsorted[..])
    }

    pub fn push(&mut self, rev: Rev) {
        self.unsorted.push(rev);
        self.len += 1;
        if self.unsorted.len() == RUN_REVS {
            self.pack();
        }
    }

    /// Removes the lowest revision with its duplicates, if `is_wanted` accepts it.
    pub fn pop_if(&mut self, is_wanted: impl FnOnce(&Rev) -> bool) -> Option<Rev> {
        self.pack();
        let lowest = self.runs.peek().map(|run| run.0.first).filter(is_wanted)?;
        while let Some(mut run) = self.runs.peek_mut().filter(|run| run.0.first == lowest) {
            self.len -= 1;
            if !run.0.advance() {
                self.packed_bytes -= PeekMut::pop(run).0.steps.len();
            }
        }
        Some(lowest)
    }

    fn pack(&mut self) {
        let mut revs = std::mem::take(&mut self.unsorted);
        revs.sort_unstable();
        if let Some(run) = Run::pack(&revs) {
            self.packed_bytes += run.steps.len();
            self.runs.push(Reverse(run));
            yield_if_due();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn rev(main: i64, sub: u32) -> Rev {
        Rev::new(Revision::new(main), sub)
    }

    #[test]
    fn revisions_come_out_in_order_and_once() {
        let scattered = (0..3 * RUN_REVS as u32).map(|i| i.wrapping_mul(0x9e37_79b1) >> 16);
        let extremes = [rev(0, 0), rev(i64::MAX, u32::MAX), rev(i64::MAX, 0), rev(0, 0)];
        let revs: Vec<_> = scattered.map(|i| rev((i / 7).into(), i % 7)).chain(extremes).collect();
        let mut heap = RevHeap::default();
        revs.iter().chain(&revs[..100]).for_each(|rev| heap.push(*rev));
        assert_eq!(heap.pop_if(|_| false), None);
        assert_eq!(heap.len(), revs.len() + 100);

        let popped: Vec<_> = std::iter::from_fn(|| heap.pop_if(|_| true)).collect();
        assert_eq!(popped, Vec::from_iter(BTreeSet::from_iter(revs)));
        assert_eq!((heap.len(), heap.bytes()), (0, 0));
    }

    #[test]
    fn a_deleted_key_takes_under_five_bytes() {
        const KEYS: u32 = 1 << 18;
        let mut heap = RevHeap::default();
        for key in 0..KEYS {
            heap.push(rev((key.wrapping_mul(0x9e37_79b1) % 10_000_000).into(), 0));
            heap.push(rev(10_000_000, key));
        }
        assert!(heap.bytes() < 5 * KEYS as usize, "{}", heap.bytes());
    }
}
