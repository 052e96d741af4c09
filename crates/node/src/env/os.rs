//! The production [`Env`], backed by the operating system.

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this is the real environment")]

use super::peer_tls::{self, PeerTls, TlsServer};
use super::{Accepted, BoxFuture, ByteStream, Env, Listener};
use crate::common::urls;
use parking_lot::Mutex;
use quorate_endpoint::{Endpoint, Patience, socket_path};
use quorate_wal::{Disk, OsDisk};
use rustix::fs::Mode;
use rustix::net::sockopt;
use std::fs::{OpenOptions, Permissions};
use std::future::Future;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tokio::net::{TcpListener, TcpSocket, TcpStream, ToSocketAddrs, UnixListener, lookup_host};
use tokio::runtime::{Builder, Handle, Runtime};

/// The operating system as an [`Env`].
pub struct OsEnv {
    start: Instant,
    disk: Arc<OsDisk>,
    peer_tls: Option<PeerTls>,
    reuse_port: bool,
    print_fatal: fn(&str),
    patience: Patience,
    runtime: NodeRuntime,
}

impl OsEnv {
    /// Creates an environment in which peers use plain TCP.
    pub fn new() -> Self {
        Self {
            start: Instant::now(),
            disk: Arc::new(OsDisk),
            peer_tls: None,
            reuse_port: false,
            print_fatal: |line| eprintln!("{line}"),
            patience: Patience::default(),
            runtime: NodeRuntime::default(),
        }
    }

    /// Enables TLS for `https` peer URLs.
    #[cfg(feature = "tls")]
    pub fn with_peer_tls(self, tls: PeerTls) -> Self {
        Self { peer_tls: Some(tls), ..self }
    }

    /// Sets whether listeners use `SO_REUSEPORT`.
    pub fn with_reuse_port(self, reuse_port: bool) -> Self {
        Self { reuse_port, ..self }
    }

    /// Sets the function that prints the last line before [`Env::fatal`] aborts the process. A program that buffers its
    /// log should flush it there. The default prints on standard error.
    pub fn with_fatal_printer(self, print_fatal: fn(&str)) -> Self {
        Self { print_fatal, ..self }
    }
}

/// The node's runtime uses half of the cores, up to this many threads. Raft and apply are one task each, and tasks that
/// keep waking each other run fastest on one thread.
const THREADS_MAX: usize = 4;

/// The runtime shared by the nodes of an [`OsEnv`]. It starts on first use. Dropping the `OsEnv` cancels the remaining
/// tasks at their next await point.
#[derive(Default)]
struct NodeRuntime(Mutex<Option<Runtime>>);

impl NodeRuntime {
    fn handle(&self) -> io::Result<Handle> {
        let mut runtime = self.0.lock();
        let runtime = match &mut *runtime {
            Some(runtime) => runtime,
            none => {
                let threads =
                    std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).clamp(1, THREADS_MAX));
                none.insert(
                    Builder::new_multi_thread()
                        .worker_threads(threads)
                        .thread_name("quorate-node")
                        .enable_all()
                        .build()?,
                )
            }
        };
        Ok(runtime.handle().clone())
    }
}

impl Drop for NodeRuntime {
    fn drop(&mut self) {
        // The last owner may be an async task, which must not block on joining threads.
        if let Some(runtime) = self.0.get_mut().take() {
            runtime.shutdown_background();
        }
    }
}

/// Listens on the first address that can be bound. With `reuse_port` (`SO_REUSEPORT`), processes of one user that all
/// set it can share an address, and the kernel distributes connections among them.
///
/// # Errors
/// The error from the last address, or `InvalidInput` if the name resolves to none.
pub async fn bind(address: impl ToSocketAddrs, reuse_port: bool) -> io::Result<TcpListener> {
    let mut failure = io::Error::new(io::ErrorKind::InvalidInput, "the host name resolves to no address");
    for address in lookup_host(address).await? {
        // As in Go, `0.0.0.0` means all addresses, including IPv6 ones if available.
        if address.ip() == IpAddr::V4(Ipv4Addr::UNSPECIFIED)
            && let Ok(listener) = bind_one(SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port())), reuse_port)
        {
            return Ok(listener);
        }
        match bind_one(address, reuse_port) {
            Ok(listener) => return Ok(listener),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

fn bind_one(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if address.is_ipv6() {
        // Some systems default to IPv6 only (net.ipv6.bindv6only).
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    // As in `TcpListener::bind`, a previous process's lingering connections must not block the port.
    socket.set_reuseaddr(true)?;
    if reuse_port {
        socket.set_reuseport(true)?;
    }
    socket.bind(address)?;
    socket.listen(1024)
}

impl Default for OsEnv {
    fn default() -> Self {
        Self::new()
    }
}

pub(super) fn random_u64() -> u64 {
    rand::random()
}

pub(super) fn remove_dir(dir: &Path) -> io::Result<()> {
    std::fs::remove_dir_all(dir)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

impl Env for OsEnv {
    fn wall_clock_ms(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64)
    }

    fn random_u64(&self) -> u64 {
        random_u64()
    }

    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }

    fn lock_dir(&self, dir: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let file = OpenOptions::new().create(true).truncate(false).write(true).mode(0o600).open(dir.join("LOCK"))?;
        file.try_lock()?;
        Ok(Box::new(file))
    }

    fn is_same_mount(&self, dir: &Path, other: &Path) -> bool {
        let existing =
            |dir: &Path| dir.ancestors().find_map(|dir| Some((dir.join(".absent"), dir.metadata().ok()?.dev())));
        let Some(((from, device), (to, other_device))) = existing(dir).zip(existing(other)) else { return true };
        // Bind mounts share their device. Linux compares the mounts before it finds that there is no such file.
        device == other_device
            && !std::fs::rename(from, to).is_err_and(|error| error.kind() == io::ErrorKind::CrossesDevices)
    }

    fn patience(&self) -> Patience {
        self.patience.clone()
    }

    fn connect(&self, url: String) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        let tls = self.peer_tls.as_ref().map(|tls| tls.client.clone());
        Box::pin(async move {
            let (endpoint, tls) = endpoint_with_tls(&url, tls)?;
            Ok(Box::new(endpoint.dial(tls.as_ref(), configure_socket).await?) as Box<dyn ByteStream>)
        })
    }

    fn connect_to(&self, url: String, address: SocketAddr) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
        let tls = self.peer_tls.as_ref().map(|tls| tls.client.clone());
        Box::pin(async move {
            let (endpoint, tls) = endpoint_with_tls(&url, tls)?;
            Ok(Box::new(endpoint.dial_address(address, tls.as_ref(), configure_socket).await?) as Box<dyn ByteStream>)
        })
    }

    fn authenticates_peers(&self) -> bool {
        self.peer_tls.as_ref().and_then(|tls| tls.server.as_ref()).is_some_and(TlsServer::requires_certificates)
    }

    fn resolve(&self, endpoint: Endpoint) -> BoxFuture<io::Result<Vec<SocketAddr>>> {
        Box::pin(async move { endpoint.resolve().await })
    }

    fn listen(&self, url: String) -> BoxFuture<io::Result<Box<dyn Listener>>> {
        let tls = self.peer_tls.as_ref().and_then(|tls| tls.server.clone());
        let reuse_port = self.reuse_port;
        Box::pin(async move {
            let (endpoint, tls) = endpoint_with_tls(&url, tls)?;
            Ok(match endpoint {
                Endpoint::Tcp { host, port, .. } => {
                    Box::new(Tcp { listener: bind((host, port), reuse_port).await?, tls }) as Box<dyn Listener>
                }
                Endpoint::Unix { path, .. } => Box::new(Unix::bind(path, tls)?),
            })
        })
    }

    fn runtime(&self) -> io::Result<Option<Handle>> {
        self.runtime.handle().map(Some)
    }

    fn is_callers_clock_paused(&self) -> bool {
        if super::is_multi_thread() {
            return false;
        }
        let before = tokio::time::Instant::now();
        let real = Instant::now();
        while real.elapsed().is_zero() {
            std::hint::spin_loop();
        }
        before.elapsed().is_zero()
    }

    fn spawn_dedicated(&self, name: &'static str, task: BoxFuture<()>) {
        // Use a separate runtime for timers, because the task may still have to write after the caller's has shut down.
        let task = Arc::new(Mutex::new(Some(task)));
        let run = move || match (task.lock().take(), Builder::new_current_thread().enable_time().build()) {
            (Some(task), Ok(runtime)) => runtime.block_on(task),
            (_, Err(error)) => tracing::error!(%error, name, "cannot start the runtime of a dedicated thread"),
            (None, Ok(_)) => {}
        };
        let Err(error) = std::thread::Builder::new().name(name.into()).spawn(run.clone()) else { return };
        match Handle::try_current() {
            Ok(runtime) => {
                tracing::warn!(%error, name, "cannot start a thread, so its work waits for one; raise the limit on threads");
                runtime.spawn_blocking(run);
            }
            Err(_) => self.fatal(&format!("cannot start thread {name}: {error}; raise the process limit (ulimit -u)")),
        }
    }

    fn disk_bytes(&self, path: &Path) -> Option<u64> {
        let space = path.ancestors().chain([Path::new(".")]).find_map(|path| quorate_os::disk::space(path).ok());
        space?.map(|space| space.total_bytes)
    }

    fn fatal(&self, reason: &str) {
        tracing::error!(reason, "fatal: aborting to avoid acknowledging writes that are not durable");
        (self.print_fatal)(&format!("quorate: fatal: {reason}"));
        std::process::abort();
    }
}

/// The umask from before [`make_new_files_private`].
static INHERITED_UMASK: OnceLock<Mode> = OnceLock::new();

/// Sets the process's umask to 077. This covers the files of libraries that take no mode, such as sled and the
/// `file://` object store. Child processes inherit it. Unix sockets keep the previous umask, which decides who may
/// connect.
pub fn make_new_files_private() {
    INHERITED_UMASK.get_or_init(|| rustix::process::umask(Mode::RWXG | Mode::RWXO));
}

/// Binds a Unix socket, first removing a stale socket file left by a killed process. `@name` is an abstract socket.
///
/// # Errors
/// Another process is listening on the path, or it cannot be bound.
#[allow(clippy::unnecessary_cast, reason = "a mode has 16 bits on macOS")]
pub fn bind_path(path: &Path) -> io::Result<UnixListener> {
    let path = &socket_path(path);
    if path.exists() && std::os::unix::net::UnixStream::connect(path).is_err() {
        std::fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    // An abstract socket has no file.
    if let Some(umask) = INHERITED_UMASK.get().filter(|_| path.exists()) {
        std::fs::set_permissions(path, Permissions::from_mode(0o777 & !umask.bits() as u32))?;
    }
    Ok(listener)
}

/// Parses a peer URL, and keeps `tls` only if the URL needs it.
fn endpoint_with_tls<T>(url: &str, tls: Option<T>) -> io::Result<(Endpoint, Option<T>)> {
    let endpoint = urls::parse(url).map_err(io::Error::other)?;
    let tls = endpoint.is_tls().then(|| tls.ok_or_else(|| io::Error::other(peer_tls::NOT_CONFIGURED))).transpose()?;
    Ok((endpoint, tls))
}

/// Idle time before TCP keepalive probes start.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);

/// A peer that accepts no data for this long is considered dead. This exceeds the time that it may spend on one
/// snapshot chunk without reading.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Enables keepalive. A peer that loses power never closes its connections, and the permits and log entries held for it
/// must eventually be released.
fn configure_socket(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE_IDLE / 2)?;
    quorate_os::set_unresponsive_timeout(stream, KEEPALIVE_TIMEOUT)
}

/// Performs the TLS handshake on an accepted stream, if TLS is configured. `from` is the remote address, if any.
fn opening<S: ByteStream + 'static>(
    stream: S,
    tls: Option<TlsServer>,
    from: Option<SocketAddr>,
) -> BoxFuture<io::Result<Box<dyn ByteStream>>> {
    Box::pin(async move {
        Ok(match tls {
            None => Box::new(stream) as Box<dyn ByteStream>,
            Some(tls) => peer_tls::accept(tls, stream, from).await?,
        })
    })
}

struct Tcp {
    listener: TcpListener,
    tls: Option<TlsServer>,
}

impl Listener for Tcp {
    fn accept(&mut self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            configure_socket(&stream)?;
            // A dual-stack socket reports IPv4 peers as IPv4-mapped IPv6 addresses.
            let from = SocketAddr::new(from.ip().to_canonical(), from.port());
            Ok(Accepted { opening: opening(stream, self.tls.clone(), Some(from)), from: from.to_string() })
        })
    }
}

/// A Unix socket listener that removes its file when dropped.
struct Unix {
    listener: UnixListener,
    path: PathBuf,
    tls: Option<TlsServer>,
}

impl Unix {
    fn bind(path: PathBuf, tls: Option<TlsServer>) -> io::Result<Self> {
        Ok(Self { listener: bind_path(&path)?, path, tls })
    }
}

impl Listener for Unix {
    fn accept(&mut self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>> {
        Box::pin(async move {
            let (stream, _) = self.listener.accept().await?;
            let from = self.path.display().to_string();
            Ok(Accepted { opening: opening(stream, self.tls.clone(), None), from })
        })
    }
}

impl Drop for Unix {
    fn drop(&mut self) {
        // The file may already be gone. If removal fails, the next `bind_path` removes the stale file.
        let _ = std::fs::remove_file(socket_path(&self.path));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn port_is_shared_only_with_reuse_port() {
        let first = bind("127.0.0.1:0", true).await.unwrap();
        let address = first.local_addr().unwrap();
        let second = bind(address, true).await.unwrap();
        assert_eq!(second.local_addr().unwrap(), address);
        assert_eq!(bind(address, false).await.unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    async fn unspecified_ipv4_address_also_accepts_ipv6() {
        if TcpListener::bind("[::1]:0").await.is_err() {
            // IPv6 is unavailable.
            return;
        }
        for reuse_port in [false, true] {
            let listener = bind("0.0.0.0:0", reuse_port).await.unwrap();
            let port = listener.local_addr().unwrap().port();
            for host in ["127.0.0.1", "::1"] {
                TcpStream::connect((host, port)).await.unwrap_or_else(|error| panic!("{host}: {error}"));
            }
        }
    }

    #[tokio::test]
    async fn port_bound_without_reuse_port_cannot_be_shared() {
        let first = bind("127.0.0.1:0", false).await.unwrap();
        let error = bind(first.local_addr().unwrap(), true).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    async fn stale_unix_socket_is_replaced_but_a_live_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("peer.sock");
        let url = format!("unix://{}", path.display());
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let env = OsEnv::new();
        let mut listener = env.listen(url.clone()).await.unwrap();
        let (accepted, mut dialed) = tokio::join!(listener.accept(), async { env.connect(url.clone()).await.unwrap() });
        let mut accepted = accepted.unwrap().opening.await.unwrap();
        accepted.write_all(b"hello").await.unwrap();
        let mut received = [0; 5];
        dialed.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"hello");
        let error = env.listen(url.clone()).await.map(|_| ()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
        drop(listener);
        assert!(!path.exists());
        assert!(env.connect(url).await.is_err());
    }
}
