//! Resident memory stays bounded with data several times larger than the caches, and all data stays readable.

use crate::common::value;
use bytes::Bytes;
use quorate_core::{Change, Delta, GroupId, LeaseId, Record, Rev, Revision, View};
use quorate_storage::engine::{Batch, Engine, EngineConfig, EngineKind, open_engine};
use quorate_storage::{Applied, Progress, Store, StoreConfig};
use std::ops::ControlFlow;
use std::process::Command;

const VALUE_BYTES: usize = 16 << 10;

/// Under `cargo test`, other tests would add to this process's memory. This then runs the current test in a process of
/// its own, and returns true.
fn ran_in_own_process() -> bool {
    if std::env::args().any(|arg| arg == "--exact") {
        return false;
    }
    let test = std::thread::current().name().unwrap().to_owned();
    let output = Command::new(std::env::current_exe().unwrap()).args(["--exact", &test]).output().unwrap();
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && report.contains(" 1 passed"), "{report}");
    true
}

fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: usize = status.split_whitespace().nth(1).and_then(|pages| pages.parse().ok()).unwrap_or(0);
    pages * 4096
}

fn write_and_read_back(kind: EngineKind, data_bytes: usize, resident_bytes_max: usize) {
    if resident_bytes() == 0 {
        quorate_testkit::skip("/proc/self/statm");
        return;
    }
    if ran_in_own_process() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let engine = open_engine(kind, dir.path(), EngineConfig::with_cache(4 << 20)).unwrap();
    let config = StoreConfig { tail_bytes_max: 2 << 20, cache_bytes_max: 4 << 20, ..StoreConfig::default() };
    let store = Store::open(engine, GroupId::DEFAULT, config).unwrap();
    let before = resident_bytes();
    let mut peak = before;
    let records = (data_bytes / VALUE_BYTES) as i64;
    let key = |i: i64| Bytes::from(format!("key/{i:08}"));
    for i in 0..records {
        let rev = Rev::new(Revision::new(i + 2), 0);
        let value = value(&key(i), i, VALUE_BYTES);
        let change = Change::Put { create_revision: rev.main, version: 1, lease: LeaseId::NONE, value };
        let record = Record { rev, key: key(i), change, replaces: None };
        let mut writer = store.writer();
        writer.commit(Delta { records: vec![record], ..Delta::default() }, Applied { term: 1, index: i as u64 + 1 });
        writer.publish();
        drop(writer);
        while store.write_buffer_is_full() {
            store.write_back(1 << 20).unwrap();
        }
        if i % 512 == 511 {
            store.flush().unwrap();
            while store.checkpoint_step(1000).unwrap() == Progress::Working {}
        }
        peak = peak.max(resident_bytes());
    }
    store.flush().unwrap();
    let written = peak;
    let view = store.view();
    // Far apart, so that neither cache helps.
    for n in 0..records / 12 {
        let i = n * 131 % records;
        let record = view.record(Rev::new(Revision::new(i + 2), 0)).unwrap();
        assert_eq!(record.key_value().unwrap().value, value(&key(i), i, VALUE_BYTES));
        peak = peak.max(resident_bytes());
    }
    let grown = peak - before;
    println!(
        "{kind:?}: {} MiB written, resident memory grew by {} MiB at the peak and {} MiB before the reads",
        data_bytes >> 20,
        grown >> 20,
        (written - before) >> 20
    );
    assert!(grown < resident_bytes_max, "{} MiB resident", grown >> 20);
}

/// Writes `rows` rows to sled, reopens it, and checks memory whenever `read` calls its second argument.
fn read_cold_sled(rows: u32, value_bytes: fn(u32) -> usize, read: impl FnOnce(&dyn Engine, &mut dyn FnMut())) {
    if ran_in_own_process() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let open = || open_engine(EngineKind::Sled, dir.path(), EngineConfig::with_cache(4 << 20)).unwrap();
    let engine = open();
    for row in 0..rows {
        let mut batch = Batch::default();
        batch.put(row.to_be_bytes().to_vec(), value(&[], i64::from(row), value_bytes(row)).to_vec());
        engine.write(&batch).unwrap();
    }
    engine.flush().unwrap();
    drop(engine);
    let engine = open();
    let before = resident_bytes();
    let mut peak = 0;
    read(engine.as_ref(), &mut || peak = peak.max(resident_bytes()));
    let grown = peak.saturating_sub(before) >> 20;
    println!("{grown} MiB more resident");
    // Two leaves, and the buffers for decoding one.
    assert!(grown < 64, "{grown} MiB resident");
}

#[test]
fn committed_record_does_not_retain_its_log_entry() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open_engine(EngineKind::Memory, dir.path(), EngineConfig::default()).unwrap();
    let store = Store::open(engine, GroupId::DEFAULT, StoreConfig::default()).unwrap();
    let entry = Bytes::from(vec![b'x'; 1 << 20]);
    let rev = Rev::new(Revision::new(2), 0);
    let change =
        Change::Put { create_revision: rev.main, version: 1, lease: LeaseId::new(7), value: entry.slice(8..16) };
    let record = Record { rev, key: entry.slice(..8), change, replaces: None };
    let mut writer = store.writer();
    let applied = Applied { term: 1, index: 1 };
    let kept = writer.commit(Delta { records: vec![record], ..Delta::default() }, applied);
    assert_eq!(kept[0].key, entry.slice(..8));
    assert!(entry.is_unique(), "the log entry is still referenced");
}

mod slow {
    use super::*;

    #[test]
    fn redb_memory_is_bounded() {
        write_and_read_back(EngineKind::Redb, 96 << 20, 40 << 20);
    }

    #[test]
    fn sled_memory_is_bounded() {
        // Between recycles, sled holds 24 MiB of written rows plus the overhead of their leaves.
        write_and_read_back(EngineKind::Sled, 96 << 20, 110 << 20);
    }

    #[test]
    fn sled_frees_large_values_after_lookups() {
        read_cold_sled(
            160,
            |_| 1 << 20,
            |engine, measure| {
                for row in 0..160_u32 {
                    assert!(engine.get(&row.to_be_bytes()).unwrap().is_some_and(|value| value.len() >= 1 << 20));
                    measure();
                }
            },
        );
    }

    #[test]
    fn sled_frees_large_values_during_one_scan() {
        read_cold_sled(
            160,
            |_| 1 << 20,
            |engine, measure| {
                let mut seen = Vec::new();
                let visit = &mut |key: &[u8], _: &[u8]| {
                    seen.push(u32::from_be_bytes(key.try_into().unwrap()));
                    measure();
                    ControlFlow::Continue(())
                };
                engine.scan(&[], &[0xff], visit).unwrap();
                assert_eq!(seen, Vec::from_iter(0..160));
            },
        );
    }

    #[test]
    fn sled_frees_large_values_that_share_a_leaf_with_small_ones() {
        read_cold_sled(
            320,
            |row| if row.is_multiple_of(2) { 16 } else { 1 << 20 },
            |engine, measure| {
                for row in (0..320_u32).step_by(2) {
                    assert_eq!(engine.get(&row.to_be_bytes()).unwrap(), Some(value(&[], i64::from(row), 16)));
                    measure();
                }
            },
        );
    }
}
