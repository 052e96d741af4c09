//! Timeouts for setting up connections, which grow where that is slow but works.
//!
//! A timeout that grew after every failure would also grow for a dead host, and delay the reconnection when it returns.
//! Instead, an attempt that times out continues in the background. If it succeeds, later ones get twice its time.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// At this limit, a new address displaces another.
const ADDRESSES_MAX: usize = 256;

/// A part of a connection's set-up.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    Resolve,
    Connect,
    Tls,
    Handshake,
}

tokio::task_local! {
    static STEP: Arc<Mutex<Option<Step>>>;
}

impl Step {
    /// Tells the surrounding [`Patience::attempt`] how far it has come.
    pub(crate) fn begin(self) {
        // A caller may dial with a timeout of its own.
        let _ = STEP.try_with(|step| *step.lock() = Some(self));
    }

    fn describe(self) -> &'static str {
        match self {
            Self::Resolve => " while looking up the host name",
            Self::Connect => " while opening the TCP connection",
            Self::Tls => " in the TLS handshake",
            Self::Handshake => " while waiting for the server's first response",
        }
    }
}

/// Remembers how long it takes to connect to each address. Clones share that memory.
#[derive(Clone, Debug, Default)]
pub struct Patience(Arc<Mutex<BTreeMap<String, Experience>>>);

#[derive(Debug, Default)]
struct Experience {
    /// How long the latest attempt took, or zero if it has not succeeded.
    took: Duration,
    /// At most one attempt that has timed out. Dropping the set ends it.
    overdue: JoinSet<()>,
}

impl Patience {
    /// The most that a timeout grows to, and so the time that a server should allow for a handshake.
    pub const MAX: Duration = Duration::from_secs(20);

    /// Runs `set_up` for `timeout`, or for longer if `address` has proved to be slow.
    ///
    /// # Errors
    /// That of `set_up`, or [`io::ErrorKind::TimedOut`] with the step that [`dial`](crate::Endpoint::dial) had reached.
    /// `set_up` may still finish after a timeout, and its result is then dropped.
    pub async fn attempt<T: 'static>(
        &self,
        address: &str,
        timeout: Duration,
        set_up: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let began = Instant::now();
        let step = Arc::new(Mutex::new(None));
        let mut set_up = Box::pin(STEP.scope(Arc::clone(&step), set_up));
        let mut left = timeout;
        loop {
            if let Ok(outcome) = tokio::time::timeout(left, &mut set_up).await {
                let experience = Experience { took: began.elapsed(), ..Experience::default() };
                return outcome.inspect(|_| self.update(address, |known| *known = experience));
            }
            let needed = self.0.lock().get(address).map_or(Duration::ZERO, |known| known.took * 2);
            left = needed.min(Self::MAX).saturating_sub(began.elapsed());
            if left.is_zero() {
                break;
            }
        }
        let memory = Arc::downgrade(&self.0);
        let key = address.to_owned();
        let finish = async move {
            if matches!(timeout_at(began + Self::MAX, set_up).await, Ok(Ok(_)))
                && let Some(memory) = memory.upgrade()
            {
                Self(memory).update(&key, |known| known.took = began.elapsed());
            }
        };
        let step = step.lock().map_or("", Step::describe);
        self.update(address, |known| {
            known.took = Duration::ZERO;
            known.overdue.try_join_next();
            if known.overdue.is_empty() {
                known.overdue.spawn(finish);
            }
        });
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("connection attempt timed out{step}")))
    }

    fn update(&self, address: &str, change: impl FnOnce(&mut Experience)) {
        let mut addresses = self.0.lock();
        if addresses.len() >= ADDRESSES_MAX && !addresses.contains_key(address) {
            addresses.pop_first();
        }
        change(addresses.entry(address.to_owned()).or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEAD: u64 = 1_000_000;

    /// The milliseconds until an attempt with a timeout of one second has succeeded or failed.
    async fn attempt(patience: &Patience, needed_ms: u64) -> Result<u128, u128> {
        let began = Instant::now();
        let set_up = async move {
            Step::Resolve.begin();
            tokio::time::sleep(Duration::from_millis(needed_ms)).await;
            Ok(())
        };
        let outcome = patience.attempt("db", Duration::from_secs(1), set_up).await;
        assert!(outcome.as_ref().err().is_none_or(|error| error.to_string().ends_with("looking up the host name")));
        let took = began.elapsed().as_millis();
        outcome.map(|()| took).map_err(|_| took)
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_address_gets_more_time_until_it_is_fast_or_dead() {
        let patience = Patience::default();
        let slow = [(2500, Err(1000)), (2500, Err(1000)), (2500, Ok(2500)), (3000, Ok(3000))];
        let fast = [(10, Ok(10))];
        let dead = [(DEAD, Err(6000)), (DEAD, Err(1000))];
        for (needed_ms, expected) in [&slow[..], &fast, &slow, &dead].concat() {
            assert_eq!(attempt(&patience, needed_ms).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_dead_address_gets_no_more_time_and_one_background_attempt() {
        let patience = Patience::default();
        for _ in 0..100 {
            assert_eq!(attempt(&patience, DEAD).await, Err(1000));
            assert_eq!(patience.0.lock()["db"].overdue.len(), 1);
        }
    }
}
