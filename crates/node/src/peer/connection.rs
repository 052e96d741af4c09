//! The peer client: a single [`Connection`], and the [`Link`] that keeps one open to a member.

use super::compression::CompressedFrames;
use super::frame::{self, FrameReader};
use super::log_throttle::LogThrottle;
use super::round_trip::PROBE_INTERVAL;
use super::witness::{Direction, Positions, RolledBack};
use super::{
    Identity, KnownDirectory, ONE_WAY_ID, OnRejection, Outgoing, PeerError, PeerUrls, Responder, ResponseReceiver,
    Traffic, await_response, transfer_time,
};
use crate::common::ids::Recipient;
use crate::env::{ByteStream, Env};
use bytes::BytesMut;
use parking_lot::Mutex;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::MemberId;
use quorate_endpoint::Backoff;
use quorate_proto::peer as pb;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, MissedTickBehavior};

/// Maximum requests awaiting a response on one connection.
const PENDING_REQUESTS_MAX: usize = 8192;

/// Maximum requests per write.
const WRITE_BATCH: usize = 256;

/// For how many idle timeouts a silent connection stays open to deliver forwarded writes. Their callers give up sooner.
const LINGER_TIMEOUTS: u32 = 10;

const CLOSED_IN_HANDSHAKE: &str = "it closed the connection during the handshake, as a member does until it has joined";

/// A connection to a member.
pub(crate) struct Connection {
    queue: mpsc::Sender<Outgoing>,
    closed: Arc<Notify>,
    traffic: Arc<Traffic>,
}

impl Connection {
    /// Sends a request. A full queue or a lost connection is reported through the receiver.
    pub(crate) fn send(&self, group: Recipient, request: PeerRequest) -> ResponseReceiver {
        let (outgoing, receiver) = Outgoing::new(group, request);
        self.enqueue(outgoing);
        receiver
    }

    fn enqueue(&self, outgoing: Outgoing) {
        let (outgoing, error) = match self.queue.try_send(outgoing) {
            Ok(()) => return,
            Err(mpsc::error::TrySendError::Full(outgoing)) => (outgoing, PeerError::Overloaded),
            Err(mpsc::error::TrySendError::Closed(outgoing)) => {
                (outgoing, PeerError::NotConnected("connection lost".into()))
            }
        };
        self.traffic.send_failed();
        outgoing.fail(error);
    }

    /// Sends a request and waits for the response.
    pub(crate) async fn call(
        &self,
        group: Recipient,
        request: PeerRequest,
        timeout: Duration,
    ) -> Result<PeerResponse, PeerError> {
        await_response(self.send(group, request), timeout).await
    }
}

/// A request that awaits its response.
struct PendingRequest {
    sent_at: Instant,
    bytes: usize,
    /// Whether it forwards writes, which cannot be sent again.
    is_write: bool,
    responder: Responder,
}

type PendingRequests = Arc<Mutex<HashMap<u64, PendingRequest>>>;

/// Parameters for dialing a peer.
pub(super) struct Dial<'a> {
    pub(super) identity: &'a Identity,
    /// The expected member id, or 0 for any.
    pub(super) to: MemberId,
    /// The data directory id that the peer must have, if the cluster knows it. A wiped member has forgotten its vote
    /// and could vote twice.
    pub(super) directory: Option<u64>,
    /// Timeout for connecting to each URL, unless that has [proved to be slower](quorate_endpoint::Patience).
    pub(super) connect_timeout: Duration,
    /// How long the peer may stay silent while requests are pending.
    pub(super) timeout: Duration,
    /// Counts the connection's traffic.
    pub(super) traffic: Arc<Traffic>,
}

/// Connects to the first of `urls` that completes the handshake. The error includes the rejection reason, if any.
pub(super) async fn connect(
    env: &dyn Env,
    dial: &Dial<'_>,
    urls: &[String],
) -> Result<Connection, (PeerError, pb::Refusal)> {
    let (url, opened) = handshake_any(env, dial, urls, dial.identity.hello(dial.to)).await?;
    Ok(start(dial, url, opened))
}

/// As [`connect`], for a stream that carries something other than frames after the handshake.
pub(super) async fn open_tunnel(
    env: &dyn Env,
    dial: &Dial<'_>,
    urls: &[String],
) -> Result<Box<dyn ByteStream>, PeerError> {
    let hello = pb::Hello { tunnel: true, ..dial.identity.hello(dial.to) };
    let (_, Opened { reader, write, .. }) = handshake_any(env, dial, urls, hello).await.map_err(|error| error.0)?;
    Ok(reader.into_stream(write))
}

type Reader = FrameReader<ReadHalf<Box<dyn ByteStream>>>;
type Writer = WriteHalf<Box<dyn ByteStream>>;

/// A connection that has completed its handshake.
struct Opened {
    reader: Reader,
    write: Writer,
    positions: Positions,
    compressed: CompressedFrames,
}

async fn handshake_any<'a>(
    env: &dyn Env,
    dial: &Dial<'_>,
    urls: &'a [String],
    hello: pb::Hello,
) -> Result<(&'a str, Opened), (PeerError, pb::Refusal)> {
    let mut last = (PeerError::NotConnected("no URL is known".into()), pb::Refusal::None);
    for url in urls {
        match handshake(env, dial, url, &hello).await {
            Ok(opened) => return Ok((url, opened)),
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn handshake(
    env: &dyn Env,
    dial: &Dial<'_>,
    url: &str,
    hello: &pb::Hello,
) -> Result<Opened, (PeerError, pb::Refusal)> {
    let not_connected = |error: io::Error| {
        // rustls reports this as a missing close_notify, which reads like a fault in the TLS setup.
        let is_closed = error.kind() == io::ErrorKind::UnexpectedEof;
        let cause = if is_closed { CLOSED_IN_HANDSHAKE.to_owned() } else { error.to_string() };
        (PeerError::NotConnected(format!("{url}: {cause}")), pb::Refusal::None)
    };
    let connecting = env.connect(url.to_owned());
    let mut out = BytesMut::from(&frame::PREFACE[..]);
    frame::encode(hello, &mut out);
    let exchange = async move {
        let (read, mut write) = tokio::io::split(connecting.await?);
        frame::send(&mut write, &out).await?;
        let mut reader = FrameReader::new(read);
        reader.preface().await?;
        let reply: pb::HelloReply = reader.next().await?;
        Ok((reader, write, reply))
    };
    let attempt = env.patience().attempt(url, dial.connect_timeout, exchange).await;
    let is_refused = attempt.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused);
    dial.traffic.refuses_connections.store(is_refused, Relaxed);
    let (mut reader, write, reply) = attempt.map_err(not_connected)?;
    let witness = dial.identity.witness.as_deref();
    let rolled_back = |error: RolledBack| (PeerError::NotConnected(error.to_string()), pb::Refusal::None);
    witness.map_or(Ok(()), |witness| witness.check_own(reply.known_mark)).map_err(rolled_back)?;
    if !reply.refusal.is_empty() {
        let reason = reply.reason();
        return Err((PeerError::Refused(reply.refusal), reason));
    }
    let is_wiped = dial.directory.is_some_and(|directory| directory != reply.data_dir_id);
    if is_wiped {
        let message =
            format!("{url}: member {:x} was wiped: its data directory is not the one that the cluster knows", dial.to);
        return Err((PeerError::NotConnected(message), pb::Refusal::None));
    }
    let positions =
        witness.map(|witness| witness.check_peer(MemberId::new(reply.member_id), reply.mark, Direction::Dialled));
    let positions = positions.transpose().map_err(rolled_back)?.unwrap_or_default();
    let compressed = dial.identity.compression.negotiate(reply.compression.as_ref());
    reader.accepts_compressed = compressed != CompressedFrames::None;
    Ok(Opened { reader, write, positions, compressed })
}

/// Spawns the tasks of a connection.
fn start(dial: &Dial<'_>, url: &str, Opened { reader, write, positions, compressed }: Opened) -> Connection {
    let timeout = dial.timeout;
    let (queue, receiver) = mpsc::channel(WRITE_BATCH * 16);
    let pending = PendingRequests::default();
    let closed = Arc::new(Notify::new());
    let traffic = dial.traffic.clone();
    tokio::spawn(write_requests(
        write,
        receiver,
        pending.clone(),
        closed.clone(),
        traffic.clone(),
        positions.clone(),
        compressed,
    ));
    let from = RemotePeer { member: dial.to, url: url.to_owned(), positions };
    tokio::spawn(read_responses(reader, pending, closed.clone(), timeout, traffic.clone(), from));
    Connection { queue, closed, traffic }
}

/// Owns the write half. Ends when the connection is dropped or broken, and fails all pending requests.
async fn write_requests(
    mut write: Writer,
    mut queue: mpsc::Receiver<Outgoing>,
    pending: PendingRequests,
    closed: Arc<Notify>,
    traffic: Arc<Traffic>,
    positions: Positions,
    compressed: CompressedFrames,
) {
    let mut next_id = ONE_WAY_ID + 1;
    let mut batch = Vec::with_capacity(WRITE_BATCH);
    let mut out = BytesMut::new();
    loop {
        let received = tokio::select! {
            received = queue.recv_many(&mut batch, WRITE_BATCH) => received,
            () = closed.notified() => 0,
        };
        if received == 0 {
            break;
        }
        // Once per batch is enough.
        let mut wal_position = positions.own();
        let sent_at = Instant::now();
        for outgoing in batch.drain(..) {
            if pending.lock().len() >= PENDING_REQUESTS_MAX {
                outgoing.fail(PeerError::Overloaded);
                continue;
            }
            let Outgoing { group, request, responder } = outgoing;
            let id = if responder.is_some() { next_id } else { ONE_WAY_ID };
            let wal_position = std::mem::take(&mut wal_position);
            let chunk = if let PeerRequest::SnapshotChunk(chunk) = &request { Some(chunk) } else { None };
            let is_write = matches!(request, PeerRequest::Forward(_));
            let may_compress = compressed.includes(chunk);
            let request = pb::Request { id, group: group.get(), kind: Some(request), wal_position };
            let before = out.len();
            frame::encode_compressed(&request, may_compress, &mut out);
            if let Some(responder) = responder {
                pending.lock().insert(id, PendingRequest { sent_at, bytes: out.len() - before, is_write, responder });
                next_id += 1;
            }
        }
        traffic.begin_write(out.len());
        // If the peer is unreachable, the kernel would keep retransmitting for minutes.
        let sent = tokio::select! {
            sent = frame::send(&mut write, &out) => sent.is_ok(),
            () = closed.notified() => false,
        };
        if !sent {
            break;
        }
        traffic.sent(out.len());
        out.clear();
        if out.capacity() > 4 << 20 {
            // Do not keep the buffer of one large append forever.
            out = BytesMut::new();
        }
    }
    closed.notify_waiters();
    closed.notify_one();
    queue.close();
    while let Some(outgoing) = queue.recv().await {
        outgoing.fail(PeerError::NotConnected("connection lost".into()));
    }
    fail_pending(&pending);
    // Shut down last, because this may wait for the peer.
    let _ = write.shutdown().await;
}

/// The other end of a connection.
struct RemotePeer {
    /// 0 if any member was acceptable.
    member: MemberId,
    url: String,
    positions: Positions,
}

/// Owns the read half, and closes the connection if the peer times out.
async fn read_responses(
    mut reader: Reader,
    pending: PendingRequests,
    closed: Arc<Notify>,
    idle_timeout: Duration,
    traffic: Arc<Traffic>,
    from: RemotePeer,
) {
    let mut last_activity = Instant::now();
    let mut timeout = idle_timeout;
    let mut must_linger = false;
    loop {
        let has_pending = !pending.lock().is_empty();
        let response = tokio::select! {
            response = tokio::time::timeout_at(last_activity + timeout, reader.next::<pb::Response>()) => response,
            () = closed.notified() => break,
        };
        traffic.received(reader.take_received());
        let response = match response {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => {
                tracing::debug!(%error, "peer connection ended");
                traffic.connection_broke.notify_one();
                break;
            }
            // No request was pending when this wait began, so none is overdue.
            Err(_elapsed) if !has_pending => {
                last_activity = Instant::now();
                timeout = idle_timeout;
                continue;
            }
            Err(_elapsed) => {
                // Allow for data still in transit: the kernel buffers a write without reporting when it is sent.
                let needed = idle_timeout + transfer_time(awaited_bytes(&pending));
                if timeout < needed {
                    timeout = needed;
                    continue;
                }
                let RemotePeer { member, url, .. } = &from;
                let to = format!("{member:x}");
                tracing::info!(
                    to,
                    url,
                    patience = ?timeout,
                    "peer timed out with requests pending; closing connection"
                );
                must_linger = pending.lock().values().any(|request| request.is_write);
                break;
            }
        };
        last_activity = Instant::now();
        timeout = idle_timeout;
        from.positions.record(response.wal_position);
        traffic.cannot_dial_back.store(response.cannot_dial_back, Relaxed);
        let Some(request) = pending.lock().remove(&response.id) else { continue };
        traffic.response_received(request.sent_at, last_activity);
        let result = match response.kind {
            Some(PeerResponse::Failure(failure)) => Err(PeerError::Failed(failure)),
            Some(kind) => Ok(kind),
            None => Err(PeerError::Lost),
        };
        // The caller may have stopped waiting.
        let _ = request.responder.send(result);
    }
    closed.notify_waiters();
    closed.notify_one();
    fail_pending(&pending);
    if must_linger {
        // After a short outage the kernel delivers what it still has. If the socket were closed, the first response would
        // reset the connection and discard the rest. The callers learn their results from the log.
        let until_end = async { while reader.next::<pb::Response>().await.is_ok() {} };
        let _ = tokio::time::timeout(idle_timeout * LINGER_TIMEOUTS, until_end).await;
    }
}

/// Excludes abandoned requests. Otherwise retries would keep extending the timeout of a dead connection.
fn awaited_bytes(pending: &PendingRequests) -> usize {
    pending.lock().values().filter(|request| !request.responder.is_closed()).map(|request| request.bytes).sum()
}

fn fail_pending(pending: &PendingRequests) {
    let lost: Vec<_> = pending.lock().drain().collect();
    for (_, request) in lost {
        let _ = request.responder.send(Err(PeerError::Lost));
    }
}

/// Measures the round trip of a probe. Ends with the connection at the latest, since that fails pending requests.
async fn time_response(response: ResponseReceiver, traffic: Arc<Traffic>) {
    let sent_at = Instant::now();
    if matches!(response.await, Ok(Ok(_))) {
        traffic.round_trip(sent_at.elapsed());
    }
}

/// Keeps a connection open to one member, and redials when it breaks.
#[derive(Clone)]
pub(super) struct Link {
    pub(super) env: Arc<dyn Env>,
    pub(super) identity: Identity,
    pub(super) to: MemberId,
    pub(super) urls: Arc<Mutex<PeerUrls>>,
    pub(super) idle_timeout: Duration,
    pub(super) on_rejection: OnRejection,
    pub(super) known_directory: KnownDirectory,
    pub(super) traffic: Arc<Traffic>,
    /// Shared by the two links to a member, so that each error is logged once.
    pub(super) log_throttle: Arc<Mutex<LogThrottle>>,
}

impl Link {
    /// Runs until the queue is closed.
    pub(super) async fn run(self, mut queue: mpsc::Receiver<Outgoing>) {
        let mut connection: Option<Connection> = None;
        let mut probes = tokio::time::interval(PROBE_INTERVAL);
        probes.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let outgoing = tokio::select! {
                outgoing = queue.recv() => match outgoing {
                    Some(outgoing) => outgoing,
                    None => break,
                },
                _ = probes.tick() => self.probe(),
            };
            if connection.as_ref().is_some_and(|c| c.queue.is_closed()) {
                connection = None;
                self.traffic.set_connected(false);
            }
            if connection.is_none() {
                let dialled = self.traffic.observe_dial(self.idle_timeout, self.dial()).await;
                self.traffic.cannot_be_dialled.store(dialled.is_err(), Relaxed);
                match dialled {
                    Ok(new) => {
                        self.log_throttle.lock().clear();
                        if self.traffic.set_connected(true) {
                            tracing::info!(to = format!("{:x}", self.to), "connected to a peer");
                        }
                        connection = Some(new);
                    }
                    Err((error, reason)) => {
                        self.report(&error, reason);
                        // The peer hears of this failure, so it must not outlast its cause for long.
                        probes.reset_after(self.idle_timeout.min(PROBE_INTERVAL));
                        self.reject(outgoing, &error);
                        // Requests queued during the backoff are for the same unreachable member, so fail them too.
                        tokio::time::sleep(Backoff::URGENT.longest()).await;
                        while let Ok(outgoing) = queue.try_recv() {
                            self.reject(outgoing, &error);
                        }
                        continue;
                    }
                }
            }
            if let Some(connection) = &connection {
                connection.enqueue(outgoing);
            }
        }
        self.traffic.set_connected(false);
        if let Some(connection) = connection {
            connection.closed.notify_waiters();
        }
    }

    async fn dial(&self) -> Result<Connection, (PeerError, pb::Refusal)> {
        let urls = self.urls.lock().in_dial_order();
        let dial = Dial {
            identity: &self.identity,
            to: self.to,
            directory: (self.known_directory)(self.to),
            connect_timeout: self.idle_timeout,
            timeout: self.idle_timeout,
            traffic: self.traffic.clone(),
        };
        connect(self.env.as_ref(), &dial, &urls).await
    }

    /// Builds a request that any member responds to immediately, and records its round-trip time.
    fn probe(&self) -> Outgoing {
        let request = PeerRequest::ClusterInfo(pb::ClusterInfo { confirm: false });
        let (outgoing, receiver) = Outgoing::new(Recipient::DEFAULT, request);
        tokio::spawn(time_response(receiver, self.traffic.clone()));
        outgoing
    }

    fn reject(&self, outgoing: Outgoing, error: &PeerError) {
        self.traffic.send_failed();
        outgoing.fail(error.clone());
    }

    fn report(&self, error: &PeerError, reason: pb::Refusal) {
        let text = error.to_string();
        self.traffic.dial_error.lock().clone_from(&text);
        let suppressed = self.log_throttle.lock().take(&text);
        if let Some(suppressed) = suppressed {
            tracing::warn!(
                to = format!("{:x}", self.to),
                error = text,
                unsaid = suppressed,
                "cannot connect to a peer"
            );
        }
        if let PeerError::Refused(message) = error {
            (self.on_rejection)(reason, message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::LINK_BYTES_PER_MS;
    use std::assert_matches;
    use tokio::io::{duplex, split};
    use tokio::sync::oneshot;

    #[tokio::test(start_paused = true)]
    async fn recent_request_does_not_time_out() {
        let idle = Duration::from_secs(1);
        // The second request takes three seconds to transfer.
        for bytes in [0, 3000 * LINK_BYTES_PER_MS] {
            let (local, _remote) = duplex(1024);
            let (read, _write) = split(Box::new(local) as Box<dyn ByteStream>);
            let pending = PendingRequests::default();
            let closed = Arc::new(Notify::new());
            let from = RemotePeer { member: MemberId::new(1), url: String::new(), positions: Positions::default() };
            let reader = FrameReader::new(read);
            tokio::spawn(read_responses(reader, pending.clone(), closed, idle, Arc::default(), from));
            // Idle time before the request does not count.
            tokio::time::sleep(idle * 9 / 10).await;
            let (responder, mut outcome) = oneshot::channel();
            pending.lock().insert(1, PendingRequest { sent_at: Instant::now(), bytes, is_write: false, responder });
            tokio::time::sleep(idle * 9 / 10 + transfer_time(bytes)).await;
            assert!(outcome.try_recv().is_err(), "the timeout has not expired yet");
            assert_matches!(outcome.await, Ok(Err(PeerError::Lost)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_connection_stays_open_only_for_forwarded_writes() {
        let idle = Duration::from_secs(1);
        for is_write in [false, true] {
            let (local, mut remote) = duplex(1024);
            let reader = FrameReader::new(split(Box::new(local) as Box<dyn ByteStream>).0);
            let pending = PendingRequests::default();
            let (responder, outcome) = oneshot::channel();
            pending.lock().insert(1, PendingRequest { sent_at: Instant::now(), bytes: 0, is_write, responder });
            let from = RemotePeer { member: MemberId::new(1), url: String::new(), positions: Positions::default() };
            tokio::spawn(read_responses(reader, pending, Arc::default(), idle, Arc::default(), from));
            assert_matches!(outcome.await, Ok(Err(PeerError::Lost)));
            tokio::time::sleep(idle * 3).await;
            assert_eq!(remote.write_all(&[0]).await.is_ok(), is_write);
            tokio::time::sleep(idle * LINGER_TIMEOUTS).await;
            assert!(remote.write_all(&[0]).await.is_err());
        }
    }

    #[tokio::test]
    async fn requests_are_flushed_through_a_buffered_stream() {
        let (local, remote) = duplex(1 << 10);
        // Buffers writes, as TLS does when the socket is full.
        let (_read, write) = split(Box::new(tokio::io::BufWriter::new(local)) as Box<dyn ByteStream>);
        let (queue, requests) = mpsc::channel(1);
        let (pending, closed, traffic) = Default::default();
        tokio::spawn(write_requests(
            write,
            requests,
            pending,
            closed,
            traffic,
            Positions::default(),
            CompressedFrames::None,
        ));
        let request = PeerRequest::Forward(pb::Forward { batch: vec![7; 100].into(), term: 1 });
        assert!(queue.send(Outgoing::new(Recipient::DEFAULT, request).0).await.is_ok());
        let request: pb::Request = FrameReader::new(remote).next().await.unwrap();
        assert_eq!(request.id, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn closing_a_connection_interrupts_a_blocked_write() {
        let (local, _remote) = duplex(8);
        let (_read, write) = split(Box::new(local) as Box<dyn ByteStream>);
        let (queue, requests) = mpsc::channel(1);
        let closed = Arc::new(Notify::new());
        let (pending, traffic) = Default::default();
        let writing = tokio::spawn(write_requests(
            write,
            requests,
            pending,
            closed.clone(),
            traffic,
            Positions::default(),
            CompressedFrames::None,
        ));
        let request = PeerRequest::Forward(pb::Forward { batch: vec![0; 100].into(), term: 1 });
        let (outgoing, outcome) = Outgoing::new(Recipient::DEFAULT, request);
        assert!(queue.send(outgoing).await.is_ok());
        tokio::time::sleep(Duration::from_secs(1)).await;
        closed.notify_one();
        assert_matches!(outcome.await, Ok(Err(PeerError::Lost)));
        writing.await.unwrap();
        assert!(queue.is_closed(), "the next request must use a new connection");
    }
}
