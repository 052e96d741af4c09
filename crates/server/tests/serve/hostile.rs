//! Checks that a misbehaving client gets an error while other clients are unaffected.

use crate::harness::{TestServer, outcome, start};
use quorate_proto::etcdserverpb as pb;
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00";
/// The frame at its end.
const SETTINGS: &[u8] = b"\x00\x00\x00\x04\x00\x00\x00\x00\x00";

async fn assert_serving(server: &TestServer) {
    let request = pb::RangeRequest { key: "a".into(), ..Default::default() };
    server.kv().await.range(request).await.unwrap();
}

/// Waits until the server closes the connection.
async fn wait_closed(mut stream: TcpStream) {
    let read = async {
        let mut buffer = [0; 4096];
        while stream.read(&mut buffer).await.is_ok_and(|length| length > 0) {}
    };
    tokio::time::timeout(WAIT_TIMEOUT, read).await.expect("the connection is still open");
}

#[tokio::test]
async fn a_connection_without_a_request_is_closed() {
    let server = start(&["--header-read-timeout=300ms"]).await;
    let without_settings = PREFACE.strip_suffix(SETTINGS).unwrap();
    for sent in [&b""[..], b"GET /version HT", without_settings] {
        let mut stream = TcpStream::connect(&server.address).await.unwrap();
        stream.write_all(sent).await.unwrap();
        wait_closed(stream).await;
    }
    assert_serving(&server).await;
    server.server.shutdown().await;
}

/// Connections that a scraper leaks must not use up the permits that probes need.
#[tokio::test]
async fn an_idle_metrics_connection_is_closed() {
    let server = start(&["--header-read-timeout=300ms", "--listen-metrics-urls=http://127.0.0.1:0"]).await;
    let mut stream = TcpStream::connect(&server.server.addresses()[1].1).await.unwrap();
    stream.write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    wait_closed(stream).await;
    server.server.shutdown().await;
}

#[tokio::test]
async fn garbage_closes_only_its_own_connection() {
    let server = start(&[]).await;
    let mut bad_frame = PREFACE.to_vec();
    bad_frame.extend(b"\x00\x00\x05\x01\x04\x00\x00\x00\x01\xff\xff\xff\xff\xff");
    for sent in [b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(), vec![0xff; 1000], bad_frame] {
        let mut stream = TcpStream::connect(&server.address).await.unwrap();
        stream.write_all(&sent).await.unwrap();
        wait_closed(stream).await;
    }
    assert_serving(&server).await;
    server.server.shutdown().await;
}

#[tokio::test]
async fn a_client_that_pings_too_often_gets_a_goaway() {
    let server = start(&["--grpc-keepalive-min-time=1h"]).await;
    let ping = b"\x00\x00\x08\x06\x00\x00\x00\x00\x00whatever";
    let mut stream = TcpStream::connect(&server.address).await.unwrap();
    stream.write_all(&[PREFACE, &ping.repeat(4)].concat()).await.unwrap();
    let mut received = Vec::new();
    // Input that the server has not read may cause a TCP reset.
    let _ = tokio::time::timeout(WAIT_TIMEOUT, stream.read_to_end(&mut received)).await.expect("still open");
    let goaway = b"\x00\x00\x16\x07\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x0btoo_many_pings";
    assert!(received.ends_with(goaway), "{received:?}");
    assert_serving(&server).await;
    server.server.shutdown().await;
}

#[tokio::test]
async fn huge_headers_are_rejected() {
    let server = start(&["--max-header-bytes=16384"]).await;
    let mut stream = TcpStream::connect(&server.address).await.unwrap();
    let request = format!("GET /version HTTP/1.1\r\nHost: x\r\nX: {}\r\n\r\n", "x".repeat(100_000));
    // The server may close the connection before the write completes.
    let _ = stream.write_all(request.as_bytes()).await;
    wait_closed(stream).await;
    let mut kv = server.kv().await;
    let mut request = tonic::Request::new(pb::RangeRequest { key: "a".into(), ..Default::default() });
    request.metadata_mut().insert("x", "x".repeat(60_000).parse().unwrap());
    assert!(kv.range(request).await.is_err());
    assert_serving(&server).await;
    server.server.shutdown().await;
}

#[tokio::test]
async fn random_messages_are_errors() {
    let server = start(&[]).await;
    let mut seed = 1u64;
    let mut random = move || {
        // xorshift: the same bytes on every run.
        seed ^= seed << 13;
        seed ^= seed >> 7;
        seed ^= seed << 17;
        seed
    };
    let client = h2_client(&server).await;
    for _ in 0..200 {
        let message: Vec<u8> = (0..random() % 40).map(|_| random() as u8).collect();
        let framed = if random() % 4 == 0 {
            message
        } else {
            [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat()
        };
        let path =
            ["/etcdserverpb.KV/Txn", "/etcdserverpb.KV/Range", "/etcdserverpb.Watch/Watch"][random() as usize % 3];
        let mut client = client.clone().ready().await.unwrap();
        let request = http::Request::post(format!("http://x{path}")).header("content-type", "application/grpc");
        let (response, mut body) = client.send_request(request.body(()).unwrap(), false).unwrap();
        body.send_data(framed.into(), true).unwrap();
        // A watch that happens to be valid stays open, but every request must get response headers.
        let result = tokio::time::timeout(WAIT_TIMEOUT, response).await;
        assert_eq!(result.expect("no response").unwrap().status(), 200);
    }
    assert_serving(&server).await;
    server.server.shutdown().await;
}

async fn h2_client(server: &TestServer) -> h2::client::SendRequest<bytes::Bytes> {
    let stream = TcpStream::connect(&server.address).await.unwrap();
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    client
}

#[tokio::test]
async fn a_request_over_the_limit_is_rejected() {
    let server = start(&["--max-concurrent-requests=4"]).await;
    let mut open = Vec::new();
    for _ in 0..4 {
        let mut client = h2_client(&server).await.ready().await.unwrap();
        let request =
            http::Request::post("http://x/etcdserverpb.KV/Put").header("content-type", "application/grpc").body(());
        open.push((client.send_request(request.unwrap(), false).unwrap(), client));
    }
    let read =
        async || outcome(server.kv().await.range(pb::RangeRequest { key: "a".into(), ..Default::default() }).await);
    eventually("a rejection", async || accept_if(read().await, |seen| seen == "8 etcdserver: too many requests")).await;
    drop(open);
    eventually("a free permit", async || accept_if(read().await, |seen| seen == "ok")).await;
    assert_serving(&server).await;
    server.server.shutdown().await;
}

#[tokio::test]
async fn a_request_times_out_at_the_clients_deadline() {
    let server = start(&[]).await;
    for (method, code, text) in [
        ("Range", "4", "context%20deadline%20exceeded"),
        // Clients would retry on DeadlineExceeded, which could apply the write twice.
        ("Put", "14", "etcdserver:%20request%20timed%20out"),
    ] {
        let mut client = h2_client(&server).await.ready().await.unwrap();
        let request = http::Request::post(format!("http://x/etcdserverpb.KV/{method}"))
            .header("content-type", "application/grpc")
            .header("grpc-timeout", "100m")
            .body(());
        // The message is never sent.
        let (response, _stream) = client.send_request(request.unwrap(), false).unwrap();
        let response = tokio::time::timeout(WAIT_TIMEOUT, response).await.expect("a response").unwrap();
        assert_eq!(response.headers()["grpc-status"], code);
        assert_eq!(response.headers()["grpc-message"], text);
    }
    let mut request = tonic::Request::new(pb::RangeRequest { key: "a".into(), ..Default::default() });
    request.set_timeout(WAIT_TIMEOUT);
    server.kv().await.range(request).await.unwrap();
    server.server.shutdown().await;
}

/// Encodes an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Reads frames until `count` responses have ended. Returns false if the connection closes first.
async fn read_responses(stream: &mut TcpStream, count: usize) -> bool {
    const HEADERS: u8 = 1;
    const END_STREAM: u8 = 1;
    const GOAWAY: u8 = 7;
    let mut ended = 0;
    while ended < count {
        let mut head = [0; 9];
        if stream.read_exact(&mut head).await.is_err() || head[3] == GOAWAY {
            return false;
        }
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        let mut payload = vec![0; length];
        stream.read_exact(&mut payload).await.unwrap();
        ended += usize::from(head[3] == HEADERS && head[4] & END_STREAM != 0);
    }
    true
}

mod slow {
    use super::*;

    /// gRPC clients connect to every endpoint and may leave some connections unused.
    #[tokio::test]
    async fn an_idle_http2_connection_stays_open() {
        let server = start(&["--header-read-timeout=300ms"]).await;
        let mut stream = TcpStream::connect(&server.address).await.unwrap();
        stream.write_all(PREFACE).await.unwrap();
        let read_all = async {
            let mut buffer = [0; 4096];
            while stream.read(&mut buffer).await.unwrap() > 0 {}
        };
        tokio::time::timeout(Duration::from_secs(1), read_all).await.expect_err("the connection was closed");
        server.server.shutdown().await;
    }

    #[tokio::test]
    async fn one_connection_cannot_take_all_request_permits() {
        let server = start(&["--max-concurrent-requests=40"]).await;
        let client = h2_client(&server).await;
        // Open requests and never send their messages.
        let mut open = Vec::new();
        for _ in 0..30 {
            let request =
                http::Request::post("http://x/etcdserverpb.KV/Put").header("content-type", "application/grpc").body(());
            // h2 queues streams that exceed the server's limit.
            let mut client = client.clone();
            open.push(tokio::spawn(async move {
                client = client.ready().await.unwrap();
                let stream = client.send_request(request.unwrap(), false).unwrap();
                (stream.0.await, stream.1)
            }));
        }
        server.wait_for_metric("quorate_requests_open 10").await;
        // Time for more of them to be admitted.
        tokio::time::sleep(Duration::from_millis(300)).await;
        let metrics = server.http("GET", "/metrics").await;
        assert!(metrics.lines().any(|line| line == "quorate_requests_open 10"), "a quarter of 40 is 10");
        assert_serving(&server).await;
        server.server.shutdown().await;
    }

    /// Some clients send END_STREAM in a separate frame, which can arrive after the response has been sent.
    #[tokio::test]
    async fn requests_may_end_after_their_responses() {
        const HEADERS: u8 = 1;
        const DATA: u8 = 0;
        const WINDOW_UPDATE: u8 = 8;
        const END_HEADERS: u8 = 4;
        const END_STREAM: u8 = 1;
        const BATCH_STREAMS: u32 = 100;
        let server = start(&[]).await;
        let mut stream = TcpStream::connect(&server.address).await.unwrap();
        stream.write_all(PREFACE).await.unwrap();
        // Open the window wide enough for all responses.
        stream.write_all(&frame(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes())).await.unwrap();
        // The method, scheme, path, authority, content type and `te`, without HPACK's dynamic table.
        let path = b"/etcdserverpb.KV/Range";
        let mut headers = vec![0x83, 0x86, 0x04, path.len() as u8];
        headers.extend(path);
        headers.extend(b"\x01\x01x\x0f\x10\x10application/grpc\x00\x02te\x08trailers");
        let message = b"\0\0\0\0\x03\x0a\x01a";
        let mut next = 1;
        // Over a thousand streams in total, in batches larger than the number of reset streams that h2 remembers.
        for _ in 0..25 {
            let streams: Vec<u32> = (0..BATCH_STREAMS).map(|number| next + 2 * number).collect();
            next += 2 * BATCH_STREAMS;
            let begin = |id: &u32| [frame(HEADERS, END_HEADERS, *id, &headers), frame(DATA, 0, *id, message)].concat();
            stream.write_all(&streams.iter().flat_map(begin).collect::<Vec<u8>>()).await.unwrap();
            assert!(read_responses(&mut stream, streams.len()).await, "the connection was closed before stream {next}");
            let end = |id: &u32| frame(DATA, END_STREAM, *id, b"");
            stream.write_all(&streams.iter().flat_map(end).collect::<Vec<u8>>()).await.unwrap();
        }
        server.server.shutdown().await;
    }
}
