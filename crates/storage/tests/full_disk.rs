//! Full disks: writes are refused before they can fail, nothing is lost, and they go on when there is space.

mod common;

use bytes::Bytes;
use common::Model;
use quorate_core::GroupId;
use quorate_storage::engine::{Batch, Engine, EngineConfig, EngineKind, EngineUsage, MemoryEngine, Tell, Visit};
use quorate_storage::{EngineError, Store, StoreConfig, open_engine};
use std::ops::ControlFlow;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

fn store_on(engine: Arc<dyn Engine>) -> Store {
    Store::open(engine, GroupId::DEFAULT, StoreConfig { cache_bytes_max: 4000, ..StoreConfig::default() }).unwrap()
}

fn open(kind: EngineKind, dir: &Path) -> Arc<dyn Engine> {
    open_engine(kind, dir, EngineConfig { cache_bytes: 1 << 20 }).unwrap()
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
        eprintln!("skipped: needs the right to mount a tmpfs");
        return;
    };
    let store = store_on(open(kind, dir.path()));
    let mut model = Model::default();
    let failure = loop {
        let i = model.log.len();
        assert!(i < 400, "the disk is never full");
        model.run(&store, model.write(&[(Bytes::from(format!("big/{i}")), 200_000, 0)], &[]));
        let step = if i.is_multiple_of(7) { store.flush().map(drop) } else { store.drain(usize::MAX).map(drop) };
        if let Err(error) = step {
            break error;
        }
    };
    assert!(failure.is_disk_full(), "{failure}");
    model.check_view(&store.view(), 0);
    assert!(store.drain(usize::MAX).is_err(), "it is still full");

    disk.enlarge();
    model.run(&store, model.write(&[(Bytes::from_static(b"more"), 10, 0)], &[]));
    assert_eq!(store.flush().unwrap().index as usize, model.log.len());
    drop(store);
    let store = store_on(open(kind, dir.path()));
    model.check_view(&store.view(), 0);
}

#[test]
fn redb_comes_back_from_a_full_disk() {
    fill_disk(EngineKind::Redb);
}

#[test]
fn sled_comes_back_from_a_full_disk() {
    fill_disk(EngineKind::Sled);
}

/// What was not flushed counts twice against the space that is free, and must not keep out what comes next for good.
#[test]
fn redb_fills_a_disk_though_nobody_flushes() {
    let dir = tempfile::tempdir().unwrap();
    let Some(_disk) = SmallDisk::mount(dir.path(), "size=100m") else {
        eprintln!("skipped: needs the right to mount a tmpfs");
        return;
    };
    let engine = open(EngineKind::Redb, dir.path());
    for start in (0..15_000_u32).step_by(1000) {
        let mut batch = Batch::default();
        (start..start + 1000).for_each(|i| batch.put(i.to_be_bytes().to_vec(), vec![7; 4000]));
        engine.write(&batch).unwrap();
    }
}

/// An engine that has space for batches of so many bytes.
struct Cramped {
    rows: MemoryEngine,
    batch_bytes_max: AtomicUsize,
}

impl Engine for Cramped {
    fn name(&self) -> &'static str {
        "cramped"
    }
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.rows.get(key)
    }
    fn scan(&self, from: &[u8], until: &[u8], visit: Visit<'_, ControlFlow<()>>) -> Result<(), EngineError> {
        self.rows.scan(from, until, visit)
    }
    fn write(&self, batch: &Batch) -> Result<(), EngineError> {
        if batch.bytes() > self.batch_bytes_max.load(Ordering::Relaxed) {
            return Err(EngineError::NoSpace { path: "cramped".into() });
        }
        self.rows.write(batch)
    }
    fn flush(&self) -> Result<(), EngineError> {
        self.rows.flush()
    }
    fn usage(&self) -> Result<EngineUsage, EngineError> {
        self.rows.usage()
    }
    fn compact(&self, progress: Tell<'_>) -> Result<(), EngineError> {
        self.rows.compact(progress)
    }
}

#[test]
fn what_little_space_there_is_is_used_and_an_install_waits_for_its_last_row() {
    let engine = Arc::new(Cramped { rows: MemoryEngine::default(), batch_bytes_max: AtomicUsize::new(usize::MAX) });
    let store = Arc::new(store_on(engine.clone()));
    let mut model = Model::default();
    for i in 0..3 {
        model.run(&store, model.write(&[(Bytes::from(format!("key/{i}")), 1000, 0)], &[]));
    }
    engine.batch_bytes_max.store(2000, Ordering::Relaxed);
    assert_eq!(store.drain(usize::MAX).unwrap().entries, 1, "there is no space for all at once");
    assert_eq!(store.flush().unwrap().index, 3);

    engine.batch_bytes_max.store(usize::MAX, Ordering::Relaxed);
    let mut export = store.export();
    let mut installer = store.begin_install().unwrap();
    for record in export.next(usize::MAX).unwrap() {
        installer.push(record).unwrap();
    }
    installer.prepare(export.meta()).unwrap();
    engine.batch_bytes_max.store(0, Ordering::Relaxed);
    assert!(installer.finish(export.meta()).unwrap_err().is_disk_full());
    engine.batch_bytes_max.store(usize::MAX, Ordering::Relaxed);
    assert_eq!(installer.finish(export.meta()).unwrap().index, 3);
    model.check_view(&store.view(), 0);
}
