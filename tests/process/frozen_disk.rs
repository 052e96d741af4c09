//! A storage engine that does not return, as on a frozen disk, blocks only the requests that need its records.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, RwLock, mpsc};
use std::time::Duration;

use bytes::Bytes;
use quorate_core::{KeyRange, RangeRequest, SortOrder};
use quorate_node::Node;
use quorate_node::env::{BoxFuture, ByteStream, Env, Listener, OsEnv};
use quorate_storage::engine::{ProgressFn, Visit};
use quorate_storage::{Batch, DiskSpace, Engine, EngineConfig, EngineError, EngineKind, EngineUsage};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually_blocking};
use quorate_wal::Disk;
use tokio::runtime::{Builder, Handle};

#[derive(Default)]
struct Freezer {
    /// Write-locked while the disk is frozen.
    gate: RwLock<()>,
    gets: AtomicUsize,
}

struct FreezingEngine(Arc<dyn Engine>, Arc<Freezer>);

impl FreezingEngine {
    fn thawed(&self) -> &dyn Engine {
        drop(self.1.gate.read());
        self.0.as_ref()
    }
}

impl Engine for FreezingEngine {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.1.gets.fetch_add(1, SeqCst);
        self.thawed().get(key)
    }

    fn scan(&self, from: &[u8], until: &[u8], visit: Visit<'_, ControlFlow<()>>) -> Result<(), EngineError> {
        self.thawed().scan(from, until, visit)
    }

    fn write(&self, batch: &Batch) -> Result<(), EngineError> {
        self.thawed().write(batch)
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.thawed().flush()
    }

    fn usage(&self) -> Result<EngineUsage, EngineError> {
        self.thawed().usage()
    }

    fn disk(&self) -> Result<Option<DiskSpace>, EngineError> {
        self.thawed().disk()
    }

    fn compact(&self, progress: ProgressFn<'_>) -> Result<(), EngineError> {
        self.thawed().compact(progress)
    }
}

struct FreezingEnv(OsEnv, Arc<Freezer>);

impl Env for FreezingEnv {
    fn open_engine(&self, kind: EngineKind, dir: &Path, config: EngineConfig) -> Result<Arc<dyn Engine>, EngineError> {
        Ok(Arc::new(FreezingEngine(self.0.open_engine(kind, dir, config)?, self.1.clone())))
    }

    fn wall_clock_ms(&self) -> u64 {
        self.0.wall_clock_ms()
    }

    fn random_u64(&self) -> u64 {
        self.0.random_u64()
    }

    fn monotonic(&self) -> Duration {
        self.0.monotonic()
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.0.disk()
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn Send + Sync>> {
        self.0.lock_dir(dir)
    }

    fn connect(&self, url: String) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        self.0.connect(url)
    }

    fn listen(&self, url: String) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        self.0.listen(url)
    }

    fn runtime(&self) -> io::Result<Option<Handle>> {
        self.0.runtime()
    }

    fn spawn_dedicated(&self, name: &'static str, task: BoxFuture<()>) {
        self.0.spawn_dedicated(name, task);
    }

    fn fatal(&self, reason: &str) {
        self.0.fatal(reason);
    }
}

fn serializable(range: KeyRange) -> RangeRequest {
    RangeRequest { serializable: true, ..RangeRequest::new(range) }
}

#[test]
fn the_only_worker_stays_free_for_probes() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let freezer = Arc::new(Freezer::default());
    let node = runtime.block_on(async {
        let node = Node::open(dir.path()).await.unwrap();
        node.keyspace().put("key", "value").await.unwrap();
        // A list of these takes two steps.
        node.keyspace().put("1", vec![7; 1 << 20]).await.unwrap();
        for key in 2..=9 {
            node.keyspace().put(key.to_string(), "value").await.unwrap();
        }
        node.shutdown().await;
        drop(node);
        // After the restart, only the engine has the record.
        let env = Arc::new(FreezingEnv(OsEnv::new(), freezer.clone()));
        Node::builder(dir.path()).env(env).open().await.unwrap()
    });

    // Only the first step of that list finds its record in the cache.
    runtime.block_on(node.local().range(serializable(KeyRange::Single("1".into())))).unwrap();
    let long = serializable(KeyRange::From { start: "1".into() });

    let frozen = freezer.gate.write().unwrap();
    freezer.gets.store(0, SeqCst);
    let all = serializable(KeyRange::From { start: "a".into() });
    let sorted = RangeRequest { sort_order: SortOrder::Descend, ..all.clone() };
    let mut reads = Vec::new();
    for request in [serializable(KeyRange::Single("key".into())), all.clone(), sorted, long] {
        let node = node.clone();
        reads.push(runtime.spawn(async move { node.local().range(request).await.unwrap().body.kvs }));
    }
    let streamed = node.clone();
    reads.push(runtime.spawn(async move {
        streamed.local().range_chunks(all).await.unwrap().read_chunk(10, 1000).await.unwrap().kvs
    }));
    eventually_blocking("every read to reach the disk", || freezer.gets.load(SeqCst) >= reads.len());

    let (probed, (done, finished)) = (node.clone(), mpsc::channel());
    runtime.spawn(async move {
        assert!(!probed.is_standby() && probed.status().db_size_bytes > 0);
        assert!(probed.metrics_text().contains("etcd_mvcc_db_total_size_in_bytes"));
        probed.local().range(serializable(KeyRange::Single("absent".into()))).await.unwrap();
        done.send(()).unwrap();
    });
    finished.recv_timeout(WAIT_TIMEOUT).expect("probes do not wait for the disk");

    drop(frozen);
    for read in reads {
        assert_eq!(runtime.block_on(read).unwrap().last().unwrap().value, "value");
    }
    runtime.block_on(node.shutdown());
}
