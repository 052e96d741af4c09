//! The timing of lease renewals, against an in-memory server on a paused clock.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use prost::Message;
use quorate_client::{Client, ConnectOptions, KeepAlive};
use quorate_proto::etcdserverpb::LeaseKeepAliveResponse;
use tokio::io::DuplexStream;
use tokio::time::{Instant, advance, sleep, timeout};

const LEASE: i64 = 7;
const TTL_SECONDS: i64 = 3;
const TTL: Duration = Duration::from_secs(TTL_SECONDS.unsigned_abs());

/// The state of a server with one lease.
#[derive(Default)]
struct Server {
    renewals: Vec<Instant>,
    is_revoked: bool,
    is_down: bool,
}

impl Server {
    /// Returns the gRPC frame that responds to a renewal, or `None` if the server is down.
    fn renew(&mut self) -> Option<Vec<u8>> {
        if self.is_down {
            return None;
        }
        self.renewals.push(Instant::now());
        let ttl = if self.is_revoked { 0 } else { TTL_SECONDS };
        let message = LeaseKeepAliveResponse { id: LEASE, ttl, ..Default::default() }.encode_to_vec();
        Some([&[0, 0, 0, 0, message.len() as u8], &message[..]].concat())
    }
}

/// Serves keep-alive streams. With one renewal in flight at a time, each DATA frame holds one request.
async fn serve(stream: DuplexStream, server: Arc<Mutex<Server>>) {
    let mut connection = h2::server::handshake(stream).await.unwrap();
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        let server = server.clone();
        tokio::spawn(async move {
            let mut requests = request.into_body();
            let mut responses = respond.send_response(http::Response::new(()), false).unwrap();
            while requests.data().await.is_some_and(|data| data.is_ok_and(|data| !data.is_empty())) {
                // Returning resets the stream.
                let Some(frame) = server.lock().renew() else { return };
                responses.send_data(frame.into(), false).unwrap();
            }
        });
    }
}

async fn keep_alive() -> (KeepAlive, Arc<Mutex<Server>>) {
    let server = Arc::new(Mutex::new(Server::default()));
    let shared = server.clone();
    let options = ConnectOptions::new().dialer(move |_| {
        let (ours, theirs) = tokio::io::duplex(1 << 16);
        tokio::spawn(serve(theirs, shared.clone()));
        async { io::Result::Ok(ours) }
    });
    let client = Client::connect(["server"], options).await.unwrap();
    (client.lease_keep_alive(LEASE).await.unwrap(), server)
}

#[tokio::test(start_paused = true)]
async fn a_lease_is_renewed_within_each_ttl_until_its_handle_is_dropped() {
    let (alive, server) = keep_alive().await;
    // Wake up between two renewals.
    sleep(TTL * 10 + TTL / 6).await;
    assert!(alive.is_alive());
    let renewals = server.lock().renewals.clone();
    assert!(renewals.len() > 10 && renewals.windows(2).all(|pair| pair[1] - pair[0] < TTL), "{renewals:?}");
    drop(alive);
    sleep(TTL * 10).await;
    assert_eq!(server.lock().renewals, renewals);
}

#[tokio::test(start_paused = true)]
async fn a_revoked_lease_is_reported_at_the_next_renewal() {
    let (mut alive, server) = keep_alive().await;
    server.lock().is_revoked = true;
    let error = timeout(TTL / 2, alive.lost()).await.unwrap();
    assert!(error.is_lease_lost(), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_cannot_be_renewed_is_lost_within_its_ttl() {
    let (mut alive, server) = keep_alive().await;
    server.lock().is_down = true;
    // The client must report the loss no later than the server could expire the lease, give or take a timer tick.
    let error = timeout(TTL + Duration::from_millis(10), alive.lost()).await.unwrap();
    assert!(error.is_lease_lost(), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_paused_process_does_not_consider_its_lease_alive() {
    let (alive, _server) = keep_alive().await;
    assert!(alive.is_alive());
    // Polling once moves the clock without letting the renewal task run.
    let _ = advance(TTL + Duration::from_secs(1)).now_or_never();
    assert!(!alive.is_alive());
}
