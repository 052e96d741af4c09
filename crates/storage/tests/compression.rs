//! Compression changes the size of the engine's rows, and nothing that a reader sees.

mod common;

use bytes::Bytes;
use common::Model;
use quorate_core::{Change, GroupId};
use quorate_storage::engine::MemoryEngine;
use quorate_storage::{
    Batch, Engine, EngineConfig, EngineKind, Progress, Scrubber, Store, StoreConfig, check_engine, open_engine,
};
use std::ops::ControlFlow;
use std::sync::Arc;

/// Gives dictionaries of 1 KiB, and a first training after 32 KiB.
fn config() -> StoreConfig {
    StoreConfig { tail_bytes_max: 64 << 10, cache_bytes_max: 0, ..StoreConfig::default() }
}

struct Fixture {
    engine: Arc<dyn Engine>,
    store: Arc<Store>,
    model: Model,
}

impl Fixture {
    fn new(engine: Arc<dyn Engine>, is_compressing: bool) -> Self {
        let store = Arc::new(Store::open(engine.clone(), GroupId::DEFAULT, config()).unwrap());
        store.set_compression(is_compressing).unwrap();
        Self { engine, store, model: Model::default() }
    }

    fn in_memory(is_compressing: bool) -> Self {
        Self::new(Arc::new(MemoryEngine::default()), is_compressing)
    }

    /// Puts 50 keys of 4 KB. Their first 500 bytes depend on `kind`, and only a dictionary can compress those.
    fn put(&mut self, kind: i64) {
        let keys: Vec<_> = (0..50).map(|number| (Bytes::from(format!("key{number}")), 0, 0)).collect();
        let mut delta = self.model.write(&keys, &[]);
        for record in &mut delta.records {
            let Change::Put { value, .. } = &mut record.change else { unreachable!() };
            *value = [&common::value(b"", kind, 500)[..], value, &[b'.'; 3500]].concat().into();
        }
        self.model.run(&self.store, delta);
        self.settle();
    }

    fn compact(&mut self) {
        self.model.run(&self.store, self.model.compact(self.model.revision()));
        self.settle();
    }

    fn settle(&self) {
        self.store.flush().unwrap();
        while self.store.compaction_step(16).unwrap() == Progress::Working {}
        while self.store.compression_step().unwrap() == Progress::Working {}
        while self.store.checkpoint_step(1000).unwrap() == Progress::Working {}
    }

    /// The size of the rows as they are stored, and without compression.
    fn sizes(&self) -> (u64, u64) {
        (self.store.engine_usage().unwrap().used_bytes, self.store.last_uncompressed_bytes())
    }

    fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        check_engine(self.engine.as_ref(), &mut |fault| faults.push(fault.problem), &mut |_| ()).unwrap();
        faults
    }

    fn reopen_and_check(&mut self) {
        self.store = Arc::new(Store::open(self.engine.clone(), GroupId::DEFAULT, config()).unwrap());
        self.model.check(&self.store);
        assert_eq!(self.faults(), [""; 0]);
        assert_eq!(self.dictionary_rows().len(), self.store.dictionary_count());
    }

    fn dictionary_rows(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut rows = Vec::new();
        let mut collect = |key: &[u8], row: &[u8]| {
            rows.push((key.to_vec(), row.to_vec()));
            ControlFlow::Continue(())
        };
        self.engine.scan(&[5], &[6], &mut collect).unwrap();
        rows
    }
}

#[test]
fn existing_records_are_converted_both_ways_and_keep_their_uncompressed_size() {
    for kind in EngineKind::ALL {
        let dir = tempfile::tempdir().unwrap();
        let mut fixture =
            Fixture::new(open_engine(kind, dir.path(), EngineConfig::with_cache(1 << 20)).unwrap(), false);
        (0..8).for_each(|_| fixture.put(1));
        let (plain_bytes, _) = fixture.sizes();
        assert!(!fixture.store.has_compressed());
        for is_enabled in [true, false] {
            fixture.store.set_compression(is_enabled).unwrap();
            // A restart in the middle continues the conversion.
            fixture.store.compression_step().unwrap();
            fixture.reopen_and_check();
            fixture.settle();
            fixture.reopen_and_check();
            let (stored, uncompressed) = fixture.sizes();
            assert!(uncompressed.abs_diff(plain_bytes) < 100, "{uncompressed} instead of {plain_bytes}");
            assert!(if is_enabled { stored < plain_bytes / 15 } else { stored == uncompressed }, "{kind:?}: {stored}");
            assert_eq!(fixture.store.dictionary_count(), usize::from(is_enabled));
        }
    }
}

#[test]
fn new_data_gets_a_new_dictionary_and_compaction_removes_the_old_one() {
    let [mut compressed, mut plain] = [true, false].map(Fixture::in_memory);
    for fixture in [&mut compressed, &mut plain] {
        (0..12).for_each(|round| fixture.put(round / 6 + 1));
    }
    assert!(compressed.store.dictionary_count() >= 2);
    compressed.reopen_and_check();
    compressed.compact();
    plain.compact();
    assert_eq!(compressed.store.dictionary_count(), 1);
    assert!(compressed.sizes().1.abs_diff(plain.sizes().0) < 100);
    compressed.reopen_and_check();
}

#[test]
fn data_that_keeps_changing_has_a_limited_number_of_dictionaries() {
    let mut fixture = Fixture::in_memory(true);
    let mut counts = Vec::new();
    for round in 0..110 {
        fixture.put(round / 6 + 1);
        counts.push(fixture.store.dictionary_count());
    }
    assert!(counts.iter().all(|count| *count < 16) && !counts.is_sorted(), "{counts:?}");
    fixture.reopen_and_check();
}

#[test]
fn a_snapshot_is_compressed_as_it_is_installed_even_if_that_is_turned_on_meanwhile() {
    let [mut source, mut target] = [false, false].map(Fixture::in_memory);
    (0..8).for_each(|_| source.put(1));
    let mut export = source.store.export();
    let mut installer = target.store.begin_install().unwrap();
    for (position, record) in export.next(usize::MAX).unwrap().into_iter().enumerate() {
        target.store.set_compression(position >= 20).unwrap();
        installer.push(record).unwrap();
    }
    installer.finish(export.meta()).unwrap();
    target.model = source.model.clone();
    target.model.check(&target.store);
    assert!(target.sizes().0 < source.sizes().0 / 8);
    target.reopen_and_check();
    target.settle();
    assert!(target.sizes().0 < source.sizes().0 / 15);
}

#[test]
fn a_damaged_or_missing_dictionary_is_corruption() {
    for is_missing in [false, true] {
        let mut fixture = Fixture::in_memory(true);
        fixture.put(1);
        let (key, mut row) = fixture.dictionary_rows().remove(0);
        row[200] ^= 1;
        let mut batch = Batch::default();
        if is_missing {
            batch.delete(key)
        } else {
            batch.put(key, row)
        }
        fixture.engine.write(&batch).unwrap();
        assert!(fixture.faults()[0].starts_with("compression dictionary 1"));
        assert!(is_missing || fixture.store.scrub(&mut Scrubber::default(), usize::MAX).unwrap().faults.len() == 1);
        let error = Store::open(fixture.engine, GroupId::DEFAULT, config()).err().unwrap();
        assert!(error.is_corruption(), "{error}");
    }
}
