//! The HTTP/2 connections on which calls are forwarded. They go to the peer port, so they need no client credentials,
//! and are as trusted as replication is.

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorate_core::MemberId;
use quorate_node::Node;
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// After a failed dial, calls skip the member for this long.
const REDIAL_BACKOFF: Duration = Duration::from_millis(500);

/// A tunnel with calls in flight is closed once its member has been silent for twice this long.
const PING_INTERVAL: Duration = Duration::from_secs(2);

/// What a slow client can leave unread in one call.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;

/// The largest that HTTP/2 allows, so that slow clients do not stall the others' calls.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;

pub(super) type Sender = SendRequest<UnsyncBoxBody<Bytes, Status>>;

/// At most one connection to each member.
#[derive(Default)]
pub struct Tunnels(parking_lot::Mutex<BTreeMap<MemberId, Arc<tokio::sync::Mutex<Tunnel>>>>);

#[derive(Default)]
struct Tunnel {
    sender: Option<Sender>,
    next_dial: Option<Instant>,
}

impl Tunnels {
    /// `None` if the member cannot be reached.
    pub(super) async fn sender(&self, node: &Node, member: MemberId) -> Option<Sender> {
        let tunnel = Arc::clone(self.0.lock().entry(member).or_default());
        let mut tunnel = tunnel.lock().await;
        tunnel.sender.take_if(|sender| sender.is_closed());
        if tunnel.sender.is_none() && tunnel.next_dial.is_none_or(|next| next <= Instant::now()) {
            let dialed = dial(node, member).await;
            tunnel.sender = dialed.inspect_err(|error| tracing::debug!(%error, "cannot open a tunnel")).ok();
            tunnel.next_dial = Some(Instant::now() + REDIAL_BACKOFF);
        }
        tunnel.sender.clone()
    }
}

async fn dial(node: &Node, member: MemberId) -> Result<Sender, Box<dyn Error + Send + Sync>> {
    let stream = TokioIo::new(node.open_tunnel(member).await?);
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_INTERVAL)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        // No call is sent until the member's settings arrive. One that is still starting closes the tunnel instead.
        .initial_max_send_streams(0);
    let (sender, connection) = builder.handshake(stream).await?;
    // Ends when the member closes the connection, or the last sender and call are dropped.
    tokio::spawn(connection);
    Ok(sender)
}
