//! Hand-built HTTP/2 frames and TLS records, for traffic that no library would send.

/// The preface and empty settings.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00";

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
/// The largest payload of an HTTP/2 frame and of a TLS record.
const PAYLOAD_BYTES_MAX: usize = 16 << 10;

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
pub fn call(stream: u32, path: &str, token: Option<&str>) -> Vec<u8> {
    // `:method POST` and `:scheme http` are in the static table.
    let head = [vec![0x83, 0x86], header(":path", path), header(":authority", "x")].concat();
    let token = token.map(|token| header("token", token)).unwrap_or_default();
    frame(HEADERS, END_HEADERS, stream, &[head, header("content-type", "application/grpc"), token].concat())
}

/// A DATA frame that ends the stream.
pub fn body(stream: u32, body: &[u8]) -> Vec<u8> {
    frame(DATA, END_STREAM, stream, body)
}

/// A DATA frame that leaves the stream open.
pub fn data(stream: u32, data: &[u8]) -> Vec<u8> {
    frame(DATA, 0, stream, data)
}

/// A RST_STREAM frame with the code CANCEL.
pub fn reset(stream: u32) -> Vec<u8> {
    frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes())
}

/// Frames that let the server send 1 GiB, so that only the socket holds it back.
pub fn wide_windows() -> Vec<u8> {
    let size = (1_u32 << 30).to_be_bytes();
    [frame(SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE[..], &size].concat()), frame(WINDOW_UPDATE, 0, 0, &size)].concat()
}

/// A frame that lets the server send nothing but headers.
pub fn closed_windows() -> Vec<u8> {
    frame(SETTINGS, 0, 0, &[&INITIAL_WINDOW_SIZE[..], &[0; 4]].concat())
}

/// Frames that mean nothing. The server opens its connection window while it reads them.
pub fn filler() -> Vec<u8> {
    const UNKNOWN: u8 = 0xee;
    frame(UNKNOWN, 0, 0, &[]).repeat(4000)
}

/// 48 KiB of a header whose value is announced as 60,000 bytes.
pub fn unfinished_headers() -> Vec<u8> {
    // The name `x`, and that length as an HPACK integer.
    let mut first = vec![0, 1, b'x', 0x7f, 0xe1, 0xd3, 0x03];
    first.resize(PAYLOAD_BYTES_MAX, b'x');
    [frame(HEADERS, 0, 1, &first), frame(CONTINUATION, 0, 1, &[b'x'; PAYLOAD_BYTES_MAX]).repeat(2)].concat()
}

/// 48 KiB of a ClientHello that is announced as 60,000 bytes.
pub fn unfinished_client_hello() -> Vec<u8> {
    const FULL_HANDSHAKE_RECORD: [u8; 5] = [22, 3, 1, 0x40, 0];
    let mut hello = vec![1, 0, 0xea, 0x60];
    hello.resize(3 * PAYLOAD_BYTES_MAX, 0);
    hello.chunks(PAYLOAD_BYTES_MAX).flat_map(|chunk| [&FULL_HANDSHAKE_RECORD, chunk].concat()).collect()
}
