//! A simulated machine: a disk, a clock, its own runtime, and a node that can be started and killed.
//!
//! Killing the process drops the runtime, which cancels every task at its current await point.

use crate::clock::MachineClock;
use crate::determinism::{self, WALL_START_SECONDS};
use crate::engine::{EngineFile, SimEngine};
use crate::grpc::CLIENT_PORT;
use crate::network::Network;
use crate::plan::PageCheck;
use crate::random::Random;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_backup::{Archiver, BackupOptions, Location, RestoredCluster};
use quorate_core::{GroupId, KeyRange, View};
use quorate_endpoint::Patience;
use quorate_node::env::{Accepted, BoxFuture, ByteStream, Env, Listener};
use quorate_node::urls::{self, Address};
use quorate_node::{Config, Node, NodeOptions, Restore, Restored};
use quorate_server::{Endpoint, Server, ServerConfig};
use quorate_storage::engine::RedbEngine;
use quorate_storage::testing::alter_values;
use quorate_storage::{Engine, EngineConfig, EngineError, EngineKind, Store, StoreConfig};
use quorate_wal::fault::FaultDisk;
use quorate_wal::{Disk, SyncTime};
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot, watch};

const REBUILD_FILE: &str = "REBUILD";

/// Work that a client runs on a node.
pub type Job = Box<dyn FnOnce(Node) -> BoxFuture<()> + Send>;

/// Access to a machine's running process from outside its runtime.
#[derive(Default)]
pub struct MachineHandle {
    inner: Mutex<HandleState>,
}

#[derive(Default)]
struct HandleState {
    jobs: Option<mpsc::UnboundedSender<Job>>,
    stop: Option<oneshot::Sender<()>>,
    clock: Option<Arc<MachineClock>>,
    node: Option<Node>,
    /// Why the node failed to start or has stopped.
    failure: Option<String>,
    /// The reason passed to `Env::fatal`.
    fatal: Option<String>,
}

impl MachineHandle {
    /// Sends a job to the node. Returns `false` if the process is not running.
    pub fn send(&self, job: Job) -> bool {
        self.inner.lock().jobs.as_ref().is_some_and(|jobs| jobs.send(job).is_ok())
    }

    /// Requests a graceful shutdown, like SIGTERM. Returns `false` if the process is not running.
    pub fn request_stop(&self) -> bool {
        self.inner.lock().stop.take().is_some_and(|stop| stop.send(()).is_ok())
    }

    /// The node, once it has started.
    pub fn node(&self) -> Option<Node> {
        self.inner.lock().node.clone()
    }

    /// The node's handle to a keyspace, if it serves that keyspace.
    pub fn replica(&self, keyspace: &str) -> Option<Node> {
        self.node()?.in_keyspace(keyspace).ok()
    }

    /// The machine's clock, while the machine is up.
    pub fn clock(&self) -> Option<Arc<MachineClock>> {
        self.inner.lock().clock.clone()
    }

    /// Why the node failed to start or has stopped.
    pub fn failure(&self) -> Option<String> {
        self.inner.lock().failure.clone()
    }

    /// The fatal error that ended the process, if any.
    pub fn fatal(&self) -> Option<String> {
        self.inner.lock().fatal.clone()
    }
}

/// One handle per machine, by index.
pub type MachineHandles = Arc<Vec<Arc<MachineHandle>>>;

tokio::task_local! {
    /// The name of the thread that a task would have in production.
    static THREAD: &'static str;
}

/// Generates fsync latencies for a machine's disk.
struct SyncTimes {
    random: Mutex<Random>,
    /// Minimum and maximum.
    bounds_ms: Mutex<(u64, u64)>,
    is_data_disk_hung: watch::Sender<bool>,
}

impl SyncTimes {
    fn draw(&self) -> Option<SyncTime> {
        if *self.is_data_disk_hung.borrow() && THREAD.try_get().ok() != Some("quorate-wal") {
            let mut is_hung = self.is_data_disk_hung.subscribe();
            return Some(Box::pin(async move { drop(is_hung.wait_for(|is_hung| !is_hung).await) }));
        }
        let (min, max) = *self.bounds_ms.lock();
        let time = self.random.lock().millis(min, max);
        (!time.is_zero()).then(|| Box::pin(tokio::time::sleep(time)) as SyncTime)
    }

    /// Creates an empty disk with these latencies.
    fn new_disk(self: &Arc<Self>) -> FaultDisk {
        let disk = FaultDisk::new();
        let times = self.clone();
        disk.set_sync_timer(move || times.draw());
        disk
    }
}

pub struct Machine {
    pub index: usize,
    /// Survives process restarts.
    pub disk: FaultDisk,
    pub pages: PageCheck,
    pub options: NodeOptions,
    /// Applies from the next start.
    pub process_kind: ProcessKind,
    /// Whether each start reverses the setting for compression, so that records are converted under faults.
    pub toggles_compression: bool,
    /// The continuous backup that the process runs.
    pub backup: Option<(Location, BackupOptions)>,
    /// Makes the next write to an engine end in a failed fsync.
    pub fails_next_write: Arc<AtomicBool>,
    sync_times: Arc<SyncTimes>,
    network: Network,
    handles: MachineHandles,
    config: Config,
    boot: Option<Boot>,
    random_state: Arc<AtomicU64>,
    wall_clock_offset_ms: Arc<AtomicI64>,
    rate: f64,
    /// Start and end of the current pause, which simulates SIGSTOP.
    paused: Option<(Duration, Duration)>,
}

struct Boot {
    runtime: Runtime,
    clock: Arc<MachineClock>,
}

impl Machine {
    /// Creates a machine that is powered off.
    pub fn new(
        index: usize,
        network: Network,
        handles: MachineHandles,
        config: Config,
        process_kind: ProcessKind,
        seed: u64,
    ) -> Machine {
        let random = Mutex::new(Random::new(seed).fork("disk"));
        let sync_times =
            Arc::new(SyncTimes { random, bounds_ms: Mutex::default(), is_data_disk_hung: watch::Sender::new(false) });
        Machine {
            index,
            disk: sync_times.new_disk(),
            pages: PageCheck::Checked,
            options: NodeOptions::default(),
            toggles_compression: false,
            backup: None,
            fails_next_write: Arc::default(),
            sync_times,
            network,
            handles,
            config,
            process_kind,
            boot: None,
            random_state: Arc::new(AtomicU64::new(seed)),
            wall_clock_offset_ms: Arc::default(),
            rate: 1.0,
            paused: None,
        }
    }

    pub fn is_up(&self) -> bool {
        self.boot.is_some()
    }

    /// Whether the node has heard from a leader recently.
    pub fn has_leader(&self) -> bool {
        self.enter(|| self.handle().node().is_some_and(|node| node.has_leader()))
    }

    /// Runs `query` in the machine's runtime, so that it reads the machine's clock.
    pub fn enter<T>(&self, query: impl FnOnce() -> T) -> T {
        let _within = self.boot.as_ref().map(|boot| boot.runtime.enter());
        query()
    }

    pub fn data_dir(&self) -> &Path {
        &self.config.data_dir
    }

    /// The configuration for the next start.
    pub fn config_mut(&mut self) -> &mut Config {
        &mut self.config
    }

    /// Kills the process and replaces the disk with an empty one.
    pub fn wipe(&mut self) {
        self.kill();
        self.disk = self.sync_times.new_disk();
    }

    /// Sets the latency range of WAL syncs, in milliseconds.
    pub fn set_sync_ms(&self, (min, max): (u64, u64)) {
        *self.sync_times.bounds_ms.lock() = (min, max);
    }

    /// While this is set, no flush of an engine returns. The WAL goes on working, as on a disk of its own.
    #[cfg(test)]
    pub fn set_data_disk_hung(&self, is_hung: bool) {
        self.sync_times.is_data_disk_hung.send_replace(is_hung);
    }

    fn handle(&self) -> Arc<MachineHandle> {
        self.handles[self.index].clone()
    }

    /// Boots the machine. The node starts during the following ticks.
    pub fn start(&mut self, now: Duration) {
        let runtime = paused_runtime();
        let clock = Arc::new(MachineClock::new(now, self.rate));
        let (jobs, queue) = mpsc::unbounded_channel();
        let handle = self.handle();
        *handle.inner.lock() = HandleState { jobs: Some(jobs), clock: Some(clock.clone()), ..HandleState::default() };
        let env = self.env(clock.clone());
        self.options.disable_compression ^= self.toggles_compression;
        let start =
            Process::start(Config { options: self.options.clone(), ..self.config.clone() }, self.process_kind, env);
        runtime.spawn(run_process(start, self.backup.clone(), handle, queue));
        self.boot = Some(Boot { runtime, clock });
        self.paused = None;
    }

    fn env(&self, clock: Arc<MachineClock>) -> Arc<SimEnv> {
        Arc::new(SimEnv {
            patience: Patience::default(),
            machine: self.index,
            disk: self.disk.clone(),
            pages: self.pages,
            fails_next_write: self.fails_next_write.clone(),
            network: self.network.clone(),
            clock,
            handles: self.handles.clone(),
            random_state: self.random_state.clone(),
            wall_clock_offset_ms: self.wall_clock_offset_ms.clone(),
            dead: Arc::new(AtomicBool::new(false)),
        })
    }

    /// Restores the data directory from snapshot bytes. The machine must be off.
    pub fn restore(&self, snapshot_bytes: &[u8]) -> Result<Restored, String> {
        let snapshot = PathBuf::from("/copy");
        let written = self.disk.create(&snapshot).and_then(|file| file.write_at(0, snapshot_bytes));
        written.map_err(|error| error.to_string())?;
        let restore = Restore {
            snapshot,
            check_hash: self.process_kind.appends_snapshot_hash(),
            revision_bump: 0,
            config: self.config.clone(),
        };
        let env: Arc<dyn Env> = self.env(Arc::new(MachineClock::new(Duration::ZERO, 1.0)));
        let restored = paused_runtime().block_on(quorate_node::restore(&restore, &env, |_, _| {}));
        restored.map_err(|error| error.to_string())
    }

    /// Restores the data directory from a continuous backup. The machine must be off.
    pub fn restore_cluster(&self, plan: &quorate_backup::Plan) -> Result<RestoredCluster, String> {
        let env: Arc<dyn Env> = self.env(Arc::new(MachineClock::new(Duration::ZERO, 1.0)));
        let restore = plan.restore_cluster(&self.config, self.options.encryption.as_ref(), 0, &env, |_, _| {});
        paused_runtime().block_on(restore).map_err(|error| error.to_string())
    }

    /// Changes the value of one live key and keeps all checksums valid, so that this replica silently diverges. The
    /// machine must be off. Returns the key, or `None` if the store is empty.
    pub fn diverge(&self) -> Result<Option<Bytes>, String> {
        self.diverge_engine(&self.config.data_dir)
    }

    /// As [`diverge`](Self::diverge), for the engine in `dir`.
    pub fn diverge_engine(&self, dir: &Path) -> Result<Option<Bytes>, String> {
        let env = self.env(Arc::new(MachineClock::new(Duration::ZERO, 1.0)));
        let engine = env.open_engine(EngineKind::Redb, dir, EngineConfig::default());
        let engine = engine.map_err(|error| error.to_string())?;
        let store = Store::open(engine, GroupId::DEFAULT, StoreConfig::default()).map_err(|error| error.to_string())?;
        let mut live = None;
        store.view().keys(&KeyRange::From { start: Bytes::new() }, store.revision(), &mut |key, meta| {
            live = Some((Bytes::copy_from_slice(key), meta.modified));
            ControlFlow::Break(())
        });
        let Some((key, rev)) = live else { return Ok(None) };
        // Clear the rebuild record: a member with too many past rebuilds does not rebuild again, and old entries would
        // hide a new one.
        let record = dir.join(REBUILD_FILE);
        if self.disk.files().contains(&record) {
            env.disk().remove(&record).map_err(|error| error.to_string())?;
        }
        alter_values(&Arc::new(store), |record| record.rev == rev).map_err(|error| error.to_string())?;
        Ok(Some(key))
    }

    /// Path of the default keyspace's engine file, if it exists yet.
    pub fn engine_file(&self) -> Option<PathBuf> {
        EngineKind::Redb.path(&self.config.data_dir).filter(|file| self.disk.files().contains(file))
    }

    /// The record that the member wrote when it rebuilt itself, if any.
    pub fn rebuild_record(&self) -> Option<String> {
        let file = self.config.data_dir.join(REBUILD_FILE);
        self.disk.files().contains(&file).then(|| String::from_utf8_lossy(&self.disk.content(&file)).into_owned())
    }

    /// Steps the wall clock forward or backward.
    pub fn step_wall_clock(&self, by_ms: i64) {
        self.wall_clock_offset_ms.fetch_add(by_ms, Ordering::SeqCst);
    }

    pub fn has_true_wall_clock(&self) -> bool {
        self.wall_clock_offset_ms.load(Ordering::SeqCst) == 0
    }

    /// Kills the process. Unsynced writes remain in the page cache.
    pub fn kill(&mut self) {
        self.disk.kill();
        self.turn_off();
    }

    /// Cuts the power. `seed` determines which unsynced writes survive.
    pub fn power_cut(&mut self, seed: u64) {
        self.disk.power_cut(seed);
        self.turn_off();
    }

    fn turn_off(&mut self) {
        self.fails_next_write.store(false, Ordering::SeqCst);
        let handle = self.handle();
        let mut inner = handle.inner.lock();
        let state = std::mem::take(&mut *inner);
        drop(inner);
        self.network.remove_listeners(self.index);
        // Drop the tasks first, because they also hold handles to the node.
        drop(self.boot.take());
        drop(state);
        self.paused = None;
    }

    pub fn is_paused(&self) -> bool {
        self.paused.is_some()
    }

    /// Suspends the process for `length`.
    pub fn pause(&mut self, now: Duration, length: Duration) {
        let since = self.paused.map_or(now, |(since, _)| since);
        self.paused = Some((since, now + length));
    }

    /// Sets the clock rate, in local seconds per world second.
    pub fn set_rate(&mut self, rate: f64) {
        self.rate = rate;
        if let Some(boot) = &self.boot {
            boot.clock.set_rate(rate);
        }
    }

    /// Runs the machine for one tick, starting at world time `now`.
    pub fn tick(&mut self, now: Duration, tick: Duration) {
        let Some(boot) = &self.boot else { return };
        let mut missed = Duration::ZERO;
        if let Some((since, until)) = self.paused {
            if now < until {
                return;
            }
            missed = now - since;
            self.paused = None;
        }
        determinism::set_wall_offset_ms(self.wall_clock_offset_ms.load(Ordering::SeqCst));
        boot.runtime.block_on(async {
            let end = boot.clock.begin_tick(now, tick, missed);
            if !missed.is_zero() {
                // The clock kept running during the pause, so all overdue timers fire at once.
                tokio::time::advance(boot.clock.local(missed)).await;
            }
            tokio::time::sleep_until(end).await;
        });
        determinism::set_wall_offset_ms(0);
    }
}

/// Creates a runtime whose clock advances only when all tasks are idle.
///
/// # Panics
/// If the runtime cannot be built.
pub fn paused_runtime() -> Runtime {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    #[allow(clippy::expect_used)]
    runtime.expect("a current-thread runtime needs no OS resources")
}

/// What a machine's process runs.
#[derive(Clone, Copy, Debug)]
pub enum ProcessKind {
    /// A node without the API layer.
    Node,
    /// A complete server.
    Server {
        /// Maximum size of a request, and of a watch response fragment.
        request_bytes_max: usize,
    },
}

impl ProcessKind {
    /// Whether its snapshots end with an integrity hash.
    fn appends_snapshot_hash(self) -> bool {
        match self {
            ProcessKind::Node => false,
            ProcessKind::Server { .. } => true,
        }
    }
}

enum Process {
    Node(Node),
    Server(Box<Server>),
}

impl Process {
    async fn start(config: Config, process_kind: ProcessKind, env: Arc<SimEnv>) -> Result<Process, String> {
        match process_kind {
            ProcessKind::Node => {
                Node::start_in(config, env).await.map(Process::Node).map_err(|error| error.to_string())
            }
            ProcessKind::Server { request_bytes_max } => {
                let server = Server::start_in(server_config(config, request_bytes_max)?, env).await;
                server.map(|server| Process::Server(Box::new(server))).map_err(|error| error.to_string())
            }
        }
    }

    fn node(&self) -> &Node {
        match self {
            Process::Node(node) => node,
            Process::Server(server) => server.node(),
        }
    }

    /// Shuts down gracefully, as on SIGTERM.
    async fn stop(self) {
        match self {
            Process::Node(node) => node.shutdown().await,
            Process::Server(server) => server.shutdown().await,
        }
    }
}

/// The default server configuration, except for `max-request-bytes`.
fn server_config(node: Config, request_bytes_max: usize) -> Result<ServerConfig, String> {
    let mut config = ServerConfig::parse([], []).map_err(|error| error.to_string())?;
    config.limits.request_bytes_max = request_bytes_max;
    // The defaults depend on the host, but a seed must behave identically on every host.
    config.limits.inflight_bytes_max = 256 << 20;
    config.limits.answer_bytes_max = 256 << 20;
    config.node.options.memory_bytes = None;
    let listen = Endpoint::Tcp { host: node.name.clone(), port: CLIENT_PORT, tls: false };
    Ok(ServerConfig { listen_client: vec![listen], node: Config { request_bytes_max, ..node }, ..config })
}

/// The simulated process: starts the node or server, then runs client jobs until it stops.
async fn run_process(
    start: impl Future<Output = Result<Process, String>>,
    backup: Option<(Location, BackupOptions)>,
    handle: Arc<MachineHandle>,
    mut jobs: mpsc::UnboundedReceiver<Job>,
) {
    let started = start.await.and_then(|process| {
        let archiver = backup.map(|(location, options)| Archiver::start_at(process.node(), location, options));
        Ok((process, archiver.transpose().map_err(|error| error.to_string())?))
    });
    let (process, _archiver) = match started {
        Ok(started) => started,
        Err(error) => {
            handle.inner.lock().failure = Some(error);
            return;
        }
    };
    let node = process.node().clone();
    let (stop, mut stopped) = oneshot::channel();
    handle.inner.lock().stop = Some(stop);
    handle.inner.lock().node = Some(node.clone());
    loop {
        tokio::select! {
            biased;
            error = node.stopped() => {
                let mut inner = handle.inner.lock();
                inner.failure = Some(error.to_string());
                inner.jobs = None;
                return;
            }
            Ok(()) = &mut stopped => {
                let reason = tokio::select! {
                    biased;
                    // Report a failure immediately, however long the server takes to shut down.
                    error @ quorate_node::Error::Fatal(_) = node.stopped() => error.to_string(),
                    () = process.stop() => "stopped on request".into(),
                };
                let mut inner = handle.inner.lock();
                inner.failure = Some(reason);
                inner.jobs = None;
                return;
            }
            job = jobs.recv() => match job {
                Some(job) => { tokio::spawn(job(node.clone())); }
                None => return,
            },
        }
    }
}

/// The environment of a simulated node.
struct SimEnv {
    patience: Patience,
    machine: usize,
    disk: FaultDisk,
    pages: PageCheck,
    fails_next_write: Arc<AtomicBool>,
    network: Network,
    clock: Arc<MachineClock>,
    handles: MachineHandles,
    random_state: Arc<AtomicU64>,
    wall_clock_offset_ms: Arc<AtomicI64>,
    dead: Arc<AtomicBool>,
}

impl Env for SimEnv {
    fn wall_clock_ms(&self) -> u64 {
        let now = WALL_START_SECONDS * 1000 + self.clock.world_now().as_millis() as u64;
        now.saturating_add_signed(self.wall_clock_offset_ms.load(Ordering::SeqCst))
    }

    fn random_u64(&self) -> u64 {
        determinism::mix(self.random_state.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::SeqCst))
    }

    fn monotonic(&self) -> Duration {
        self.clock.world_now()
    }

    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk.clone())
    }

    fn lock_dir(&self, _dir: &Path) -> io::Result<Box<dyn Send + Sync>> {
        // No lock is needed: the simulation never runs two processes on one machine.
        Ok(Box::new(()))
    }

    fn open_engine(&self, kind: EngineKind, dir: &Path, config: EngineConfig) -> Result<Arc<dyn Engine>, EngineError> {
        match kind {
            EngineKind::Redb => {
                let path = dir.join("engine.redb");
                let failed = |source| EngineError::Io { path: path.clone(), source };
                let config = match self.pages {
                    PageCheck::Checked => config,
                    PageCheck::Trusted => EngineConfig::with_cache(config.cache_bytes),
                };
                let open = |file| {
                    let redb = RedbEngine::with_backend("engine.redb", EngineFile(file), config);
                    redb.map(|redb| SimEngine {
                        redb,
                        disk: self.disk.clone(),
                        fails_next_write: self.fails_next_write.clone(),
                    })
                };
                match self.disk.open(&path) {
                    Ok(file) => return Ok(Arc::new(open(file)?)),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(failed(error)),
                }
                // Like the real engine, create the file under a temporary name and rename it once complete.
                let new = dir.join("engine.redb.new");
                match self.disk.remove(&new) {
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
                    Ok(()) | Err(_) => {}
                }
                let engine = open(self.disk.create(&new).map_err(failed)?)?;
                self.disk.rename(&new, &path).and_then(|()| self.disk.sync_dir(dir)).map_err(failed)?;
                Ok(Arc::new(engine))
            }
            EngineKind::Sled | EngineKind::Memory => quorate_storage::open_engine(EngineKind::Memory, dir, config),
        }
    }

    fn begin_replacement(&self, dir: &Path) -> io::Result<PathBuf> {
        let new = dir.join("replacement");
        self.remove_files(&new)?;
        Ok(new)
    }

    fn finish_replacement(&self, kind: EngineKind, dir: &Path) -> io::Result<()> {
        if kind != EngineKind::Redb {
            return Ok(());
        }
        let new = dir.join("replacement");
        match self.disk.rename(&new.join("engine.redb"), &dir.join("engine.redb")) {
            // The file is missing if an earlier call got this far.
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        // The rename crosses directories, so sync both.
        self.disk.sync_dir(&new)?;
        self.disk.sync_dir(dir)?;
        self.remove_files(&new)
    }

    fn remove_engine_dir(&self, dir: &Path) -> io::Result<()> {
        self.remove_files(&dir.join("replacement"))?;
        self.remove_files(dir)
    }

    fn patience(&self) -> Patience {
        self.patience.clone()
    }

    fn connect(&self, url: String) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        let handles = self.handles.clone();
        let peer_clock = move |machine: usize| handles[machine].clock();
        match address(&url) {
            Ok(address) => {
                Box::pin(self.network.clone().connect(self.machine, self.clock.clone(), peer_clock, address))
            }
            Err(error) => Box::pin(async move { Err(error) }),
        }
    }

    fn resolve(&self, _endpoint: quorate_endpoint::Endpoint) -> BoxFuture<io::Result<Vec<SocketAddr>>> {
        Box::pin(std::future::ready(Ok(self.network.resolve(self.machine))))
    }

    fn listen(&self, url: String) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        let listening = address(&url).and_then(|address| self.network.listen(self.machine, address));
        Box::pin(async move { Ok(Box::new(SimListener(listening?)) as Box<dyn Listener>) })
    }

    fn spawn_dedicated(&self, name: &'static str, task: BoxFuture<()>) {
        tokio::spawn(THREAD.scope(name, task));
    }

    fn fatal(&self, reason: &str) {
        if !self.dead.swap(true, Ordering::SeqCst) {
            // The process exits here. Its tasks run until the end of the tick, so isolate them: reject disk writes and
            // new jobs, and close all connections. A disk that has lost power stays off, so that the world still knows
            // it may lose its cache.
            if !self.disk.is_off() {
                self.disk.kill();
            }
            let mut inner = self.handles[self.machine].inner.lock();
            inner.fatal = Some(reason.to_owned());
            inner.jobs = None;
            drop(inner);
            self.network.disconnect(self.machine);
        }
    }
}

impl SimEnv {
    /// The simulated disk has no directories, so this is how one is removed.
    fn remove_files(&self, dir: &Path) -> io::Result<()> {
        for name in self.disk.list(dir)? {
            self.disk.remove(&dir.join(name))?;
        }
        self.disk.sync_dir(dir)
    }
}

struct SimListener(mpsc::UnboundedReceiver<Accepted>);

impl Listener for SimListener {
    fn accept(&mut self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>> {
        Box::pin(async move { self.0.recv().await.ok_or_else(|| io::ErrorKind::NotConnected.into()) })
    }
}

/// Extracts `host:port` from a URL.
fn address(url: &str) -> io::Result<String> {
    match urls::address(url).map_err(io::Error::other)? {
        Address::Tcp(address) => Ok(address),
        Address::Unix(_) => Err(io::Error::other(format!("{url}: the simulated network has no Unix sockets"))),
    }
}
