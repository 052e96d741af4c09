//! What one connection holds, and when it must give that up.
//!
//! A client may stall for as long as its memory is not needed. Once it is, the more a connection holds, the sooner its
//! stalled streams end. So the largest holder goes first, without any list of connections.

use quorate_node::budget::{Budget, CALL_BYTES, Charge, Use};
use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The memory of an idle connection: its task, and the buffers of TLS and HTTP.
pub const CONNECTION_BYTES: usize = 48 << 10;

/// Held bytes are charged in steps of this size, and the first is part of [`CONNECTION_BYTES`].
const STEP_BYTES: usize = 16 << 10;

/// A connection with at most this much is not the cause of a shortage, and its small messages are never refused.
const LIGHT_BYTES_MAX: usize = 32 << 10;
const LIGHT_STREAMS_MAX: usize = 64;
/// Enough for an application's watch, its renewals and a few calls.
const QUIET_STREAMS_MAX: usize = 6;

/// Stalls are timed in ticks, so that a pause of this process costs the client only one.
const TICK: Duration = Duration::from_millis(250);
const PATIENCE_TICKS_MAX: u64 = 120;
const PATIENCE_TICKS_MIN: u64 = 8;

/// The value of [`Account::blocked_since`] while the socket accepts writes.
const NOT_BLOCKED: u64 = u64::MAX;

/// One connection's account. Every request carries it as an `Arc<Account>` extension.
pub struct Account {
    /// Unset until the node has started.
    charges: OnceLock<Charges>,
    /// The bytes of all [holds](Self::hold).
    unread_bytes: AtomicUsize,
    /// The bytes of all [tallies](Self::tally).
    tallied_bytes: AtomicUsize,
    streams: AtomicUsize,
    /// See [`Self::trusted_by`].
    trusted_by: AtomicUsize,
    /// Counts up while anything waits for the client.
    tick: AtomicU64,
    last_progress: AtomicU64,
    blocked_since: AtomicU64,
    unblocked: Notify,
    /// The numbers of streams that wait for the client, in the order of [`Direction`].
    waits: [AtomicUsize; 2],
    needs_monitor: Notify,
    /// Waits that began before this tick must end.
    cutoff: watch::Sender<u64>,
}

struct Charges {
    _connection: Charge,
    unread: Charge,
}

/// What a stream waits for.
#[derive(Clone, Copy)]
pub enum Direction {
    /// The client must read.
    Send,
    /// The client must send the rest of a message.
    Receive,
}

impl Default for Account {
    fn default() -> Self {
        Self {
            charges: OnceLock::new(),
            unread_bytes: AtomicUsize::new(0),
            tallied_bytes: AtomicUsize::new(0),
            streams: AtomicUsize::new(0),
            trusted_by: AtomicUsize::new(0),
            tick: AtomicU64::new(0),
            last_progress: AtomicU64::new(0),
            blocked_since: AtomicU64::new(NOT_BLOCKED),
            unblocked: Notify::new(),
            waits: Default::default(),
            needs_monitor: Notify::new(),
            cutoff: watch::Sender::new(0),
        }
    }
}

impl Account {
    /// Charges the connection to the member's budget, unless that has been done.
    pub fn open(&self, budget: &Budget) {
        self.charges.get_or_init(|| Charges {
            _connection: budget.charge(Use::Buffers, CONNECTION_BYTES),
            unread: budget.empty(Use::Unread),
        });
    }

    /// Charges bytes that the connection itself holds. That cannot be refused, so the monitor limits them instead.
    pub fn hold(self: &Arc<Self>, bytes: usize) -> Hold {
        let mut hold = Hold { account: Arc::clone(self), bytes: 0, is_charged: true };
        hold.resize(bytes);
        hold
    }

    /// Counts bytes for the connection that are already charged to a keyspace.
    pub fn tally(self: &Arc<Self>, bytes: usize) -> Hold {
        let mut hold = Hold { account: Arc::clone(self), bytes: 0, is_charged: false };
        hold.resize(bytes);
        hold
    }

    /// Counts a stream, unless `streams_max` are open.
    pub fn open_stream(self: &Arc<Self>, streams_max: usize) -> Option<OpenStream> {
        let has_room = self.streams.try_update(Relaxed, Relaxed, |open| (open < streams_max).then_some(open + 1));
        has_room.ok().map(|_| OpenStream(Arc::clone(self)))
    }

    /// Identifies the keyspace that last authorized a call on this connection.
    pub fn trusted_by(&self) -> Option<NonZeroUsize> {
        NonZeroUsize::new(self.trusted_by.load(Relaxed))
    }

    /// Records that a keyspace has authorized a call.
    pub fn set_trusted_by(&self, keyspace: NonZeroUsize) {
        self.trusted_by.store(keyspace.get(), Relaxed);
    }

    fn bytes(&self) -> usize {
        self.unread_bytes.load(Relaxed) + self.tallied_bytes.load(Relaxed)
    }

    /// Whether the connection holds more than a few small messages.
    pub fn is_behind(&self) -> bool {
        self.bytes() > LIGHT_BYTES_MAX
    }

    /// Whether it holds so much that it must leave the last of the memory to other connections.
    pub fn is_heavy(&self) -> bool {
        self.is_behind() || self.streams.load(Relaxed) > LIGHT_STREAMS_MAX
    }

    /// Whether it has almost nothing open.
    pub fn is_quiet(&self) -> bool {
        !self.is_behind() && self.streams.load(Relaxed) <= QUIET_STREAMS_MAX
    }

    /// Whether it must not buffer more of its requests. Many connections could fill their windows before any
    /// [monitor](Self::monitor) acts.
    pub fn is_flooded(&self) -> bool {
        let is_full = |budget: &Budget| budget.used(Use::Unread) >= budget.memory_bytes() / 8;
        self.is_hoarding() && self.charges.get().is_some_and(|charges| is_full(charges.unread.budget()))
    }

    /// Records that the client has accepted part of a response.
    pub fn advance(&self) {
        self.last_progress.store(self.tick.load(Relaxed), Relaxed);
    }

    /// Records whether the socket has refused the latest write.
    pub fn set_blocked(&self, is_blocked: bool) {
        if is_blocked {
            self.blocked_since.store(self.tick.load(Relaxed), Relaxed);
            self.needs_monitor.notify_one();
        } else {
            self.blocked_since.store(NOT_BLOCKED, Relaxed);
            self.advance();
            self.unblocked.notify_waiters();
        }
    }

    /// Whether the socket has refused the latest write.
    pub fn is_blocked(&self) -> bool {
        self.blocked_since.load(Relaxed) != NOT_BLOCKED
    }

    /// Waits until the socket accepts writes.
    pub async fn unblocked(&self) {
        loop {
            let unblocked = self.unblocked.notified();
            if !self.is_blocked() {
                return;
            }
            unblocked.await;
        }
    }

    /// Waits for something that only the client can bring about. Returns `None` if the stream must give way first.
    pub async fn wait_for_client<F: Future>(&self, direction: Direction, event: F) -> Option<F::Output> {
        let must_give_way = async {
            let _waiting = Waiting::begin(self, direction);
            let began = self.tick.load(Relaxed);
            // The sender lives as long as `self`.
            let _ = self.cutoff.subscribe().wait_for(|cutoff| *cutoff > began).await;
        };
        tokio::select! {
            biased;
            output = event => Some(output),
            () = must_give_way => None,
        }
    }

    /// Ends stalled streams while their memory is needed, which is always if `is_always_needed`. Resolves if that is not
    /// enough, and the connection must be closed.
    pub async fn monitor(&self, is_always_needed: bool) {
        loop {
            if !self.is_waiting() {
                self.needs_monitor.notified().await;
                self.advance();
            }
            tokio::time::sleep(TICK).await;
            let now = self.tick.fetch_add(1, Relaxed) + 1;
            let budget = self.charges.get().map(|charges| charges.unread.budget());
            let patience = budget.and_then(|budget| patience_ticks(budget, self.bytes()));
            let Some(patience) = patience.or(is_always_needed.then_some(PATIENCE_TICKS_MAX)) else { continue };
            let quiet = now.saturating_sub(self.last_progress.load(Relaxed));
            let is_socket_stalled = now.saturating_sub(self.blocked_since.load(Relaxed)) >= patience;
            let reads_nothing = quiet >= PATIENCE_TICKS_MAX && self.waits[Direction::Send as usize].load(Relaxed) > 0;
            let hoards = quiet > 2 * patience && self.is_hoarding() && budget.is_some_and(Budget::is_overdrawn);
            if is_socket_stalled || reads_nothing || hoards {
                return;
            }
            // While the client reads, a stream may only be waiting behind its others.
            let wait_max = if quiet >= patience { patience } else { (4 * patience).min(PATIENCE_TICKS_MAX) };
            let cutoff = (now + 1).saturating_sub(wait_max);
            self.cutoff.send_if_modified(|current| std::mem::replace(current, cutoff.max(*current)) < cutoff);
        }
    }

    fn is_waiting(&self) -> bool {
        self.is_blocked() || self.is_hoarding() || self.waits.iter().any(|waits| waits.load(Relaxed) > 0)
    }

    fn is_hoarding(&self) -> bool {
        self.unread_bytes.load(Relaxed) > LIGHT_BYTES_MAX
    }

    fn settle(&self, unread_bytes: usize) {
        let Some(Charges { unread, .. }) = self.charges.get() else { return };
        let steps = unread_bytes - unread_bytes % STEP_BYTES;
        if steps > unread.amount() {
            self.needs_monitor.notify_one();
        }
        unread.resize(steps);
    }
}

/// How long a connection that holds `held_bytes` may stall. `None` if no other call needs its memory.
fn patience_ticks(budget: &Budget, held_bytes: usize) -> Option<u64> {
    const CAPPED: [Use; 6] =
        [Use::Responses, Use::SmallResponses, Use::Requests, Use::AnonymousRequests, Use::WatchBacklog, Use::Calls];
    let memory_bytes = budget.memory_bytes();
    let unread_bytes = budget.used(Use::Unread);
    let is_urgent = budget.is_low() || unread_bytes >= memory_bytes / 16;
    // A keyspace may have only half of a cap, and its next message may be as large as those that wait.
    let is_needed = is_urgent
        || unread_bytes >= memory_bytes / 32
        || budget.used(Use::Calls) * CALL_BYTES >= memory_bytes / 16
        || CAPPED.into_iter().any(|purpose| budget.used(purpose) >= (budget.cap(purpose) / 4).max(1));
    if !is_needed {
        return None;
    }
    if held_bytes > LIGHT_BYTES_MAX && budget.is_overdrawn() {
        return Some(2);
    }
    // The whole time for up to 1/512 of the memory, half of it for twice as much, and so on.
    let ticks = PATIENCE_TICKS_MAX.saturating_mul((memory_bytes / 512) as u64) / held_bytes.max(1) as u64;
    let ticks = ticks.clamp(PATIENCE_TICKS_MIN, PATIENCE_TICKS_MAX);
    Some(if is_urgent { ticks / 4 } else { ticks })
}

/// Bytes that count for a connection until this is dropped.
pub struct Hold {
    account: Arc<Account>,
    bytes: usize,
    is_charged: bool,
}

impl Hold {
    pub fn account(&self) -> &Arc<Account> {
        &self.account
    }

    pub fn resize(&mut self, bytes: usize) {
        if bytes == self.bytes {
            return;
        }
        let change = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
        if self.is_charged {
            self.account.settle(self.account.unread_bytes.fetch_add(change, Relaxed).wrapping_add(change));
        } else {
            self.account.tallied_bytes.fetch_add(change, Relaxed);
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// Counts a stream until it is dropped.
pub struct OpenStream(Arc<Account>);

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.0.streams.fetch_sub(1, Relaxed);
    }
}

struct Waiting<'a>(&'a AtomicUsize);

impl<'a> Waiting<'a> {
    fn begin(account: &'a Account, direction: Direction) -> Self {
        let waits = &account.waits[direction as usize];
        if waits.fetch_add(1, Relaxed) == 0 {
            account.needs_monitor.notify_one();
        }
        Self(waits)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use tokio::time::{Instant, timeout};

    const MIB: usize = 1 << 20;

    fn open(budget: &Budget) -> Arc<Account> {
        let account = Arc::new(Account::default());
        account.open(budget);
        account
    }

    /// The seconds after which a stream ends that holds `bytes` and waits for a message in vain.
    async fn seconds_until_reset(budget: &Budget, bytes: usize) -> Option<u64> {
        let account = open(budget);
        let _held = account.tally(bytes);
        let began = Instant::now();
        let stream = timeout(Duration::from_secs(100), account.wait_for_client(Direction::Receive, pending::<()>()));
        tokio::select! {
            () = account.monitor(false) => panic!("the connection was closed"),
            ended = stream => ended.ok().map(|_| began.elapsed().as_secs()),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_streams_end_only_if_their_memory_is_needed_and_the_largest_first() {
        let budget = Budget::new(Some(512 << 20)).with_cap(Use::Responses, 64 * MIB);
        assert_eq!(seconds_until_reset(&budget, 8 * MIB).await, None);
        let _responses = budget.charge(Use::Responses, 32 * MIB);
        for (bytes, seconds) in [(1000, 30), (MIB, 30), (3 * MIB, 10), (30 * MIB, 2)] {
            assert_eq!(seconds_until_reset(&budget, bytes).await, Some(seconds), "{bytes}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_blocked_socket_closes_its_connection_unless_it_makes_progress() {
        let account = open(&Budget::new(None));
        let reads_slowly = async {
            for _ in 0..5 {
                account.set_blocked(true);
                tokio::time::sleep(Duration::from_secs(29)).await;
                account.set_blocked(false);
            }
        };
        tokio::select! {
            () = account.monitor(true) => panic!("a slow reader was taken for a stalled one"),
            () = reads_slowly => {}
        }
        account.set_blocked(true);
        assert!(timeout(Duration::from_secs(100), account.monitor(false)).await.is_err());
        assert!(timeout(Duration::from_secs(1), account.monitor(true)).await.is_ok());
    }

    #[test]
    fn small_holds_do_not_touch_the_budget_and_all_are_released() {
        let budget = Budget::new(None);
        let account = open(&budget);
        let mut hold = account.hold(STEP_BYTES - 1);
        assert_eq!(budget.charged_bytes().0, CONNECTION_BYTES);
        hold.resize(MIB + 1);
        assert_eq!((budget.used(Use::Unread), account.is_heavy()), (MIB, true));
        drop((hold, account));
        assert_eq!(budget.charged_bytes().0, 0);
    }
}
