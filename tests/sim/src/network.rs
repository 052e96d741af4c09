//! The simulated network: byte streams with delays, partitions and resets. As in TCP, a live connection never loses or
//! reorders bytes, and packet loss appears as delay.
//!
//! All machines run on one thread, so the locks are never contended.

use crate::clock::MachineClock;
use crate::determinism::TraceHash;
use crate::random::Random;
use parking_lot::Mutex;
use quorate_node::env::{Accepted, ByteStream};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tokio::time::Sleep;

/// Buffer size for one direction of a connection. Writers block when it is full.
const PIPE_BYTES_MAX: usize = 256 << 10;

/// Delay added by a lost packet, matching TCP's minimum retransmission timeout.
const RETRANSMIT: Duration = Duration::from_millis(200);

/// Time until connecting to an unreachable machine fails.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// One direction of the path between two machines.
#[derive(Clone, Debug)]
pub struct Link {
    /// Whether delivery is suspended.
    pub blocked: bool,
    /// Minimum and maximum delay, in milliseconds.
    pub delay_ms: (u64, u64),
    /// Packet loss, per mille.
    pub loss: u64,
    /// Added to each new connection, as by a slow name server. Established ones are not affected.
    pub set_up: Duration,
    /// A larger write is not delivered while this is set, and holds up all that follows it on its connection.
    pub packet_bytes_max: Option<usize>,
    /// Whether a firewall suspends the connections that were opened in this direction. The others still work.
    pub blocks_port: bool,
    /// Whether a firewall refuses new connections in this direction, as if nothing listened.
    pub refuses_port: bool,
}

impl Link {
    /// A link without faults.
    pub fn with_delay(delay_ms: (u64, u64)) -> Self {
        Self {
            blocked: false,
            delay_ms,
            loss: 0,
            set_up: Duration::ZERO,
            packet_bytes_max: None,
            blocks_port: false,
            refuses_port: false,
        }
    }
}

/// What can be wrong with the links of one machine, short of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// As on a path whose MTU is smaller than its ends believe.
    DropsLargePackets,
    /// A fifth of the packets is lost.
    Lossy,
    /// A round trip takes 200 ms.
    Distant,
    /// The machine can connect to the others, but they cannot connect to it.
    BlockedPort,
    /// Its connections are reset and its port refuses new ones, so that it seems to have been killed.
    RefusedPort,
}

/// The network shared by all machines.
#[derive(Clone)]
pub struct Network {
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    links: Vec<Vec<Link>>,
    /// Maps `host:port` to the listening machine and its accept queue.
    listeners: BTreeMap<String, (usize, mpsc::UnboundedSender<Accepted>)>,
    /// The machine that last listened on each address. It can refuse a connection only if it can be reached.
    hosts: BTreeMap<String, usize>,
    /// What any name resolves to, for each machine.
    dns: Vec<Vec<SocketAddr>>,
    pipes: Vec<Weak<Mutex<Pipe>>>,
    random: Random,
    /// Probability of a partial write, per mille.
    splits: u64,
    wire: TraceHash,
}

struct Pipe {
    from: usize,
    to: usize,
    /// Whether `from` has opened the connection.
    is_from_dialer: bool,
    /// Chunks in flight, each with its arrival time in world time.
    queue: VecDeque<(Duration, Vec<u8>)>,
    bytes: usize,
    last_arrival: Duration,
    closed: bool,
    reset: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Pipe {
    fn wake(&mut self) {
        for waker in [self.reader.take(), self.writer.take()].into_iter().flatten() {
            waker.wake();
        }
    }
}

impl Network {
    /// Connects `machines` machines, with every link initially set to `link`.
    pub fn new(machines: usize, link: &Link, random: Random) -> Network {
        let links = vec![vec![link.clone(); machines]; machines];
        let listeners = BTreeMap::new();
        let hosts = BTreeMap::new();
        let pipes = Vec::new();
        let wire = TraceHash::default();
        let dns = vec![Vec::new(); machines];
        Network { inner: Arc::new(Mutex::new(Inner { links, listeners, hosts, dns, pipes, random, splits: 0, wire })) }
    }

    /// Sets the probability of a partial write, as on a socket with a nearly full buffer. Messages then arrive in
    /// pieces, and a broken connection can deliver a truncated message.
    pub fn split_writes(&self, per_mille: u64) {
        self.inner.lock().splits = per_mille;
    }

    /// Sets the addresses that `machine` gets for any name.
    pub fn set_dns(&self, machine: usize, addresses: Vec<SocketAddr>) {
        self.inner.lock().dns[machine] = addresses;
    }

    /// The addresses that `machine` gets for any name; none by default.
    pub fn resolve(&self, machine: usize) -> Vec<SocketAddr> {
        self.inner.lock().dns[machine].clone()
    }

    /// Changes the link from `from` to `to`.
    pub fn set_link(&self, from: usize, to: usize, change: impl FnOnce(&mut Link)) {
        let mut inner = self.inner.lock();
        change(&mut inner.links[from][to]);
        inner.each_pipe(|pipe| {
            if (pipe.from, pipe.to) == (from, to) || (pipe.from, pipe.to) == (to, from) {
                pipe.wake();
            }
        });
    }

    /// Impairs the links between `machine` and `other`.
    pub fn impair(&self, machine: usize, other: usize, fault: LinkFault) {
        for (from, to) in [(machine, other), (other, machine)] {
            self.set_link(from, to, |link| match fault {
                LinkFault::DropsLargePackets => link.packet_bytes_max = Some(1400),
                LinkFault::Lossy => link.loss = 200,
                LinkFault::Distant => link.delay_ms = (100, 100),
                LinkFault::BlockedPort => link.blocks_port |= to == machine,
                LinkFault::RefusedPort => link.refuses_port |= to == machine,
            });
        }
        if fault == LinkFault::RefusedPort {
            self.reset(machine, other);
        }
    }

    /// Makes the links between two machines like `healthy` again, but leaves a partition in place.
    pub fn repair(&self, one: usize, other: usize, healthy: &Link) {
        for (from, to) in [(one, other), (other, one)] {
            self.set_link(from, to, |link| *link = Link { blocked: link.blocked, ..healthy.clone() });
        }
    }

    pub fn is_blocked(&self, from: usize, to: usize) -> bool {
        self.inner.lock().links[from][to].blocked
    }

    fn is_port_blocked(&self, from: usize, to: usize) -> bool {
        self.inner.lock().links[from][to].blocks_port
    }

    /// Whether a fault keeps the pipe's next chunk from arriving.
    fn holds_up(&self, pipe: &Pipe) -> bool {
        let links = &self.inner.lock().links;
        let link = &links[pipe.from][pipe.to];
        let dialed = if pipe.is_from_dialer { link } else { &links[pipe.to][pipe.from] };
        let is_too_large = pipe.queue.front().zip(link.packet_bytes_max).is_some_and(|(next, max)| next.1.len() > max);
        link.blocked || dialed.blocks_port || is_too_large
    }

    /// Draws a delay for a message from `from` to `to`.
    pub fn delay(&self, from: usize, to: usize) -> Duration {
        self.inner.lock().delay(from, to)
    }

    /// Resets all connections between two machines, discarding data in flight.
    pub fn reset(&self, one: usize, other: usize) {
        self.inner.lock().each_pipe(|pipe| {
            if (pipe.from, pipe.to) == (one, other) || (pipe.from, pipe.to) == (other, one) {
                pipe.reset = true;
                pipe.queue.clear();
                pipe.wake();
            }
        });
    }

    /// Closes all connections of a process that is exiting. Data that it has already sent still arrives.
    pub fn disconnect(&self, machine: usize) {
        self.inner.lock().each_pipe(|pipe| {
            if pipe.to == machine {
                pipe.reset = true;
                pipe.queue.clear();
            } else if pipe.from == machine {
                pipe.closed = true;
            }
            pipe.wake();
        });
    }

    /// Removes the listeners of a machine that is down.
    pub fn remove_listeners(&self, machine: usize) {
        self.inner.lock().listeners.retain(|_, (owner, _)| *owner != machine);
    }

    /// Hash of all bytes sent so far.
    pub fn wire_hash(&self) -> u64 {
        self.inner.lock().wire.value()
    }

    /// Listens on `address` for `machine`.
    ///
    /// # Errors
    /// `AddrInUse` if the address already has a listener.
    pub fn listen(&self, machine: usize, address: String) -> io::Result<mpsc::UnboundedReceiver<Accepted>> {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut inner = self.inner.lock();
        if inner.listeners.get(&address).is_some_and(|(_, sender)| !sender.is_closed()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        inner.hosts.insert(address.clone(), machine);
        inner.listeners.insert(address, (machine, sender));
        Ok(receiver)
    }

    /// Connects from `machine` to `address`.
    ///
    /// # Errors
    /// `ConnectionRefused` or `TimedOut`, as on a real socket.
    pub async fn connect(
        self,
        machine: usize,
        clock: Arc<MachineClock>,
        peer_clock: impl Fn(usize) -> Option<Arc<MachineClock>>,
        address: String,
    ) -> io::Result<Box<dyn ByteStream>> {
        let remote = self.inner.lock().hosts.get(&address).copied().unwrap_or(machine);
        let set_up = self.inner.lock().links[machine][remote].set_up;
        let delay = set_up + self.delay(machine, remote) + self.delay(remote, machine);
        tokio::time::sleep(clock.local(delay)).await;
        if self.is_blocked(machine, remote) || self.is_blocked(remote, machine) || self.is_port_blocked(machine, remote)
        {
            tokio::time::sleep(CONNECT_TIMEOUT).await;
            return Err(io::ErrorKind::TimedOut.into());
        }
        let mut inner = self.inner.lock();
        let listener = inner.listeners.get(&address).filter(|_| !inner.links[machine][remote].refuses_port);
        let Some((owner, accept)) = listener.cloned() else {
            return Err(io::ErrorKind::ConnectionRefused.into());
        };
        let Some(peer_clock) = peer_clock(owner) else { return Err(io::ErrorKind::ConnectionRefused.into()) };
        let out = inner.pipe(machine, owner, true);
        let back = inner.pipe(owner, machine, false);
        drop(inner);
        let near = Stream::new(self.clone(), clock, back.clone(), out.clone());
        let far = Stream::new(self.clone(), peer_clock, out, back);
        let accepted = Accepted {
            opening: Box::pin(async move { Ok(Box::new(far) as Box<dyn ByteStream>) }),
            from: format!("m{machine}"),
        };
        match accept.send(accepted) {
            Ok(()) => Ok(Box::new(near)),
            Err(_gone) => Err(io::ErrorKind::ConnectionRefused.into()),
        }
    }
}

impl Inner {
    fn pipe(&mut self, from: usize, to: usize, is_from_dialer: bool) -> Arc<Mutex<Pipe>> {
        let pipe = Arc::new(Mutex::new(Pipe {
            from,
            to,
            is_from_dialer,
            queue: VecDeque::new(),
            bytes: 0,
            last_arrival: Duration::ZERO,
            closed: false,
            reset: false,
            reader: None,
            writer: None,
        }));
        self.pipes.retain(|pipe| pipe.strong_count() > 0);
        self.pipes.push(Arc::downgrade(&pipe));
        pipe
    }

    fn each_pipe(&self, mut act: impl FnMut(&mut Pipe)) {
        for pipe in self.pipes.iter().filter_map(Weak::upgrade) {
            act(&mut pipe.lock());
        }
    }

    fn delay(&mut self, from: usize, to: usize) -> Duration {
        let link = self.links[from][to].clone();
        let mut delay = self.random.millis(link.delay_ms.0, link.delay_ms.1);
        while self.random.chance(link.loss.min(900)) {
            delay += RETRANSMIT;
        }
        delay
    }
}

/// One end of a connection.
struct Stream {
    network: Network,
    clock: Arc<MachineClock>,
    read: Arc<Mutex<Pipe>>,
    write: Arc<Mutex<Pipe>>,
    arrival: Option<Pin<Box<Sleep>>>,
}

impl Stream {
    fn new(network: Network, clock: Arc<MachineClock>, read: Arc<Mutex<Pipe>>, write: Arc<Mutex<Pipe>>) -> Stream {
        Stream { network, clock, read, write, arrival: None }
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut write = self.write.lock();
        write.closed = true;
        write.wake();
        drop(write);
        // Further writes from the peer fail.
        let mut read = self.read.lock();
        read.reset = true;
        read.wake();
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        loop {
            let wait = {
                let mut pipe = self.read.lock();
                if pipe.reset {
                    return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
                }
                let now = self.clock.world_now();
                match pipe.queue.front().map(|(arrival, _)| *arrival) {
                    None if pipe.closed => return Poll::Ready(Ok(())),
                    Some(arrival) if arrival <= now && !self.network.holds_up(&pipe) => {
                        take(&mut pipe, buf);
                        return Poll::Ready(Ok(()));
                    }
                    Some(arrival) if arrival > now => arrival - now,
                    // Blocked or empty. `set_link` or the next write wakes this task.
                    Some(_) | None => {
                        pipe.reader = Some(cx.waker().clone());
                        return Poll::Pending;
                    }
                }
            };
            // Round up to the timer resolution, since a shorter sleep would spin.
            let local = self.clock.local(wait).max(Duration::from_millis(1));
            let mut sleep = Box::pin(tokio::time::sleep(local));
            let pending = sleep.as_mut().poll(cx).is_pending();
            self.arrival = Some(sleep);
            if pending {
                self.read.lock().reader = Some(cx.waker().clone());
                return Poll::Pending;
            }
        }
    }
}

fn take(pipe: &mut Pipe, buf: &mut ReadBuf<'_>) {
    if let Some((arrival, mut chunk)) = pipe.queue.pop_front() {
        let size = chunk.len().min(buf.remaining());
        buf.put_slice(&chunk[..size]);
        pipe.bytes -= size;
        if size < chunk.len() {
            chunk.drain(..size);
            pipe.queue.push_front((arrival, chunk));
        }
        if let Some(writer) = pipe.writer.take() {
            writer.wake();
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut pipe = self.write.lock();
        if pipe.reset || pipe.closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if pipe.bytes >= PIPE_BYTES_MAX {
            pipe.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        let mut inner = self.network.inner.lock();
        let splits = inner.splits;
        let bytes = match bytes.len() as u64 {
            size @ 2.. if splits > 0 && inner.random.chance(splits) => {
                &bytes[..inner.random.between(1, size - 1) as usize]
            }
            _ => bytes,
        };
        let arrival = (self.clock.world_now() + inner.delay(pipe.from, pipe.to)).max(pipe.last_arrival);
        inner.wire.add_u64(arrival.as_nanos() as u64);
        inner.wire.add(bytes);
        drop(inner);
        pipe.last_arrival = arrival;
        pipe.bytes += bytes.len();
        pipe.queue.push_back((arrival, bytes.to_vec()));
        if let Some(reader) = pipe.reader.take() {
            reader.wake();
        }
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut pipe = self.write.lock();
        pipe.closed = true;
        pipe.wake();
        Poll::Ready(Ok(()))
    }
}
