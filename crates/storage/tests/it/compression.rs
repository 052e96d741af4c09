//! Compression changes the size of the engine's rows, and nothing that a reader sees.

use crate::common::Model;
use bytes::Bytes;
use quorate_core::{Change, GroupId};
use quorate_storage::engine::MemoryEngine;
use quorate_storage::{
    Batch, Engine, EngineConfig, EngineKind, Exporter, Installer, Progress, Scrubber, Store, StoreConfig, check_engine,
    open_engine,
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
            *value = [&crate::common::value(b"", kind, 500)[..], value, &[b'.'; 3500]].concat().into();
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
        assert!(!fixture.store.is_compressing());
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

/// Sends the rest of `export` in small chunks, for as long as `proceeds`. Returns their size.
fn transfer(export: &mut Exporter, installer: &mut Installer, mut proceeds: impl FnMut() -> bool) -> u64 {
    let mut bytes = 0;
    while proceeds()
        && let items = export.next_encoded(2000).unwrap()
        && !items.is_empty()
    {
        items.iter().for_each(|item| installer.push_encoded(item).unwrap());
        bytes += items.iter().map(|item| item.len() as u64).sum::<u64>();
    }
    bytes
}

#[test]
fn records_travel_as_they_are_stored_also_if_the_transfer_is_resumed() {
    let mut source = Fixture::in_memory(true);
    (0..12).for_each(|round| source.put(round / 6 + 1));
    for is_compressing in [true, false] {
        let mut target = Fixture::in_memory(is_compressing);
        let mut export = source.store.export();
        let mut installer = target.store.begin_install().unwrap();
        let mut chunks = 0..5;
        let mut bytes = transfer(&mut export, &mut installer, || chunks.next().is_some());
        let received = export.position();
        assert_eq!(received.records(), installer.records());
        // The connection loses the rest, with the second dictionary.
        export.next_encoded(usize::MAX).unwrap();
        export.seek(received);
        bytes += transfer(&mut export, &mut installer, || true);
        installer.finish(export.meta()).unwrap();
        target.model = source.model.clone();
        target.reopen_and_check();
        let (stored, uncompressed) = source.sizes();
        assert!(bytes < stored && stored < uncompressed / 10, "{bytes} of {stored}");
        assert!(target.sizes().0.abs_diff(if is_compressing { stored } else { uncompressed }) < 200);
        assert_eq!(target.store.dictionary_count(), if is_compressing { source.store.dictionary_count() } else { 0 });
        // The records of each dictionary were counted, so the old one goes with its last record.
        target.compact();
        assert_eq!(target.store.dictionary_count(), usize::from(is_compressing));
        target.reopen_and_check();
    }
}

#[test]
fn records_whose_dictionary_does_not_fit_are_compressed_again() {
    let [mut source, mut target] = [true, true].map(Fixture::in_memory);
    (0..3).for_each(|_| source.put(1));
    let mut export = source.store.export();
    let mut installer = target.store.begin_install().unwrap();
    let items = export.next_encoded(usize::MAX).unwrap();
    let is_dictionary = |item: &&Bytes| item[0] == 128;
    let dictionary = items.iter().find(is_dictionary).unwrap();
    // Each record gets the same dictionary under an ID of its own.
    for (id, record) in (1_u32..).zip(items.iter().filter(|item| !is_dictionary(item))) {
        let id = &id.to_le_bytes()[..];
        installer.push_encoded(&[&dictionary[..1], id, &dictionary[5..]].concat().into()).unwrap();
        installer.push_encoded(&[&record[..2], id, &record[6..]].concat().into()).unwrap();
    }
    installer.finish(export.meta()).unwrap();
    assert_eq!(target.store.dictionary_count(), 16);
    target.model = source.model.clone();
    target.reopen_and_check();
}

#[test]
fn compressing_on_all_cores_stores_the_same_data() {
    let mut source = Fixture::in_memory(false);
    (0..30).for_each(|_| source.put(1));
    let dir = tempfile::tempdir().unwrap();
    let mut target = Fixture::new(open_engine(EngineKind::Redb, dir.path(), EngineConfig::default()).unwrap(), true);
    target.store.compress_on_all_cores();
    let mut export = source.store.export();
    let mut installer = target.store.begin_install().unwrap();
    transfer(&mut export, &mut installer, || true);
    installer.finish(export.meta()).unwrap();
    target.model = source.model.clone();
    target.settle();
    target.reopen_and_check();
    let (stored, uncompressed) = target.sizes();
    assert!(uncompressed.abs_diff(source.sizes().0) < 100 && stored < uncompressed / 15, "{stored} of {uncompressed}");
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

mod slow {
    use super::*;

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
    fn a_transfer_survives_the_ids_of_dictionaries_being_used_again() {
        let [mut source, mut target] = [true, true].map(Fixture::in_memory);
        // The exporter reads about 250 of these records at once.
        (0..30).for_each(|_| source.put(1));
        let mut export = source.store.export();
        let mut installer = target.store.begin_install().unwrap();
        target.model = source.model.clone();
        let mut dictionaries = std::collections::BTreeSet::new();
        while installer.records() < export.meta().records {
            let records = installer.records();
            let mut chunks = 0..2;
            transfer(&mut export, &mut installer, || chunks.next().is_some());
            if records / 250 != installer.records() / 250 {
                for is_enabled in [false, true] {
                    source.store.set_compression(is_enabled).unwrap();
                    while source.store.compression_step().unwrap() == Progress::Working {}
                }
                // Other samples give another dictionary.
                (0..6).for_each(|_| source.put(records as i64));
                dictionaries.extend(source.dictionary_rows());
            }
        }
        let ids: std::collections::BTreeSet<_> = dictionaries.iter().map(|(key, _)| key).collect();
        assert!(ids.len() < dictionaries.len());
        installer.finish(export.meta()).unwrap();
        assert_eq!(target.faults(), [""; 0]);
        assert!(target.store.export().next(usize::MAX).unwrap() == target.model.records);
    }
}
