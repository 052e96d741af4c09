//! Measures the key index with 60-byte Kubernetes-like keys, written in scattered order.

use bytes::Bytes;
use clap::{Parser, ValueEnum};
use quorate_core::{
    Change, Delta, GroupId, KeyRange, LeaseId, RangeRequest, Record, Rev, Revision, SortOrder, View, range,
};
use quorate_storage::engine::{EngineConfig, EngineKind, open_engine};
use quorate_storage::{Applied, Progress, Store, StoreConfig, Writer};
use std::hint::black_box;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const CACHE_BYTES: usize = 1 << 20;
const PAGE_KEYS: i64 = 500;
const STEP_KEYS: usize = 10_000;

/// Measure the key index.
///
/// Run `load`, and then `read`, `install` and `delete` on the same directory. Each is a new process, so that its
/// resident memory is its own. Values and caches are tiny, which leaves the index as the main user of memory. Times are
/// CPU time.
#[derive(Parser)]
pub struct Args {
    phase: Phase,
    /// Number of keys
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// An existing directory for the engine's files
    dir: PathBuf,
}

#[derive(Clone, Copy, ValueEnum)]
enum Phase {
    Load,
    Read,
    Install,
    Delete,
}

pub fn run(Args { phase, keys, dir }: Args) {
    let meter = Meter { keys, baseline_bytes: memory_bytes("VmRSS:") };
    let store = meter.once("open", || open(&dir));
    match phase {
        Phase::Load => meter.once("load", || load(&store, keys)),
        Phase::Read => read(&store, keys),
        Phase::Install => {
            let meter = Meter { keys, baseline_bytes: memory_bytes("VmRSS:") };
            let dir = tempfile::tempdir_in(dir).expect("a directory");
            meter.once("install", || install(&store, dir.path()));
        }
        Phase::Delete => {
            meter.once("delete", || delete_all(&store));
            meter.once("compact", || compact(&store));
            meter.once("load again", || load(&store, keys));
        }
    }
    println!("estimated index size: {} bytes per key", store.metrics().index_bytes / keys);
}

fn key(i: u64) -> Bytes {
    let hash = |i: u64| (i ^ (i >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let id = hash(hash(i + 1));
    Bytes::from(format!("/registry/pods/namespace-{:03}/deployment-{:03}-{id:016x}", id % 200, (id >> 32) % 1000))
}

fn everything() -> KeyRange {
    KeyRange::Interval { start: "/registry/pods/".into(), end: "/registry/pods0".into() }
}

fn open(dir: &Path) -> Arc<Store> {
    let engine = open_engine(EngineKind::Redb, dir, EngineConfig::with_cache(CACHE_BYTES)).expect("the engine opens");
    let config = StoreConfig { tail_bytes_max: CACHE_BYTES, cache_bytes_max: CACHE_BYTES, ..StoreConfig::default() };
    Arc::new(Store::open(engine, GroupId::DEFAULT, config).expect("the store opens"))
}

fn commit(writer: &mut Writer<'_>, delta: Delta) {
    let applied = Applied { term: 1, index: writer.applied().index + 1 };
    writer.commit(delta, applied);
    writer.publish();
}

fn put(store: &Store, key: Bytes) {
    let mut writer = store.writer();
    let rev = Rev::new(writer.revision().next(), 0);
    let old = writer.key(&key, writer.revision());
    let change = Change::Put {
        create_revision: old.map_or(rev.main, |meta| meta.create_revision),
        version: old.map_or(1, |meta| meta.version + 1),
        lease: LeaseId::NONE,
        value: Bytes::from_static(b"value"),
    };
    let record = Record { rev, key, change, replaces: old.map(|meta| meta.modified) };
    commit(&mut writer, Delta { records: vec![record], ..Delta::default() });
}

fn load(store: &Store, keys: u64) {
    for i in 0..keys {
        put(store, key(i));
        if store.write_buffer_is_full() {
            store.flush().expect("flush succeeds");
        }
    }
    store.flush().expect("flush succeeds");
}

/// Measures reads, then puts. The puts are never written back, so this can run again on the same directory.
fn read(store: &Store, keys: u64) {
    let at = store.revision();
    let names: Vec<_> = (0..100_000).map(|i| key(i * 7919 % keys)).collect();
    let name = |n: usize| &names[n % names.len()];
    let view = store.view();
    repeat("get", |n| view.key(name(n), at));
    repeat("seek", |n| view.keys(&KeyRange::From { start: name(n).clone() }, at, &mut |_, _| ControlFlow::Break(())));
    ranges(store, at, "newest revision");
    let mut created = keys..;
    for (writes, total) in [(100, 100), (900, 1000), (9000, 10_000)] {
        for (n, new) in created.by_ref().take(writes / 2).enumerate() {
            put(store, key(new));
            put(store, name(total + n).clone());
        }
        ranges(store, at, &format!("{total} writes ago, half of them new keys"));
    }
    let start = cpu_seconds();
    names.iter().for_each(|name| put(store, name.clone()));
    println!("overwrite: {:.2} us", (cpu_seconds() - start) * 1e6 / names.len() as f64);
    let (new, start): (Vec<_>, _) = (created.take(names.len()).map(key).collect(), cpu_seconds());
    new.into_iter().for_each(|name| put(store, name));
    println!("insert: {:.2} us", (cpu_seconds() - start) * 1e6 / names.len() as f64);
}

fn ranges(store: &Store, revision: Revision, label: &str) {
    println!("{label}:");
    let view = store.view();
    let all = RangeRequest { revision, keys_only: true, ..RangeRequest::new(everything()) };
    let get = |request: RangeRequest| range(&view, &request).expect("the read succeeds").expect("the revision exists");
    repeat("  first page", |_| get(RangeRequest { limit: PAGE_KEYS, ..all.clone() }));
    repeat("  count", |_| get(RangeRequest { count_only: true, ..all.clone() }));
    repeat("  last key", |_| get(RangeRequest { limit: 1, sort_order: SortOrder::Descend, ..all.clone() }));
    repeat("  list in pages of 10,000", |_| {
        let mut rest = everything();
        while let Some(last) = get(RangeRequest { range: rest.clone(), limit: 10_000, ..all.clone() }).kvs.last() {
            rest = rest.after(&last.key);
        }
    });
}

fn install(source: &Store, dir: &Path) -> Arc<Store> {
    let store = open(dir);
    let mut exporter = source.export();
    let mut installer = store.begin_install().expect("the install starts");
    while let records @ [_, ..] = &exporter.next(CACHE_BYTES).expect("the export succeeds")[..] {
        records.iter().for_each(|record| installer.push(record.clone()).expect("the record is written"));
    }
    installer.finish(exporter.meta()).expect("the install finishes");
    store
}

fn delete_all(store: &Store) {
    loop {
        let mut writer = store.writer();
        let mut records = Vec::new();
        let main = writer.revision().next();
        writer.keys(&everything(), writer.revision(), &mut |key, meta| {
            let rev = Rev::new(main, records.len() as u32);
            let key = Bytes::copy_from_slice(key);
            records.push(Record { rev, key, change: Change::Delete, replaces: Some(meta.modified) });
            if records.len() == STEP_KEYS { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        if records.is_empty() {
            return;
        }
        commit(&mut writer, Delta { records, ..Delta::default() });
        drop(writer);
        store.flush().expect("flush succeeds");
    }
}

fn compact(store: &Store) {
    // Tombstones at the compacted revision itself are kept.
    put(store, "other".into());
    let compacted = Some(store.revision());
    commit(&mut store.writer(), Delta { compacted, ..Delta::default() });
    while store.compaction_step(STEP_KEYS).expect("compaction succeeds") == Progress::Working {
        store.flush().expect("flush succeeds");
    }
    while store.checkpoint_step(STEP_KEYS).expect("the checkpoint succeeds") == Progress::Working {
        store.flush().expect("flush succeeds");
    }
}

/// Reports time and memory per key.
struct Meter {
    keys: u64,
    baseline_bytes: u64,
}

impl Meter {
    fn once<T>(&self, label: &str, work: impl FnOnce() -> T) -> T {
        let start = cpu_seconds();
        let result = work();
        let per_key = |field| memory_bytes(field).saturating_sub(self.baseline_bytes) / self.keys;
        println!(
            "{label}: {:.2} us and {} resident bytes per key, {} at the peak",
            (cpu_seconds() - start) * 1e6 / self.keys as f64,
            per_key("VmRSS:"),
            per_key("VmHWM:")
        );
        result
    }
}

/// Repeats `work` for long enough to time it, and prints the time per call.
fn repeat<T>(label: &str, mut work: impl FnMut(usize) -> T) {
    let start = cpu_seconds();
    let mut calls = 0;
    while cpu_seconds() - start < 0.15 {
        let end = calls + calls / 2 + 1;
        (calls..end).for_each(|n| drop(black_box(work(n))));
        calls = end;
    }
    println!("{label}: {:.2} us", (cpu_seconds() - start) * 1e6 / calls as f64);
}

/// The CPU time of this thread.
fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux scheduler statistics");
    stat.split_whitespace().next().and_then(|nanos| nanos.parse::<f64>().ok()).expect("a number") / 1e9
}

fn memory_bytes(field: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux process status");
    let kib = status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse::<u64>().ok());
    kib.expect("the field exists") << 10
}
