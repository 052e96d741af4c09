//! The console's files, and the flags that keep other web pages out. `tests/deploy` runs it in a browser.

use crate::harness::{TestServer, start};
use quorate_server::ServerConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

#[tokio::test]
async fn the_console_is_served_only_on_request() {
    let server = start(&[]).await;
    assert!(server.http("GET", "/ui/").await.starts_with("HTTP/1.1 404"));
    server.server.shutdown().await;

    let server = start(&["--enable-ui"]).await;
    for (method, path, expected) in [
        ("GET", "/", &["HTTP/1.1 307", "location: ui/\r\n"][..]),
        ("GET", "/ui", &["HTTP/1.1 307", "location: ui/\r\n"]),
        ("GET", "/ui/", &["HTTP/1.1 200", "text/html", "content-security-policy: default-src 'none';", "<title>"]),
        ("GET", "/ui/views/keys.js", &["HTTP/1.1 200", "text/javascript", "nosniff"]),
        ("GET", "/ui/../Cargo.toml", &["HTTP/1.1 404"]),
        ("POST", "/ui/", &["HTTP/1.1 405"]),
    ] {
        let response = server.http(method, path).await;
        assert!(expected.iter().all(|text| response.contains(text)), "{method} {path}: {response}");
    }
    server.server.shutdown().await;
}

#[test]
fn the_console_needs_the_gateway() {
    let error = ServerConfig::parse(["--enable-ui".into(), "--enable-grpc-gateway=false".into()], []).unwrap_err();
    assert!(error.to_string().contains("--enable-ui needs the JSON gateway"), "{error}");
}

/// The kind of put that a page can send to any origin without a preflight request.
async fn put(server: &TestServer, host: &str, origin: &str) -> String {
    status(server, "POST /v3/kv/put", host, origin).await
}

async fn status(server: &TestServer, line: &str, host: &str, origin: &str) -> String {
    let mut stream = TcpStream::connect(&server.address).await.unwrap();
    let request = format!(
        "{line} HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\nContent-Type: text/plain\r\n\
         Content-Length: 14\r\nConnection: close\r\n\r\n{{\"key\":\"aw==\"}}"
    );
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response[9..12].to_owned()
}

#[tokio::test]
async fn other_origins_and_unknown_hosts_cannot_write() {
    let server = start(&["--cors=self,http://tool.example", "--host-whitelist=self"]).await;
    assert_eq!(put(&server, "localhost:1", "http://page.example").await, "403");
    assert_eq!(put(&server, "localhost:1", "http://localhost:2").await, "403");
    assert_eq!(put(&server, "page.example:1", "http://page.example:1").await, "421");
    assert_eq!(server.server.node().keyspace().get("k").await.unwrap(), None);
    assert_eq!(put(&server, "localhost:1", "http://localhost:1").await, "200");
    assert_eq!(put(&server, "127.0.0.1:1", "http://tool.example").await, "200");
    server.server.shutdown().await;
}

#[tokio::test]
async fn by_default_only_the_members_own_pages_can_write() {
    let server = start(&[]).await;
    assert_eq!(put(&server, "localhost:1", "http://page.example").await, "403");
    // A page that has pointed its own name at the member.
    assert_eq!(put(&server, "page.example:1", "http://page.example:1").await, "403");
    assert_eq!(server.server.node().keyspace().get("k").await.unwrap(), None);
    assert_eq!(put(&server, "localhost:1", "http://localhost:1").await, "200");
    server.server.shutdown().await;
}

#[tokio::test]
async fn only_self_also_rejects_requests_that_change_nothing() {
    for (flag, expected) in [("--cors=self", "403"), ("--cors=http://tool.example", "200")] {
        let server = start(&[flag]).await;
        for line in ["GET /version", "OPTIONS /v3/kv/put"] {
            assert_eq!(status(&server, line, "localhost:1", "http://page.example").await, expected, "{flag} {line}");
        }
        assert_eq!(put(&server, "localhost:1", "http://page.example").await, "403", "{flag}");
        server.server.shutdown().await;
    }
}

/// Sends the head of a request to decode two bytes, and waits until the server asks for them.
async fn begin_decoding(server: &TestServer) -> TcpStream {
    let mut stream = TcpStream::connect(&server.address).await.unwrap();
    let head = "POST /ui/decode HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n";
    stream.write_all(head.as_bytes()).await.unwrap();
    let mut interim = *b"HTTP/1.1 100 Continue\r\n\r\n";
    stream.read_exact(&mut interim).await.unwrap();
    assert!(interim.starts_with(b"HTTP/1.1 100"), "{}", interim.escape_ascii());
    stream
}

async fn read_status(stream: &mut TcpStream) -> String {
    let mut start = *b"HTTP/1.1 200";
    stream.read_exact(&mut start).await.unwrap();
    start[9..].escape_ascii().to_string()
}

#[tokio::test]
async fn slow_clients_cannot_keep_others_from_decoding() {
    let server = start(&["--enable-ui"]).await;
    let mut slow = Vec::new();
    for _ in 0..8 {
        slow.push(begin_decoding(&server).await);
    }
    let mut prompt = begin_decoding(&server).await;
    prompt.write_all(b"{}").await.unwrap();
    assert_eq!(read_status(&mut prompt).await, "200");

    // Only the oldest has lost its place.
    assert_eq!(read_status(&mut slow[0]).await, "408");
    slow[1].write_all(b"{}").await.unwrap();
    assert_eq!(read_status(&mut slow[1]).await, "200");
    drop(slow);
    server.server.shutdown().await;
}
