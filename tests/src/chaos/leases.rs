//! Leases that are granted, renewed for a while, and left alone: none may end early, and each must end in time.
//!
//! Early is before its time to live has passed since the last renewal that was answered was *sent*. Late is more than an election
//! and a second after that time, counted while one leader takes writes promptly: a new one, and one that was without its quorum, gives
//! each lease its whole time again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use tonic::Status;

use super::timeline::Timeline;
use crate::client::{Client, bytes};

/// An election and a second.
const GRACE: Duration = Duration::from_secs(2);
/// Between two writes that are answered within this time of each other, no leader has missed its quorum.
const PROMPT: Duration = Duration::from_millis(500);
const WORKERS: usize = 4;

/// A time in which one leader has taken write after write.
#[derive(Clone, Copy, Debug, Default)]
struct Calm {
    term: u64,
    since: Duration,
    until: Duration,
}

impl Calm {
    /// A write was answered `now`, in `term`. Returns how long the calm has lasted.
    fn note(&mut self, term: u64, now: Duration) -> Duration {
        let goes_on = term == self.term && now <= self.until + PROMPT;
        *self = Calm { term, since: if goes_on { self.since } else { now }, until: now };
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
    /// Starts them.
    pub fn start(seed: u64, endpoints: &[String], timeline: &Arc<Timeline>) -> Leases {
        let stop = Arc::new(AtomicBool::new(false));
        let tasks = (0..WORKERS).map(|number| {
            let clients: Vec<Client> =
                endpoints.iter().map(|endpoint| Client::new(endpoint, Duration::from_secs(2))).collect();
            let holder = Holder {
                number,
                at: number % clients.len(),
                clients,
                random: SmallRng::seed_from_u64(seed ^ (number as u64 + 1) << 32),
                timeline: timeline.clone(),
            };
            tokio::spawn(holder.run(stop.clone()))
        });
        Leases { tasks: tasks.collect(), stop, timeline: timeline.clone() }
    }

    /// Waits until the last leases have ended.
    ///
    /// # Panics
    /// When one of the clients did.
    pub async fn finish(self) {
        self.stop.store(true, Ordering::Relaxed);
        let mut judged = 0;
        for task in self.tasks {
            judged += task.await.expect("a holder of leases does not panic");
        }
        self.timeline.say(&format!("{judged} leases were followed to their end"));
    }
}

struct Holder {
    number: usize,
    clients: Vec<Client>,
    at: usize,
    random: SmallRng,
    timeline: Arc<Timeline>,
}

impl Holder {
    /// Returns how many leases it has judged.
    async fn run(mut self, stop: Arc<AtomicBool>) -> usize {
        let (mut count, mut judged) = (0, 0);
        while !stop.load(Ordering::Relaxed) {
            count += 1;
            let key = format!("lease/{}/{count}", self.number);
            match self.hold(&key).await {
                Ok(()) => judged += 1,
                // Whether there is a lease is not known, so there is nothing to judge.
                Err(_) => {
                    self.at = (self.at + 1) % self.clients.len();
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        }
        judged
    }

    /// The life of one lease.
    async fn hold(&mut self, key: &str) -> Result<(), Status> {
        let client = self.clients[self.at].clone();
        let ttl_s = self.random.random_range(2..6);
        let ttl = Duration::from_secs(ttl_s);
        let mut renewed = self.timeline.now();
        let request = LeaseGrantRequest { ttl: ttl_s as i64, id: 0 };
        let id = client.within(client.lease().lease_grant(request)).await?.id;
        let put = PutRequest { key: bytes(key), value: bytes("held"), lease: id, ..PutRequest::default() };
        client.within(client.kv().put(put)).await?;
        let mut unanswered = 0;
        for _ in 0..self.random.random_range(0..4) {
            tokio::time::sleep(ttl / 3).await;
            let sent = self.timeline.now();
            match renew(&self.clients[self.at], id).await {
                Ok(0) => {
                    self.check_not_early(key, ttl, renewed, self.timeline.now());
                    break;
                }
                Ok(_) => renewed = sent,
                Err(_) => {
                    unanswered += 1;
                    self.at = (self.at + 1) % self.clients.len();
                }
            }
        }
        // A renewal without an answer may be carried out as long as the lease lives.
        let life = ttl * (1 + unanswered);
        self.wait_gone(key, ttl, renewed, life + GRACE).await;
        Ok(())
    }

    fn check_not_early(&self, key: &str, ttl: Duration, renewed: Duration, gone: Duration) {
        if gone < renewed + ttl {
            let text =
                format!("{key} was gone at {gone:?}, renewed at {renewed:?} or later for {ttl:?}: it ended early");
            self.timeline.violation(text);
        }
    }

    async fn wait_gone(&mut self, key: &str, ttl: Duration, renewed: Duration, calm_max: Duration) {
        let mut calm = Calm::default();
        loop {
            let client = &self.clients[self.at];
            let probe = PutRequest { key: bytes("lease/probe"), ..PutRequest::default() };
            let header = client.within(client.kv().put(probe)).await.ok().and_then(|answer| answer.header);
            let lasted = header.map_or(Duration::ZERO, |header| calm.note(header.raft_term, self.timeline.now()));
            match client.get(key, false).await {
                Ok((_, None)) => return self.check_not_early(key, ttl, renewed, self.timeline.now()),
                Ok((_, Some(_))) if lasted > calm_max => {
                    return self.timeline.violation(format!("{key}, with {ttl:?} to live, outlives {calm:?}"));
                }
                Ok((_, Some(_))) => {}
                Err(_) => self.at = (self.at + 1) % self.clients.len(),
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

/// Renews a lease; gives the time that it has, in seconds, 0 if it is no more.
async fn renew(client: &Client, id: i64) -> Result<i64, Status> {
    let requests = tokio_stream::once(LeaseKeepAliveRequest { id });
    let mut answers = client.within(client.lease().lease_keep_alive(requests)).await?;
    match tokio::time::timeout(Duration::from_secs(2), answers.next()).await {
        Ok(Some(answer)) => Ok(answer?.ttl),
        Ok(None) | Err(_) => Err(Status::unavailable("no answer to a renewal")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_leader_or_a_gap_begins_the_time_anew() {
        let mut calm = Calm::default();
        let writes = [(2, 100), (2, 400), (2, 800), (3, 900), (3, 1000), (3, 1600)];
        let lasted = writes.map(|(term, ms)| calm.note(term, Duration::from_millis(ms)).as_millis());
        assert_eq!(lasted, [0, 300, 700, 0, 100, 0]);
    }
}
