//! Notices a server that has frozen while its connection stays open.
//!
//! Servers reject HTTP/2 pings that are less than 5 s apart, so this sends health checks. Any byte from the server is a
//! sign of life, which spares a busy connection the checks and a slow call the suspicion.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_proto::health::HealthCheckRequest;
use quorate_proto::health::health_client::HealthClient;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::transport::Channel;

/// How long a connection that a caller waits on may be quiet before it is checked.
const QUIET_MAX: Duration = Duration::from_millis(750);

/// What is known about the server of one connection.
#[derive(Debug)]
pub(crate) struct Liveness {
    is_closed: AtomicBool,
    contact: Mutex<Contact>,
}

#[derive(Debug, Clone, Copy)]
enum Contact {
    Heard(Instant),
    /// Nothing has arrived since a check was sent at this time.
    Checking(Instant),
}

impl Liveness {
    pub(crate) fn new() -> Self {
        Self { is_closed: AtomicBool::new(false), contact: Mutex::new(Contact::Heard(Instant::now())) }
    }

    pub(crate) fn record_read(&self) {
        *self.contact.lock() = Contact::Heard(Instant::now());
    }

    /// Keeps new requests off the connection. Those in flight continue.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Relaxed);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    /// Completes, and closes the connection, once the server has ignored a check for `patience`. Cancel-safe.
    pub(crate) async fn frozen(&self, channel: &Channel, waiting_since: Instant, patience: Duration) {
        let mut due = waiting_since + QUIET_MAX;
        loop {
            sleep_until(due).await;
            let now = Instant::now();
            let mut contact = self.contact.lock();
            due = match *contact {
                Contact::Heard(at) if now < at + QUIET_MAX => at + QUIET_MAX,
                Contact::Heard(_) => {
                    *contact = Contact::Checking(now);
                    let mut health = HealthClient::new(channel.clone());
                    tokio::spawn(async move { timeout(patience, health.check(HealthCheckRequest::default())).await });
                    now + QUIET_MAX.min(patience)
                }
                Contact::Checking(at) if now - at < patience => now + QUIET_MAX.min(patience - (now - at)),
                Contact::Checking(_) => return self.close(),
            };
        }
    }
}
