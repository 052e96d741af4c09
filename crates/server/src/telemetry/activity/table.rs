//! Counters for the largest of any number of sources.

use std::borrow::Borrow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::iter::Sum;
use std::ops::AddAssign;

const ROWS_MAX: usize = 96;

/// A full table keeps this many by each measure, which frees half of it.
const ROWS_KEPT: usize = 16;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub requests: u64,
    pub bytes: u64,
    pub micros: u64,
}

impl AddAssign for Usage {
    fn add_assign(&mut self, other: Self) {
        self.requests += other.requests;
        self.bytes += other.bytes;
        self.micros += other.micros;
    }
}

impl Sum for Usage {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        let mut total = Self::default();
        for part in parts {
            total += part;
        }
        total
    }
}

impl Usage {
    pub(super) fn measures(self) -> [u64; 3] {
        [self.requests, self.bytes, self.micros]
    }
}

/// A source that loses its row starts again from zero, so a count is never too high.
#[derive(Default)]
pub(super) struct Table<K> {
    rows: BTreeMap<K, Usage>,
    /// The usage that no row counts any more.
    pub dropped: Usage,
}

impl<K: Ord> Table<K> {
    /// A full table merges each small source into the one that `group` returns for it, and drops sources only if that
    /// frees too few rows.
    pub fn add<Q: Ord + ToOwned<Owned = K> + ?Sized>(&mut self, source: &Q, usage: Usage, group: fn(&Q) -> &Q)
    where
        K: Borrow<Q>,
    {
        if let Some(total) = self.rows.get_mut(source) {
            *total += usage;
            return;
        }
        if self.rows.len() >= ROWS_MAX {
            for (small, usage) in self.take_small() {
                *self.rows.entry(group(small.borrow()).to_owned()).or_default() += usage;
            }
            if self.rows.len() > ROWS_MAX - ROWS_KEPT {
                let small = self.take_small();
                self.dropped += small.into_iter().map(|(_, usage)| usage).sum::<Usage>();
            }
        }
        *self.rows.entry(source.to_owned()).or_default() += usage;
    }

    fn take_small(&mut self) -> Vec<(K, Usage)> {
        let mut rows: Vec<_> = std::mem::take(&mut self.rows).into_iter().collect();
        let small = keep_largest(&mut rows, ROWS_KEPT, |(_, usage)| usage.measures());
        self.rows.extend(rows);
        small
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &Usage)> {
        self.rows.iter()
    }
}

/// Keeps the `count` largest rows by the first measure, as many of the rest by the second, and again by the third.
/// Returns the others.
pub(super) fn keep_largest<T>(rows: &mut Vec<T>, count: usize, measures: impl Fn(&T) -> [u64; 3]) -> Vec<T> {
    if rows.len() <= 3 * count {
        return Vec::new();
    }
    for measure in 0..3 {
        rows[measure * count..].select_nth_unstable_by_key(count, |row| Reverse(measures(row)[measure]));
    }
    rows.split_off(3 * count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_by_each_measure_survive_any_number_of_others() {
        let small = Usage { requests: 1, bytes: 10, micros: 10 };
        let mut table = Table::<u32>::default();
        table.add(&1, Usage { bytes: 999, ..small }, |source| source);
        table.add(&2, Usage { micros: 999, ..small }, |source| source);
        for source in 100..10_100 {
            table.add(&source, small, |source| source);
            if source % 20 == 0 {
                table.add(&3, Usage { requests: 1, ..Usage::default() }, |source| source);
            }
            assert!(table.rows.len() <= ROWS_MAX);
        }
        assert_eq!([table.rows[&1].bytes, table.rows[&2].micros, table.rows[&3].requests], [999, 999, 500]);
    }
}
