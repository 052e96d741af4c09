//! Admission control: limits the number and total size of in-flight requests. A request over a limit is rejected before
//! any of it is retained. The limiters are independent of the protocol.

use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use tonic::Status;
use tonic::metadata::MetadataValue;

/// The metadata key that names the flag of the exceeded limit.
const LIMIT: &str = "quorate-limit";

/// etcd's message.
const TOO_MANY: &str = "etcdserver: too many requests";

/// The status for a request over its keyspace's rate limit, which no flag of the server sets.
pub fn rate_limit_rejection() -> Status {
    let mut rejection = Status::resource_exhausted(TOO_MANY);
    rejection.metadata_mut().insert(LIMIT, MetadataValue::from_static("rate-limit"));
    rejection
}

/// A limit that can cause a request to be rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Concurrent requests and streams.
    Requests,
    /// Total size of requests being received or executed.
    InflightBytes,
    /// Total size of large read responses waiting to be sent.
    ResponseBytes,
    /// Number of leases.
    Leases,
    /// Size of one request.
    RequestBytes,
    /// Operations in one list of a transaction.
    TxnOps,
    /// Total size of writes in flight.
    ProposalBytes,
    /// Queued writes, or reads waiting for the leader.
    Waiting,
    /// Concurrent requests that scan the whole database.
    Heavy,
    /// Running and queued password hashes and checks.
    LoginQueue,
    /// Watchers on this member.
    Watchers,
    /// Watchers on one stream.
    WatchersPerStream,
}

impl Limit {
    /// All limits, in discriminant order.
    pub const ALL: [Self; 12] = [
        Self::Requests,
        Self::InflightBytes,
        Self::ResponseBytes,
        Self::Leases,
        Self::RequestBytes,
        Self::TxnOps,
        Self::ProposalBytes,
        Self::Waiting,
        Self::Heavy,
        Self::LoginQueue,
        Self::Watchers,
        Self::WatchersPerStream,
    ];

    /// The flag that sets this limit.
    pub const fn flag(self) -> &'static str {
        match self {
            Self::Requests => "max-concurrent-requests",
            Self::InflightBytes => "max-inflight-bytes",
            Self::ResponseBytes => "max-response-buffer-bytes",
            Self::Leases => "max-leases",
            Self::RequestBytes => "max-request-bytes",
            Self::TxnOps => "max-txn-ops",
            Self::ProposalBytes => "max-proposal-bytes",
            Self::Waiting => "max-waiting-requests",
            Self::Heavy => "max-heavy-tasks",
            Self::LoginQueue => "max-login-queue",
            Self::Watchers => "max-watchers",
            Self::WatchersPerStream => "max-watchers-per-stream",
        }
    }

    /// The name in the `limit` metric label and in a rejection's metadata. Alerts and clients match on it, so it stays
    /// the same when a flag is renamed.
    pub const fn label(self) -> &'static str {
        if matches!(self, Self::ResponseBytes) { "max-answer-bytes" } else { self.flag() }
    }

    /// The status for a request that exceeds this limit.
    pub fn rejection(self) -> Status {
        self.annotate(Status::resource_exhausted(TOO_MANY))
    }

    /// The status that ends a stream whose next message exceeds this limit. etcd's clients resume a watch after
    /// `Unavailable`, but not after `ResourceExhausted`.
    pub fn stream_error(self) -> Status {
        self.annotate(Status::unavailable(TOO_MANY))
    }

    /// Adds this limit's flag to a rejection. It goes in the metadata, because clients match on etcd's exact message.
    pub fn annotate(self, mut rejection: Status) -> Status {
        rejection.metadata_mut().insert(LIMIT, MetadataValue::from_static(self.label()));
        rejection
    }

    /// The limit named in a rejection's metadata.
    pub fn of(rejection: &Status) -> Option<Self> {
        let flag = rejection.metadata().get(LIMIT)?;
        Self::ALL.into_iter().find(|limit| *flag == limit.label())
    }

    /// The limit named in the cancel reason of a rejected watcher.
    pub fn of_watcher(reason: &str) -> Option<Self> {
        [Self::Watchers, Self::WatchersPerStream]
            .into_iter()
            .find(|limit| reason.ends_with(&format!("(--{})", limit.flag())))
    }
}

/// A counter with an upper limit.
#[derive(Debug)]
pub struct Limiter {
    used: AtomicUsize,
    max: usize,
}

impl Limiter {
    /// Creates a limiter with nothing reserved.
    pub fn new(max: usize) -> Self {
        Self { used: AtomicUsize::new(0), max }
    }

    /// The amount currently reserved.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Whether the limit has been reached.
    pub fn is_full(&self) -> bool {
        self.used() >= self.max
    }

    /// Whether at least half of the limit is reserved. From then on, a request no larger than the current usage may be
    /// rejected.
    pub fn is_half_full(&self) -> bool {
        self.used() >= self.max / 2
    }

    /// Reserves `amount`, unless that would exceed the limit.
    pub fn try_reserve<G: Deref<Target = Self>>(this: G, amount: usize) -> Option<Reservation<G>> {
        // Adding before checking needs only one atomic operation. An excess reservation is released immediately.
        let (before, reservation) = Self::force_reserve(this, amount);
        (before.saturating_add(amount) <= reservation.limiter.max).then_some(reservation)
    }

    /// As [`Self::try_reserve`], but allows any amount if nothing else is reserved.
    pub fn try_reserve_oversized<G: Deref<Target = Self>>(this: G, amount: usize) -> Option<Reservation<G>> {
        let (before, reservation) = Self::force_reserve(this, amount);
        (before == 0 || before.saturating_add(amount) <= reservation.limiter.max).then_some(reservation)
    }

    /// Reserves `amount` regardless of the limit. Also returns the amount that was reserved before.
    pub fn force_reserve<G: Deref<Target = Self>>(this: G, amount: usize) -> (usize, Reservation<G>) {
        let before = this.used.fetch_add(amount, Relaxed);
        (before, Reservation { limiter: this, amount })
    }
}

/// A reserved amount, which is released on drop.
#[derive(Debug)]
pub struct Reservation<G: Deref<Target = Limiter>> {
    limiter: G,
    amount: usize,
}

impl<G: Deref<Target = Limiter>> Reservation<G> {
    /// Releases everything above `amount`.
    pub fn shrink_to(&mut self, amount: usize) {
        let excess = self.amount.saturating_sub(amount);
        self.amount -= excess;
        self.limiter.used.fetch_sub(excess, Relaxed);
    }
}

impl<G: Deref<Target = Limiter>> Drop for Reservation<G> {
    fn drop(&mut self) {
        self.limiter.used.fetch_sub(self.amount, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_has_the_etcd_message_and_names_its_flag() {
        for (index, limit) in Limit::ALL.into_iter().enumerate() {
            assert_eq!(limit as usize, index);
            let rejection = limit.rejection();
            assert_eq!(rejection.message(), "etcdserver: too many requests");
            assert_eq!(rejection.metadata().get("quorate-limit").unwrap(), limit.label());
            assert_eq!(Limit::of(&rejection), Some(limit));
            assert!(crate::config::flags::find(limit.flag()).is_some());
            assert!(crate::config::flags::find(limit.label()).is_some());
        }
        assert_eq!(Limit::of(&Status::unavailable("etcdserver: no leader")), None);
        let reason = "etcdserver: too many requests: too many watchers on this stream (--max-watchers-per-stream)";
        assert_eq!(Limit::of_watcher(reason), Some(Limit::WatchersPerStream));
        assert_eq!(Limit::of_watcher("mvcc: watcher range is empty"), None);
    }

    #[test]
    fn the_limit_is_enforced_and_dropped_reservations_are_released() {
        let limiter = Limiter::new(10);
        let first = Limiter::try_reserve(&limiter, 6).unwrap();
        assert!(Limiter::try_reserve(&limiter, 5).is_none());
        assert_eq!(limiter.used(), 6);
        assert!(limiter.is_half_full() && !limiter.is_full());
        let second = Limiter::try_reserve(&limiter, 4).unwrap();
        drop(first);
        assert_eq!(limiter.used(), 4);
        let (before, mut excess) = Limiter::force_reserve(&limiter, 20);
        assert_eq!((before, limiter.used()), (4, 24));
        drop(second);
        excess.shrink_to(15);
        excess.shrink_to(16);
        assert_eq!(limiter.used(), 15);
        drop(excess);
        let oversized = Limiter::try_reserve_oversized(&limiter, 50).unwrap();
        assert!(Limiter::try_reserve_oversized(&limiter, 1).is_none());
        drop(oversized);
        assert!(Limiter::try_reserve(&limiter, usize::MAX).is_none());
        assert_eq!(limiter.used(), 0);
    }
}
