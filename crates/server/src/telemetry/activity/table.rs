//! Counters for the largest of any number of sources.

use std::borrow::Borrow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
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

/// A source that is dropped starts again from zero, so a count is never too high.
#[derive(Default)]
pub(super) struct Table<K>(BTreeMap<K, Usage>);

impl<K: Ord> Table<K> {
    pub fn add<Q: Ord + ToOwned<Owned = K> + ?Sized>(&mut self, source: &Q, usage: Usage)
    where
        K: Borrow<Q>,
    {
        if let Some(total) = self.0.get_mut(source) {
            *total += usage;
            return;
        }
        if self.0.len() >= ROWS_MAX {
            let mut rows: Vec<_> = std::mem::take(&mut self.0).into_iter().collect();
            keep_largest(&mut rows, ROWS_KEPT, |(_, it)| [it.requests, it.bytes, it.micros]);
            self.0.extend(rows);
        }
        self.0.insert(source.to_owned(), usage);
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &Usage)> {
        self.0.iter()
    }
}

/// Keeps the `count` largest rows by the first measure, as many of the rest by the second, and again by the third.
pub(super) fn keep_largest<T>(rows: &mut Vec<T>, count: usize, measures: impl Fn(&T) -> [u64; 3]) {
    if rows.len() > 3 * count {
        for measure in 0..3 {
            rows[measure * count..].select_nth_unstable_by_key(count, |row| Reverse(measures(row)[measure]));
        }
        rows.truncate(3 * count);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_by_each_measure_survive_any_number_of_others() {
        let small = Usage { requests: 1, bytes: 10, micros: 10 };
        let mut table = Table::<u32>::default();
        table.add(&1, Usage { bytes: 999, ..small });
        table.add(&2, Usage { micros: 999, ..small });
        for source in 100..10_100 {
            table.add(&source, small);
            if source % 20 == 0 {
                table.add(&3, Usage { requests: 1, ..Usage::default() });
            }
            assert!(table.0.len() <= ROWS_MAX);
        }
        assert_eq!([table.0[&1].bytes, table.0[&2].micros, table.0[&3].requests], [999, 999, 500]);
    }
}
