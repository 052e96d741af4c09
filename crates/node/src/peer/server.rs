//! The peer server: performs the handshake, dispatches requests to the node and writes the responses.

use super::compression::{CompressedFrames, Compression};
use super::error::AppendFailure;
use super::frame::{self, FrameReader};
use super::log_throttle::LogThrottle;
use super::witness::{Direction, Positions};
use super::{ONE_WAY_ID, Traffic, Witness, autopilot};
use crate::common::error_code::NO_REPLICA;
use crate::common::ids::Recipient;
use crate::env::{Accepted, BoxFuture, ByteStream, Listener};
use bytes::BytesMut;
use parking_lot::Mutex;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::MemberId;
use quorate_proto::autopilot_v1::Envelope;
use quorate_proto::peer as pb;
use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncWrite, AsyncWriteExt, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::{AbortHandle, JoinSet};

/// Maximum open peer connections. A cluster has only a few members, so more implies misconfiguration or an attack.
pub(super) const CONNECTIONS_MAX: usize = 256;

/// Maximum concurrent requests per connection. At the limit, the server stops reading from the connection.
const REQUESTS_MAX: usize = 1024 + super::bulk::WINDOW;

/// Timeout for receiving the first frame, including the TLS handshake.
pub(super) const HELLO_TIMEOUT: Duration = quorate_endpoint::Patience::MAX;

/// How every release rejects a request that it does not know.
pub(crate) const UNKNOWN_REQUEST: &str = "request type is not supported by this version";

/// The response to a gRPC client. A connection that is merely closed would look like a disagreement about TLS.
const WRONG_PORT: &[u8] =
    b"HTTP/1.1 421 This is a peer port; use a client URL\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";

/// The node's handlers for peer requests.
pub(crate) trait PeerService: Send + Sync + 'static {
    /// State of a snapshot that is being received on a connection.
    type Incoming: Send + Sync;

    /// State of a rebuild transfer that is being sent on a connection.
    type Outgoing: Send + Sync;

    /// Accepts or rejects a peer's handshake.
    fn hello(&self, hello: &pb::Hello) -> pb::HelloReply;

    /// Checks the marks in handshakes. By default, they are ignored.
    fn witness(&self) -> Option<&Witness> {
        None
    }

    /// By default, no frame is compressed.
    fn compression(&self) -> Option<&Compression> {
        None
    }

    /// Serves an autopilot call.
    fn autopilot(&self, request: Envelope) -> impl Future<Output = Envelope> + Send;

    /// Takes a connection on which another member forwards client calls. By default, it is closed.
    fn tunnel(&self, _stream: Box<dyn ByteStream>) {}

    /// The members, in etcd's JSON.
    fn members(&self) -> io::Result<String>;

    /// The versions of this member and its cluster, in etcd's JSON.
    fn version(&self) -> String;

    /// The traffic counters for a member.
    fn traffic(&self, member: MemberId) -> Arc<Traffic>;

    /// Opens an append stream for one group. See [`crate::raft::RaftGroup::append_stream`].
    fn appends(
        &self,
        group: Recipient,
        reply: Box<dyn Fn(u64, Result<pb::AppendReply, AppendFailure>) + Send>,
    ) -> Option<mpsc::Sender<(u64, pb::Append)>>;

    /// Handles every request other than appends, snapshots and pulls.
    fn handle(&self, group: Recipient, request: PeerRequest) -> impl Future<Output = PeerResponse> + Send;

    /// Receives the next part of a snapshot. Called in request order.
    fn snapshot(
        &self,
        group: Recipient,
        incoming: Option<Self::Incoming>,
        request: PeerRequest,
    ) -> impl Future<Output = Result<(Option<Self::Incoming>, pb::SnapshotReply), pb::Failure>> + Send;

    /// Returns the next part of this member's state to a rebuilding peer. Called in request order. Blocks on disk I/O.
    fn pull(
        &self,
        group: Recipient,
        outgoing: Option<Self::Outgoing>,
        request: PeerRequest,
    ) -> Result<(Option<Self::Outgoing>, PeerResponse), pb::Failure>;
}

/// Accepts peer connections. Dropping the future closes all of them.
pub(crate) async fn serve<S: PeerService>(mut listener: Box<dyn Listener>, service: Arc<S>) {
    let mut connections = JoinSet::new();
    let mut handshakes = PendingHandshakes::default();
    let requests = Arc::new(Requests::default());
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = connections.join_next() => continue,
        };
        let Accepted { opening, from } = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a peer");
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        // Stalled handshakes must not lock members out.
        if connections.len() >= CONNECTIONS_MAX && !handshakes.abort_oldest() {
            tracing::warn!(from, "too many peer connections: closing the newest");
            continue;
        }
        let handshake_done = Arc::new(AtomicBool::new(false));
        let task = ConnectionTask {
            from,
            service: service.clone(),
            requests: requests.clone(),
            handshake_done: handshake_done.clone(),
        };
        handshakes.add(connections.spawn(task.run(opening)), handshake_done);
    }
}

/// The requests in flight on one listener. Except for hashes, a request keeps running if its connection breaks, because
/// it may be partly executed. All of them are aborted when the listener stops.
#[derive(Default)]
struct Requests {
    running: Mutex<JoinSet<()>>,
    /// Throttles the logging of rejected peers, which redial continuously.
    rejections: Mutex<LogThrottle>,
}

impl Requests {
    fn spawn(&self, request: impl Future<Output = ()> + Send + 'static) {
        let mut running = self.running.lock();
        // Reap finished tasks.
        while running.try_join_next().is_some() {}
        running.spawn(request);
    }
}

/// Handles one request. Ends when it has responded, or when [`Requests`] is dropped.
struct RequestTask<S> {
    service: Arc<S>,
    responses: mpsc::Sender<pb::Response>,
    id: u64,
    group: Recipient,
    request: PeerRequest,
    _permit: OwnedSemaphorePermit,
}

impl<S: PeerService> RequestTask<S> {
    async fn run(self) {
        // A hash is read-only and holds one of the few permits for full scans, so cancel it if the peer disconnects.
        let is_hash = matches!(self.request, PeerRequest::Hash(_));
        let kind = tokio::select! {
            kind = self.service.handle(self.group, self.request) => kind,
            () = self.responses.closed(), if is_hash => return,
        };
        // The connection may be gone.
        let _ = self.responses.send(response(self.id, kind)).await;
    }
}

/// One accepted connection. Ends when either side closes it, or with the listener.
struct ConnectionTask<S> {
    from: String,
    service: Arc<S>,
    requests: Arc<Requests>,
    handshake_done: Arc<AtomicBool>,
}

impl<S: PeerService> ConnectionTask<S> {
    async fn run(self, opening: BoxFuture<io::Result<Box<dyn ByteStream>>>) {
        let outcome = serve_connection(opening, &self.from, self.service, self.requests, &self.handshake_done).await;
        if let Err(error) = outcome
            && error.kind() != io::ErrorKind::UnexpectedEof
        {
            tracing::debug!(from = self.from, %error, "peer connection ended");
        }
    }
}

/// Connections that have not completed the handshake, oldest first.
#[derive(Default)]
struct PendingHandshakes(VecDeque<(AbortHandle, Arc<AtomicBool>)>);

impl PendingHandshakes {
    fn add(&mut self, connection: AbortHandle, handshake_done: Arc<AtomicBool>) {
        self.0.retain(|(connection, handshake_done)| !connection.is_finished() && !handshake_done.load(Relaxed));
        self.0.push_back((connection, handshake_done));
    }

    /// Aborts the oldest pending handshake. Returns `false` if there is none.
    fn abort_oldest(&mut self) -> bool {
        while let Some((connection, handshake_done)) = self.0.pop_front() {
            if !connection.is_finished() && !handshake_done.load(Relaxed) {
                connection.abort();
                return true;
            }
        }
        false
    }
}

enum FirstFrame {
    Hello(pb::Hello),
    Autopilot(Envelope),
}

async fn serve_connection<S: PeerService>(
    opening: BoxFuture<io::Result<Box<dyn ByteStream>>>,
    from: &str,
    service: Arc<S>,
    requests: Arc<Requests>,
    handshake_done: &AtomicBool,
) -> io::Result<()> {
    let opened = tokio::time::timeout(HELLO_TIMEOUT, async {
        let (read, mut write) = tokio::io::split(opening.await?);
        let mut reader = FrameReader::new(read);
        if let Some(request) = reader.http_request().await? {
            serve_http(&request, &*service, &mut write).await?;
            return Ok(None);
        }
        if reader.is_http2().await? {
            frame::send(&mut write, WRONG_PORT).await?;
            write.shutdown().await?;
            // Closing with unread data would reset the connection before the client has read the response.
            reader.drain().await;
            return Ok(None);
        }
        let first = if reader.autopilot_preface().await? {
            FirstFrame::Autopilot(autopilot::read_envelope(&mut reader).await?)
        } else {
            reader.preface().await?;
            FirstFrame::Hello(reader.next().await?)
        };
        Ok::<_, io::Error>(Some((reader, write, first)))
    })
    .await
    .map_err(|_elapsed| io::Error::from(io::ErrorKind::TimedOut))??;
    let Some((mut reader, mut write, first)) = opened else { return Ok(()) };
    handshake_done.store(true, Relaxed);
    let hello = match first {
        FirstFrame::Hello(hello) => hello,
        FirstFrame::Autopilot(request) => {
            let response = service.autopilot(request).await;
            if !response.error.is_empty()
                && let Some(suppressed) = requests.rejections.lock().take(&response.error)
            {
                tracing::warn!(from, reason = response.error, suppressed, "autopilot: rejected a request");
            }
            return autopilot::respond(&mut write, &response).await;
        }
    };
    let mut reply = service.hello(&hello);
    let positions = service.witness().map(|witness| exchange_marks(witness, &hello, &mut reply)).unwrap_or_default();
    let rejected = !reply.refusal.is_empty();
    let compression = service.compression().filter(|_| !rejected && hello.cluster_id != 0);
    let compressed = compression.map(|own| own.negotiate(hello.compression.as_ref())).unwrap_or_default();
    reply.compression = compression.map(Compression::describe);
    reader.accepts_compressed = compressed != CompressedFrames::None;
    let mut out = BytesMut::from(&frame::PREFACE[..]);
    frame::encode(&reply, &mut out);
    frame::send(&mut write, &out).await?;
    if rejected {
        let member = format!("{:x}", hello.member_id);
        if let Some(suppressed) = requests.rejections.lock().take(&format!("{member} {}", reply.refusal)) {
            tracing::warn!(member, reason = reply.refusal, unsaid = suppressed, "rejected a peer");
        }
        return write.shutdown().await;
    }
    if hello.tunnel && hello.cluster_id != 0 {
        service.tunnel(reader.into_stream(write));
        return Ok(());
    }
    let (responses, receiver) = mpsc::channel(REQUESTS_MAX);
    // A peer that only requests the membership has no member id yet.
    let traffic = if hello.member_id == 0 { Arc::default() } else { service.traffic(MemberId::new(hello.member_id)) };
    let writer = tokio::spawn(write_responses(write, receiver, traffic.clone(), positions.clone(), compressed));
    let mut session = Session {
        service,
        requests,
        traffic,
        positions,
        responses,
        appends: HashMap::new(),
        permits: Arc::new(Semaphore::new(REQUESTS_MAX)),
        incoming: None,
        outgoing: None,
        has_cluster_id: hello.cluster_id != 0,
    };
    let result = session.run(&mut reader).await;
    drop(session);
    writer.abort();
    result
}

/// Adds the marks to the reply to a member's handshake, and rejects it if either disk was rolled back.
fn exchange_marks(witness: &Witness, hello: &pb::Hello, reply: &mut pb::HelloReply) -> Positions {
    if hello.cluster_id == 0 || !reply.refusal.is_empty() {
        return Positions::default();
    }
    reply.mark = Some(witness.own_mark());
    reply.known_mark = witness.known_mark(MemberId::new(hello.member_id));
    let checked = witness
        .check_own(hello.known_mark)
        .and_then(|()| witness.check_peer(MemberId::new(hello.member_id), hello.mark, Direction::Accepted));
    checked.unwrap_or_else(|refusal| {
        reply.refusal = refusal.to_string();
        Positions::default()
    })
}

/// Serves `/version` and `/members` on the peer port, as etcd does. Patroni uses them when SRV records give no other
/// port.
async fn serve_http<S: PeerService, W: AsyncWrite + Unpin>(
    request: &[u8],
    service: &S,
    write: &mut W,
) -> io::Result<()> {
    let (status, body) = if request.starts_with(b"GET /members ") {
        ("200 OK", service.members()?)
    } else if request.starts_with(b"GET /version ") {
        ("200 OK", service.version())
    } else {
        ("404 Not Found", String::new())
    };
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    frame::send(write, (head + &body).as_bytes()).await?;
    write.shutdown().await
}

/// The state of a connection after its handshake.
struct Session<S: PeerService> {
    service: Arc<S>,
    requests: Arc<Requests>,
    traffic: Arc<Traffic>,
    positions: Positions,
    responses: mpsc::Sender<pb::Response>,
    appends: HashMap<u32, mpsc::Sender<(u64, pb::Append)>>,
    permits: Arc<Semaphore>,
    incoming: Option<S::Incoming>,
    outgoing: Option<S::Outgoing>,
    /// Whether the peer presented our cluster id. If not, it may only request the membership.
    has_cluster_id: bool,
}

impl<S: PeerService> Session<S> {
    async fn run<R: tokio::io::AsyncRead + Unpin>(&mut self, reader: &mut FrameReader<R>) -> io::Result<()> {
        loop {
            let request: io::Result<pb::Request> = reader.next().await;
            self.traffic.received(reader.take_received());
            let request = request.inspect_err(|error| {
                if error.kind() != io::ErrorKind::UnexpectedEof {
                    self.traffic.receive_failed();
                }
            })?;
            self.positions.record(request.wal_position);
            let group = Recipient::new(request.group);
            let Some(kind) = request.kind else {
                self.respond(request.id, failure(UNKNOWN_REQUEST)).await?;
                continue;
            };
            if !self.has_cluster_id && !matches!(kind, PeerRequest::ClusterInfo(_)) {
                self.respond(request.id, failure("this request requires a cluster id in the handshake")).await?;
                continue;
            }
            match kind {
                PeerRequest::Append(append) => self.append(request.id, group, append).await?,
                PeerRequest::SnapshotBegin(_) | PeerRequest::SnapshotChunk(_) | PeerRequest::SnapshotEnd(_) => {
                    let response = match self.service.snapshot(group, self.incoming.take(), kind).await {
                        Ok((incoming, reply)) => {
                            self.incoming = incoming;
                            PeerResponse::Snapshot(reply)
                        }
                        Err(failure) => PeerResponse::Failure(failure),
                    };
                    self.respond(request.id, response).await?;
                }
                PeerRequest::PullBegin(_) | PeerRequest::PullNext(_) => {
                    let response = match self.service.pull(group, self.outgoing.take(), kind) {
                        Ok((outgoing, response)) => {
                            self.outgoing = outgoing;
                            response
                        }
                        Err(failure) => PeerResponse::Failure(failure),
                    };
                    self.respond(request.id, response).await?;
                }
                kind => self.spawn(request.id, group, kind).await?,
            }
        }
    }

    async fn append(&mut self, id: u64, group: Recipient, append: pb::Append) -> io::Result<()> {
        if self.appends.get(&group.get()).is_none_or(mpsc::Sender::is_closed) {
            let responses = self.responses.clone();
            let reply = Box::new(move |id, result: Result<pb::AppendReply, AppendFailure>| {
                let kind = match result {
                    Ok(reply) => PeerResponse::Append(reply),
                    Err(error) => failure(&error.to_string()),
                };
                // The queue can hold a reply for every request in flight. If it is full the connection is stuck, and
                // dropping the reply makes the peer time out and close it.
                let _ = responses.try_send(response(id, kind));
            });
            match self.service.appends(group, reply) {
                Some(sender) => {
                    self.appends.retain(|_, sender| !sender.is_closed());
                    self.appends.insert(group.get(), sender);
                }
                None => return self.respond(id, PeerResponse::Failure(no_replica(group))).await,
            };
        }
        let Some(sender) = self.appends.get(&group.get()) else { return Ok(()) };
        if group.kind().is_essential() {
            if sender.send((id, append)).await.is_err() {
                return self.respond(id, failure("raft has stopped")).await;
            }
        } else if sender.try_send((id, append)).is_err() {
            // Waiting for one keyspace would block all others on this connection.
            return self.respond(id, PeerResponse::Failure(no_replica(group))).await;
        }
        Ok(())
    }

    async fn spawn(&mut self, id: u64, group: Recipient, request: PeerRequest) -> io::Result<()> {
        let permit = self.permits.clone().acquire_owned().await.map_err(io::Error::other)?;
        let service = self.service.clone();
        let responses = self.responses.clone();
        self.requests.spawn(RequestTask { service, responses, id, group, request, _permit: permit }.run());
        Ok(())
    }

    async fn respond(&self, id: u64, kind: PeerResponse) -> io::Result<()> {
        self.responses.send(response(id, kind)).await.map_err(io::Error::other)
    }
}

/// The response to a request for a group that does not run here.
pub(crate) fn no_replica(group: Recipient) -> pb::Failure {
    pb::Failure { code: NO_REPLICA, text: format!("group {group} is not available on this member") }
}

fn response(id: u64, kind: PeerResponse) -> pb::Response {
    pb::Response { id, kind: Some(kind), ..pb::Response::default() }
}

fn failure(text: &str) -> PeerResponse {
    PeerResponse::Failure(pb::Failure { code: 0, text: text.into() })
}

async fn write_responses(
    mut write: WriteHalf<Box<dyn ByteStream>>,
    mut responses: mpsc::Receiver<pb::Response>,
    traffic: Arc<Traffic>,
    positions: Positions,
    compressed: CompressedFrames,
) {
    let mut batch: Vec<pb::Response> = Vec::with_capacity(64);
    let mut out = BytesMut::new();
    while responses.recv_many(&mut batch, 64).await > 0 {
        batch.retain(|response| response.id != ONE_WAY_ID);
        let Some(first) = batch.first_mut() else { continue };
        first.wal_position = positions.own();
        for mut response in batch.drain(..) {
            response.cannot_dial_back = traffic.cannot_be_dialled.load(Relaxed);
            let chunk = if let Some(PeerResponse::PullChunk(chunk)) = &response.kind { Some(chunk) } else { None };
            let may_compress = compressed.includes(chunk);
            frame::encode_compressed(&response, may_compress, &mut out);
        }
        if frame::send(&mut write, &out).await.is_err() {
            return;
        }
        traffic.sent(out.len());
        out.clear();
    }
}
