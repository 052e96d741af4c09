//! On a full disk, writes are rejected before they can fail, nothing is lost, and writes resume once space is freed.

use crate::common::Model;
use bytes::Bytes;
use quorate_core::GroupId;
use quorate_storage::engine::{Batch, Engine, EngineConfig, EngineKind, EngineUsage, MemoryEngine, ProgressFn, Visit};
use quorate_storage::{EngineError, Progress, Store, StoreConfig, open_engine};
use std::ops::ControlFlow;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

fn store_on(engine: Arc<dyn Engine>) -> Store {
    Store::open(engine, GroupId::DEFAULT, StoreConfig { cache_bytes_max: 4000, ..StoreConfig::default() }).unwrap()
}

fn open(kind: EngineKind, dir: &Path) -> Arc<dyn Engine> {
    open_engine(kind, dir, EngineConfig::with_cache(1 << 20)).unwrap()
}

/// A small file system, unmounted when dropped.
struct SmallDisk<'a>(&'a Path);

impl<'a> SmallDisk<'a> {
    fn mount(dir: &'a Path, options: &str) -> Option<Self> {
        let mounted = Command::new("mount").args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(dir).output();
        mounted.is_ok_and(|output| output.status.success()).then_some(Self(dir))
    }

    fn enlarge(&self) {
        let status = Command::new("mount").args(["-o", "remount,size=200m"]).arg(self.0).status().unwrap();
        assert!(status.success());
    }
}

impl Drop for SmallDisk<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.0).status();
    }
}

fn fill_disk(kind: EngineKind) {
    let dir = tempfile::tempdir().unwrap();
    let Some(disk) = SmallDisk::mount(dir.path(), "size=40m") else {
        quorate_testkit::skip("permission to mount a tmpfs");
        return;
    };
    let store = store_on(open(kind, dir.path()));
    let mut model = Model::default();
    let failure = loop {
        let i = model.log.len();
        assert!(i < 400, "the disk never filled up");
        model.run(&store, model.write(&[(Bytes::from(format!("big/{i}")), 200_000, 0)], &[]));
        let step = if i.is_multiple_of(7) { store.flush().map(drop) } else { store.write_back(usize::MAX).map(drop) };
        if let Err(error) = step {
            break error;
        }
    };
    assert!(failure.is_disk_full(), "{failure}");
    model.check_view(&store.view(), 0);
    assert!(store.write_back(usize::MAX).is_err(), "the disk is still full");

    disk.enlarge();
    model.run(&store, model.write(&[(Bytes::from_static(b"more"), 10, 0)], &[]));
    assert_eq!(store.flush().unwrap().index as usize, model.log.len());
    drop(store);
    let store = store_on(open(kind, dir.path()));
    model.check_view(&store.view(), 0);
}

#[test]
fn sled_recovers_from_a_full_disk() {
    fill_disk(EngineKind::Sled);
}

/// Puts or deletes every `nth` of 15,000 rows of 4 kB.
fn change(engine: &dyn Engine, nth: usize, value: Option<[u8; 4000]>) {
    for start in (0..15_000_u32).step_by(1000) {
        let mut batch = Batch::default();
        for key in (start..start + 1000).step_by(nth).map(|i| i.to_be_bytes().to_vec()) {
            match value {
                Some(value) => batch.put(key, value.to_vec()),
                None => batch.delete(key),
            }
        }
        engine.write(&batch).unwrap();
    }
}

/// Unflushed writes count double against the free space, but must not block later writes forever.
#[test]
fn redb_fills_a_disk_without_explicit_flushes() {
    let dir = tempfile::tempdir().unwrap();
    let Some(_disk) = SmallDisk::mount(dir.path(), "size=100m") else {
        quorate_testkit::skip("permission to mount a tmpfs");
        return;
    };
    change(&*open(EngineKind::Redb, dir.path()), 1, Some([7; 4000]));
}

/// The disk has no space for a second file.
#[test]
fn new_rows_reuse_deleted_space_on_a_full_disk() {
    let dir = tempfile::tempdir().unwrap();
    let Some(_disk) = SmallDisk::mount(dir.path(), "size=100m") else {
        quorate_testkit::skip("permission to mount a tmpfs");
        return;
    };
    let engine = open(EngineKind::Redb, dir.path());
    change(&*engine, 1, Some([7; 4000]));
    change(&*engine, 2, None);
    engine.trim().unwrap();
    let trimmed = engine.usage().unwrap();
    change(&*engine, 2, Some([8; 4000]));
    engine.flush().unwrap();
    let usage = engine.usage().unwrap();
    assert!(usage.file_bytes < trimmed.file_bytes + (16 << 20), "{trimmed:?} became {usage:?}");
    for (key, value) in [(0_u32, 8), (1, 7)] {
        assert_eq!(engine.get(&key.to_be_bytes()).unwrap().as_deref(), Some(&[value; 4000][..]));
    }
}

/// Otherwise a full disk could never be freed.
#[test]
fn reclaiming_writes_may_use_the_last_free_space() {
    let dir = tempfile::tempdir().unwrap();
    let Some(_disk) = SmallDisk::mount(dir.path(), "size=64m") else {
        quorate_testkit::skip("permission to mount a tmpfs");
        return;
    };
    let store = Arc::new(store_on(open(EngineKind::Redb, dir.path())));
    let mut model = Model::default();
    let key = Bytes::from_static(b"key");
    model.run(&store, model.write(&[(key.clone(), 1000, 0)], &[]));
    store.flush().unwrap();
    let mut export = store.export();
    let mut installer = store.begin_install().unwrap();
    for record in export.next(usize::MAX).unwrap() {
        installer.push(record).unwrap();
    }
    installer.prepare(export.meta()).unwrap();

    let free = store.engine_disk().unwrap().unwrap().free_bytes;
    std::fs::write(dir.path().join("filler"), vec![7; free as usize - (10 << 20)]).unwrap();
    assert!(store.begin_install().err().unwrap().is_disk_full(), "a second install is rejected");
    assert_eq!(installer.finish(export.meta()).unwrap().index, 1);
    model.run(&store, model.write(&[], &[key]));
    assert_eq!(store.write_back(usize::MAX).unwrap().entries, 1);
    model.check_view(&store.view(), 0);
    model.run(&store, model.compact(model.revision()));
    while store.compaction_step(1).unwrap() == Progress::Working {}
    assert!(store.compaction_done(store.compacted()));
}

/// An engine that rejects batches above a size limit as if the disk were full.
struct LimitedEngine {
    rows: MemoryEngine,
    batch_bytes_max: AtomicUsize,
    flush_fails: AtomicBool,
}

impl Engine for LimitedEngine {
    fn name(&self) -> &'static str {
        "limited"
    }
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.rows.get(key)
    }
    fn scan(&self, from: &[u8], until: &[u8], visit: Visit<'_, ControlFlow<()>>) -> Result<(), EngineError> {
        self.rows.scan(from, until, visit)
    }
    fn write(&self, batch: &Batch) -> Result<(), EngineError> {
        if batch.bytes() > self.batch_bytes_max.load(Ordering::Relaxed) {
            return Err(EngineError::NoSpace { path: "limited".into() });
        }
        self.rows.write(batch)
    }
    fn flush(&self) -> Result<(), EngineError> {
        if self.flush_fails.load(Ordering::Relaxed) {
            let source = std::io::Error::other("the directory cannot be opened");
            return Err(EngineError::Io { path: "limited".into(), source });
        }
        self.rows.flush()
    }
    fn usage(&self) -> Result<EngineUsage, EngineError> {
        self.rows.usage()
    }
    fn compact(&self, progress: ProgressFn<'_>) -> Result<(), EngineError> {
        self.rows.compact(progress)
    }
}

impl LimitedEngine {
    fn new() -> Arc<Self> {
        let batch_bytes_max = AtomicUsize::new(usize::MAX);
        let flush_fails = AtomicBool::new(false);
        Arc::new(Self { rows: MemoryEngine::default(), batch_bytes_max, flush_fails })
    }
}

#[test]
fn checkpoint_out_of_space_is_reported() {
    let engine = LimitedEngine::new();
    let config = StoreConfig { lag_records_max: 2, ..StoreConfig::default() };
    let store = Store::open(engine.clone(), GroupId::DEFAULT, config).unwrap();
    let mut model = Model::default();
    // The key's checkpoint row holds all its versions.
    for i in 0..102 {
        model.run(&store, model.write(&[(Bytes::from_static(b"key"), 10, 0)], &[]));
        if i < 100 {
            store.write_back(usize::MAX).unwrap();
        }
    }
    engine.batch_bytes_max.store(2000, Ordering::Relaxed);
    assert!(store.write_back(usize::MAX).unwrap_err().is_disk_full());
    assert_eq!(store.metrics().tail_bytes, 0, "the records were written back");
}

#[test]
fn write_back_uses_remaining_space_and_install_retries_its_last_row() {
    let engine = LimitedEngine::new();
    let store = Arc::new(store_on(engine.clone()));
    let mut model = Model::default();
    for i in 0..3 {
        model.run(&store, model.write(&[(Bytes::from(format!("key/{i}")), 1000, 0)], &[]));
    }
    engine.batch_bytes_max.store(2000, Ordering::Relaxed);
    assert_eq!(store.write_back(usize::MAX).unwrap().entries, 1, "only one entry fits");
    assert_eq!(store.flush().unwrap().index, 3);

    engine.batch_bytes_max.store(usize::MAX, Ordering::Relaxed);
    assert_eq!(store.cleanup_step(100).unwrap(), Progress::Idle);
    assert!(!store.has_inactive_generation());
    let mut export = store.export();
    let mut installer = store.begin_install().unwrap();
    for record in export.next(usize::MAX).unwrap() {
        installer.push(record).unwrap();
    }
    installer.prepare(export.meta()).unwrap();
    engine.batch_bytes_max.store(0, Ordering::Relaxed);
    assert!(installer.finish(export.meta()).unwrap_err().is_disk_full());
    engine.batch_bytes_max.store(usize::MAX, Ordering::Relaxed);
    assert_eq!(store.cleanup_step(100).unwrap(), Progress::Idle);
    assert!(store.has_inactive_generation(), "the prepared generation is not active yet");
    assert_eq!(installer.finish(export.meta()).unwrap().index, 3);
    model.check_view(&store.view(), 0);
    drop((export, installer));
    assert!(store.has_inactive_generation());
    while store.cleanup_step(100).unwrap() == Progress::Working {}
    assert!(!store.has_inactive_generation());
}

#[test]
fn a_store_can_be_opened_after_the_flush_of_an_install_failed() {
    let engine = LimitedEngine::new();
    let store = Arc::new(store_on(engine.clone()));
    let mut model = Model::default();
    model.run(&store, model.write(&[(Bytes::from_static(b"key"), 10, 0)], &[]));
    let mut export = store.export();
    let mut installer = store.begin_install().unwrap();
    for record in export.next(usize::MAX).unwrap() {
        installer.push(record).unwrap();
    }
    model.run(&store, model.write(&[(Bytes::from_static(b"not in the snapshot"), 10, 0)], &[]));
    engine.flush_fails.store(true, Ordering::Relaxed);
    assert!(installer.finish(export.meta()).is_err());
    engine.flush_fails.store(false, Ordering::Relaxed);
    // A member flushes as the last step of shutdown.
    store.flush().unwrap();
    model.at(1).check(&store_on(engine));
}

mod slow {
    use super::*;

    #[test]
    fn redb_recovers_from_a_full_disk() {
        fill_disk(EngineKind::Redb);
    }
}
