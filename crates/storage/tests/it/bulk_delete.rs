//! Deleting and compacting many keys does not hold up other writes, and leaves nothing behind.

use crate::common::Model;
use bytes::Bytes;
use quorate_core::GroupId;
use quorate_storage::engine::{Engine, MemoryEngine};
use quorate_storage::{Progress, Store, StoreConfig};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Enough for a bulk delete.
const BULK_KEYS: usize = 33_000;
const RECORD_TABLE: u8 = 2;
const INDEX_TABLE: u8 = 3;

fn open(engine: &MemoryEngine) -> Store {
    open_with_buffer(engine, 1 << 20)
}

fn open_with_buffer(engine: &MemoryEngine, tail_bytes_max: usize) -> Store {
    let config = StoreConfig { tail_bytes_max, lag_records_max: 20_000, ..StoreConfig::default() };
    Store::open(Arc::new(engine.clone()), GroupId::DEFAULT, config).unwrap()
}

fn row_keys(engine: &MemoryEngine, table: u8) -> Vec<Vec<u8>> {
    let mut keys = Vec::new();
    let visit = &mut |key: &[u8], _: &[u8]| {
        keys.push(key.to_vec());
        ControlFlow::Continue(())
    };
    engine.scan(&[table], &[table + 1], visit).unwrap();
    keys
}

fn keys(prefix: &str, count: usize) -> Vec<Bytes> {
    (0..count).map(|i| Bytes::from(format!("{prefix}/{:08x}", (i as u32).wrapping_mul(0x9e37_79b1)))).collect()
}

fn put_all(model: &mut Model, store: &Store, keys: &[Bytes], value_bytes: usize) {
    let puts: Vec<_> = keys.iter().map(|key| (key.clone(), value_bytes, 0)).collect();
    model.run(store, model.write(&puts, &[]));
}

/// Writes each of `count` keys twice and then deletes most of them, each time in a different order.
fn scattered_history(engine: &MemoryEngine, count: usize) -> (Store, Model) {
    let store = open(engine);
    let mut model = Model::default();
    let keys = keys("a", count);
    for part in keys.chunks(count / 4).chain(keys.rchunks(count / 5)) {
        put_all(&mut model, &store, part, 0);
    }
    model.run(&store, model.write(&[], &keys[3..]));
    put_all(&mut model, &store, &keys[..1], 0);
    model.run(&store, model.compact(model.revision()));
    store.flush().unwrap();
    while store.checkpoint_step(10_000).unwrap() == Progress::Working {}
    (store, model)
}

/// In any other order, nearly every record would cost a page write.
#[test]
fn compaction_deletes_records_in_revision_order() {
    let engine = MemoryEngine::default();
    // Its search takes nearly 200 steps.
    let (store, model) = scattered_history(&engine, 1000);
    let mut before = row_keys(&engine, RECORD_TABLE);
    let mut deleted = Vec::new();
    while !store.compaction_done(store.compacted()) {
        store.compaction_step(1).unwrap();
        let after = row_keys(&engine, RECORD_TABLE);
        assert!(before.len() - after.len() <= 2, "a step stays within its budget");
        deleted.extend(before.into_iter().filter(|key| after.binary_search(key).is_err()));
        before = after;
    }
    assert!(deleted.is_sorted());
    assert_eq!(before.len(), model.kept(model.revision()).len());
    assert_eq!(store.metrics().records_compacted, deleted.len() as u64);
}

#[test]
fn the_tombstones_of_long_keys_end_no_sweep() {
    let engine = MemoryEngine::default();
    let store = open_with_buffer(&engine, 16 << 10);
    let mut model = Model::default();
    // The puts are 400 KB of the 512 KiB that a sweep reads.
    let long: Vec<Bytes> = keys("a", 400).iter().map(|key| [key, &[b'x'; 990][..]].concat().into()).collect();
    put_all(&mut model, &store, &long, 0);
    model.run(&store, model.write(&[], &long));
    put_all(&mut model, &store, &keys("b", 1), 0);
    model.run(&store, model.compact(model.revision()));
    store.flush().unwrap();
    let before = row_keys(&engine, RECORD_TABLE);
    while store.metrics().records_compacted < 200 {
        store.compaction_step(1).unwrap();
    }
    assert_eq!(row_keys(&engine, RECORD_TABLE), before[200..]);
}

#[test]
fn a_deleted_key_passes_through_the_checkpoint_once() {
    let engine = MemoryEngine::default();
    let store = open(&engine);
    let mut model = Model::default();
    let keys = keys("a", 1000);
    put_all(&mut model, &store, &keys, 0);
    store.flush().unwrap();
    while store.checkpoint_step(10_000).unwrap() == Progress::Working {}
    model.run(&store, model.write(&[], &keys));
    put_all(&mut model, &store, &["later".into()], 0);
    model.run(&store, model.compact(model.revision()));
    while !store.compaction_done(store.compacted()) {
        store.compaction_step(25).unwrap();
    }
    assert_eq!(store.metrics().checkpoint_keys, 0);
    assert_eq!(row_keys(&engine, INDEX_TABLE).len(), 1);
}

#[test]
fn compaction_resumes_after_a_restart_in_any_phase() {
    for steps in [1, 200, 700, 800, 1000] {
        let engine = MemoryEngine::default();
        let (_, model) = scattered_history(&engine, 800);
        // The history takes several sweeps with so small a buffer.
        let store = open_with_buffer(&engine, 16 << 10);
        let mut reached = 0;
        for _ in 0..steps {
            assert_eq!(store.compaction_step(1).unwrap(), Progress::Working);
            let (done, _) = store.compaction_progress().unwrap();
            assert!(done >= reached, "progress fell from {reached} to {done}");
            reached = done;
        }
        let store = open(&engine);
        model.check(&store);
        while store.compaction_step(7).unwrap() == Progress::Working {}
        assert_eq!(row_keys(&engine, RECORD_TABLE).len(), model.kept(model.revision()).len(), "after {steps} steps");
        model.check(&store);
    }
}

mod slow {
    use super::*;

    #[test]
    fn one_bulk_delete_does_not_fill_the_write_buffer() {
        let store = open(&MemoryEngine::default());
        let mut model = Model::default();
        let first = keys("a", BULK_KEYS);
        let second = keys("b", BULK_KEYS);
        put_all(&mut model, &store, &[&first[..], &second[..]].concat(), 0);
        assert!(store.write_buffer_is_full(), "puts are never exempt");
        store.flush().unwrap();

        model.run(&store, model.write(&[], &first));
        assert!(store.write_buffer_bytes() > 1 << 20);
        assert!(!store.write_buffer_is_full());
        model.run(&store, model.write(&[], &second));
        assert!(store.write_buffer_is_full(), "only one is exempt");
        store.write_back(0).unwrap();
        assert!(!store.write_buffer_is_full());
        put_all(&mut model, &store, &keys("c", 1), 1 << 20);
        assert!(store.write_buffer_is_full(), "the limit still applies to other writes");
        store.write_back(0).unwrap();
        assert!(store.write_buffer_is_full(), "the exemption ends with the write-back");
    }

    #[test]
    fn a_buffered_bulk_delete_forces_no_checkpoint_of_earlier_writes() {
        let store = open(&MemoryEngine::default());
        let mut model = Model::default();
        let long: Vec<Bytes> = keys("a", BULK_KEYS).iter().map(|key| [key, &[b'x'; 50][..]].concat().into()).collect();
        put_all(&mut model, &store, &long, 0);
        store.flush().unwrap();
        while store.checkpoint_step(10_000).unwrap() == Progress::Working {}

        put_all(&mut model, &store, &keys("b", 100), 0);
        model.run(&store, model.write(&[], &long));
        assert_eq!(store.write_back(0).unwrap().records, 100);
        assert_eq!(store.metrics().checkpoint_lag_records, 100);
    }

    #[test]
    fn checkpoint_rows_of_a_bulk_delete_are_updated_and_removed_in_the_background() {
        let engine = MemoryEngine::default();
        let store = open(&engine);
        let mut model = Model::default();
        let run_deferred = || while store.deferred_checkpoint_step(1000).unwrap() == Progress::Working {};
        let deleted = keys("a", BULK_KEYS);
        put_all(&mut model, &store, &deleted, 0);
        store.flush().unwrap();
        while store.checkpoint_step(10_000).unwrap() == Progress::Working {}

        model.run(&store, model.write(&[], &deleted));
        put_all(&mut model, &store, &keys("kept", 1), 0);
        store.flush().unwrap();
        assert_eq!(store.metrics().checkpoint_lag_records, BULK_KEYS as u64 + 1, "write-back did not checkpoint");
        assert_eq!(open(&engine).metrics().keys, 1);
        run_deferred();
        assert_eq!(store.metrics().checkpoint_lag_records, 0);

        model.run(&store, model.compact(model.revision()));
        while store.compaction_step(1000).unwrap() == Progress::Working {}
        run_deferred();
        assert_eq!([RECORD_TABLE, INDEX_TABLE].map(|table| row_keys(&engine, table).len()), [1, 1]);
        assert!(store.metrics().cache_bytes < 1000, "the cache holds only the live record");
        model.check(&open(&engine));
    }
}
