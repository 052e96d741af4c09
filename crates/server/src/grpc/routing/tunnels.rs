//! The HTTP/2 connections on which calls are forwarded. They go to the peer port, so they need no client credentials,
//! and are as trusted as replication is.
//!
//! A member that is frozen or cut off leaves its sockets open, and a write that was sent to it cannot be sent
//! elsewhere. Calls therefore use a tunnel only while its member responds to heartbeats. A background task sends those
//! and does the dialing, so no call is spent on finding out whether a member is back.

use crate::grpc::SharedState;
use crate::request::limits::Load;
use crate::request::method::Method;
use bytes::Bytes;
use http::{Request, Uri};
use http_body_util::BodyExt;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorate_core::MemberId;
use quorate_node::Node;
use std::collections::BTreeMap;
use std::error::Error;
use std::pin::pin;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tonic::Status;

/// The pause between heartbeats, and between attempts to dial.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// A tunnel on which a heartbeat has been pending for this long is dialed again.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(10);

/// No member has this route. Any response shows that it handles requests, so all versions support heartbeats.
const HEARTBEAT_URI: &str = "http://member/heartbeat";

/// How long calls wait for a tunnel's first heartbeat before they try another member.
const FIRST_HEARTBEAT_WAIT: Duration = Duration::from_millis(250);

/// Heartbeats stop once no call has asked for the tunnel for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A tunnel whose member has been silent for the sum of these is closed, which ends its calls and streams.
const PING_INTERVAL: Duration = Duration::from_secs(1);
const PING_TIMEOUT: Duration = Duration::from_secs(3);

/// What a slow client can leave unread in one call.
pub(super) const STREAM_WINDOW_BYTES: u32 = 256 << 10;

/// What one call may queue in a tunnel beyond its next message. h2 spends about 256 bytes on each, however small it is.
const SEND_BUFFER_BYTES: usize = 1 << 10;

/// What all slow clients can leave unread in one tunnel. Their streams are reset well before they stall the others' calls.
fn connection_window_bytes(node: &Node) -> u32 {
    (node.budget().memory_bytes() / 8).min(i32::MAX as usize) as u32
}

pub(super) type Sender = SendRequest<UnsyncBoxBody<Bytes, Status>>;

/// Which of a member's tunnels a call takes. A call waits behind all that is queued in its tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lane {
    Common,
    /// Keeps another client's flood from delaying a renewal until its lease has expired.
    Renewals,
}

impl Lane {
    /// A heavy connection may itself be flooding with renewals.
    pub fn of(method: Method, load: Load) -> Self {
        let is_light = matches!(load, Load::Quiet | Load::Light);
        if method == Method::LeaseKeepAlive && is_light { Self::Renewals } else { Self::Common }
    }
}

/// At most one connection for each member and lane.
#[derive(Default)]
pub struct Tunnels(parking_lot::Mutex<BTreeMap<(MemberId, Lane), watch::Sender<Tunnel>>>);

struct Tunnel {
    sender: Option<Sender>,
    liveness: Liveness,
    last_use: Instant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Liveness {
    /// No [`Monitor`] runs.
    Unmonitored,
    /// The monitor's first heartbeat is pending.
    Unknown {
        since: Instant,
    },
    Responsive,
    Unresponsive,
}

/// The tunnel to `member`, or `None` unless that member is responding.
pub(super) async fn sender(shared: &SharedState, member: MemberId, lane: Lane) -> Option<Sender> {
    let now = Instant::now();
    let new = || watch::Sender::new(Tunnel { sender: None, liveness: Liveness::Unmonitored, last_use: now });
    let tunnel = shared.tunnels.0.lock().entry((member, lane)).or_insert_with(new).clone();
    let needs_monitor = tunnel.send_if_modified(|tunnel| {
        tunnel.last_use = now;
        let is_unmonitored = tunnel.liveness == Liveness::Unmonitored;
        if is_unmonitored {
            tunnel.liveness = Liveness::Unknown { since: now };
        }
        is_unmonitored
    });
    if needs_monitor {
        let monitor = Monitor { node: shared.system.clone(), member, tunnel: tunnel.clone() };
        shared.detached.spawn(monitor.run(shared.stopping.clone()));
    }
    wait_for_first_heartbeat(&tunnel).await;
    let tunnel = tunnel.borrow();
    tunnel.sender.clone().filter(|sender| tunnel.liveness == Liveness::Responsive && !sender.is_closed())
}

/// Resolves once a heartbeat to `member` is late or has failed. That is several seconds before its tunnel closes.
pub(super) async fn wait_until_unresponsive(shared: &SharedState, member: MemberId, lane: Lane) {
    // Asking for the tunnel keeps its heartbeats going.
    while sender(shared, member, lane).await.is_some() {
        let Some(mut changes) = shared.tunnels.0.lock().get(&(member, lane)).map(watch::Sender::subscribe) else {
            return;
        };
        let _ = timeout(IDLE_TIMEOUT / 2, changes.wait_for(|tunnel| tunnel.liveness != Liveness::Responsive)).await;
    }
}

async fn wait_for_first_heartbeat(tunnel: &watch::Sender<Tunnel>) {
    let liveness = tunnel.borrow().liveness;
    if let Liveness::Unknown { since } = liveness {
        let mut changes = tunnel.subscribe();
        let changed = async { changes.wait_for(|tunnel| tunnel.liveness != liveness).await.is_ok() };
        let _ = timeout_at(since + FIRST_HEARTBEAT_WAIT, changed).await;
    }
}

/// Keeps one tunnel open, and tracks whether its member responds.
struct Monitor {
    node: Node,
    member: MemberId,
    tunnel: watch::Sender<Tunnel>,
}

impl Monitor {
    /// Runs until the tunnel is idle or the server stops. The connection stays open for its streams and later calls.
    async fn run(self, stopping: CancellationToken) {
        let stopped = async {
            stopping.cancelled().await;
            // A call that arrived just before the shutdown may be waiting for this tunnel.
            wait_for_first_heartbeat(&self.tunnel).await;
        };
        let heartbeats = async {
            while !self.stop_if_idle() {
                self.check().await;
                sleep(HEARTBEAT_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = stopped => {}
            () = heartbeats => {}
        }
    }

    fn stop_if_idle(&self) -> bool {
        self.tunnel.send_if_modified(|tunnel| {
            let is_idle = tunnel.last_use.elapsed() >= IDLE_TIMEOUT;
            if is_idle {
                tunnel.liveness = Liveness::Unmonitored;
            }
            is_idle
        })
    }

    /// A late heartbeat keeps new calls away, but leaves those in flight alone: the member may only be busy.
    async fn check(&self) {
        let mut heartbeat = pin!(timeout(HEARTBEAT_TIMEOUT, self.heartbeat()));
        let outcome = match timeout(self.node.config().election_timeout, &mut heartbeat).await {
            Ok(outcome) => outcome,
            Err(_elapsed) => {
                self.tunnel.send_modify(|tunnel| tunnel.liveness = Liveness::Unresponsive);
                self.node.report_late_tunnel(self.member);
                heartbeat.await
            }
        };
        let outcome = outcome.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if let Err(error) = &outcome {
            tracing::debug!(member = %self.member, %error, "cannot forward calls to the member");
        }
        // Every forwarded keep-alive stream waits for a change, so the usual heartbeat must not wake them.
        self.tunnel.send_if_modified(|tunnel| {
            let liveness = if outcome.is_ok() { Liveness::Responsive } else { Liveness::Unresponsive };
            tunnel.sender = outcome.ok();
            std::mem::replace(&mut tunnel.liveness, liveness) != liveness
        });
    }

    /// Returns the connection on which the member has responded. Dials it if necessary.
    async fn heartbeat(&self) -> Result<Sender, Box<dyn Error + Send + Sync>> {
        let open = self.tunnel.borrow().sender.clone().filter(|sender| !sender.is_closed());
        let mut sender = match open {
            Some(sender) => sender,
            None => dial(&self.node, self.member).await?,
        };
        let mut request = Request::new(UnsyncBoxBody::default());
        *request.uri_mut() = Uri::from_static(HEARTBEAT_URI);
        // A response that is dropped unread resets its stream, and servers limit the number of resets.
        sender.send_request(request).await?.into_body().collect().await?;
        Ok(sender)
    }
}

async fn dial(node: &Node, member: MemberId) -> Result<Sender, Box<dyn Error + Send + Sync>> {
    let stream = TokioIo::new(node.open_tunnel(member).await?);
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(connection_window_bytes(node))
        // Responses that cross a cancellation count as errors. At hyper's limit, one client's canceled calls would close
        // the connection that all clients share.
        .max_local_error_reset_streams(None)
        // No call is sent until the member's settings arrive. One that is still starting closes the tunnel instead.
        .initial_max_send_streams(0);
    let (sender, connection) = builder.handshake(stream).await?;
    // Ends when the member closes the connection, or the last sender and call are dropped.
    tokio::spawn(connection);
    Ok(sender)
}
