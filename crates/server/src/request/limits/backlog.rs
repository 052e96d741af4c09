//! Rejects writes that arrive faster than the member can finish them.
//!
//! Queuing them would only make all writes slow, until they time out and their work is lost. The limit is an amount of
//! time at the member's recent rate, so it needs no setting. A burst may exceed it briefly. At the limit, a keyspace can
//! still have an equal share, so a flood is rejected before its neighbours are.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;

/// The limit is what the member finishes in this many seconds, and at least [`WRITES_MIN`].
const SECONDS_MAX: usize = 2;
const WRITES_MIN: usize = 2000;

/// The rate is that of the best of this many seconds, so that an election does not lower it.
const RATE_SECONDS: usize = 6;

/// For how long a backlog must have been over half of the limit before writes are rejected. Counting from the limit
/// itself would admit so much of a lasting overload that those writes time out.
const BURST: Duration = Duration::from_secs(2);

/// For how long after its last rejection the member reports an overload.
const REPORTED_FOR: Duration = Duration::from_secs(60);

/// One keyspace's part of the member's unfinished writes.
pub struct Backlog {
    /// Changes only under the member's lock.
    own: AtomicUsize,
    member: Arc<Mutex<Member>>,
}

struct Member {
    writes: usize,
    /// The keyspaces that have any.
    keyspaces: usize,
    /// The successful writes of each second, newest first. The newest began at `second`.
    finished: [usize; RATE_SECONDS],
    second: Instant,
    /// Since when the backlog has been over half of the limit.
    long_since: Option<Instant>,
    last_rejection: Option<Instant>,
}

impl Member {
    fn advance(&mut self, now: Instant) {
        let seconds = (now - self.second).as_secs();
        for _ in 0..seconds.min(RATE_SECONDS as u64) {
            self.finished.rotate_right(1);
            self.finished[0] = 0;
        }
        self.second += Duration::from_secs(seconds);
    }

    fn admits(&mut self, own: usize) -> bool {
        let now = Instant::now();
        self.advance(now);
        let limit = self.finished.iter().map(|writes| writes * SECONDS_MAX).fold(WRITES_MIN, usize::max);
        self.long_since = (self.writes > limit / 2).then(|| self.long_since.unwrap_or(now));
        let is_burst = self.long_since.is_none_or(|since| now - since < BURST);
        let admits = self.writes < limit || is_burst || own * self.keyspaces < limit;
        if !admits {
            self.last_rejection = Some(now);
        }
        admits
    }
}

impl Backlog {
    /// Creates the member's backlog.
    pub fn new() -> Self {
        let member = Member {
            writes: 0,
            keyspaces: 0,
            finished: [0; RATE_SECONDS],
            second: Instant::now(),
            long_since: None,
            last_rejection: None,
        };
        Self { own: AtomicUsize::new(0), member: Arc::new(Mutex::new(member)) }
    }

    /// The part of another keyspace.
    pub fn share(&self) -> Self {
        Self { own: AtomicUsize::new(0), member: self.member.clone() }
    }

    /// Whether a write must be rejected. Cheap unless the keyspace has unfinished ones.
    pub fn is_full(&self) -> bool {
        let own = self.own.load(Relaxed);
        own > 0 && !self.member.lock().admits(own)
    }

    /// Whether the member has rejected a write to any keyspace in the last minute.
    pub fn has_rejected_recently(&self) -> bool {
        self.member.lock().last_rejection.is_some_and(|time| time.elapsed() < REPORTED_FOR)
    }

    /// Counts a write until the result is dropped. Returns `None` if it must be rejected.
    pub fn admit(&self) -> Option<Admitted<'_>> {
        let mut member = self.member.lock();
        if !member.admits(self.own.load(Relaxed)) {
            return None;
        }
        member.writes += 1;
        member.keyspaces += usize::from(self.own.fetch_add(1, Relaxed) == 0);
        Some(Admitted { backlog: self, has_succeeded: false })
    }
}

/// A write in the backlog.
pub struct Admitted<'a> {
    backlog: &'a Backlog,
    has_succeeded: bool,
}

impl Admitted<'_> {
    /// Failures take little work or none, so they say nothing about the member's rate.
    pub fn finish(mut self, has_succeeded: bool) {
        self.has_succeeded = has_succeeded;
    }
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let mut member = self.backlog.member.lock();
        member.advance(Instant::now());
        member.finished[0] += usize::from(self.has_succeeded);
        member.writes -= 1;
        member.keyspaces -= usize::from(self.backlog.own.fetch_sub(1, Relaxed) == 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;
    use tokio::time::advance;

    /// Each tenth of a second, offers `offered` writes and finishes `finished`. Returns how many were rejected.
    async fn run<'a>(
        backlog: &'a Backlog,
        queue: &mut VecDeque<Admitted<'a>>,
        offered: usize,
        finished: usize,
        seconds: u32,
    ) -> usize {
        let mut rejected = 0;
        for _ in 0..seconds * 10 {
            let before = queue.len();
            queue.extend((0..offered).filter_map(|_| backlog.admit()));
            rejected += before + offered - queue.len();
            advance(Duration::from_millis(100)).await;
            queue.drain(..finished.min(queue.len())).for_each(|write| write.finish(true));
        }
        rejected
    }

    #[tokio::test(start_paused = true)]
    async fn a_lasting_overload_waits_two_seconds_and_spares_a_quiet_keyspace() {
        let flood = Backlog::new();
        let quiet = flood.share();
        let mut queue = VecDeque::new();
        run(&flood, &mut queue, 1500, 500, 10).await;
        assert_eq!(run(&flood, &mut queue, 1500, 500, 1).await, 10_000);
        queue.extend(std::iter::from_fn(|| flood.admit()));
        assert_eq!(queue.len(), 10_000);
        assert!(flood.is_full() && !quiet.is_full());
        assert_eq!(std::iter::from_fn(|| quiet.admit()).collect::<Vec<_>>().len(), 5000);
        assert_eq!(run(&flood, &mut queue, 400, 500, 20).await, 400, "it ends with the overload");
        assert!(quiet.has_rejected_recently());
        advance(REPORTED_FOR).await;
        assert!(!quiet.has_rejected_recently());
    }

    #[tokio::test(start_paused = true)]
    async fn the_start_of_an_overload_admits_no_more_than_finishes_within_the_write_timeout() {
        let backlog = Backlog::new();
        let mut queue = VecDeque::new();
        for _ in 0..10 {
            run(&backlog, &mut queue, 150, 50, 1).await;
            assert!(queue.len() <= 6 * 500, "{} writes wait", queue.len());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn bursts_and_a_failover_are_not_an_overload() {
        let backlog = Backlog::new();
        let mut queue = VecDeque::new();
        for _ in 0..2 {
            assert_eq!(run(&backlog, &mut queue, 5000, 1000, 1).await, 0);
            run(&backlog, &mut queue, 0, 1000, 5).await;
        }
        assert_eq!(run(&backlog, &mut queue, 1000, 1000, 3).await, 0);
        assert_eq!(run(&backlog, &mut queue, 1000, 0, 3).await, 0);
    }
}
