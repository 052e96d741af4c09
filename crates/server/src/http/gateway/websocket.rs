//! Serves any gateway method over a WebSocket, as etcd does for browsers.
//!
//! Each client message is appended to the request body, and each response line is sent as one message.

use super::input::{self, Input};
use super::metered::Metered;
use super::routes::Route;
use super::{Call, reply};
use crate::grpc::{SharedState, Standing};
use crate::http::middleware::is_tls;
use crate::transport::{Body, CHUNK_BYTES, ConnectionPermit};
use bytes::{BufMut, Bytes, BytesMut};
use futures::stream::BoxStream;
use futures::{SinkExt, Stream, StreamExt};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, Version, header, request};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use quorate_node::budget::Charge;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

/// Browsers cannot set `Authorization` on a WebSocket, so they send the subprotocol list `Bearer, <token>`.
const BEARER: &str = "Bearer";

/// Each socket holds a read buffer of this size, even when idle.
const READ_BUFFER_BYTES: usize = 8 << 10;

/// Whether the request is a WebSocket handshake.
pub fn is_upgrade_request(head: &request::Parts) -> bool {
    head.version == Version::HTTP_11
        && head.method == Method::GET
        && header_contains(&head.headers, header::CONNECTION, "upgrade")
        && header_contains(&head.headers, header::UPGRADE, "websocket")
}

fn header_contains(headers: &HeaderMap, name: header::HeaderName, word: &str) -> bool {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|found| found.trim().eq_ignore_ascii_case(word))
}

/// Accepts the handshake and spawns a task that serves the method on the upgraded connection.
pub fn upgrade(shared: &Arc<SharedState>, route: Route, head: &mut request::Parts) -> Response<Body> {
    // The same-origin policy does not cover WebSockets, so the server must check the origin.
    if !shared.access.admits_request(&head.uri, &head.headers, is_tls(&head.extensions)) {
        return reply::text(StatusCode::FORBIDDEN);
    }
    let key = head.headers.get(header::SEC_WEBSOCKET_KEY).map(|key| derive_accept_key(key.as_bytes()));
    let accept = key.and_then(|key| HeaderValue::try_from(key).ok());
    let (Some(accept), Some(upgrade)) = (accept, head.extensions.remove::<OnUpgrade>()) else {
        return reply::text(StatusCode::BAD_REQUEST);
    };
    let protocol = head.headers.get(header::SEC_WEBSOCKET_PROTOCOL).and_then(|protocol| protocol.to_str().ok());
    let protocol = protocol.filter(|protocol| protocol.starts_with(BEARER)).map(str::to_owned);
    if let Some(token) = protocol.as_deref().and_then(token)
        && let Ok(value) = HeaderValue::try_from(format!("{BEARER} {token}"))
    {
        head.headers.insert(header::AUTHORIZATION, value);
    }
    let connection_permit = head.extensions.remove::<Arc<ConnectionPermit>>();
    let call = match Call::new(shared, route, head) {
        Ok(call) => call,
        Err(failure) => return reply::failure(&failure),
    };
    // The socket counts as a request even before its first message, but an anonymous one must not hold a user's.
    let permit = match (call.standing != Standing::Doubted).then(|| call.take_slot()).transpose() {
        Ok(slot) => slot,
        Err(failure) => return reply::failure(&failure),
    };
    let socket = Socket { shared: Arc::clone(shared), call, _permit: permit, _connection_permit: connection_permit };
    shared.detached.spawn(socket.run(upgrade));

    let mut response = Response::new(Body::Empty);
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    if protocol.is_some() {
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(BEARER));
    }
    response
}

/// Extracts the bearer token from a subprotocol list.
fn token(protocols: &str) -> Option<&str> {
    protocols.strip_prefix(BEARER)?.trim_start().strip_prefix(',').map(str::trim)
}

/// One WebSocket. It closes when the response ends, the client closes or stalls, or the server
/// stops.
struct Socket {
    shared: Arc<SharedState>,
    call: Call,
    _permit: Option<Charge>,
    /// Keeps the connection counted after the upgrade.
    _connection_permit: Option<Arc<ConnectionPermit>>,
}

type Connection = WebSocketStream<Metered<TokioIo<Upgraded>>>;

impl Socket {
    async fn run(self, upgrade: OnUpgrade) {
        let Self { shared, call, _permit, _connection_permit } = self;
        let account = call.payer().account.unwrap_or_default();
        let serve = async {
            let Ok(upgraded) = upgrade.await else { return };
            let bytes_max = Some(input::bytes_max(&shared));
            let config = WebSocketConfig::default().read_buffer_size(READ_BUFFER_BYTES);
            let config = config.max_message_size(bytes_max).max_frame_size(bytes_max);
            let socket = Metered::new(TokioIo::new(upgraded), call.received());
            let connection = WebSocketStream::from_raw_socket(socket, Role::Server, Some(config)).await;
            relay(&shared, call, connection).await;
        };
        tokio::select! {
            () = serve => {}
            () = account.monitor(false) => {}
            () = shared.budgets.total.strangers.evicted(&account) => {}
            () = shared.stopping.cancelled() => {}
        }
    }
}

async fn relay(shared: &SharedState, call: Call, mut connection: Connection) {
    let (sender, body) = mpsc::channel(1);
    let input = Input::new(shared, call.received(), body_stream(body));
    let mut response = response_body(call, input);
    // A client message that the method has not consumed yet. Reading pauses while it is set.
    let mut pending: Option<Bytes> = None;
    loop {
        tokio::select! {
            message = connection.next(), if pending.is_none() => match message {
                Some(Ok(message @ (Message::Text(_) | Message::Binary(_)))) => {
                    connection.get_mut().end_message();
                    pending = Some(line(&message.into_data()));
                }
                Some(Ok(Message::Ping(data) | Message::Pong(data))) => connection.get_mut().end_control_frame(data.len()),
                Some(Ok(Message::Frame(_))) => {}
                Some(Ok(Message::Close(_))) => {
                    // Drop it before flushing: the client may have stopped reading, and a watch that is replaying
                    // history blocks others.
                    drop(response);
                    // Send the queued close reply, or browsers report an abnormal closure.
                    let _ = connection.flush().await;
                    return;
                }
                Some(Err(_)) | None => return,
            },
            slot = sender.reserve(), if pending.is_some() => {
                let data = pending.take();
                // The method drops the receiver once it needs no more input.
                if let (Ok(slot), Some(data)) = (slot, data) {
                    slot.send(data);
                }
            }
            chunk = response.next() => match chunk {
                Some(chunk) => {
                    if send(&mut connection, &chunk).await.is_err() {
                        return;
                    }
                }
                None => break,
            },
        }
    }
    // The client may be gone already.
    let _ = connection.close(None).await;
}

/// Appends a newline, which terminates a top-level number.
fn line(text: &[u8]) -> Bytes {
    let mut line = BytesMut::with_capacity(text.len() + 1);
    line.put_slice(text);
    line.put_u8(b'\n');
    line.freeze()
}

fn body_stream(body: mpsc::Receiver<Bytes>) -> impl Stream<Item = Result<Bytes, tonic::Status>> + Send {
    futures::stream::unfold(body, |mut body| async move { Some((Ok(body.recv().await?), body)) })
}

/// Runs the call and returns the response body, regardless of its status.
fn response_body(call: Call, input: Input) -> BoxStream<'static, Bytes> {
    let response = futures::stream::once(call.respond(input));
    response
        .flat_map(|response| match response.into_body() {
            Body::Full(body) => futures::stream::iter([body]).boxed(),
            Body::Plain(lines) => lines.boxed(),
            Body::Empty | Body::Unary(_) | Body::Trailers | Body::Stream(_) => futures::stream::empty().boxed(),
        })
        .boxed()
}

/// Sends each line as a message. Long lines are split into frames so that the library copies little of them at a time.
async fn send<I>(connection: &mut WebSocketStream<I>, chunk: &Bytes) -> Result<(), Error>
where
    I: AsyncRead + AsyncWrite + Unpin,
{
    for line in chunk.split(|byte| *byte == b'\n') {
        let mut kind = Data::Text;
        let mut pieces = line.chunks(CHUNK_BYTES).peekable();
        while let Some(piece) = pieces.next() {
            let frame = Frame::message(chunk.slice_ref(piece), OpCode::Data(kind), pieces.peek().is_none());
            connection.feed(Message::Frame(frame)).await?;
            kind = Data::Continue;
        }
    }
    connection.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_extracted_from_the_subprotocols() {
        assert_eq!(token("Bearer, abc.1"), Some("abc.1"));
        assert_eq!(token("Bearer,abc"), Some("abc"));
        assert_eq!(token("Bearer"), None);
        assert_eq!(token("other, abc"), None);
    }

    #[tokio::test]
    async fn long_lines_arrive_intact() {
        let (server, client) = tokio::io::duplex(CHUNK_BYTES);
        let mut server = WebSocketStream::from_raw_socket(server, Role::Server, None).await;
        let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        let lines = ["x".repeat(10 * CHUNK_BYTES + 1), "short".to_owned()];
        let chunk = format!("{}\n\n{}\n", lines[0], lines[1]).into();
        let receive =
            async { [client.next().await, client.next().await].map(|line| line.unwrap().unwrap().to_string()) };
        let (sent, received) = tokio::join!(send(&mut server, &chunk), receive);
        sent.unwrap();
        assert!(received == lines, "{:?}", received.map(|line| line.len()));
    }
}
