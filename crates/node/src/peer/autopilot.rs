//! The transport of autopilot calls: one request and one response per connection.

use super::frame::{self, AUTOPILOT_PREFACE, FrameReader};
use super::server::{CONNECTIONS_MAX, HELLO_TIMEOUT};
use crate::env::{ByteStream, Listener};
use bytes::BytesMut;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_proto::autopilot_v1::Envelope;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

const ENVELOPE_BYTES_MAX: usize = 1 << 20;

pub(crate) async fn call_autopilot(mut stream: Box<dyn ByteStream>, request: &Envelope) -> io::Result<Envelope> {
    let mut out = BytesMut::from(&AUTOPILOT_PREFACE[..]);
    frame::encode(request, &mut out);
    frame::send(&mut stream, &out).await?;
    read_envelope(&mut FrameReader::new(stream)).await.map_err(|error| match error.kind() {
        io::ErrorKind::UnexpectedEof => {
            frame::invalid("connection closed; is this a peer port of a version with autopilot?")
        }
        _ => error,
    })
}

pub(super) async fn read_envelope(reader: &mut FrameReader<impl AsyncRead + Unpin>) -> io::Result<Envelope> {
    reader.next_within(ENVELOPE_BYTES_MAX).await
}

pub(super) async fn respond(write: &mut (impl AsyncWrite + Unpin), response: &Envelope) -> io::Result<()> {
    let mut out = BytesMut::new();
    frame::encode(response, &mut out);
    frame::send(write, &out).await?;
    write.shutdown().await
}

/// Serves autopilot calls, and nothing else, for a process that is not a member yet. Dropping the future closes the
/// listener and every connection.
pub(crate) async fn serve_autopilot<F: Future<Output = Envelope>>(
    mut listener: Box<dyn Listener>,
    handle: impl Fn(Envelope) -> F + Copy,
) -> ! {
    let mut connections = FuturesUnordered::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => accepted,
            Some(_) = connections.next() => continue,
        };
        let Ok(accepted) = accepted.inspect_err(|error| tracing::warn!(%error, "cannot accept a peer")) else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        connections.push(tokio::time::timeout(HELLO_TIMEOUT, async move {
            let (read, mut write) = tokio::io::split(accepted.opening.await?);
            let mut reader = FrameReader::new(read);
            if reader.autopilot_preface().await? {
                respond(&mut write, &handle(read_envelope(&mut reader).await?).await).await?;
            }
            io::Result::Ok(())
        }));
    }
}
