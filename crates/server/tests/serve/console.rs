//! The console's files, and the flags that keep other web pages out. `tests/integration` runs it in a browser.

use crate::harness::{TestServer, start};
use quorate_server::ServerOptions;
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
    let error = ServerOptions::parse(["--enable-ui".into(), "--enable-grpc-gateway=false".into()], []).unwrap_err();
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
