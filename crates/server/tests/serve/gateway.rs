//! The JSON gateway: unary calls, streams, WebSockets, and which listeners serve it.

use crate::harness::{TestServer, start};
use futures::{SinkExt, StreamExt};
use quorate_server::Serves;
use quorate_testkit::wait::{WAIT_TIMEOUT, accept_if, eventually};
use std::assert_matches;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::protocol::Message;

/// Sends a complete POST request and returns the response's status and body.
async fn post(address: &str, path: &str, body: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let head =
        format!("POST {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", body.len());
    stream.write_all(head.as_bytes()).await.unwrap();
    // The server may reject the request and close before it has read the whole body.
    let _ = stream.write_all(body.as_bytes()).await;
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, body.to_owned())
}

/// A streaming request with a chunked body, and a reader for its response.
pub struct Stream {
    reader: BufReader<TcpStream>,
}

impl Stream {
    async fn open(server: &TestServer, path: &str) -> Self {
        Self::open_as(server, path, None).await
    }

    /// Opens a stream, authenticated with `token` if given.
    pub async fn open_as(server: &TestServer, path: &str, token: Option<&str>) -> Self {
        let mut stream = TcpStream::connect(&server.address).await.unwrap();
        let token = token.map_or_else(String::new, |token| format!("Authorization: {token}\r\n"));
        let head = format!("POST {path} HTTP/1.1\r\nHost: x\r\n{token}Transfer-Encoding: chunked\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        Self { reader: BufReader::new(stream) }
    }

    pub async fn send(&mut self, json: &str) {
        let chunk = format!("{:x}\r\n{json}\r\n", json.len());
        self.reader.get_mut().write_all(chunk.as_bytes()).await.unwrap();
    }

    /// Reads the next JSON line.
    pub async fn next_line(&mut self) -> String {
        let found = async {
            loop {
                let mut line = String::new();
                assert_ne!(self.reader.read_line(&mut line).await.unwrap(), 0, "the response ended");
                if line.starts_with('{') {
                    return line.trim_end().to_owned();
                }
            }
        };
        timeout(WAIT_TIMEOUT, found).await.expect("a line in time")
    }

    /// Skips the response headers.
    async fn head(&mut self) {
        let mut line = String::new();
        while line != "\r\n" {
            line.clear();
            let read = timeout(WAIT_TIMEOUT, self.reader.read_line(&mut line)).await.expect("headers in time");
            assert_ne!(read.unwrap(), 0, "the response ended");
        }
    }

    /// Reads the next chunk of the response body.
    async fn chunk(&mut self) -> String {
        let found = async {
            let mut length = String::new();
            self.reader.read_line(&mut length).await.unwrap();
            let length = usize::from_str_radix(length.trim_end(), 16).unwrap();
            let mut chunk = vec![0; length + "\r\n".len()];
            self.reader.read_exact(&mut chunk).await.unwrap();
            chunk.truncate(length);
            String::from_utf8(chunk).unwrap()
        };
        timeout(WAIT_TIMEOUT, found).await.expect("a chunk in time")
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_and_responses_are_json() {
    let server = start(&[]).await;
    let call = async |path: &str, body: &str| post(&server.address, path, body).await;
    let (status, body) = call("/v3/kv/put", r#"{"key":"Zm9v","value":"YmFy"}"#).await;
    assert!(status == 200 && body.contains(r#""revision":"2""#), "{status} {body}");
    let (_, body) = call("/v3beta/kv/range", r#"{"key":"Zm9v"} and more"#).await;
    assert!(
        body.contains(
            r#""kvs":[{"key":"Zm9v","create_revision":"2","mod_revision":"2","version":"1","value":"YmFy"}]"#
        )
    );
    let rejected =
        r#"{"error":"etcdserver: key is not provided","code":3,"message":"etcdserver: key is not provided"}"#;
    assert_eq!(call("/v3/kv/range", "").await, (400, rejected.to_owned()));
    let truncated = r#"{"error":"unexpected EOF","code":3,"message":"unexpected EOF"}"#;
    assert_eq!(call("/v3/kv/range", r#"{"key"#).await, (400, truncated.to_owned()));
    let truncated = r#"{"error":"unexpected EOF","code":2,"message":"unexpected EOF"}"#;
    assert_eq!(call("/v3/watch", r#"{"create_request"#).await, (500, truncated.to_owned()));
    assert_eq!(call("/v3/nothing", "{}").await, (404, "Not Found\n".to_owned()));
    // Gateway calls are counted in the gRPC metrics.
    let metrics = server.http("GET", "/metrics").await;
    let counted = "grpc_server_handled_total{grpc_code=\"InvalidArgument\",grpc_method=\"Range\",\
                   grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} 1";
    assert!(metrics.contains(counted), "{metrics}");
    server.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_requests_are_rejected_by_decoded_size() {
    let server = start(&[]).await;
    let put = |bytes: usize| format!(r#"{{"key":"Zm9v","value":"{}"}}"#, "A".repeat(bytes / 3 * 4));
    let (status, body) = post(&server.address, "/v3/kv/put", &put(1_500_000)).await;
    assert_eq!(status, 200, "{body}");
    let (status, body) = post(&server.address, "/v3/kv/put", &put(1_800_000)).await;
    assert!(status == 400 && body.contains("etcdserver: request is too large"), "{status} {body}");
    let (status, body) = post(&server.address, "/v3/kv/put", &put(3_000_000)).await;
    let larger = "grpc: received message larger than max (3000010 vs. 2097152)";
    assert!(status == 429 && body.contains(larger), "{status} {body}");
    let (status, body) = post(&server.address, "/v3/kv/put", &put(9_000_000)).await;
    assert!(status == 429 && body.contains("grpc: received message larger than max"), "{status} {body}");
    // The rejected requests have released their in-flight bytes.
    assert_eq!(post(&server.address, "/v3/kv/put", &put(1_000_000)).await.0, 200);
    server.server.shutdown().await;
}

/// A request is charged for its JSON, not for the maximum request size.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_is_charged_for_its_own_length() {
    let server = start(&["--max-inflight-bytes=100000"]).await;
    let put = |bytes: usize| format!(r#"{{"key":"Zm9v","value":"{}"}}"#, "A".repeat(bytes / 3 * 4));
    let (status, body) = post(&server.address, "/v3/kv/put", &put(60_000)).await;
    assert_eq!(status, 200, "{body}");
    let (status, body) = post(&server.address, "/v3/kv/put", &put(90_000)).await;
    assert!(status == 429 && body.contains("too many requests"), "{status} {body}");
    server.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_are_bidirectional() {
    let server = start(&[]).await;
    let mut watch = Stream::open(&server, "/v3/watch").await;
    watch.send(r#"{"create_request":{"key":"YQ=="}}"#).await;
    assert!(watch.next_line().await.ends_with(r#""created":true}}"#));
    // The client can keep sending after responses have started.
    watch.send(r#"{"create_request":{"key":"Yg==","watc"#).await;
    watch.send(r#"h_id":"9"}}{"progress_request":{}}"#).await;
    assert!(watch.next_line().await.ends_with(r#""watch_id":"9","created":true}}"#));
    assert!(watch.next_line().await.ends_with(r#""watch_id":"-1"}}"#));
    post(&server.address, "/v3/kv/put", r#"{"key":"Yg==","value":"eA=="}"#).await;
    let event = watch.next_line().await;
    assert!(event.contains(r#""watch_id":"9","events":[{"kv":{"key":"Yg=="#), "{event}");
    // Invalid JSON ends the request stream, but responses continue.
    watch.send("x ").await;
    post(&server.address, "/v3/kv/put", r#"{"key":"YQ==","value":"eA=="}"#).await;
    assert!(watch.next_line().await.contains(r#""kv":{"key":"YQ=="#));

    let (status, body) = post(&server.address, "/v3/lease/keepalive", r#"{"ID":7}{"ID":"8"}"#).await;
    let lines: Vec<_> = body.lines().filter(|line| line.starts_with('{')).collect();
    assert!(status == 200 && lines.len() == 2 && lines[1].ends_with(r#""ID":"8"}}"#), "{body}");
    assert_eq!(post(&server.address, "/v3/lease/keepalive", "").await, (200, String::new()));

    let (status, body) = post(&server.address, "/v3/kv/rangestream", r#"{"key":"AA==","range_end":"AA=="}"#).await;
    assert!(status == 200 && body.contains(r#"{"result":{"range_response":{"header""#), "{body}");
    let (status, body) = post(&server.address, "/v3/kv/rangestream", r#"{"key":"AA==","sort_order":"DESCEND"}"#).await;
    let text =
        r#""message":"RangeStream does not support custom sort orders","http_status":"Not Implemented","code":12}}"#;
    assert!(status == 501 && body.trim_end().ends_with(text), "{status} {body}");
    server.server.shutdown().await;
}

/// This matches etcd. Python's etcd3gw parses each chunk as one JSON value, and its watch ends silently otherwise.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_message_of_a_stream_is_one_chunk() {
    const WATCHERS: usize = 20;
    let server = start(&[]).await;
    let mut watch = Stream::open(&server, "/v3/watch").await;
    watch.send(&r#"{"create_request":{"key":"YQ=="}}"#.repeat(WATCHERS)).await;
    watch.head().await;
    let large = "A".repeat(200_000);
    for value in [None, Some("eA=="), Some(large.as_str())] {
        if let Some(value) = value {
            let put = format!(r#"{{"key":"YQ==","value":"{value}"}}"#);
            assert_eq!(post(&server.address, "/v3/kv/put", &put).await.0, 200);
        }
        // All watchers are notified of a write at the same time.
        for _ in 0..WATCHERS {
            let chunk = watch.chunk().await;
            let is_one = chunk.starts_with(r#"{"result":{"#) && chunk.find('\n') == Some(chunk.len() - 1);
            assert!(is_one, "{} bytes: {chunk:.300}", chunk.len());
            assert!(chunk.contains(value.unwrap_or(r#""created":true"#)), "{chunk:.300}");
        }
    }
    server.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_ends_with_its_client_and_at_its_deadline() {
    let server = start(&[]).await;
    let mut watch = Stream::open(&server, "/v3/watch").await;
    watch.send(r#"{"create_request":{"key":"YQ=="}}"#).await;
    assert!(watch.next_line().await.ends_with(r#""created":true}}"#));
    // Disconnect while the request stream is still open.
    drop(watch);
    server.wait_for_metric("etcd_debugging_mvcc_watcher_total 0").await;

    let mut stream = TcpStream::connect(&server.address).await.unwrap();
    let head =
        "POST /v3/watch HTTP/1.1\r\nHost: x\r\nConnection: close\r\nGrpc-Timeout: 300m\r\nContent-Length: 33\r\n\r\n";
    let request = format!("{head}{}", r#"{"create_request":{"key":"YQ=="}}"#);
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    timeout(WAIT_TIMEOUT, stream.read_to_string(&mut response)).await.expect("the response ends").unwrap();
    assert!(response.contains(r#""created":true}}"#) && response.contains("context deadline exceeded"), "{response}");
    server.server.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_browser_watches_over_a_websocket() {
    let server = start(&["--shutdown-timeout=1h"]).await;
    let mut request = format!("ws://{}/v3/watch", server.address).into_client_request().unwrap();
    request.headers_mut().insert("sec-websocket-protocol", "Bearer, token.1".parse().unwrap());
    let stream = TcpStream::connect(&server.address).await.unwrap();
    let (mut socket, response) = tokio_tungstenite::client_async(request, stream).await.unwrap();
    assert_eq!(response.headers()["sec-websocket-protocol"], "Bearer");
    let mut exchange = async |text: Option<&str>| {
        if let Some(text) = text {
            socket.send(Message::text(text)).await.unwrap();
        }
        let message = timeout(WAIT_TIMEOUT, socket.next()).await.unwrap();
        message.map(|message| message.unwrap().to_string())
    };
    let created = exchange(Some(r#"{"create_request":{"key":"YQ=="}}"#)).await.unwrap();
    assert!(created.ends_with(r#""created":true}}"#), "{created}");
    post(&server.address, "/v3/kv/put", r#"{"key":"YQ==","value":"eA=="}"#).await;
    assert!(exchange(None).await.unwrap().contains(r#""kv":{"key":"YQ=="#));

    // A unary method closes the socket after its response.
    let stream = TcpStream::connect(&server.address).await.unwrap();
    let request = format!("ws://{}/v3/kv/range", server.address);
    let (mut socket, _) = tokio_tungstenite::client_async(request, stream).await.unwrap();
    socket.send(Message::text(r#"{"key":"YQ=="}"#)).await.unwrap();
    let response = timeout(WAIT_TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap();
    assert!(response.to_string().ends_with(r#""count":"1"}"#), "{response}");
    assert_matches!(timeout(WAIT_TIMEOUT, socket.next()).await.unwrap(), Some(Ok(Message::Close(_))) | None);

    // An unknown path is not upgraded.
    let stream = TcpStream::connect(&server.address).await.unwrap();
    let request = format!("ws://{}/v3/nothing", server.address);
    assert!(tokio_tungstenite::client_async(request, stream).await.is_err());

    // An open socket does not delay shutdown.
    timeout(WAIT_TIMEOUT, server.server.shutdown()).await.expect("the shutdown");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_websocket_reports_errors_promptly_and_closes_cleanly() {
    let server = start(&[]).await;
    let open = async |path: &str| {
        let stream = TcpStream::connect(&server.address).await.unwrap();
        let request = format!("ws://{}{path}", server.address);
        tokio_tungstenite::client_async(request, stream).await.unwrap().0
    };
    for path in ["/v3/kv/range", "/v3/watch"] {
        // A WebSocket has no request body to drain before the error is sent. Load can delay one attempt, but not all.
        eventually("an error without a delay", async || {
            let mut socket = open(path).await;
            let started = std::time::Instant::now();
            socket.send(Message::text("[]")).await.unwrap();
            let response = timeout(WAIT_TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap();
            assert!(response.to_string().contains("json: cannot unmarshal array"), "{response}");
            accept_if(started.elapsed(), |took| *took < Duration::from_secs(2))
        })
        .await;
    }
    let mut socket = open("/v3/watch").await;
    socket.close(None).await.unwrap();
    let end = timeout(WAIT_TIMEOUT, socket.next()).await.unwrap();
    assert_matches!(end, Some(Ok(Message::Close(_))));
    server.server.shutdown().await;
}

/// A 1 MB message holds half a million empty values.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_with_many_values_does_not_block_other_clients() {
    let server = start(&[]).await;
    let mut sockets = Vec::new();
    // One socket per worker thread.
    for _ in 0..2 {
        let stream = TcpStream::connect(&server.address).await.unwrap();
        let request = format!("ws://{}/v3/watch", server.address);
        let (mut socket, _) = tokio_tungstenite::client_async(request, stream).await.unwrap();
        socket.send(Message::text("{}".repeat(500_000))).await.unwrap();
        sockets.push(socket);
    }
    for _ in 0..20 {
        let response = timeout(WAIT_TIMEOUT, post(&server.address, "/v3/kv/range", r#"{"key":"YQ=="}"#)).await;
        assert_eq!(response.expect("others are served").0, 200);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    drop(sockets);
    server.server.shutdown().await;
}

/// Browsers let any page open a WebSocket to any site, so the server applies `--cors` to the handshake.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_websocket_from_a_disallowed_origin_is_rejected() {
    for (flags, origin, expected) in [
        (&[][..], Some("http://page.example"), 403),
        (&[], None, 101),
        (&["--cors=*"], Some("http://page.example"), 101),
        (&["--cors=http://page.example:80"], Some("http://page.example:80"), 101),
        (&["--cors=http://page.example:80"], Some("http://other.example:80"), 403),
        (&["--cors=http://page.example:80"], None, 101),
        (&["--host-whitelist=other.example"], None, 421),
    ] {
        let server = start(flags).await;
        let mut request = format!("ws://{}/v3/watch", server.address).into_client_request().unwrap();
        if let Some(origin) = origin {
            request.headers_mut().insert("origin", origin.parse().unwrap());
        }
        let stream = TcpStream::connect(&server.address).await.unwrap();
        let status = match tokio_tungstenite::client_async(request, stream).await {
            Ok((_, response)) => response.status(),
            Err(tokio_tungstenite::tungstenite::Error::Http(response)) => response.status(),
            Err(other) => panic!("{other}"),
        };
        assert_eq!(status, expected, "{flags:?} {origin:?}");
        server.server.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_gateway_is_served_only_where_enabled() {
    let server = start(&["--enable-grpc-gateway=false"]).await;
    assert_eq!(post(&server.address, "/v3/kv/range", "{}").await, (404, "404 page not found\n".to_owned()));
    server.server.shutdown().await;

    let server =
        start(&["--listen-client-http-urls=http://127.0.0.1:0", "--listen-metrics-urls=http://127.0.0.1:0"]).await;
    let address = |wanted| {
        let found = server.server.addresses().iter().find(|(serves, _)| *serves == wanted);
        found.expect("a listener").1.clone()
    };
    assert_eq!(post(&address(Serves::Http), "/v3/kv/range", r#"{"key":"YQ=="}"#).await.0, 200);
    assert_eq!(post(&address(Serves::Metrics), "/v3/kv/range", r#"{"key":"YQ=="}"#).await.0, 404);
    assert_eq!(post(&address(Serves::Grpc), "/v3/kv/range", r#"{"key":"YQ=="}"#).await.0, 415);
    server.server.shutdown().await;
}
