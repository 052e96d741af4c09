//! Connection handling against in-memory servers, on a paused clock.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use quorate_client::{Client, Code, ConnectOptions, Error, Lane, Movable};
use quorate_proto::etcdserverpb::PutRequest;
use tokio::io::{AsyncReadExt, DuplexStream};
use tokio::time::{Instant, sleep};

#[derive(Default)]
struct Counts {
    dialed: AtomicUsize,
    closed: AtomicUsize,
    /// Connections that carried a write before the server had sent SETTINGS.
    premature: AtomicUsize,
}

const KEY: &str = "the key";

/// Responds to up to `limit` requests with an empty message, then sends GOAWAY.
async fn serve(stream: DuplexStream, mut limit: usize) {
    let mut connection = h2::server::handshake(stream).await.unwrap();
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        limit -= 1;
        if limit == 0 {
            connection.graceful_shutdown();
        }
        tokio::spawn(async move {
            let mut request = request.into_body();
            while request.data().await.is_some() {}
            let mut body = respond.send_response(http::Response::new(()), false).unwrap();
            body.send_data(Bytes::from_static(&[0; 5]), false).unwrap();
            body.send_trailers(http::HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())])).unwrap();
        });
    }
}

/// Completes the handshake and accepts requests, but never responds to them.
async fn hang(stream: DuplexStream) {
    let mut connection = h2::server::handshake(stream).await.unwrap();
    let mut requests = Vec::new();
    while let Some(Ok(request)) = connection.accept().await {
        // Dropping a request would reset its stream.
        requests.push(request);
    }
}

/// Host `up` serves, `slow` serves after a second, `restarting` serves one request, `hung` only completes the
/// handshake, and `starting` never responds.
async fn client(hosts: &[&str]) -> (Client, Arc<Counts>) {
    let counts = Arc::new(Counts::default());
    let shared = counts.clone();
    let options = ConnectOptions::new().dialer(move |endpoint| {
        let (ours, mut theirs) = tokio::io::duplex(1 << 16);
        let host = endpoint.host().unwrap().to_owned();
        let counts = shared.clone();
        tokio::spawn(async move {
            match (host.as_str(), counts.dialed.fetch_add(1, Relaxed)) {
                ("up", _) => serve(theirs, usize::MAX).await,
                ("hung", _) => hang(theirs).await,
                ("slow", _) => {
                    sleep(Duration::from_secs(1)).await;
                    serve(theirs, usize::MAX).await;
                }
                ("restarting", 0) => serve(theirs, 1).await,
                _ => {
                    let mut received = Vec::new();
                    theirs.read_to_end(&mut received).await.unwrap();
                    counts.premature.fetch_add(String::from_utf8_lossy(&received).contains(KEY).into(), Relaxed);
                }
            }
            counts.closed.fetch_add(1, Relaxed);
        });
        async { Ok(ours) }
    });
    (Client::connect(hosts, options).await.unwrap(), counts)
}

async fn put(client: &Client) -> Result<(), Error> {
    client.kv().put(PutRequest { key: KEY.into(), ..Default::default() }).await.map(drop)
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_writes_bypasses_starting_servers_before_the_connect_timeout() {
    let (client, counts) = client(&["starting:1", "starting:2", "up"]).await;
    let started = Instant::now();
    assert_eq!(join_all((0..60).map(|_| put(&client))).await, vec![Ok(()); 60]);
    assert!(started.elapsed() < Duration::from_millis(500), "{:?}", started.elapsed());
    assert_eq!(counts.dialed.load(Relaxed), 3, "calls share connection attempts");
}

#[tokio::test(start_paused = true)]
async fn forwarded_requests_bypass_starting_servers() {
    for _ in 0..16 {
        let (client, _) = client(&["starting", "up"]).await;
        let lane = Lane::default();
        let response = client.forward(&lane, || Some(http::Request::new(tonic::body::Body::empty()))).await;
        assert_eq!(response.unwrap().status(), 200);
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_movable_request_leaves_a_frozen_server() {
    for is_movable in [true, false] {
        let dials = Arc::new(AtomicUsize::new(0));
        let (freeze, frozen) = tokio::sync::watch::channel(None);
        // Each server has one connection for its probes. The third is the lane's, and its server freezes.
        let options = ConnectOptions::new().ping(Duration::from_hours(1), Duration::from_hours(1));
        let options = options.dialer(move |endpoint| {
            let (ours, theirs) = tokio::io::duplex(1 << 16);
            let host = endpoint.host().unwrap().to_owned();
            if dials.fetch_add(1, Relaxed) == 2 {
                freeze.send_replace(Some(host));
                tokio::spawn(hang(theirs));
            } else {
                let mut frozen = frozen.clone();
                tokio::spawn(async move {
                    let mut serving = std::pin::pin!(serve(theirs, usize::MAX));
                    let freezes = async { frozen.wait_for(|frozen| frozen.as_ref() == Some(&host)).await.is_ok() };
                    tokio::select! {
                        () = &mut serving => {}
                        _ = freezes => std::future::pending().await,
                    }
                });
            }
            async { Ok(ours) }
        });
        let client = Client::connect(["a", "b"], options).await.unwrap();
        let lane = Lane::default();
        let mut attempts = 0;
        let forwarded = client.forward(&lane, || {
            attempts += 1;
            let mut request = http::Request::new(tonic::body::Body::empty());
            if is_movable {
                request.extensions_mut().insert(Movable);
            }
            Some(request)
        });
        let limit = Duration::from_secs(if is_movable { 3 } else { 600 });
        let status = tokio::time::timeout(limit, forwarded).await.ok().map(|response| response.unwrap().status());
        assert_eq!((status, attempts), if is_movable { (Some(http::StatusCode::OK), 2) } else { (None, 1) });
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_handshake_is_awaited() {
    let (client, _) = client(&["starting", "slow"]).await;
    assert_eq!(put(&client).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_reconnect_also_waits_for_settings_and_leaks_no_connection() {
    let (client, counts) = client(&["restarting"]).await;
    put(&client).await.unwrap();
    for result in join_all((0..8).map(|_| put(&client))).await {
        assert_matches!(result, Err(Error::Unavailable { .. }));
    }
    sleep(Duration::from_secs(3)).await;
    assert_eq!(counts.closed.load(Relaxed), counts.dialed.load(Relaxed));
    assert_eq!(counts.premature.load(Relaxed), 0);
}

#[tokio::test(start_paused = true)]
async fn a_deadline_during_a_reconnect_does_not_hide_the_cause() {
    let dialed = AtomicUsize::new(0);
    let options = ConnectOptions::new().timeout(Duration::from_millis(300)).dialer(move |_| {
        let is_first = dialed.fetch_add(1, Relaxed) == 0;
        async move {
            if !is_first {
                sleep(Duration::from_secs(1)).await;
            }
            Err::<DuplexStream, _>(std::io::Error::other("untrusted certificate"))
        }
    });
    let error = put(&Client::connect(["server"], options).await.unwrap()).await.unwrap_err();
    assert!(error.to_string().contains("untrusted certificate"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn calls_without_a_server_are_unavailable_at_their_deadline() {
    let options = ConnectOptions::new()
        .timeout(Duration::from_millis(400))
        .dialer(|_| async { Err::<DuplexStream, _>(std::io::ErrorKind::ConnectionRefused.into()) });
    let client = Client::connect(["server"], options).await.unwrap();
    for write in [true, false] {
        let started = Instant::now();
        let error = match write {
            true => put(&client).await.unwrap_err(),
            false => client.get(KEY, None).await.unwrap_err(),
        };
        assert_matches!(error, Error::Unavailable { code: Code::Unavailable, .. });
        assert!(started.elapsed() < Duration::from_millis(500), "{:?}", started.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn reads_fail_over_from_a_hung_server_before_their_deadline() {
    let (client, _) = client(&["hung", "up"]).await;
    let started = Instant::now();
    for _ in 0..6 {
        client.get(KEY, None).await.unwrap();
    }
    let elapsed = started.elapsed();
    assert!(elapsed > Duration::from_millis(500), "no read went to the hung server");
    assert!(elapsed <= Duration::from_secs(1), "the hung server held the reads up for {elapsed:?}");
}
