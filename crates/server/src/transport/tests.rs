//! Tests whole connections over an in-memory pipe, with a paused clock.

use super::*;
use bytes::Bytes;
use h2::client::SendRequest;
use http_body_util::BodyExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::runtime::{Builder, Handle};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::task::JoinHandle;

const HOUR: Duration = Duration::from_secs(3600);

/// Passes request bodies to the test and never responds.
struct Stalled(Sender<RequestBody>);

impl Handler for Stalled {
    async fn handle(&self, request: Request<RequestBody>) -> Response<Body> {
        assert!(self.0.try_send(request.into_body()).is_ok());
        std::future::pending().await
    }

    fn is_long_running(&self, _: &str) -> bool {
        true
    }
}

/// The task returns the close reasons that were counted.
fn start(stop_after: Duration) -> (DuplexStream, Receiver<RequestBody>, JoinHandle<Vec<&'static str>>) {
    let ((client, server), (sender, bodies)) = (tokio::io::duplex(1 << 20), channel(1));
    (client, bodies, serve(server, Stalled(sender), stop_after))
}

fn serve(server: impl Stream + 'static, handler: impl Handler, stop_after: Duration) -> JoinHandle<Vec<&'static str>> {
    tokio::spawn(async move {
        let limits = Limits { keepalive_interval: HOUR, ..Limits::default() };
        let closes = CloseCounters::default();
        let account = Arc::default();
        let transport = Transport {
            limits: &limits,
            remote: Remote::Unix,
            common_name: None,
            closes: &closes,
            account: &account,
            is_tunnel: false,
        };
        transport.serve(Box::new(server), handler, sleep(stop_after)).await;
        closes.iter().filter(|(_, count)| *count > 0).map(|(reason, _)| reason).collect()
    })
}

async fn http2_client(stream: DuplexStream) -> SendRequest<Bytes> {
    let (client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    client.ready().await.unwrap()
}

fn post() -> Request<()> {
    Request::post("http://x/").body(()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_stalled_handler_buffers_one_window_of_small_frames() {
    let (stream, mut bodies, _) = start(Duration::MAX);
    let mut client = http2_client(stream).await;
    let (_response, mut sender) = client.send_request(post(), false).unwrap();
    let sent: Vec<u8> = (0..40_000_u64).flat_map(u64::to_be_bytes).collect();
    sent.chunks(8).for_each(|frame| sender.send_data(Bytes::copy_from_slice(frame), false).unwrap());
    sender.send_data(Bytes::new(), true).unwrap();
    // Long enough for several keepalive pings.
    sleep(5 * HOUR).await;
    let mut body = bodies.recv().await.unwrap();
    let mut chunks = Vec::new();
    while let Some(frame) = futures::FutureExt::now_or_never(body.frame()) {
        chunks.push(frame.unwrap().unwrap().into_data().unwrap());
    }
    assert_eq!((chunks.len(), chunks.concat().len()), (16, 256 << 10));
    chunks.push(body.collect().await.unwrap().to_bytes());
    assert!(chunks.concat() == sent);
}

#[tokio::test(start_paused = true)]
async fn a_dropped_body_returns_its_window_and_a_lost_connection_fails_the_reader() {
    let (stream, mut bodies, task) = start(Duration::MAX);
    let mut client = http2_client(stream).await;
    let mut open = Vec::new();
    for _ in 0..10 {
        let (response, mut sender) = client.send_request(post(), false).unwrap();
        sender.send_data(vec![0; 200 << 10].into(), false).unwrap();
        open.push((response, sender));
        sleep(Duration::from_secs(1)).await;
        timeout(HOUR, bodies.recv().await.unwrap().frame()).await.expect("the connection window has leaked");
    }
    open.push(client.send_request(post(), false).unwrap());
    let body = bodies.recv().await.unwrap();
    task.abort();
    assert!(body.collect().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn each_limit_is_counted_under_its_reason() {
    let http2 = |frames: &[u8]| [frame::PREFACE, b"\0\0\0\x04\0\0\0\0\0", frames].concat();
    for (sent, expected) in [
        (Vec::new(), "header_timeout"),
        (b"GET /".to_vec(), "header_timeout"),
        (frame::PREFACE.to_vec(), "header_timeout"),
        (http2(b""), "keepalive_timeout"),
        (http2(&b"\0\0\x08\x06\0\0\0\0\0whatever".repeat(4)), "too_many_pings"),
        (http2(b"\0\0\x01\0\0\0\0\0\0x"), "protocol_error"),
        (vec![0xff; 9], "protocol_error"),
        ([http2(b"\0\0\x01\x01\0\0\0\0\x01\x83"), b"\0\0\0\x09\0\0\0\0\x01".repeat(20)].concat(), "headers_too_large"),
        (format!("GET / HTTP/1.1\r\nX: {}", "x".repeat(300_000)).into_bytes(), "headers_too_large"),
    ] {
        let (mut client, _bodies, task) = start(Duration::MAX);
        client.write_all(&sent).await.unwrap();
        assert_eq!(task.await.unwrap(), [expected]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_disconnect_cancels_a_long_running_http1_request() {
    let (mut client, mut bodies, task) = start(Duration::MAX);
    client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    bodies.recv().await.unwrap();
    client.write_all(b"\n").await.unwrap();
    client.shutdown().await.unwrap();
    assert_eq!(timeout(HOUR, client.read(&mut [0])).await.unwrap().unwrap(), 0);
    assert!(task.await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_request_that_races_with_shutdown_is_served() {
    let (mut client, mut bodies, _) = start(Duration::ZERO);
    sleep(HANDSHAKE_GRACE / 2).await;
    client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
    assert!(bodies.recv().await.is_some());
}

/// Responds with 1 KiB, or never to `/stall`. Reports the task of each request, and `None` when a stalled one ends.
struct Tasks(Sender<Option<tokio::task::Id>>, Option<Handle>);

impl Handler for Tasks {
    async fn handle(&self, request: Request<RequestBody>) -> Response<Body> {
        self.0.try_send(Some(tokio::task::id())).unwrap();
        if request.uri().path() == "/stall" {
            let _report = Canceled(&self.0);
            std::future::pending::<()>().await;
        }
        Response::new(Body::Full(vec![7; 1024].into()))
    }

    fn is_long_running(&self, _: &str) -> bool {
        true
    }

    fn spare_runtime(&self) -> Option<&Handle> {
        self.1.as_ref()
    }
}

struct Canceled<'a>(&'a Sender<Option<tokio::task::Id>>);

impl Drop for Canceled<'_> {
    fn drop(&mut self) {
        self.0.try_send(None).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_batch_runs_on_several_tasks_and_stays_cancelable() {
    assert_long_batch_spreads(None).await;
}

#[test]
fn a_single_worker_gives_a_long_batch_to_the_spare_runtime() {
    let [own, spare] =
        [1, 2].map(|count| Builder::new_multi_thread().worker_threads(count).enable_all().build().unwrap());
    own.block_on(assert_long_batch_spreads(Some(spare.handle().clone())));
}

async fn assert_long_batch_spreads(spare: Option<Handle>) {
    const REQUESTS: usize = 3 * overflow::GROUP_REQUESTS;
    for path in ["/", "/stall"] {
        let ((client, server), (sender, mut reports)) = (tokio::io::duplex(1 << 20), channel(2 * REQUESTS));
        // All requests are in the pipe before the server starts, so they arrive as one batch.
        let (mut client, mut connection) = h2::client::handshake(client).await.unwrap();
        let mut responses = Vec::new();
        for _ in 0..REQUESTS {
            client = client.ready().await.unwrap();
            let request = Request::get(format!("http://x{path}")).body(()).unwrap();
            responses.push(client.send_request(request, true).unwrap().0);
            assert!(futures::FutureExt::now_or_never(tokio::task::unconstrained(&mut connection)).is_none());
        }
        tokio::spawn(connection);
        serve(server, Tasks(sender, spare.clone()), Duration::MAX);

        let mut tasks = std::collections::HashSet::new();
        for _ in 0..REQUESTS {
            tasks.insert(reports.recv().await.unwrap().unwrap());
        }
        assert_eq!(tasks.len(), 3);
        for response in responses {
            if path == "/" {
                assert_eq!(response.await.unwrap().body_mut().data().await.unwrap().unwrap()[0], 7);
            } else {
                drop(response);
                assert_eq!(reports.recv().await.unwrap(), None);
            }
        }
    }
}
