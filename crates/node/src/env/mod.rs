//! The node's interface to its environment: randomness, wall clock, files, network and blocking threads.
//!
//! Timers and tasks come from tokio. In production they run on the node's own runtime, and in a simulation on a paused,
//! single-threaded one.
//!
//! INVARIANT(env): code below `crates/server` accesses the environment only through this module, except for storage
//! engines that own their files. `cargo xtask boundary` checks this.

#[doc(hidden)]
pub mod bulkhead;
pub(crate) mod disk_reads;
pub(crate) mod large_values;
mod os;
mod paused_clock;
#[cfg_attr(not(feature = "tls"), path = "without_peer_tls.rs")]
mod peer_tls;

#[doc(hidden)]
pub use disk_reads::allow_handoff;
pub use os::{OsEnv, bind, bind_path, make_new_files_private};
pub(crate) use paused_clock::in_real_time;
#[cfg(feature = "tls")]
pub use peer_tls::PeerTls;

use quorate_endpoint::{Endpoint, Patience};
use quorate_storage::{Engine, EngineConfig, EngineError, EngineKind, open_engine};
use quorate_wal::Disk;
use std::cell::Cell;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::{Handle, RuntimeFlavor};

/// The boxed future that this module's traits return.
pub type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// A byte stream between two members.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// A stream that a peer opened.
pub struct Accepted {
    /// Resolves to the stream after any TLS handshake. This can be slow, so await it outside the accept loop.
    pub opening: BoxFuture<io::Result<Box<dyn ByteStream>>>,
    /// The remote address, for logs.
    pub from: String,
}

/// Accepts byte streams from peers.
pub trait Listener: Send {
    /// Accepts the next stream. Cancel-safe.
    fn accept(&mut self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>>;
}

/// The environment that a node runs in: the operating system or a simulation.
pub trait Env: Send + Sync + 'static {
    /// Milliseconds since the Unix epoch, for human-readable timestamps. Never used for decisions.
    fn wall_clock_ms(&self) -> u64;

    /// A random number.
    fn random_u64(&self) -> u64;

    /// Monotonic time since an arbitrary point, for measurements only. Works on threads without a tokio runtime.
    fn monotonic(&self) -> std::time::Duration;

    /// The file system.
    fn disk(&self) -> Arc<dyn Disk>;

    /// Locks a data or WAL directory for this process, until the guard is dropped or the process exits.
    ///
    /// # Errors
    /// `WouldBlock` if another process holds the lock.
    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn Send + Sync>>;

    /// Opens the storage engine in `dir`. An engine owns its files, so a simulation overrides this to use its own disk.
    ///
    /// # Errors
    /// The engine's files are in use, unreadable or corrupt.
    fn open_engine(&self, kind: EngineKind, dir: &Path, config: EngineConfig) -> Result<Arc<dyn Engine>, EngineError> {
        open_engine(kind, dir, config)
    }

    /// Returns the directory in which to build a replacement for the engine in `dir`. See
    /// [`quorate_storage::begin_replacement`].
    ///
    /// # Errors
    /// The file system fails.
    fn begin_replacement(&self, dir: &Path) -> io::Result<PathBuf> {
        quorate_storage::begin_replacement(dir)
    }

    /// Swaps in the replacement engine, unless that is already done. See [`quorate_storage::finish_replacement`].
    ///
    /// # Errors
    /// The file system fails.
    fn finish_replacement(&self, kind: EngineKind, dir: &Path) -> io::Result<()> {
        quorate_storage::finish_replacement(kind, dir)
    }

    /// Deletes the directory of a replica with its engine. Succeeds if it does not exist.
    ///
    /// # Errors
    /// The file system fails.
    fn remove_engine_dir(&self, dir: &Path) -> io::Result<()> {
        os::remove_dir(dir)
    }

    /// Whether [`Self::move_engine_dir`] can move between these directories, which need not exist yet.
    fn is_same_mount(&self, _dir: &Path, _other: &Path) -> bool {
        true
    }

    /// Durably moves the directory of a closed engine, within one file system.
    ///
    /// # Errors
    /// The file system fails.
    fn move_engine_dir(&self, from: &Path, to: &Path) -> io::Result<()> {
        let disk = self.disk();
        disk.rename(from, to)?;
        [to, from].into_iter().filter_map(Path::parent).try_for_each(|parent| disk.sync_dir(parent))
    }

    /// Dials a member's URL. See [`crate::urls`].
    fn connect(&self, url: String) -> BoxFuture<io::Result<Box<dyn ByteStream>>>;

    /// Dials one of the addresses that the host of `url` resolves to. TLS still verifies the URL's host. The default
    /// dials the address as if it were the host.
    fn connect_to(&self, url: String, address: SocketAddr) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        self.connect(format!("http{}://{address}", if crate::common::urls::is_tls(&url) { "s" } else { "" }))
    }

    /// The memory of how long connections take. The default remembers nothing, so no timeout grows.
    fn patience(&self) -> Patience {
        Patience::default()
    }

    /// Whether TLS listeners accept only peers with a trusted certificate.
    fn authenticates_peers(&self) -> bool {
        false
    }

    /// The addresses of an endpoint, used to recognize two URLs of one member. The default resolves nothing.
    fn resolve(&self, _endpoint: Endpoint) -> BoxFuture<io::Result<Vec<SocketAddr>>> {
        Box::pin(async { Ok(Vec::new()) })
    }

    /// Listens on a member's URL.
    fn listen(&self, url: String) -> BoxFuture<io::Result<Box<dyn Listener>>>;

    /// The runtime reserved for the node's own tasks, so that the caller's work cannot starve Raft. With `None`, they
    /// run on the runtime that starts the node.
    ///
    /// # Errors
    /// The runtime cannot be created.
    fn runtime(&self) -> io::Result<Option<Handle>> {
        Ok(None)
    }

    /// Whether the calling task has a paused clock, while the node's own tasks run in real time.
    #[doc(hidden)]
    fn is_callers_clock_paused(&self) -> bool {
        false
    }

    /// Runs a future that blocks on disk I/O or computation for a long time. In production it gets its own thread.
    fn spawn_dedicated(&self, name: &'static str, task: BoxFuture<()>);

    /// The size of the file system that holds `path`, or will once it is created, if that is known.
    fn disk_bytes(&self, _path: &Path) -> Option<u64> {
        None
    }

    /// Ends the process after an unrecoverable failure, such as an fsync error or corruption of acknowledged data. In
    /// production it logs and aborts.
    fn fatal(&self, reason: &str);
}

/// Runs slow disk I/O or computation within a task, moving the worker's other tasks to another thread. On a
/// single-threaded runtime, as in a simulation, they wait instead.
pub(crate) fn blocking<T>(work: impl FnOnce() -> T) -> T {
    if is_multi_thread() { tokio::task::block_in_place(work) } else { work() }
}

/// The cores that the node can use. A simulation has one on any machine.
pub(crate) fn cores() -> usize {
    if is_multi_thread() { std::thread::available_parallelism().map_or(1, usize::from) } else { 1 }
}

pub(crate) fn is_multi_thread() -> bool {
    Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

thread_local! {
    static SIMULATED_SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Makes this thread's random numbers deterministic, for single-threaded simulations. `None` restores real randomness.
pub fn seed_thread(seed: Option<u64>) {
    SIMULATED_SEED.with(|cell| cell.set(seed));
}

/// A random number, derived from this thread's seed if it has one and from the operating system otherwise.
pub(crate) fn thread_random_u64() -> u64 {
    SIMULATED_SEED.with(|cell| match cell.get() {
        Some(seed) => {
            // SplitMix64 (Steele, Lea, Flood 2014).
            let state = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
            cell.set(Some(state));
            let z = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            z ^ (z >> 31)
        }
        None => os::random_u64(),
    })
}
