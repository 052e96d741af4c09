//! A restart reads the index checkpoint and the records newer than it. That lag stays bounded under any workload.

use bytes::Bytes;
use quorate_core::{Change, Delta, GroupId, KeyRange, LeaseId, Record, Rev, Revision, View};
use quorate_storage::engine::{Engine, MemoryEngine};
use quorate_storage::{Applied, Progress, Store, StoreConfig};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

const LAG_RECORDS_MAX: usize = 400;
/// The approximate size of a write-back batch. The lag may exceed its limit by one batch.
const BATCH_RECORDS: usize = 10;
const BATCH_BYTES: usize = 2000;
const ROW_VERSIONS_MAX: usize = 1200;
const RECORDS: u8 = 2;
const INDEX: u8 = 3;

fn open(engine: &MemoryEngine, lag_bytes_max: usize) -> Store {
    let config = StoreConfig {
        tail_bytes_max: 1 << 20,
        cache_bytes_max: 0,
        lag_records_max: LAG_RECORDS_MAX,
        lag_bytes_max,
        row_versions_max: ROW_VERSIONS_MAX,
    };
    Store::open(Arc::new(engine.clone()), GroupId::DEFAULT, config).unwrap()
}

fn lag(store: &Store) -> usize {
    store.metrics().checkpoint_lag_records as usize
}

fn rows(engine: &MemoryEngine, table: u8) -> usize {
    let mut rows = 0;
    let count = &mut |_: &[u8], _: &[u8]| {
        rows += 1;
        ControlFlow::Continue(())
    };
    engine.scan(&[table], &[table + 1], count).unwrap();
    rows
}

fn key(i: usize) -> Bytes {
    Bytes::from(format!("key/{:08x}", (i as u32).wrapping_mul(0x9e37_79b1)))
}

/// Runs write-back but no other maintenance, as under a saturating load.
fn write_back_all(store: &Store) {
    while !store.write_back(BATCH_BYTES).unwrap().empty {}
}

/// Commits `changes` as one revision. Each is a key and a value size, or `None` to delete an existing key.
fn write(store: &Store, changes: &[(Bytes, Option<usize>)]) {
    let mut writer = store.writer();
    let main = writer.revision().next();
    let records = changes.iter().enumerate().map(|(sub, (key, value_bytes))| {
        let old = writer.key(key, writer.revision());
        let change = match value_bytes {
            Some(bytes) => Change::Put {
                create_revision: old.map_or(main, |meta| meta.create_revision),
                version: old.map_or(1, |meta| meta.version + 1),
                lease: LeaseId::NONE,
                value: vec![7; *bytes].into(),
            },
            None => Change::Delete,
        };
        let rev = Rev::new(main, u32::try_from(sub).unwrap());
        Record { rev, key: key.clone(), change, replaces: old.map(|meta| meta.modified) }
    });
    let delta = Delta { records: records.collect(), ..Delta::default() };
    let applied = Applied { term: 1, index: writer.applied().index + 1 };
    writer.commit(delta, applied);
    writer.publish();
}

/// The metadata of every key at the newest revision and at a sample of earlier ones.
fn content(store: &Store) -> BTreeMap<(Revision, Bytes), quorate_core::KeyMeta> {
    let view = store.view();
    let mut content = BTreeMap::new();
    for revision in (1..=view.revision().get()).step_by(97).chain([view.revision().get()]) {
        let at = Revision::new(revision);
        view.keys(&KeyRange::From { start: Bytes::new() }, at, &mut |key, meta| {
            content.insert((at, Bytes::copy_from_slice(key)), meta);
            ControlFlow::Continue(())
        });
    }
    content
}

/// Reopens the engine and checks that it has the same content. Returns the number of records replayed.
fn restart(engine: &MemoryEngine, store: &Store) -> usize {
    let reopened = open(engine, usize::MAX);
    assert_eq!(content(&reopened), content(store));
    lag(&reopened)
}

#[test]
fn burst_of_new_keys_keeps_lag_within_the_limit() {
    let engine = MemoryEngine::default();
    let store = open(&engine, usize::MAX);
    let mut worst = 0;
    for i in 0..3000 {
        write(&store, &[(key(i), Some(20))]);
        if i % BATCH_RECORDS == 0 {
            write_back_all(&store);
            worst = worst.max(lag(&store));
        }
    }
    write_back_all(&store);
    assert_eq!(rows(&engine, RECORDS), 3000);
    // By the end, a quarter of the keys exceeds the configured limit.
    let max = LAG_RECORDS_MAX.max(3000 / 4);
    assert!(worst <= max + BATCH_RECORDS, "{worst} records were newer than the checkpoint");
    assert!(worst > LAG_RECORDS_MAX / 2, "the checkpoint must not be written earlier than needed");
    let read = restart(&engine, &store);
    assert!(read <= max + BATCH_RECORDS, "{read} records were read");
}

#[test]
fn the_checkpoint_of_large_values_is_spread_over_many_write_backs() {
    let engine = MemoryEngine::default();
    let store = open(&engine, 200 * 10_000);
    let mut checkpointed = 0;
    for i in 0..600 {
        write(&store, &[(key(i), Some(10_000))]);
        write_back_all(&store);
        let before = std::mem::replace(&mut checkpointed, i as u64 + 1 - store.metrics().checkpoint_keys);
        assert!(checkpointed - before <= 3, "one record waited for {} keys", checkpointed - before);
        assert!(lag(&store) <= 200);
    }
    assert!(checkpointed >= 400);
}

#[test]
fn hot_keys_and_bulk_deletes_keep_lag_within_the_limit() {
    let engine = MemoryEngine::default();
    let store = open(&engine, usize::MAX);
    for i in 0..2000 {
        write(&store, &[(key(i % 7), Some(20))]);
        if i % BATCH_RECORDS == 0 {
            write_back_all(&store);
            assert!(lag(&store) <= LAG_RECORDS_MAX + BATCH_RECORDS);
        }
    }
    for round in 0..4 {
        let value = (round % 2 == 0).then_some(5);
        let changes: Vec<_> = (0..300).map(|i| (key(i), value)).collect();
        write(&store, &changes);
        write_back_all(&store);
        assert!(lag(&store) <= LAG_RECORDS_MAX, "{} records are newer", lag(&store));
    }
    assert!(restart(&engine, &store) <= LAG_RECORDS_MAX);
}

#[test]
fn large_values_keep_lag_within_the_byte_limit() {
    const LAG_BYTES_MAX: usize = 40_000;
    let engine = MemoryEngine::default();
    let store = open(&engine, LAG_BYTES_MAX);
    for i in 0..200 {
        write(&store, &[(key(i), Some(1000))]);
        write_back_all(&store);
        assert!(lag(&store) <= LAG_BYTES_MAX / 1000, "a lag of {} records exceeds the byte limit", lag(&store));
    }
    restart(&engine, &store);
}

#[test]
fn checkpoint_advances_under_continuous_writes() {
    let engine = MemoryEngine::default();
    let store = open(&engine, usize::MAX);
    // One key always has changes in both the engine and the write buffer. The others change once.
    for i in 1..600 {
        write(&store, &[(key(i), Some(20)), (key(0), Some(20))]);
        write_back_all(&store);
        write(&store, &[(key(0), Some(20))]);
        store.checkpoint_step(3).unwrap();
        assert!(lag(&store) < 20, "{} records are newer in round {i}", lag(&store));
    }
    write_back_all(&store);
    while store.checkpoint_step(100).unwrap() == Progress::Working {}
    assert_eq!((lag(&store), store.metrics().checkpoint_keys), (0, 0));
    assert_eq!(restart(&engine, &store), 0);
}

#[test]
fn long_history_is_not_rewritten_for_one_new_version() {
    let engine = MemoryEngine::default();
    let store = open(&engine, usize::MAX);
    (0..200).for_each(|_| write(&store, &[(key(0), Some(20))]));
    write_back_all(&store);
    assert!(store.checkpoint_is_worthwhile());
    while store.checkpoint_step(100).unwrap() == Progress::Working {}
    write(&store, &[(key(0), Some(20))]);
    write_back_all(&store);
    assert!(!store.checkpoint_is_worthwhile());
    (1..20).for_each(|i| write(&store, &[(key(i), Some(20))]));
    write_back_all(&store);
    assert!(store.checkpoint_is_worthwhile());
}

/// A store whose only long history is three times what a row holds.
fn with_hot_key(engine: &MemoryEngine) -> Store {
    let store = open(engine, usize::MAX);
    for i in 1..=3 * ROW_VERSIONS_MAX {
        write(&store, &[(key(0), Some(20)), (key(i), Some(20))]);
        write_back_all(&store);
    }
    while store.checkpoint_step(100).unwrap() == Progress::Working {}
    store
}

fn longest_row_versions(engine: &MemoryEngine) -> usize {
    const VERSION_BYTES: usize = 37;
    let mut bytes = 0;
    let measure = &mut |_: &[u8], row: &[u8]| {
        bytes = bytes.max(row.len());
        ControlFlow::Continue(())
    };
    engine.scan(&[INDEX], &[INDEX + 1], measure).unwrap();
    bytes / VERSION_BYTES
}

#[test]
fn a_row_holds_only_the_start_of_a_long_history_until_a_compaction_shortens_it() {
    let engine = MemoryEngine::default();
    let store = with_hot_key(&engine);
    assert_eq!(longest_row_versions(&engine), ROW_VERSIONS_MAX);
    assert_eq!(restart(&engine, &store), 4 * ROW_VERSIONS_MAX);
    assert!(lag(&store) >= 4 * ROW_VERSIONS_MAX, "the metric shows what a restart reads");
    assert!(!store.checkpoint_is_worthwhile());

    let mut writer = store.writer();
    let compacted = Some(writer.revision());
    let applied = Applied { term: 1, index: writer.applied().index + 1 };
    writer.commit(Delta { compacted, ..Delta::default() }, applied);
    writer.publish();
    drop(writer);
    while store.compaction_step(100).unwrap() == Progress::Working {}
    assert_eq!(longest_row_versions(&engine), 1);
    assert_eq!(lag(&open(&engine, usize::MAX)), 0);
}

#[test]
fn a_long_history_survives_a_jump_of_the_revision() {
    let engine = MemoryEngine::default();
    let store = with_hot_key(&engine);
    store.skip_revisions(100).unwrap();
    assert_eq!(restart(&engine, &store), 0);
}

#[test]
fn a_long_history_is_installed_in_short_rows_with_or_without_memory_for_a_second_index() {
    let source = with_hot_key(&MemoryEngine::default());
    for index_bytes_max in [u64::MAX, 1000] {
        let engine = MemoryEngine::default();
        let store = Arc::new(open(&engine, usize::MAX));
        let mut exporter = source.export();
        let mut installer = store.begin_install().unwrap();
        installer.limit_index_bytes(index_bytes_max);
        exporter.next(usize::MAX).unwrap().into_iter().for_each(|record| installer.push(record).unwrap());
        installer.finish(exporter.meta()).unwrap();
        assert_eq!(content(&store), content(&source));
        restart(&engine, &store);
        write(&store, &[(key(1), None)]);
        write_back_all(&store);
        while store.checkpoint_step(100).unwrap() == Progress::Working {}
        assert_eq!(longest_row_versions(&engine), ROW_VERSIONS_MAX);
        restart(&engine, &store);
    }
}

#[test]
fn long_keys_do_not_wait_for_the_checkpoint_beyond_the_size_of_the_write_buffer() {
    const KEY_BYTES: usize = 20_000;
    let store = open(&MemoryEngine::default(), usize::MAX);
    for i in 0..150 {
        write(&store, &[([&key(i)[..], &[0; KEY_BYTES]].concat().into(), Some(1))]);
        write_back_all(&store);
        assert!(store.metrics().checkpoint_keys as usize * KEY_BYTES <= 1 << 20);
    }
}

#[test]
fn compacted_key_stays_deleted_across_restarts() {
    let engine = MemoryEngine::default();
    let store = open(&engine, usize::MAX);
    let gone = key(1000);
    write(&store, &[(gone.clone(), Some(20))]);
    write_back_all(&store);
    while store.checkpoint_step(100).unwrap() == Progress::Working {}
    write(&store, &[(gone.clone(), None)]);
    (0..150).for_each(|i| write(&store, &[(key(i), Some(20))]));
    let mut writer = store.writer();
    let compacted = Some(writer.revision());
    let applied = Applied { term: 1, index: writer.applied().index + 1 };
    writer.commit(Delta { compacted, ..Delta::default() }, applied);
    writer.publish();
    write_back_all(&store);
    assert!(lag(&store) > 150, "the checkpoint still has the key");

    // More keys are dirty than fit in one round, so the checkpoint advances before all of them are written.
    let store = open(&engine, usize::MAX);
    for i in 150..340 {
        write(&store, &[(key(i), Some(20))]);
        write_back_all(&store);
    }
    assert!(lag(&store) < 150, "the checkpoint has advanced");
    for store in [&store, &open(&engine, usize::MAX)] {
        let view = store.view();
        assert_eq!(view.key(&gone, view.revision()), None);
        assert_eq!(store.metrics().keys, 340);
    }
}
