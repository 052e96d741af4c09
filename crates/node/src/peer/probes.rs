//! Probes every peer, to measure the link to it and to learn its [condition](crate::condition).
//!
//! The cost follows the number of members, not of keyspaces. Probes are small and use the heartbeats' connection, so a
//! path that drops large packets does not show in them. A padded probe tests for that, but only on suspicion.

use super::{PeerError, Peers, Traffic, await_response};
use crate::common::ids::Recipient;
use crate::condition::{CHECKS_PER_ELECTION, LargePackets, ProbeOutcome};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use pb::request::Kind as PeerRequest;
use pb::response::Kind as PeerResponse;
use quorate_core::MemberId;
use quorate_proto::peer as pb;
use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// More than a jumbo frame.
const PADDING_BYTES: usize = 10 << 10;

/// A padded probe counts as dropped only if this many small ones were answered meanwhile, and none failed.
const ANSWERS_MIN: u64 = 3;

/// The round trips of a padded probe with all its handshakes, and as many again.
const LARGE_PROBE_ROUND_TRIPS: u32 = 10;

/// The timeout of a padded probe after one that was dropped, in election timeouts. Each may leave a connection behind.
const RETEST_ELECTIONS: u32 = 5;

/// With more traffic between two probes, the second may have waited behind it.
const BUSY_BYTES: u64 = 256 << 10;

/// A process that ends closes its sockets one by one, so the first attempts to reconnect may fail in other ways.
const QUICK_RETRIES: u32 = 4;
const QUICK_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Runs until it is dropped.
pub(crate) async fn probe_peers(peers: Arc<Peers>) {
    let mut probed = BTreeSet::new();
    let mut probers = FuturesUnordered::new();
    loop {
        for peer in peers.linked() {
            if probed.insert(peer) {
                probers.push(Prober { peers: &peers, peer, election: peers.idle_timeout }.run());
            }
        }
        tokio::select! {
            biased;
            Some(peer) = probers.next() => {
                probed.remove(&peer);
                peers.conditions.forget(peer);
            }
            () = sleep(peers.idle_timeout / CHECKS_PER_ELECTION) => {}
        }
    }
}

struct Prober<'a> {
    peers: &'a Peers,
    peer: MemberId,
    election: Duration,
}

impl Prober<'_> {
    /// Returns the peer once it has been removed.
    async fn run(self) -> MemberId {
        tokio::select! {
            biased;
            () = self.send_small_probes() => {}
            () = self.watch_large_packets() => {}
        }
        self.peer
    }

    /// The peer's counters, unless it has been removed.
    fn traffic(&self) -> Option<Arc<Traffic>> {
        self.peers.members.lock().get(&self.peer).map(|peer| peer.link.traffic.clone())
    }

    /// Sends one at a time, so that an outage leaves at most one long round trip behind.
    async fn send_small_probes(&self) {
        let conditions = &self.peers.conditions;
        let mut quick_retries = 0;
        let mut bytes_before = 0;
        while let Some(traffic) = self.traffic() {
            let sent = Instant::now();
            let response = self.peers.send_heartbeat(self.peer, Recipient::DEFAULT, self.probe(Bytes::new()));
            let response = await_response(response, self.election).await;
            let bytes = traffic.total_bytes();
            let is_busy = bytes.saturating_sub(std::mem::replace(&mut bytes_before, bytes)) > BUSY_BYTES;
            let mut next = sent + self.election / CHECKS_PER_ELECTION;
            if has_arrived(&response) {
                let round_trip = traffic.network_round_trip().filter(|_| is_busy).unwrap_or_else(|| sent.elapsed());
                let condition =
                    if let Ok(PeerResponse::Condition(condition)) = response { Some(condition) } else { None };
                let cannot_dial_back = traffic.cannot_dial_back.load(Relaxed);
                conditions.record_probe(self.peer, ProbeOutcome::Answered { round_trip, condition, cannot_dial_back });
                conditions.set_gone(self.peer, false);
                quick_retries = QUICK_RETRIES;
            } else if traffic.refuses_connections.load(Relaxed) {
                conditions.record_probe(self.peer, ProbeOutcome::Refused);
                // Without retries left, the peer was not answering before, or has never done so.
                if std::mem::take(&mut quick_retries) > 0 {
                    conditions.set_gone(self.peer, true);
                }
            } else {
                conditions.record_probe(self.peer, ProbeOutcome::Unanswered);
                conditions.set_gone(self.peer, false);
                quick_retries = quick_retries.saturating_sub(1);
                if quick_retries > 0 {
                    next = Instant::now() + QUICK_RETRY_DELAY;
                }
            }
            tokio::select! {
                biased;
                () = traffic.connection_broke.notified(), if quick_retries == QUICK_RETRIES => {}
                () = tokio::time::sleep_until(next) => {}
            }
        }
    }

    async fn watch_large_packets(&self) {
        let conditions = &self.peers.conditions;
        let mut is_suspect = false;
        while let Some(traffic) = self.traffic() {
            sleep(self.election / CHECKS_PER_ELECTION).await;
            // A tunnel has its own connection, so a small probe would not wait behind what has blocked it.
            let has_late_tunnel = traffic.has_late_tunnel.swap(false, Relaxed);
            let needs_padding = has_late_tunnel || conditions.may_drop_large_packets(self.peer);
            is_suspect |= traffic.has_sent_large_write.swap(false, Relaxed);
            if !(is_suspect || needs_padding) || conditions.is_down(self.peer) {
                continue;
            }
            let before = conditions.large_packets(self.peer);
            let outcome = self.test_large_packets(before, needs_padding).await;
            conditions.set_large_packets(self.peer, outcome.unwrap_or(before));
            is_suspect = outcome.is_none();
            if needs_padding {
                sleep(self.election).await;
            }
        }
    }

    /// Returns `None` if small probes have not arrived either.
    ///
    /// Two probes must be lost. The one on the main connection arrives after all that was sent before, synced or not, and
    /// may only be waiting behind a large entry. The one on a new connection may only be waiting for a name server.
    async fn test_large_packets(&self, before: LargePackets, needs_padding: bool) -> Option<LargePackets> {
        let conditions = &self.peers.conditions;
        let (answers_before, round_trip) = conditions.answers(self.peer);
        let head_start = self.election / 2 + round_trip;
        let elections = if before == LargePackets::Dropped { RETEST_ELECTIONS } else { 1 };
        let patience = self.election * elections + round_trip * LARGE_PROBE_ROUND_TRIPS;
        let on_main = async {
            let probe = self.probe(if needs_padding { padding() } else { Bytes::new() });
            self.peers.call(self.peer, Recipient::DEFAULT, probe, head_start + patience).await
        };
        let on_new = async {
            sleep(head_start).await;
            if before == LargePackets::Pass {
                conditions.set_large_packets(self.peer, LargePackets::InDoubt);
            }
            let urls = self.peers.urls(self.peer);
            let probe = self.probe(padding());
            Box::pin(self.peers.call_once(self.peer, &urls, Recipient::DEFAULT, probe, patience, patience)).await
        };
        tokio::select! {
            biased;
            () = until_arrived(on_main) => return Some(LargePackets::Pass),
            () = until_arrived(on_new) => return Some(LargePackets::Pass),
            () = sleep(head_start + patience) => {}
        }
        let (answers, _) = conditions.answers(self.peer);
        (answers >= answers_before + ANSWERS_MIN).then_some(LargePackets::Dropped)
    }

    fn probe(&self, padding: Bytes) -> PeerRequest {
        PeerRequest::Probe(pb::Probe { member_id: self.peers.identity.member_id.get(), padding })
    }
}

/// A version that does not know probes responds with a failure.
fn has_arrived(response: &Result<PeerResponse, PeerError>) -> bool {
    matches!(response, Ok(_) | Err(PeerError::Failed(_)))
}

/// Never resolves if the probe is lost.
async fn until_arrived(response: impl Future<Output = Result<PeerResponse, PeerError>>) {
    if !has_arrived(&response.await) {
        pending::<()>().await;
    }
}

/// Bytes that compression cannot shorten.
fn padding() -> Bytes {
    let words = (0..PADDING_BYTES / size_of::<u64>()).map(|_| crate::env::thread_random_u64());
    words.flat_map(u64::to_le_bytes).collect()
}
