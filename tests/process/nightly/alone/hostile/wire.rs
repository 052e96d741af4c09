//! Hand-built HTTP/2 frames, for traffic that no library would send.

use std::io;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// The preface and empty settings.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00";

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("a small frame").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// An HPACK literal header without indexing. The name and value must be shorter than 127 bytes.
fn header(name: &str, value: &str) -> Vec<u8> {
    let text = |text: &str| [&[u8::try_from(text.len()).expect("a short text")][..], text.as_bytes()].concat();
    [vec![0], text(name), text(value)].concat()
}

/// The HEADERS frame that starts a gRPC call.
pub fn call(stream: u32, path: &str) -> Vec<u8> {
    // `:method POST` and `:scheme http` are in the static table.
    let head = [vec![0x83, 0x86], header(":path", path), header(":authority", "x")].concat();
    frame(HEADERS, END_HEADERS, stream, &[head, header("content-type", "application/grpc")].concat())
}

/// A DATA frame with one gRPC message that ends the stream.
pub fn message(stream: u32, message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).expect("a small message").to_be_bytes();
    frame(DATA, END_STREAM, stream, &[&[0], &length[..], message].concat())
}

/// A RST_STREAM frame with the code CANCEL.
pub fn reset(stream: u32) -> Vec<u8> {
    frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes())
}

/// Sends `bytes` on a new connection.
///
/// # Errors
/// When the connection or the write fails.
pub async fn send(address: &str, bytes: &[u8]) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(bytes).await?;
    Ok(stream)
}
