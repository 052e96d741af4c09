//! Reads many rows by key. Where they lie close together, one scan replaces their lookups.

use super::Engine;
use crate::EngineError;
use crate::low_priority::yield_if_due;
use std::cmp::Ordering;
use std::ops::ControlFlow;

/// A scan that finds fewer keys has cost more than looking them up.
const RUN_KEYS_MIN: usize = 4;
/// A scan ends after this many other rows in a row.
const SKIPPED_ROWS_MAX: usize = 2;
/// The keys that are looked up singly before another scan is tried.
const SINGLE_KEYS: usize = 32;

type VisitRow<'a> = &'a mut dyn FnMut(&[u8], Option<&[u8]>);

/// Visits each key with its value, if it has one. Fastest if `keys` are sorted. `visit` must not call the engine.
pub(crate) fn get_each(engine: &dyn Engine, mut keys: &[Vec<u8>], visit: VisitRow<'_>) -> Result<(), EngineError> {
    while !keys.is_empty() {
        let scanned = scan_run(engine, keys, visit)?;
        let singles = if scanned < RUN_KEYS_MIN { SINGLE_KEYS.min(keys.len() - scanned) } else { 0 };
        for key in &keys[scanned..scanned + singles] {
            yield_if_due();
            visit(key, engine.get(key)?.as_deref());
        }
        keys = &keys[scanned + singles..];
    }
    Ok(())
}

/// Visits the first keys for as long as one scan finds them, and returns their number.
fn scan_run(engine: &dyn Engine, keys: &[Vec<u8>], visit: VisitRow<'_>) -> Result<usize, EngineError> {
    let Some(last) = keys.last().filter(|_| keys.len() >= RUN_KEYS_MIN) else { return Ok(0) };
    let mut found = 0;
    let mut skipped = 0;
    engine.scan(&keys[0], &[last, &[0][..]].concat(), &mut |key, row| {
        yield_if_due();
        match key.cmp(&keys[found]) {
            Ordering::Less => skipped += 1,
            Ordering::Equal => {
                visit(key, Some(row));
                found += 1;
                skipped = 0;
            }
            Ordering::Greater => return ControlFlow::Break(()),
        }
        if found == keys.len() || skipped > SKIPPED_ROWS_MAX {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Batch;
    use crate::engine::MemoryEngine;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_key_gets_what_a_lookup_would_return(
            stored in prop::collection::btree_set(0..100_u8, 0..90),
            mut wanted in prop::collection::vec(0..100_u8, 0..150),
            is_sorted: bool,
        ) {
            let engine = MemoryEngine::default();
            let mut batch = Batch::default();
            stored.iter().for_each(|byte| batch.put(vec![*byte], vec![*byte; 2]));
            engine.write(&batch).unwrap();
            if is_sorted {
                wanted.sort_unstable();
                wanted.dedup();
            }
            let keys: Vec<_> = wanted.iter().map(|byte| vec![*byte]).collect();
            let mut visited = Vec::new();
            get_each(&engine, &keys, &mut |key, row| visited.push((key[0], row.map(<[u8]>::to_vec)))).unwrap();
            let expected = wanted.iter().map(|byte| (*byte, stored.contains(byte).then(|| vec![*byte; 2])));
            prop_assert_eq!(visited, expected.collect::<Vec<_>>());
        }
    }
}
