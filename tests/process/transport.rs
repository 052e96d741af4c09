//! Bursty HTTP/2 clients and minimal HTTP/1 clients, against a member and against the gRPC proxy.

use std::io::{BufReader, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_client::{Client, ConnectOptions, TlsOptions};
use quorate_proto::etcdserverpb::LeaseKeepAliveRequest;
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually_blocking};
use quorate_testkit::{Process, free_address};
use quorate_tests::cluster::{Cluster, ClusterSpec};
use quorate_tests::quorate::Quorate;
use quorate_tests::tools::program;
use quorate_tls::testing::Ca;
use tokio_stream::StreamExt;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// A gRPC message that puts or reads the key `k`.
const KEY: &[u8] = b"\0\0\0\0\x03\x0a\x01k";
const RENEW_LEASE: &[u8] = b"\0\0\0\0\x02\x08\x01";
const CREATE_WATCH: &[u8] = b"\0\0\0\0\x05\x0a\x03\x0a\x01w";

/// One member and a proxy in front of it.
struct Servers {
    cluster: Cluster,
    _proxy: Process,
    /// The member's address, then the proxy's.
    addresses: [String; 2],
}

impl Servers {
    /// Both processes get `flags`.
    async fn start(flags: &[&str]) -> Option<Servers> {
        let mut command = program(Quorate::find()?.binary());
        let spec = flags.iter().fold(ClusterSpec::new(1), |spec, flag| spec.quorate_flag(flag));
        let cluster = Cluster::start(spec).await?;
        let addresses = [cluster.endpoint(0).replace("http://", ""), free_address()];
        command.args(["grpc-proxy", "start", "--endpoints", &addresses[0], "--listen-addr", &addresses[1]]).args(flags);
        let proxy = start_listening(command, cluster.dir(), &addresses[1]);
        Some(Servers { cluster, _proxy: proxy, addresses })
    }
}

fn start_listening(command: Command, dir: &Path, address: &str) -> Process {
    let process = Process::start(command, dir.join("log")).unwrap();
    process.wait_until(address, || TcpStream::connect(address).is_ok());
    process
}

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

fn is_end(kind: u8, flags: u8) -> bool {
    kind == RST_STREAM || flags & END_STREAM != 0
}

/// An HTTP/2 client that controls its framing.
struct RawClient {
    socket: BufReader<TcpStream>,
    next_stream: u32,
    authority: &'static str,
    streams_max: Option<u32>,
}

impl RawClient {
    fn connect(address: &str) -> RawClient {
        let mut client =
            RawClient { socket: BufReader::new(connect(address)), next_stream: 1, authority: "x", streams_max: None };
        client.send(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        client.set_stream_window(1 << 30);
        client.send(&frame(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes()));
        client
    }

    fn send(&mut self, bytes: &[u8]) {
        self.socket.get_mut().write_all(bytes).expect("the server is still reading");
    }

    /// Returns once the server has processed all earlier frames.
    fn set_stream_window(&mut self, bytes: u32) {
        self.send(&frame(SETTINGS, 0, 0, &[&[0, 4][..], &bytes.to_be_bytes()].concat()));
        loop {
            match self.receive().expect("an open connection") {
                (SETTINGS, ACK, ..) => return,
                (kind, flags, stream, payload) => {
                    assert!(stream == 0 || !is_end(kind, flags), "the stream has ended: {}", payload.escape_ascii());
                }
            }
        }
    }

    /// The type, flags, stream and payload of the next frame. Acknowledges pings and settings.
    fn receive(&mut self) -> Option<(u8, u8, u32, Vec<u8>)> {
        let mut head = [0; 9];
        self.socket.read_exact(&mut head).ok()?;
        let [high, middle, low, kind, flags, stream @ ..] = head;
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        self.socket.read_exact(&mut payload).unwrap();
        match (kind, flags) {
            (PING, 0) => self.send(&frame(PING, ACK, 0, &payload)),
            (SETTINGS, 0) => {
                let value = payload.chunks(6).find_map(|setting| setting.strip_prefix(&[0, 3]));
                self.streams_max = value.map(|value| u32::from_be_bytes(value.try_into().unwrap()));
                self.send(&frame(SETTINGS, ACK, 0, b""));
            }
            (GOAWAY, _) => assert_eq!(payload[7], 0, "GOAWAY {}", payload[8..].escape_ascii()),
            _ => {}
        }
        Some((kind, flags, u32::from_be_bytes(stream), payload))
    }

    /// Allocates a stream and returns its id and HEADERS frame.
    fn headers(&mut self, method: &str) -> (u32, Vec<u8>) {
        let path = format!("/etcdserverpb.{method}");
        let strings = [[":path", &path], [":authority", self.authority], ["content-type", "application/grpc"]];
        let literal = |text: &str| [&[text.len() as u8], text.as_bytes()].concat();
        let fields = strings.map(|[name, value]| [vec![0], literal(name), literal(value)].concat()).concat();
        let stream = self.next_stream;
        self.next_stream += 2;
        // Static entries 3 and 6 are POST and http.
        (stream, frame(HEADERS, END_HEADERS, stream, &[vec![0x83, 0x86], fields].concat()))
    }

    fn open(&mut self, method: &str) -> u32 {
        let (stream, headers) = self.headers(method);
        self.send(&headers);
        stream
    }

    fn expect_messages(&mut self, stream: u32, mut count: usize) {
        let mut data = Vec::new();
        while count > 0 {
            let (kind, flags, id, payload) = self.receive().expect("an open connection");
            assert!(id != stream || !is_end(kind, flags), "{count} messages are missing");
            if (kind, id) == (DATA, stream) {
                data.extend(payload);
            }
            while let Some(&[_, length @ ..]) = data.first_chunk::<5>()
                && let end = 5 + u32::from_be_bytes(length) as usize
                && end <= data.len()
            {
                data.drain(..end);
                count -= 1;
            }
        }
    }

    fn expect_put(&mut self) {
        let stream = self.open("KV/Put");
        self.send(&frame(DATA, END_STREAM, stream, KEY));
        self.expect_messages(stream, 1);
        while !matches!(self.receive().expect("an open connection"), (HEADERS, _, id, _) if id == stream) {}
    }
}

/// With a zero window the handler cannot send, so it stops reading until the whole burst has arrived.
async fn burst_at_a_stalled_handler(method: &str, message: &[u8]) {
    const MESSAGES: usize = 20_000;
    let Some(servers) = Servers::start(&[]).await else { return };
    let mut clients = servers.addresses.each_ref().map(|address| RawClient::connect(address));
    // The proxy connects to the member now. During a burst, its attempt could time out on a busy machine.
    clients.iter_mut().for_each(RawClient::expect_put);
    for mut client in clients {
        client.set_stream_window(0);
        let stream = client.open(method);
        client.send(&frame(DATA, 0, stream, message).repeat(MESSAGES));
        client.set_stream_window(1 << 30);
        client.expect_messages(stream, MESSAGES);
        client.expect_put();
    }
}

#[tokio::test]
async fn a_burst_of_lease_renewals_is_served() {
    burst_at_a_stalled_handler("Lease/LeaseKeepAlive", RENEW_LEASE).await;
}

#[tokio::test]
async fn a_burst_of_watch_creations_is_served() {
    burst_at_a_stalled_handler("Watch/Watch", CREATE_WATCH).await;
}

#[tokio::test]
async fn canceled_calls_and_late_or_empty_frames_keep_the_connection_open() {
    let Some(servers) = Servers::start(&[]).await else { return };
    for address in &servers.addresses {
        let mut client = RawClient::connect(address);
        let watch = client.open("Watch/Watch");
        let mut canceled = Vec::new();
        let mut late = Vec::new();
        for _ in 0..3000 {
            let (stream, headers) = client.headers("KV/Range");
            canceled.extend(
                [headers, frame(DATA, END_STREAM, stream, KEY), frame(RST_STREAM, 0, stream, &[0, 0, 0, 8])].concat(),
            );
            late.extend(frame(DATA, 0, stream, KEY));
        }
        for frames in [canceled, late, frame(DATA, 0, watch, b"").repeat(1000)] {
            client.send(&frames);
            client.expect_put();
        }
        client.send(&frame(DATA, 0, watch, CREATE_WATCH));
        client.expect_messages(watch, 1);
    }
}

#[tokio::test]
async fn any_authority_is_served_and_zero_streams_means_no_limit() {
    // The request limit still applies, and the proxy's default is lower than a member's.
    let flags = ["--max-concurrent-streams=0", "--max-concurrent-requests=65536"];
    let Some(servers) = Servers::start(&flags).await else { return };
    for address in &servers.addresses {
        let mut client = RawClient::connect(address);
        assert!(client.streams_max.is_none_or(|streams| streams > 65_536));
        for authority in ["127.0.0.1:1,127.0.0.2:1", "run%2Fkv.sock", "/run/a b.sock", "::1", "bücher", ""] {
            client.authority = authority;
            client.expect_put();
        }
    }
}

#[tokio::test]
async fn streams_beyond_a_connections_share_are_rejected_not_queued() {
    let Some(servers) = Servers::start(&["--max-concurrent-requests=40"]).await else { return };
    for address in &servers.addresses {
        let client = quorate_tests::client::Client::new(&format!("http://{address}"), WAIT_TIMEOUT);
        let mut open = Vec::new();
        for _ in 0..10 {
            let requests = tokio_stream::once(LeaseKeepAliveRequest { id: 1 }).chain(tokio_stream::pending());
            open.push(client.with_deadline(client.lease().lease_keep_alive(requests)).await.unwrap());
        }
        assert_eq!(client.put("k", "v").await.unwrap_err().message(), "etcdserver: too many requests");
        RawClient::connect(address).expect_put();
        let renewal = tokio_stream::once(LeaseKeepAliveRequest { id: 1 });
        client.with_deadline(client.lease().lease_keep_alive(renewal)).await.expect("renewals have an allowance");
    }
}

#[tokio::test]
async fn a_stopping_member_keeps_reading_after_its_final_goaway() {
    let Some(mut cluster) = Cluster::start(ClusterSpec::new(1)).await else { return };
    let mut client = RawClient::connect(&cluster.endpoint(0).replace("http://", ""));
    client.expect_put();
    let client = std::thread::spawn(move || {
        assert_eq!(std::iter::from_fn(|| client.receive()).filter(|frame| frame.0 == GOAWAY).count(), 2);
        // A closed socket resets the connection at the first write, and the second fails.
        for _ in 0..5 {
            client.open("KV/Put");
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    assert!(cluster.terminate(0).await.success());
    client.join().unwrap();
}

/// Sends `request` and half-closes, like `nc -N`. Returns the head and the body of the response.
fn probe(address: &str, request: &str) -> (String, Vec<u8>) {
    let mut stream = connect(address);
    let mut response = Vec::new();
    stream.write_all(request.as_bytes()).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    stream.read_to_end(&mut response).unwrap();
    let end = response.windows(4).position(|bytes| bytes == b"\r\n\r\n").expect(request);
    let body = response.split_off(end + 4);
    (String::from_utf8(response).unwrap().to_lowercase(), body)
}

#[tokio::test]
async fn shell_probes_get_a_response() {
    let Some(servers) = Servers::start(&[]).await else { return };
    for address in &servers.addresses {
        for rest in
            ["1.0\r\n\r\n", "1.0\n\n", "1.0\r\n\r\n\n", "1.1\r\n\r\n", "1.1\r\nHost: x\r\n\r\n", "1.1\nHost: x\n\n\n"]
        {
            let (head, body) = probe(address, &format!("GET /health HTTP/{rest}"));
            assert!(head.contains(" 200 ok") && body == br#"{"health":"true","reason":""}"#, "{rest:?}: {head}");
        }
    }
    let (head, _) = probe(&servers.addresses[0], "POST /v3/kv/put HTTP/1.0\nContent-Length: 14\n\n{\"key\":\"aw==\"}");
    assert!(head.contains(" 200 ok"), "{head}");
    let (head, _) = probe(&servers.addresses[0], "GET //readyz?verbose HTTP/1.0\n\n");
    assert!(head.contains(" 301 ") && head.contains("location: /readyz?verbose\r"), "{head}");
}

#[tokio::test]
async fn metrics_are_compressed_on_request() {
    let Some(servers) = Servers::start(&[]).await else { return };
    for address in &servers.addresses {
        for (accepted, is_gzip) in [("gzip", true), ("br, GZIP; q=0.5", true), ("gzip;q=0", false), ("identity", false)]
        {
            let (head, body) = probe(address, &format!("GET /metrics HTTP/1.0\nAccept-Encoding: {accepted}\n\n"));
            assert_eq!(head.contains("content-encoding: gzip"), is_gzip, "{accepted}");
            let page: &mut dyn Read =
                if is_gzip { &mut flate2::read::GzDecoder::new(&body[..]) } else { &mut &body[..] };
            assert!(std::io::read_to_string(page).unwrap().contains("etcd_server_has_leader 1"));
        }
    }
}

#[tokio::test]
async fn a_connection_closed_by_a_limit_is_logged_and_counted() {
    let Some(servers) = Servers::start(&["--grpc-keepalive-min-time=1h"]).await else { return };
    for (address, path) in servers.addresses.iter().zip(["/metrics", "/proxy/metrics"]) {
        let mut client = RawClient::connect(address);
        client.send(&frame(PING, 0, 0, &[0; 8]).repeat(4));
        client.socket.read_to_end(&mut Vec::new()).unwrap();
        let page = || String::from_utf8(probe(address, &format!("GET {path} HTTP/1.0\n\n")).1).unwrap();
        eventually_blocking("the metric", || {
            page().contains("quorate_connections_dropped_total{reason=\"too_many_pings\"} 1\n")
        });
    }
    eventually_blocking("the log line", || servers.cluster.log(0).contains("too_many_pings"));
}

#[tokio::test]
async fn one_port_serves_http_and_https() {
    let Some(quorate) = Quorate::find() else { return };
    for schemes in [["http", "https"], ["https", "http"]] {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::new("ca");
        let address = free_address();
        let files = ca.issue("server", &["127.0.0.1"]).write(dir.path(), "server");
        let urls = schemes.map(|scheme| format!("{scheme}://{address}")).join(",");
        let mut command = program(quorate.binary());
        command.current_dir(dir.path()).args(["server", "--listen-peer-urls=http://127.0.0.1:0"]);
        command.args(["--listen-client-urls", &urls, "--advertise-client-urls", &urls]);
        command.arg("--cert-file").arg(&files.cert).arg("--key-file").arg(&files.key);
        let _member = start_listening(command, dir.path(), &address);
        RawClient::connect(&address).expect_put();
        let options =
            ConnectOptions::new().timeout(WAIT_TIMEOUT).tls(TlsOptions::new().ca_file(ca.write(dir.path(), "ca")));
        let client = Client::connect([format!("https://{address}")], options).await.unwrap();
        assert_eq!(client.get("k", None).await.unwrap().kvs.len(), 1);
    }
}
