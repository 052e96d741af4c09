//! The hash at a compacted revision equals the hash from before the compaction.

use crate::common::Model;
use bytes::Bytes;
use proptest::prelude::*;
use quorate_core::{GroupId, Rejection, Revision};
use quorate_storage::engine::MemoryEngine;
use quorate_storage::{StorageError, Store, StoreConfig};
use std::assert_matches;
use std::sync::Arc;

/// A store with one key that is never deleted.
fn open() -> (Store, Model) {
    let store = Store::open(Arc::new(MemoryEngine::default()), GroupId::DEFAULT, StoreConfig::default()).unwrap();
    let mut model = Model::default();
    model.run(&store, model.write(&[(Bytes::from("kept"), 3, 0)], &[]));
    (store, model)
}

proptest! {
    #[test]
    fn compaction_preserves_the_hash_however_far_it_has_progressed(
        rounds in prop::collection::vec(
            (prop::collection::vec((0..4u8, any::<bool>()), 1..12), 0..16usize, 0..3usize),
            1..6,
        ),
    ) {
        let (store, mut model) = open();
        for (writes, steps_before, steps_during) in rounds {
            for (key, delete) in writes {
                let key = Bytes::from(vec![key]);
                let delta = if delete && model.live(model.revision()).contains_key(&key) {
                    model.write(&[], &[key])
                } else {
                    model.write(&[(key, 5, 0), (Bytes::from("also"), 2, 0)], &[])
                };
                model.run(&store, delta);
            }
            let target = store.revision();
            let expected = store.hash_kv(target).unwrap();
            model.run(&store, model.write(&[(Bytes::from("also"), 2, 0)], &[]));
            model.run(&store, model.compact(target.get()));
            let compact = |steps| (0..steps).try_for_each(|_| store.compaction_step(2).map(drop)).unwrap();
            compact(steps_before);
            let mut hasher = store.compaction_hasher(target).unwrap();
            let found = loop {
                compact(steps_during);
                if let Some(hash) = hasher.step(1).unwrap() {
                    break hash;
                }
            };
            prop_assert_eq!(found, expected);
            // Members compare this one, so it must not depend on having seen the compaction.
            prop_assert_eq!(store.hash_kv(target).unwrap().compact_revision, target);
        }
    }
}

#[test]
fn a_newer_compaction_rejects_a_hash_in_flight() {
    let (store, mut model) = open();
    model.run(&store, model.write(&[(Bytes::from("kept"), 3, 0)], &[]));
    model.run(&store, model.compact(2));
    let mut hasher = store.compaction_hasher(Revision::new(2)).unwrap();
    model.run(&store, model.compact(3));
    assert_matches!(hasher.step(usize::MAX), Err(StorageError::Rejected(Rejection::Compacted)));
    assert!(store.compaction_hasher(Revision::new(2)).is_none());
}
