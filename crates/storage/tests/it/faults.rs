//! Injects kills, power loss and bit flips. Flushed data survives, the state is consistent, and no wrong data is
//! served.

use crate::common::{Model, all};
use bytes::Bytes;
use quorate_core::{Delta, GroupId, Lease, LeaseId, Revision, SystemChange, View};
use quorate_storage::engine::{Batch, Engine, EngineConfig, EngineKind, MemoryEngine, RedbEngine, open_engine};
use quorate_storage::{Progress, StorageError, Store, StoreConfig, check_engine, open_for_check};
use redb::{BackendError, StorageBackend};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader};
use std::ops::ControlFlow;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, Once};

const ENTRIES_MAX: usize = 400;

/// Configurations without and with redb's page verification on open.
const UNCHECKED: EngineConfig = EngineConfig::with_cache(1 << 20);
const CHECKED: EngineConfig = EngineConfig { check_bytes_max: u64::MAX, ..UNCHECKED };

/// A minimal linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }
}

/// Entry number `i` of a fixed log.
fn entry(model: &Model, i: usize) -> Delta {
    let key = |n: usize| Bytes::from(format!("key/{:02}", n % 23));
    match i % 20 {
        0 => model.system(SystemChange::LeaseSet(Lease {
            id: LeaseId::new((i / 20 % 4 + 1) as i64),
            ttl_seconds: i as i64 + 1,
            remaining_ttl_seconds: 0,
        })),
        7 => model.write(&[], &[key(i), key(i + 3)]),
        11 => model.write(&[(key(i * 5), 30, 1), (key(i * 5 + 1), 3000, 0)], &[key(i * 5 + 2)]),
        13 if model.revision() > model.compacted + 15 => model.compact(model.revision() - 5),
        _ => model.write(&[(key(i * 7), i % 3 * 400, 0)], &[]),
    }
}

fn store_on(engine: Arc<dyn Engine>) -> Result<Store, StorageError> {
    Store::open(
        engine,
        GroupId::DEFAULT,
        StoreConfig { tail_bytes_max: 1 << 20, cache_bytes_max: 4000, ..StoreConfig::default() },
    )
}

fn open(kind: EngineKind, dir: &Path) -> Result<Store, StorageError> {
    store_on(open_engine(kind, dir, EngineConfig::with_cache(1 << 20))?)
}

/// Runs a sample of the background maintenance steps.
fn maintain(store: &Store, i: usize) -> Result<(), StorageError> {
    if i.is_multiple_of(3) {
        store.write_back(2000)?;
    }
    if i.is_multiple_of(5) {
        store.checkpoint_step(6)?;
    }
    if i.is_multiple_of(4) {
        store.compaction_step(6)?;
    }
    Ok(())
}

/// The model after `entries` entries of the fixed log.
fn model_at(entries: usize) -> Model {
    let mut model = Model::default();
    for i in 0..entries {
        model.push(crate::common::Entry::Commands(vec![entry(&model, i)]));
    }
    model
}

/// Checks that the store reflects a prefix of the fixed log with at least `flushed` entries.
fn check_prefix(store: &Store, flushed: usize) -> Model {
    let have = store.applied().index as usize;
    assert!(have >= flushed, "{flushed} entries were flushed, but only {have} survived");
    let model = model_at(have);
    model.check(store);
    model
}

/// Runs in the child process. Continues the log from the store's position and prints each flushed position.
fn write_until_killed(kind: EngineKind, dir: &Path) {
    let store = open(kind, dir).expect("the store opens");
    let mut model = model_at(store.applied().index as usize);
    while model.log.len() < ENTRIES_MAX {
        let i = model.log.len();
        model.run(&store, entry(&model, i));
        maintain(&store, i).expect("the engine works");
        if i.is_multiple_of(7) {
            println!("flushed {}", store.flush().expect("flush succeeds").index);
        }
    }
}

#[test]
#[ignore = "run as a child process by other tests"]
fn child() {
    let Ok(arguments) = std::env::var("QUORATE_STORAGE_CHILD") else { return };
    let (kind, dir) = arguments.split_once(' ').expect("an engine and a directory");
    let kind = if kind == "sled" { EngineKind::Sled } else { EngineKind::Redb };
    write_until_killed(kind, Path::new(dir));
}

fn spawn_child(kind: EngineKind, dir: &Path) -> Child {
    let name = if kind == EngineKind::Sled { "sled" } else { "redb" };
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "faults::child", "--ignored", "--nocapture", "--test-threads=1"])
        .env("QUORATE_STORAGE_CHILD", format!("{name} {}", dir.display()))
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap()
}

/// Parses the position from a `flushed N` line of the child.
fn flushed_in(line: &str) -> Option<usize> {
    line.split_once("flushed ").and_then(|(_, number)| number.parse().ok())
}

fn kill_and_reopen(kind: EngineKind) {
    let dir = tempfile::tempdir().unwrap();
    let mut random = Random(7);
    let mut flushed = 0;
    for _ in 0..5 {
        let mut child = spawn_child(kind, dir.path());
        let mut wait = 1 + random.below(8);
        for line in BufReader::new(child.stdout.take().unwrap()).lines() {
            if let Some(index) = flushed_in(&line.unwrap()) {
                flushed = index;
                wait -= 1;
            }
            if wait == 0 {
                break;
            }
        }
        child.kill().unwrap();
        child.wait().unwrap();
        check_prefix(&open(kind, dir.path()).unwrap(), flushed);
    }
    assert!(flushed > 50, "the child made too little progress: {flushed}");
}

#[test]
fn redb_survives_kills() {
    kill_and_reopen(EngineKind::Redb);
}

#[test]
fn sled_survives_kills() {
    kill_and_reopen(EngineKind::Sled);
}

#[test]
fn engine_on_an_unmounted_disk_is_not_replaced_by_an_empty_one() {
    let dir = tempfile::tempdir().unwrap();
    let disk = tempfile::tempdir().unwrap();
    let link = dir.path().join("engine.redb");
    std::os::unix::fs::symlink(disk.path().join("not-mounted/engine.redb"), &link).unwrap();
    assert!(open_engine(EngineKind::Redb, dir.path(), EngineConfig::default()).is_err());
    assert!(link.is_symlink());
}

/// Runs `read`, and fails if anything but redb or sled panicked in it, even if the panic was caught. `open_engine`
/// reports panics in our engine adapters as corruption too, and those must not count as detection.
fn forbid_own_panics<T>(read: impl FnOnce() -> T) -> T {
    thread_local! {
        static OWN_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
    }
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let file = panic.location().map_or("", |location| location.file());
            if !file.contains("/redb-") && !file.contains("/sled-") {
                OWN_PANIC.set(Some(panic.to_string()));
            }
            report(panic);
        }));
    });
    OWN_PANIC.set(None);
    let result = read();
    assert_eq!(OWN_PANIC.take(), None, "panic outside the engine library");
    result
}

#[test]
#[should_panic(expected = "panic outside the engine library")]
fn a_caught_panic_in_our_code_is_not_detection() {
    let dir = tempfile::tempdir().unwrap();
    let open_with_bug = || {
        let _ = std::panic::catch_unwind(|| panic!("bug in an adapter"));
        open(EngineKind::Redb, &dir.path().join("missing"))
    };
    verify(open_with_bug, &[]);
}

/// The result of reading a whole store after a fault.
#[derive(Debug, PartialEq)]
enum Verdict {
    Harmless,
    Detected(String),
    Wrong(String),
}

/// Reads everything and compares it with the model at the same position. Distinguishes errors from wrong data.
fn verify(open: impl FnOnce() -> Result<Store, StorageError>, models: &[Model]) -> Verdict {
    let verify = || -> Result<Option<String>, StorageError> {
        let store = open()?;
        let view = store.view();
        let position = (store.applied().index, store.compacted().get());
        let Some(model) = models.iter().find(|model| (model.log.len() as u64, model.compacted) == position) else {
            return Ok(Some("wrong position".to_owned()));
        };
        if store.leases() != model.leases.values().copied().collect::<Vec<_>>() {
            return Ok(Some("wrong leases".to_owned()));
        }
        for at in [model.compacted, model.revision()] {
            let mut found = BTreeMap::new();
            let mut failure = None;
            view.keys(&all(), Revision::new(at), &mut |key, meta| {
                match view.record(meta.modified) {
                    Ok(record) => drop(found.insert(Bytes::copy_from_slice(key), record)),
                    Err(error) => failure = Some(error),
                }
                ControlFlow::Continue(())
            });
            if let Some(error) = failure {
                return Err(error);
            }
            if found != model.live(at) {
                return Ok(Some(format!("wrong keys at {at}")));
            }
        }
        let mut scanned = Vec::new();
        view.scan_records(Revision::new(model.compacted + 1), view.revision(), &mut |record| {
            scanned.push(record);
            ControlFlow::Continue(())
        })?;
        let above = |record: &&quorate_core::Record| record.rev.main.get() > model.compacted;
        if scanned != model.records.iter().filter(above).cloned().collect::<Vec<_>>() {
            return Ok(Some("wrong history".to_owned()));
        }
        let mut exporter = store.export();
        let mut exported = Vec::new();
        loop {
            let records = exporter.next(1 << 20)?;
            if records.is_empty() {
                break;
            }
            exported.extend(records);
        }
        Ok((exported != model.kept(model.revision())).then(|| "wrong snapshot".to_owned()))
    };
    match forbid_own_panics(verify) {
        Ok(None) => Verdict::Harmless,
        Ok(Some(what)) => Verdict::Wrong(what),
        Err(error) => Verdict::Detected(error.to_string()),
    }
}

fn files(dir: &Path) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            let content = std::fs::read(&path).unwrap();
            found.push((path, content));
        }
    }
    found.sort();
    found
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let target = to.join(path.file_name().unwrap());
        if path.is_dir() {
            copy(&path, &target);
        } else {
            std::fs::copy(&path, &target).unwrap();
        }
    }
}

/// The number of faults that an offline check finds, or `None` if the engine cannot be read.
fn check(kind: EngineKind, dir: &Path) -> Option<usize> {
    let scratch = tempfile::tempdir().unwrap();
    let check = || {
        let Ok((engine, corruption)) = open_for_check(kind, dir, scratch.path()) else { return None };
        let mut found = usize::from(corruption.is_some());
        check_engine(engine.as_ref(), &mut |_| found += 1, &mut |_| {}).ok().map(|_| found)
    };
    forbid_own_panics(check)
}

fn flip_bits(kind: EngineKind, flips: usize) {
    let origin = tempfile::tempdir().unwrap();
    let mut model = Model::default();
    {
        let store = open(kind, origin.path()).unwrap();
        for i in 0..150 {
            model.run(&store, entry(&model, i));
            maintain(&store, i).unwrap();
        }
        while store.compaction_step(50).unwrap() == Progress::Working {}
        store.flush().unwrap();
    }
    assert_eq!(check(kind, origin.path()), Some(0));
    let models = [model];
    assert_eq!(verify(|| open(kind, origin.path()), &models), Verdict::Harmless);
    assert_eq!(check(kind, origin.path()), Some(0));
    let intact = tempfile::tempdir().unwrap();
    copy(origin.path(), intact.path());
    assert_eq!(verify(|| open(kind, intact.path()), &models), Verdict::Harmless, "copying alone is not corruption");
    let mut random = Random(3);
    let mut detected = 0;
    for _ in 0..flips {
        let dir = tempfile::tempdir().unwrap();
        copy(origin.path(), dir.path());
        let mut files = files(dir.path());
        files.retain(|(_, content)| !content.is_empty());
        let file = random.below(files.len());
        let (path, content) = &mut files[file];
        // Skip free space.
        let used: Vec<usize> = content.iter().enumerate().filter(|(_, byte)| **byte != 0).map(|(at, _)| at).collect();
        if used.is_empty() {
            continue;
        }
        let at = used[random.below(used.len())];
        content[at] ^= 1 << random.below(8);
        std::fs::write(&*path, &*content).unwrap();
        let found = check(kind, dir.path());
        assert_eq!(std::fs::read(&*path).unwrap(), *content, "a check changes nothing");
        match verify(|| open(kind, dir.path()), &models) {
            Verdict::Detected(what) if found == Some(0) => {
                panic!("a flip in byte {at} of {} gave {what}, but the check found nothing", path.display())
            }
            Verdict::Wrong(what) => panic!("a flip in byte {at} of {} gave {what}", path.display()),
            Verdict::Detected(_) => detected += 1,
            Verdict::Harmless => {}
        }
    }
    println!("{kind:?}: {detected} of {flips} flips detected, the others harmless");
    assert!(detected > flips / 20, "only {detected} of {flips} flips were detected; they may have missed the data");
}

/// A disk on which power loss keeps synced data and a random subset of the unsynced sectors.
#[derive(Clone, Debug, Default)]
struct Disk(Arc<Mutex<DiskState>>);

#[derive(Debug, Default)]
struct DiskState {
    /// The content that the running process sees.
    seen: Vec<u8>,
    /// The content that is guaranteed to survive power loss.
    synced: Vec<u8>,
    pending: Vec<Write>,
    /// Fails an fsync after this many more. As on Linux, its pages never reach the disk but are marked clean.
    fails_in: Option<usize>,
}

#[derive(Debug)]
enum Write {
    Length(usize),
    Data(usize, Vec<u8>),
}

const SECTOR_BYTES: usize = 512;

impl Write {
    fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Write::Length(len) => content.resize(*len, 0),
            Write::Data(offset, data) => content[*offset..*offset + data.len()].copy_from_slice(data),
        }
    }
}

impl Disk {
    /// The disk after a power cut.
    fn cut(&self, random: &mut Random) -> Self {
        let state = self.0.lock().unwrap();
        let mut left = state.synced.clone();
        let keep_in_16 = random.below(17);
        for write in &state.pending {
            match write {
                Write::Length(len) => left.resize(*len, 0),
                Write::Data(offset, data) => {
                    for (i, sector) in data.chunks(SECTOR_BYTES).enumerate() {
                        let at = offset + i * SECTOR_BYTES;
                        if random.below(16) < keep_in_16 && at + sector.len() <= left.len() {
                            left[at..at + sector.len()].copy_from_slice(sector);
                        }
                    }
                }
            }
        }
        Self::with(left)
    }

    fn with(content: Vec<u8>) -> Self {
        Self(Arc::new(Mutex::new(DiskState { seen: content.clone(), synced: content, ..DiskState::default() })))
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.lock().unwrap().seen.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let state = self.0.lock().unwrap();
        let found = state.seen.get(offset as usize..offset as usize + out.len());
        out.copy_from_slice(found.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut state = self.0.lock().unwrap();
        state.seen.resize(len as usize, 0);
        state.pending.push(Write::Length(len as usize));
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let mut state = self.0.lock().unwrap();
        let pending = std::mem::take(&mut state.pending);
        let fails = state.fails_in == Some(0);
        state.fails_in = state.fails_in.and_then(|syncs| syncs.checked_sub(1));
        if fails {
            // Length changes survive in the file system's journal.
            state.pending.extend(pending.into_iter().filter(|write| matches!(write, Write::Length(_))));
            return Err(io::Error::other("injected fsync failure").into());
        }
        for write in pending {
            write.apply(&mut state.synced);
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut state = self.0.lock().unwrap();
        let offset = offset as usize;
        state.seen[offset..offset + data.len()].copy_from_slice(data);
        state.pending.push(Write::Data(offset, data.to_vec()));
        Ok(())
    }
}

#[test]
fn redb_survives_power_cuts() {
    let mut random = Random(11);
    let mut disk = Disk::default();
    let mut flushed = 0;
    for cut in 0..40 {
        let store = open_disk(&disk, if cut % 3 == 0 { CHECKED } else { UNCHECKED }).unwrap();
        let mut model = check_prefix(&store, flushed);
        let entries = random.below(25);
        let mut after = None;
        for step in 0..entries {
            let i = model.log.len();
            model.run(&store, entry(&model, i));
            maintain(&store, i).unwrap();
            if random.below(6) == 0 {
                flushed = store.flush().unwrap().index as usize;
            }
            if step == entries / 2 && cut % 2 == 0 {
                // Half of the cuts happen mid-run, so that the test does not only cover the final state.
                after = Some((disk.cut(&mut random), flushed));
            }
        }
        (disk, flushed) = after.unwrap_or_else(|| (disk.cut(&mut random), flushed));
        drop(store);
    }
    assert!(flushed > 100, "the log made too little progress: {flushed}");
}

fn open_disk(disk: &Disk, config: EngineConfig) -> Result<Store, StorageError> {
    store_on(Arc::new(RedbEngine::with_backend("disk", disk.clone(), config)?))
}

#[test]
fn open_database_is_reported_as_in_use() {
    for kind in [EngineKind::Redb, EngineKind::Sled] {
        let dir = tempfile::tempdir().unwrap();
        let first = open(kind, dir.path()).unwrap();
        let error = open(kind, dir.path()).err().expect("it is locked").to_string();
        assert!(error.contains("in use by another process"), "{error}");
        drop(first);
        open(kind, dir.path()).unwrap();
    }
}

#[test]
fn garbage_file_is_reported_as_corrupt() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("engine.redb"), vec![0x5a; 100_000]).unwrap();
    let error = open(EngineKind::Redb, dir.path()).err().expect("it does not open").to_string();
    assert!(error.contains("engine.redb is corrupt"), "{error}");
}

/// The disk acknowledges a page write but drops or misdirects it. The page then most likely holds an older copy of the
/// same rows, each with a valid checksum.
#[test]
fn redb_detects_a_lost_write() {
    const PAGE_BYTES: usize = 4096;
    const ENTRIES: usize = 40;
    // A consistent earlier state is acceptable: the log has the remaining entries, or the node detects the gap.
    let models: Vec<Model> = (0..=ENTRIES).map(model_at).collect();
    let disk = Disk::default();
    let store = open_disk(&disk, UNCHECKED).unwrap();
    let content = || disk.0.lock().unwrap().synced.clone();
    let mut model = Model::default();
    let mut detected = 0;
    let mut wrong = Vec::new();
    for i in 0..ENTRIES {
        let before = content();
        model.run(&store, entry(&model, i));
        store.write_back(usize::MAX).unwrap();
        store.checkpoint_step(100).unwrap();
        store.flush().unwrap();
        let after = content();
        let both = before.chunks(PAGE_BYTES).zip(after.chunks(PAGE_BYTES)).enumerate();
        for (page, (old, _)) in both.filter(|(_, (old, new))| old != new) {
            let mut left = after.clone();
            left[page * PAGE_BYTES..][..PAGE_BYTES].copy_from_slice(old);
            match verify(|| open_disk(&Disk::with(left), CHECKED), &models) {
                Verdict::Wrong(what) => wrong.push(format!("entry {i}, page {page}: {what}")),
                Verdict::Detected(_) => detected += 1,
                Verdict::Harmless => {}
            }
        }
    }
    assert!(wrong.is_empty(), "{detected} were detected, {} not: {wrong:#?}", wrong.len());
    assert!(detected > ENTRIES, "only {detected} lost writes were detected; they may have missed the data");
}

fn rows_of(engine: &dyn Engine) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut rows = BTreeMap::new();
    let visit = &mut |key: &[u8], row: &[u8]| {
        rows.insert(key.to_vec(), row.to_vec());
        ControlFlow::Continue(())
    };
    engine.scan(&[], &[u8::MAX], visit).unwrap();
    rows
}

/// Simulates a lost write that the engine does not notice, which would revert a key's value or a lease's TTL.
#[test]
fn stale_copy_of_a_row_is_rejected() {
    /// The index and system tables, whose rows are overwritten in place.
    const TABLES: [u8; 2] = [3, 4];
    let engine = Arc::new(MemoryEngine::default());
    let store = store_on(engine.clone()).unwrap();
    let mut model = Model::default();
    let mut tried = BTreeSet::new();
    for i in 0..120 {
        let before = rows_of(engine.as_ref());
        model.run(&store, entry(&model, i));
        store.flush().unwrap();
        store.checkpoint_step(100).unwrap();
        let after = rows_of(engine.as_ref());
        let rewritten = before.iter().filter(|(key, old)| after.get(*key).is_some_and(|new| new != *old));
        for (key, old) in rewritten.filter(|(key, _)| TABLES.contains(&key[0])) {
            let left = MemoryEngine::default();
            let mut batch = Batch::default();
            after.iter().chain([(key, old)]).for_each(|(key, row)| batch.put(key.clone(), row.clone()));
            left.write(&batch).unwrap();
            let mut faults = 0;
            check_engine(&left, &mut |_| faults += 1, &mut |_| {}).unwrap();
            let rejected = store_on(Arc::new(left)).is_err_and(|error| error.is_corruption());
            assert!(
                rejected && faults > 0,
                "entry {i}, row {}: rejected {rejected}, {faults} faults",
                key.escape_ascii()
            );
            tried.insert(key[0]);
        }
    }
    assert_eq!(tried, TABLES.into());
}

mod slow {
    use super::*;

    #[test]
    fn redb_never_serves_flipped_bits() {
        flip_bits(EngineKind::Redb, 150);
    }

    #[test]
    fn sled_never_serves_flipped_bits() {
        flip_bits(EngineKind::Sled, 60);
    }

    /// The process exits on a failed fsync, as it must, and restarts on a page cache that marks unwritten pages as
    /// clean. Then power is lost. A flush syncs pages before the pointers to them, so everything that a later flush
    /// acknowledged survives.
    #[test]
    fn redb_survives_a_failed_fsync_and_a_power_cut_after_it() {
        let mut random = Random(5);
        let mut failed = 0;
        for round in 0..60 {
            let disk = Disk::default();
            let mut entries = 0;
            let mut flushed = 0;
            for fails_in in [Some(round % 2), None] {
                let store = open_disk(&disk, UNCHECKED).unwrap();
                let mut model = check_prefix(&store, flushed);
                for _ in 0..20 + random.below(60) {
                    let i = model.log.len();
                    model.run(&store, entry(&model, i));
                    maintain(&store, i).unwrap();
                    if random.below(12) == 0 {
                        flushed = store.flush().unwrap().index as usize;
                    }
                }
                disk.0.lock().unwrap().fails_in = fails_in;
                match store.flush() {
                    Ok(position) => flushed = position.index as usize,
                    Err(_) => {
                        failed += 1;
                        // The process exits without closing the engine.
                        std::mem::forget(store);
                    }
                }
                entries = model.log.len();
            }
            let store = open_disk(&disk.cut(&mut random), CHECKED).unwrap();
            check_prefix(&store, flushed);
            assert!(flushed > entries / 2);
        }
        assert_eq!(failed, 60);
    }
}
