//! A lease workload that checks that no lease expires early or late.
//!
//! A lease expires early if its TTL has not elapsed since the last acknowledged renewal was *sent*. It expires late if
//! it outlives its TTL by more than a grace period while one leader commits writes continuously. Only such periods
//! count, because a leader resets every TTL when it is elected or regains its quorum.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use tonic::Status;

use super::timeline::Timeline;
use crate::client::{Client, Target, bytes};

/// One election timeout plus one second. An unoptimized build may run with a stable leader.
const GRACE: Duration = Duration::from_secs(if cfg!(debug_assertions) { 4 } else { 2 });
/// A leader cannot have lost its quorum between two writes acknowledged this close together.
const WRITE_GAP_MAX: Duration = Duration::from_millis(500);

/// A period in which one leader committed writes continuously.
#[derive(Clone, Copy, Debug, Default)]
struct StablePeriod {
    term: u64,
    since: Duration,
    until: Duration,
}

impl StablePeriod {
    /// Records a write acknowledged at `now` in `term`. Returns the length of the current period.
    fn record_write(&mut self, term: u64, now: Duration) -> Duration {
        let continues = term == self.term && now <= self.until + WRITE_GAP_MAX;
        *self = StablePeriod { term, since: if continues { self.since } else { now }, until: now };
        now - self.since
    }
}

/// Clients that hold leases.
#[derive(Debug)]
pub struct Leases {
    stop: Arc<AtomicBool>,
    tasks: Vec<JoinHandle<usize>>,
    timeline: Arc<Timeline>,
}

impl Leases {
    /// Starts `holders` clients.
    pub fn start(seed: u64, holders: usize, target: &Target, timeline: &Arc<Timeline>) -> Leases {
        let stop = Arc::new(AtomicBool::new(false));
        let tasks = (0..holders).map(|number| {
            let clients = target.clients(Duration::from_secs(2));
            let holder = Holder {
                number,
                current: number % clients.len(),
                clients,
                random: SmallRng::seed_from_u64(seed ^ (number as u64 + 1) << 32),
                timeline: timeline.clone(),
            };
            tokio::spawn(holder.run(stop.clone()))
        });
        Leases { tasks: tasks.collect(), stop, timeline: timeline.clone() }
    }

    /// Waits for the remaining leases to expire.
    ///
    /// # Panics
    /// When a client panicked.
    pub async fn finish(self) {
        self.stop.store(true, Ordering::Relaxed);
        let mut checked = 0;
        for task in self.tasks {
            checked += task.await.expect("a lease client panicked");
        }
        self.timeline.log(&format!("checked the expiry of {checked} leases"));
    }
}

struct Holder {
    number: usize,
    clients: Vec<Client>,
    current: usize,
    random: SmallRng,
    timeline: Arc<Timeline>,
}

impl Holder {
    /// Returns the number of leases checked.
    async fn run(mut self, stop: Arc<AtomicBool>) -> usize {
        let mut count = 0;
        let mut checked = 0;
        while !stop.load(Ordering::Relaxed) {
            count += 1;
            let key = format!("lease/{}/{count}", self.number);
            match self.hold(&key).await {
                Ok(()) => checked += 1,
                // The lease may or may not exist, so it cannot be checked.
                Err(_) => {
                    self.current = (self.current + 1) % self.clients.len();
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
        checked
    }

    /// Grants a lease, renews it a few times and checks its expiry.
    async fn hold(&mut self, key: &str) -> Result<(), Status> {
        let client = self.clients[self.current].clone();
        let ttl_s: i64 = self.random.random_range(2..6);
        let mut renewed = self.timeline.now();
        let request = LeaseGrantRequest { ttl: ttl_s, id: 0 };
        let granted = client.with_deadline(client.lease().lease_grant(request)).await?;
        let id = granted.id;
        // The server raises a TTL that is short for its election timeout.
        let ttl = Duration::from_secs(granted.ttl.max(ttl_s).unsigned_abs());
        let put = PutRequest { key: bytes(key), value: bytes("held"), lease: id, ..PutRequest::default() };
        client.with_deadline(client.kv().put(put)).await?;
        let mut failed_renewals = 0;
        for _ in 0..self.random.random_range(0..4) {
            tokio::time::sleep(ttl / 3).await;
            let sent = self.timeline.now();
            match renew(&self.clients[self.current], id).await {
                Ok(0) => {
                    self.check_not_early(key, ttl, renewed, self.timeline.now());
                    break;
                }
                Ok(_) => renewed = sent,
                Err(_) => {
                    failed_renewals += 1;
                    self.current = (self.current + 1) % self.clients.len();
                }
            }
        }
        // A renewal that timed out may still be executed at any time before the lease expires.
        let lifetime_max = ttl * (1 + failed_renewals);
        self.wait_for_expiry(key, ttl, renewed, lifetime_max + GRACE).await;
        Ok(())
    }

    fn check_not_early(&self, key: &str, ttl: Duration, renewed: Duration, expired: Duration) {
        if expired < renewed + ttl {
            let text =
                format!("{key} expired early, at {expired:?}; it was renewed for {ttl:?} at {renewed:?} or later");
            self.timeline.violation(text);
        }
    }

    async fn wait_for_expiry(&mut self, key: &str, ttl: Duration, renewed: Duration, stable_max: Duration) {
        let mut stable = StablePeriod::default();
        loop {
            let client = &self.clients[self.current];
            let probe = PutRequest { key: bytes("lease/probe"), ..PutRequest::default() };
            let header = client.with_deadline(client.kv().put(probe)).await.ok().and_then(|response| response.header);
            let lasted =
                header.map_or(Duration::ZERO, |header| stable.record_write(header.raft_term, self.timeline.now()));
            match client.get(key, false).await {
                Ok((_, None)) => return self.check_not_early(key, ttl, renewed, self.timeline.now()),
                Ok((_, Some(_))) if lasted > stable_max => {
                    return self.timeline.violation(format!("{key} with TTL {ttl:?} did not expire during {stable:?}"));
                }
                Ok((_, Some(_))) => {}
                Err(_) => self.current = (self.current + 1) % self.clients.len(),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Renews a lease and returns its TTL in seconds, or 0 if it has expired.
async fn renew(client: &Client, id: i64) -> Result<i64, Status> {
    let requests = tokio_stream::once(LeaseKeepAliveRequest { id });
    let mut responses = client.with_deadline(client.lease().lease_keep_alive(requests)).await?;
    match tokio::time::timeout(Duration::from_secs(2), responses.next()).await {
        Ok(Some(response)) => Ok(response?.ttl),
        Ok(None) | Err(_) => Err(Status::unavailable("no response to the renewal")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_term_or_a_gap_restarts_the_stable_period() {
        let mut stable = StablePeriod::default();
        let writes = [(2, 100), (2, 400), (2, 800), (3, 900), (3, 1000), (3, 1600)];
        let lasted = writes.map(|(term, ms)| stable.record_write(term, Duration::from_millis(ms)).as_millis());
        assert_eq!(lasted, [0, 300, 700, 0, 100, 0]);
    }
}
