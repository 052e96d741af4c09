//! The order in which waiting calls are served: in rounds, with one call of each connection in a round.

use crate::request::connection::Remote;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// A connection that has not had to wait for this long goes first in its round.
const QUIET_AFTER: Duration = Duration::from_secs(1);

/// A position in the order. The fields are compared from the first to the last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    round: u64,
    is_busy_caller: bool,
    arrival: u64,
}

struct Waiter {
    remote: Remote,
    /// Dropping it rejects the call.
    admit: oneshot::Sender<()>,
}

struct Caller {
    waiting: usize,
    last_round: u64,
    last_arrival: Instant,
}

#[derive(Default)]
pub(super) struct Turns {
    waiters: BTreeMap<Turn, Waiter>,
    callers: BTreeMap<Remote, Caller>,
    /// The round that is being served.
    round: u64,
    arrivals: u64,
}

impl Turns {
    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    /// The turn that the connection's next call would get.
    fn next_turn(&self, remote: Remote) -> Turn {
        let caller = self.callers.get(&remote);
        let last_round = caller.filter(|caller| caller.waiting > 0).map_or(0, |caller| caller.last_round);
        Turn { round: last_round.max(self.round) + 1, is_busy_caller: caller.is_some(), arrival: self.arrivals }
    }

    /// Whether the connection's next call would be served after all others.
    pub fn would_be_last(&self, remote: Remote) -> bool {
        self.waiters.last_key_value().is_none_or(|(last, _)| self.next_turn(remote) > *last)
    }

    /// Remembers a call, even one that does not get to wait.
    pub fn record_arrival(&mut self, remote: Remote, now: Instant) {
        self.caller(remote, now).last_arrival = now;
    }

    fn caller(&mut self, remote: Remote, now: Instant) -> &mut Caller {
        self.callers.entry(remote).or_insert(Caller { waiting: 0, last_round: 0, last_arrival: now })
    }

    pub fn push(&mut self, remote: Remote, now: Instant) -> (Turn, oneshot::Receiver<()>) {
        let turn = self.next_turn(remote);
        self.arrivals += 1;
        let caller = self.caller(remote, now);
        *caller = Caller { waiting: caller.waiting + 1, last_round: turn.round, last_arrival: now };
        let (admit, admitted) = oneshot::channel();
        self.waiters.insert(turn, Waiter { remote, admit });
        (turn, admitted)
    }

    /// Admits the first call. Returns whether there was one.
    pub fn admit_first(&mut self) -> bool {
        while let Some(turn) = self.waiters.keys().next().copied() {
            self.round = self.round.max(turn.round);
            if self.take(turn).is_some_and(|waiter| waiter.admit.send(()).is_ok()) {
                return true;
            }
        }
        false
    }

    /// Rejects the last call, which belongs to the connection with the most waiting.
    pub fn reject_last(&mut self) {
        if let Some(turn) = self.waiters.keys().next_back().copied() {
            self.take(turn);
        }
    }

    /// Removes a call whose client has given up. Returns whether it was still waiting.
    pub fn cancel(&mut self, turn: Turn) -> bool {
        self.take(turn).is_some()
    }

    fn take(&mut self, turn: Turn) -> Option<Waiter> {
        let waiter = self.waiters.remove(&turn)?;
        if let Some(caller) = self.callers.get_mut(&waiter.remote) {
            caller.waiting -= 1;
            caller.last_round -= u64::from(caller.last_round == turn.round);
        }
        Some(waiter)
    }

    pub fn forget_quiet_callers(&mut self, now: Instant) {
        self.callers.retain(|_, caller| caller.waiting > 0 || now - caller.last_arrival < QUIET_AFTER);
    }
}
