//! Defragmentation returns unused space to the file system while reads and writes continue.

use quorate_storage::engine::{Batch, Engine, EngineConfig, RedbEngine};
use quorate_storage::{EngineKind, open_engine};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

fn open(dir: &std::path::Path) -> RedbEngine {
    RedbEngine::open(dir, EngineConfig::with_cache(8 << 20)).unwrap()
}

fn key(i: u32) -> Vec<u8> {
    i.to_be_bytes().to_vec()
}

fn rows(engine: &RedbEngine) -> Rows {
    let mut rows = Rows::new();
    let visit = &mut |key: &[u8], value: &[u8]| {
        rows.insert(key.to_vec(), value.to_vec());
        ControlFlow::Continue(())
    };
    engine.scan(&[], &[u8::MAX; 8], visit).unwrap();
    rows
}

/// Writes to the engine and to the model.
fn write(engine: &RedbEngine, model: &mut Rows, changes: impl IntoIterator<Item = (u32, Option<Vec<u8>>)>) {
    let mut batch = Batch::default();
    for (i, value) in changes {
        match value {
            Some(value) => {
                model.insert(key(i), value.clone());
                batch.put(key(i), value);
            }
            None => {
                model.remove(&key(i));
                batch.delete(key(i));
            }
        }
    }
    engine.write(&batch).unwrap();
}

/// Writes 40 MB of rows and deletes nine out of ten.
fn sparse(engine: &RedbEngine) -> Rows {
    let mut model = Rows::new();
    for start in (0..10_000).step_by(1000) {
        write(engine, &mut model, (start..start + 1000).map(|i| (i, Some(vec![i as u8; 4000]))));
    }
    for start in (0..10_000).step_by(1000) {
        write(engine, &mut model, (start..start + 1000).filter(|i| i % 10 != 0).map(|i| (i, None)));
    }
    engine.flush().unwrap();
    model
}

#[test]
fn ascending_inserts_fill_pages_in_the_middle_of_the_table() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let mut model = Rows::new();
    write(&engine, &mut model, (1_000_000..1_001_000).map(|i| (i, Some(vec![1; 100]))));
    for start in (0..60_000).step_by(500) {
        write(&engine, &mut model, (start..start + 500).map(|i| (i, Some(vec![2; 300]))));
        // Mix overwrites and deletes in with the new rows.
        write(
            &engine,
            &mut model,
            [(start, Some(vec![3; 300])), (start + 1, None), (1_001_000 + start, Some(vec![4]))],
        );
    }
    engine.flush().unwrap();
    let usage = engine.usage().unwrap();
    assert!(usage.used_bytes * 10 > usage.file_bytes * 7, "{usage:?}");
    let bytes: usize = model.iter().map(|(key, value)| key.len() + value.len()).sum();
    assert_eq!(usage.used_bytes, bytes as u64);
    assert!(rows(&engine) == model, "the rows match the model");
}

#[test]
fn concurrent_reads_and_writes_are_not_lost() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let mut model = sparse(&engine);
    let before = engine.usage().unwrap();
    let done = AtomicBool::new(false);
    let mut writes = 0;
    let mut reads = 0;
    std::thread::scope(|threads| {
        threads.spawn(|| {
            engine.compact(&mut |_, _| ()).unwrap();
            done.store(true, Ordering::Release);
        });
        let mut random = 1_u32;
        while !done.load(Ordering::Acquire) || writes < 50 {
            random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            // Each batch overwrites, inserts and deletes on both sides of the copy's position.
            let a = random % 10_000;
            let b = (random >> 8) % 20_000;
            let c = (random >> 16) % 10_000;
            write(&engine, &mut model, [(a, Some(vec![1; 300])), (b, Some(vec![2; 500])), (c, None)]);
            writes += 1;
            let (probe, expected) = model.iter().nth(random as usize % model.len()).unwrap();
            assert_eq!(engine.get(probe).unwrap().as_deref(), Some(expected.as_slice()));
            reads += 1;
        }
    });
    assert!(reads >= 50);
    assert!(rows(&engine) == model, "the rows match the model");
    let after = engine.usage().unwrap();
    assert!(after.file_bytes < before.file_bytes / 2, "{before:?} became {after:?}");

    // Flushed writes survive in the replacement file.
    engine.flush().unwrap();
    drop(engine);
    assert!(rows(&open(dir.path())) == model, "the rows survive reopening");
}

#[test]
fn concurrent_second_defragmentation_copies_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let engine = &open(dir.path());
    let mut model = sparse(engine);
    // Enough rows to make the fixed overhead of a new file negligible.
    write(engine, &mut model, (20_000..23_000).map(|i| (i, Some(vec![1; 4000]))));
    engine.flush().unwrap();
    std::thread::scope(|threads| {
        let mut second = None;
        let progress = &mut |_: u64, _: u64| {
            if second.is_none() {
                second = Some(threads.spawn(move || {
                    let mut chunks = 0;
                    engine.compact(&mut |_, _| chunks += 1).unwrap();
                    chunks
                }));
            }
            std::thread::sleep(Duration::from_millis(20));
        };
        engine.compact(progress).unwrap();
        assert_eq!(second.unwrap().join().unwrap(), 0);
    });
}

#[test]
fn writes_between_steps_are_not_lost() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let mut model = sparse(&engine);
    let before = engine.usage().unwrap();
    let mut steps = 0;
    while engine.compact_step().unwrap() {
        steps += 1;
        // On both sides of the copy's position.
        write(&engine, &mut model, [(steps, Some(vec![1; 300])), (steps * 10, None), (20_000 + steps, Some(vec![2]))]);
    }
    assert!(steps >= 3, "{steps} steps");
    let after = engine.usage().unwrap();
    assert!(after.file_bytes < before.file_bytes / 2, "{before:?} became {after:?}");
    drop(engine);
    assert!(rows(&open(dir.path())) == model, "the rows survive reopening");
}

#[test]
fn a_full_defragmentation_takes_over_from_steps() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let mut model = sparse(&engine);
    assert!(engine.compact_step().unwrap());
    write(&engine, &mut model, [(0, None)]);
    engine.compact(&mut |_, _| assert!(!engine.compact_step().unwrap())).unwrap();
    assert!(!dir.path().join("engine.redb.new").exists());
    assert!(rows(&engine) == model, "the rows match the model");
}

#[test]
fn trimmed_file_has_no_large_sparse_regions() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let mut model = sparse(&engine);
    let before = engine.usage().unwrap();
    engine.trim().unwrap();
    let file_len = std::fs::metadata(dir.path().join("engine.redb")).unwrap().len();
    let usage = engine.usage().unwrap();
    assert!(file_len < usage.file_bytes + (8 << 20), "{file_len} bytes, {usage:?}");
    assert!(usage.file_bytes < before.file_bytes / 2, "{before:?} became {usage:?}");
    write(&engine, &mut model, (0..100).map(|i| (i, Some(vec![1; 300]))));
    assert!(rows(&engine) == model, "the rows match the model");
}

#[test]
fn interrupted_copy_is_removed_and_rows_are_kept() {
    let dir = tempfile::tempdir().unwrap();
    let model = sparse(&open(dir.path()));
    let copy = dir.path().join("engine.redb.new");
    std::fs::write(&copy, b"half a file").unwrap();
    let engine = open(dir.path());
    assert!(!copy.exists());
    assert!(rows(&engine) == model);
    engine.compact(&mut |_, _| ()).unwrap();
    assert!(!copy.exists());
    assert!(rows(&engine) == model);
}

#[test]
fn interrupted_first_start_is_retried() {
    let dir = tempfile::tempdir().unwrap();
    // A partial file under the temporary name, as power loss would leave it. redb could not open it.
    std::fs::write(dir.path().join("engine.redb.new"), [0; 4096]).unwrap();
    assert!(rows(&open(dir.path())).is_empty());
    let names = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.collect::<Vec<_>>(), ["engine.redb"]);
}

#[test]
fn redb_reports_progress() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    sparse(&engine);
    let rows_bytes = engine.usage().unwrap().used_bytes;
    let mut reports = Vec::new();
    engine.compact(&mut |done, total| reports.push((done, total))).unwrap();
    assert!(reports.len() > 2, "{reports:?}");
    assert!(reports.is_sorted_by(|one, next| one.0 < next.0), "{reports:?}");
    assert!(reports.iter().all(|(_, total)| *total == rows_bytes), "{reports:?} of {rows_bytes}");
    assert_eq!(reports.last(), Some(&(rows_bytes, rows_bytes)));
}

#[test]
fn sled_reports_only_start_and_end() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open_engine(EngineKind::Sled, dir.path(), EngineConfig::default()).unwrap();
    let mut batch = Batch::default();
    batch.put(b"key".to_vec(), vec![7; 1000]);
    engine.write(&batch).unwrap();
    let rows_bytes = engine.usage().unwrap().used_bytes;
    let mut reports = Vec::new();
    engine.compact(&mut |done, total| reports.push((done, total))).unwrap();
    assert_eq!(reports, [(0, rows_bytes), (rows_bytes, rows_bytes)]);
    assert!(rows_bytes >= 1000);
}

#[test]
fn flushed_rows_are_durable_in_the_new_file() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let model = sparse(&engine);
    engine.compact(&mut |_, _| ()).unwrap();
    // Simulate a kill by copying the file without closing the engine.
    let killed = tempfile::tempdir().unwrap();
    std::fs::copy(dir.path().join("engine.redb"), killed.path().join("engine.redb")).unwrap();
    assert!(rows(&open(killed.path())) == model);
}
