//! A TCP relay that adds latency without limiting throughput. It needs neither privileges nor netem.

use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

const CHUNK_BYTES: usize = 16 << 10;

/// Chunks in transit per connection and direction. At this limit the sender is not read.
const CHUNKS_MAX: usize = 4096;

/// The one-way delay of a set of relays. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Delay {
    micros: Arc<AtomicU64>,
    /// If set, only the connections from and to this host are delayed.
    only_host: Arc<OnceLock<IpAddr>>,
    /// How long a new connection waits before anything is relayed. Each change closes the open ones.
    set_up: watch::Sender<Duration>,
}

impl Delay {
    /// Applies to bytes sent from now on, on open connections too.
    pub fn set(&self, delay: Duration) {
        self.micros.store(delay.as_micros() as u64, Relaxed);
    }

    /// Spares the connections that neither come from `host` nor go to it.
    ///
    /// # Panics
    /// If it is called twice.
    pub fn limit_to(&self, host: IpAddr) {
        self.only_host.set(host).expect("a delay is limited once");
    }

    /// Closes all connections, and holds each new one up for `set_up`.
    pub fn reconnect(&self, set_up: Duration) {
        self.set_up.send_replace(set_up);
    }

    fn between(&self, hosts: [IpAddr; 2]) -> Duration {
        let is_spared = self.only_host.get().is_some_and(|host| !hosts.contains(host));
        if is_spared { Duration::ZERO } else { Duration::from_micros(self.micros.load(Relaxed)) }
    }
}

/// A running relay. Dropping it closes its connections.
#[derive(Debug)]
pub struct Relay {
    target: String,
    _stop: oneshot::Sender<()>,
}

impl Relay {
    /// Relays connections from `listen` to `target` (both `host:port`) in the calling thread's network namespace. It
    /// has its own thread, so a test that blocks does not stall the link.
    ///
    /// # Errors
    /// When the address cannot be bound.
    pub fn start(listen: &str, target: String, delay: Delay) -> Result<Relay> {
        let listener = std::net::TcpListener::bind(listen)?;
        listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (stop, stopped) = oneshot::channel();
        runtime.spawn(accept(listener, target.clone(), delay));
        std::thread::spawn(move || runtime.block_on(stopped));
        Ok(Relay { target, _stop: stop })
    }

    /// The address that connections are relayed to.
    pub fn target(&self) -> &str {
        &self.target
    }
}

async fn accept(listener: std::net::TcpListener, target: String, delay: Delay) {
    let listener = TcpListener::from_std(listener).expect("the relay listens");
    loop {
        let (inbound, _) = listener.accept().await.expect("the relay accepts");
        // An error closes both sockets, which is how the two ends learn of it.
        tokio::spawn(relay(inbound, target.clone(), delay.clone()));
    }
}

async fn relay(mut inbound: TcpStream, target: String, delay: Delay) -> io::Result<()> {
    let mut set_up = delay.set_up.subscribe();
    let wait = *set_up.borrow();
    if !wait.is_zero() {
        tokio::time::sleep(wait).await;
    }
    let mut outbound = TcpStream::connect(target).await?;
    inbound.set_nodelay(true)?;
    outbound.set_nodelay(true)?;
    let hosts = [inbound.peer_addr()?.ip(), inbound.local_addr()?.ip()];
    let current_delay = || delay.between(hosts);
    let ((from_client, to_client), (from_server, to_server)) = (inbound.split(), outbound.split());
    let both_ways = async {
        tokio::try_join!(copy(from_client, to_server, current_delay), copy(from_server, to_client, current_delay))
    };
    tokio::select! {
        outcome = both_ways => outcome.map(drop),
        _ = set_up.changed() => Ok(()),
    }
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, delay: impl Fn() -> Duration) -> io::Result<()> {
    let (sender, mut in_transit) = mpsc::channel(CHUNKS_MAX);
    let read = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        // A reset counts as the end of the stream, so that bytes in transit still arrive.
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            sender.send((Instant::now() + delay(), buffer[..length].to_vec())).await.map_err(io::Error::other)?;
        }
        Ok(())
    };
    let write = async {
        while let Some((due, chunk)) = in_transit.recv().await {
            // A timer would round a zero delay up to a millisecond.
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
            to.write_all(&chunk).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}
