//! Per-peer traffic metrics, under the names that etcd's dashboards and alerts use.

use super::round_trip::RoundTrip;
use crate::common::metrics::Histogram;
#[cfg(feature = "metrics")]
use crate::common::metrics::Scrape;
use parking_lot::Mutex;
use quorate_core::MemberId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// What any path carries in one packet.
const SMALL_WRITE_BYTES_MAX: usize = 512;

/// Counters for one peer.
#[derive(Debug)]
pub(crate) struct Traffic {
    sent_bytes: AtomicU64,
    received_bytes: AtomicU64,
    send_failures: AtomicU64,
    receive_failures: AtomicU64,
    connected: AtomicBool,
    /// Whether the latest attempt to connect to the peer has failed.
    pub(crate) cannot_be_dialled: AtomicBool,
    /// Why the last attempt that failed did.
    pub(super) dial_error: Mutex<String>,
    /// Whether the peer's latest response said the same of this member.
    pub(crate) cannot_dial_back: AtomicBool,
    /// Whether the latest attempt to connect got no response at all, not even a refusal.
    pub(super) is_silent: watch::Sender<bool>,
    /// Whether the peer's host answered the latest attempt with the news that nothing listens on the port.
    pub(super) refuses_connections: AtomicBool,
    /// Notified when the peer closes or resets a connection.
    pub(super) connection_broke: Notify,
    /// Set by a write that may have needed a large packet.
    pub(super) has_sent_large_write: AtomicBool,
    /// Set if a tunnel to the peer has stopped responding. A large packet may have blocked it.
    pub(super) has_late_tunnel: AtomicBool,
    disconnections: AtomicU64,
    round_trips: Histogram,
    network_round_trip: Mutex<RoundTrip>,
    /// The term and time of the last heartbeat or append that was sent to the member.
    last_append: Mutex<Option<(u64, Instant)>>,
}

impl Default for Traffic {
    fn default() -> Self {
        Self {
            sent_bytes: AtomicU64::new(0),
            received_bytes: AtomicU64::new(0),
            send_failures: AtomicU64::new(0),
            receive_failures: AtomicU64::new(0),
            connected: AtomicBool::new(false),
            cannot_be_dialled: AtomicBool::new(false),
            dial_error: Mutex::default(),
            cannot_dial_back: AtomicBool::new(false),
            is_silent: watch::Sender::new(false),
            refuses_connections: AtomicBool::new(false),
            connection_broke: Notify::new(),
            has_sent_large_write: AtomicBool::new(false),
            has_late_tunnel: AtomicBool::new(false),
            disconnections: AtomicU64::new(0),
            round_trips: Histogram::doubling(0.000_1, 16),
            network_round_trip: Mutex::default(),
            last_append: Mutex::new(None),
        }
    }
}

impl Traffic {
    pub(super) fn sent(&self, bytes: usize) {
        self.sent_bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Call it before writing requests, because the write may block.
    pub(super) fn begin_write(&self, bytes: usize) {
        if bytes > SMALL_WRITE_BYTES_MAX {
            self.has_sent_large_write.store(true, Relaxed);
        }
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.sent_bytes.load(Relaxed) + self.received_bytes.load(Relaxed)
    }

    pub(super) fn received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// Awaits an `attempt` to connect, and records whether it failed only after its whole `timeout`.
    pub(super) async fn observe_dial<T, E>(
        &self,
        timeout: Duration,
        attempt: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let began = Instant::now();
        let outcome = attempt.await;
        self.is_silent.send_replace(outcome.is_err() && began.elapsed() >= timeout);
        outcome
    }

    /// A request could not be sent.
    pub(super) fn send_failed(&self) {
        self.send_failures.fetch_add(1, Relaxed);
    }

    /// A frame from the peer could not be read.
    pub(super) fn receive_failed(&self) {
        self.receive_failures.fetch_add(1, Relaxed);
    }

    /// Sets whether the peer is connected. Returns whether the state changed.
    pub(super) fn set_connected(&self, connected: bool) -> bool {
        let was_connected = self.connected.swap(connected, Relaxed);
        if was_connected && !connected {
            self.disconnections.fetch_add(1, Relaxed);
        }
        was_connected != connected
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connected.load(Relaxed)
    }

    pub(super) fn round_trip(&self, took: Duration) {
        self.round_trips.observe(took);
    }

    pub(super) fn response_received(&self, sent: Instant, received: Instant) {
        self.network_round_trip.lock().record(sent, received);
    }

    /// `None` unless the peer has responded recently.
    pub(crate) fn network_round_trip(&self) -> Option<Duration> {
        self.network_round_trip.lock().estimate()
    }

    pub(super) fn since_response(&self) -> Option<Duration> {
        self.network_round_trip.lock().last_response.map(|received| received.elapsed())
    }

    /// Records that a heartbeat or an append is sent. Returns the time since the previous one of the same term.
    pub(crate) fn append_sent(&self, term: u64, now: Instant) -> Option<Duration> {
        let (previous_term, previous) = self.last_append.lock().replace((term, now))?;
        (previous_term == term).then(|| now.saturating_duration_since(previous))
    }
}

/// Adds the metrics of all peers. `local` is this member's id.
#[cfg(feature = "metrics")]
pub(super) fn scrape(out: &mut Scrape, local: MemberId, members: &BTreeMap<MemberId, Arc<Traffic>>) {
    let local = format!("{local:x}");
    let peers: Vec<_> = members.iter().map(|(id, traffic)| (format!("{id:x}"), traffic)).collect();
    let mut by_peer = |name, help, label, read: fn(&Traffic) -> &AtomicU64| {
        let mut family = out.counter_vec(name, help, label);
        for (id, traffic) in &peers {
            family.sample([id], read(traffic));
        }
    };
    by_peer("etcd_network_peer_sent_bytes_total", "Bytes sent to each peer.", &["To"], |it| &it.sent_bytes);
    by_peer("etcd_network_peer_sent_failures_total", "Failed sends to each peer.", &["To"], |it| &it.send_failures);
    by_peer("etcd_network_peer_received_bytes_total", "Bytes from each peer.", &["From"], |it| &it.received_bytes);
    let help = "Failed reads from each peer.";
    by_peer("etcd_network_peer_received_failures_total", help, &["From"], |it| &it.receive_failures);

    let labels = &["Local", "Remote"];
    let mut family = out.gauge_vec("etcd_network_active_peers", "Whether each peer is connected.", labels);
    for (id, traffic) in &peers {
        family.sample([&local, id], traffic.connected.load(Relaxed));
    }
    let mut family = out.counter_vec("etcd_network_disconnected_peers_total", "Disconnections of each peer.", labels);
    for (id, traffic) in &peers {
        family.sample([&local, id], &traffic.disconnections);
    }
    let help = "Round-trip time to each peer.";
    let mut family = out.histogram_vec("etcd_network_peer_round_trip_time_seconds", help, &["To"]);
    for (id, traffic) in &peers {
        family.histogram([id], &traffic.round_trips);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeat_gap_resets_with_each_term() {
        let traffic = Traffic::default();
        let start = Instant::now();
        for (term, at_ms, gap_ms) in [(1, 0, None), (1, 100, Some(100)), (3, 9000, None), (3, 9300, Some(300))] {
            let gap = traffic.append_sent(term, start + Duration::from_millis(at_ms));
            assert_eq!(gap, gap_ms.map(Duration::from_millis));
        }
    }

    #[test]
    fn metrics_use_etcd_names_and_labels() {
        let traffic = Arc::new(Traffic::default());
        traffic.sent(7);
        traffic.received(8);
        traffic.set_connected(true);
        traffic.set_connected(false);
        traffic.set_connected(true);
        traffic.round_trip(Duration::from_micros(150));
        traffic.round_trip(Duration::from_secs(60));
        let mut out = Scrape::default();
        scrape(&mut out, MemberId::new(0xa), &BTreeMap::from([(MemberId::new(0xb), traffic)]));
        let text = out.encode();
        for line in [
            "# TYPE etcd_network_peer_sent_bytes_total counter",
            "etcd_network_peer_sent_bytes_total{To=\"b\"} 7",
            "etcd_network_peer_received_bytes_total{From=\"b\"} 8",
            "etcd_network_peer_sent_failures_total{To=\"b\"} 0",
            "etcd_network_active_peers{Local=\"a\",Remote=\"b\"} 1",
            "etcd_network_disconnected_peers_total{Local=\"a\",Remote=\"b\"} 1",
            "etcd_network_peer_round_trip_time_seconds_bucket{To=\"b\",le=\"0.0001\"} 0",
            "etcd_network_peer_round_trip_time_seconds_bucket{To=\"b\",le=\"0.0002\"} 1",
            "etcd_network_peer_round_trip_time_seconds_bucket{To=\"b\",le=\"3.2768\"} 1",
            "etcd_network_peer_round_trip_time_seconds_bucket{To=\"b\",le=\"+Inf\"} 2",
            "etcd_network_peer_round_trip_time_seconds_sum{To=\"b\"} 60.00015",
            "etcd_network_peer_round_trip_time_seconds_count{To=\"b\"} 2",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\nis not in\n{text}");
        }
    }
}
