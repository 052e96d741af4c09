//! Charges a call's requests and responses to its keyspace and its connection.

use super::account::{Account, Direction, Hold};
use super::{Limit, OrMemory as _};
use bytes::Bytes;
use http::Extensions;
use quorate_node::budget::{Budget, COVERED_BYTES_MAX, Charge, Use};
use std::sync::Arc;
use tonic::Status;

/// Messages of up to these sizes are never refused to a connection that holds little else.
const SMALL_REQUEST_BYTES_MAX: usize = 16 << 10;
pub const SMALL_RESPONSE_BYTES_MAX: usize = 64 << 10;

/// A message begins to arrive only while this much, or an eighth of the cap, stays free for those that have begun.
const FINISHING_BYTES_MAX: usize = 2 << 20;

/// Who pays for a call's messages.
#[derive(Clone)]
pub struct Payer {
    /// The keyspace's share.
    pub budget: Budget,
    /// `None` if the server makes the call itself.
    pub account: Option<Arc<Account>>,
}

impl Payer {
    /// The payer of a request with these extensions.
    pub fn of(budget: &Budget, extensions: &Extensions) -> Self {
        Self { budget: budget.clone(), account: extensions.get().cloned() }
    }

    /// A payer without a connection.
    pub fn internal(budget: &Budget) -> Self {
        Self { budget: budget.clone(), account: None }
    }

    fn is_behind(&self) -> bool {
        self.account.as_ref().is_some_and(|account| account.is_behind())
    }

    /// Starts the charge for a stream of requests.
    pub fn received(&self, purpose: Use) -> Received {
        let tally = self.account.as_ref().map(|account| account.tally(0));
        Received { charge: self.budget.empty(purpose), tally, is_halved: false }
    }

    /// Whether a call that may return much must wait.
    pub fn is_out_of_response_memory(&self) -> bool {
        self.budget.is_full(Use::Responses) || self.is_behind() && self.budget.is_full(Use::SmallResponses)
    }

    /// Whether a response of this size must be dropped, even if its call has had effects.
    pub fn must_drop(&self, bytes: usize) -> bool {
        bytes > COVERED_BYTES_MAX
            && (bytes > SMALL_RESPONSE_BYTES_MAX || self.is_behind())
            && self.budget.is_overdrawn()
    }

    /// Reserves memory for a response, if it fits. An oversized response fits if there is no other.
    pub fn reserve_response(&self, bytes: usize) -> Option<Charge> {
        let is_due = bytes <= COVERED_BYTES_MAX || bytes <= SMALL_RESPONSE_BYTES_MAX && !self.is_behind();
        if is_due { Some(self.charge_response(bytes)) } else { self.budget.try_charge(response_use(bytes), bytes).ok() }
    }

    /// Charges a response whether or not it fits.
    pub fn charge_response(&self, bytes: usize) -> Charge {
        self.budget.charge(response_use(bytes), if bytes <= COVERED_BYTES_MAX { 0 } else { bytes })
    }

    /// Charges a response until the connection has dropped all of it, since a client may read slowly or stall.
    pub fn track(&self, message: Bytes) -> Bytes {
        if message.len() <= COVERED_BYTES_MAX {
            return message;
        }
        self.attach(self.charge_response(message.len()), message)
    }

    /// As [`track`](Self::track), but returns `None` if the response does not [fit](Self::reserve_response).
    pub fn try_track(&self, message: Bytes) -> Option<Bytes> {
        if message.len() <= COVERED_BYTES_MAX {
            return Some(message);
        }
        Some(self.attach(self.reserve_response(message.len())?, message))
    }

    /// As [`track`](Self::track), for a part of a stream. Returns `None` if the stream must end instead, which one that
    /// clients resume does sooner. Waiting would let stalled streams block all others.
    pub fn track_streamed(&self, message: Bytes, is_resumable: bool) -> Option<Bytes> {
        if !is_resumable {
            return (!self.must_drop(message.len())).then(|| self.track(message));
        }
        if message.len() <= SMALL_RESPONSE_BYTES_MAX {
            return self.try_track(message);
        }
        // This ignores whether the message fits. A revision is never split, so it would be too large on every retry.
        (!self.budget.is_full(Use::Responses)).then(|| self.track(message))
    }

    fn attach(&self, charge: Charge, message: Bytes) -> Bytes {
        let tally = self.account.as_ref().map(|account| account.tally(message.len()));
        Bytes::from_owner(Unsent { message, _charge: charge, _tally: tally })
    }
}

fn response_use(bytes: usize) -> Use {
    if bytes <= SMALL_RESPONSE_BYTES_MAX { Use::SmallResponses } else { Use::Responses }
}

struct Unsent {
    message: Bytes,
    _charge: Charge,
    _tally: Option<Hold>,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}

/// The charge for the part of a request that has arrived. An announced length costs nothing.
pub struct Received {
    charge: Charge,
    tally: Option<Hold>,
    is_halved: bool,
}

impl Received {
    /// Lets the requests grow only within the first half of their keyspace's share, unless it has no others.
    pub fn within_half(self) -> Self {
        Self { is_halved: true, ..self }
    }

    /// Charges `bytes` in all. `is_complete` tells whether no more of the message will follow.
    ///
    /// # Errors
    /// They do not fit, and the request must be dropped.
    pub fn grow_to(&mut self, bytes: usize, is_complete: bool) -> Result<(), Status> {
        let held = self.charge.amount();
        if bytes <= COVERED_BYTES_MAX.max(held) {
            return Ok(());
        }
        let is_behind = self.tally.as_ref().is_some_and(|tally| tally.account().is_behind());
        if bytes > SMALL_REQUEST_BYTES_MAX || is_behind {
            let is_beginning = held <= SMALL_REQUEST_BYTES_MAX;
            let budget = self.charge.budget();
            let purpose = self.charge.purpose();
            let spare_bytes = if self.is_halved && budget.used(purpose) > held {
                // A keyspace may have half of the cap.
                budget.cap(purpose) / 4
            } else if is_beginning && !is_complete {
                (budget.cap(purpose) / 8).min(FINISHING_BYTES_MAX)
            } else {
                0
            };
            self.charge
                .try_add_sparing(bytes - held + spare_bytes, is_beginning && is_behind)
                .map_err(|shortage| Limit::InflightBytes.or_memory(shortage).rejection())?;
        }
        self.resize(bytes);
        Ok(())
    }

    /// Releases everything above `bytes`.
    pub fn shrink_to(&mut self, bytes: usize) {
        self.resize(bytes.min(self.charge.amount()));
    }

    fn resize(&mut self, bytes: usize) {
        self.charge.resize(bytes);
        if let Some(tally) = &mut self.tally {
            tally.resize(bytes);
        }
    }

    /// Waits for more of a message that has begun.
    ///
    /// # Errors
    /// The client has stalled while other calls need the memory.
    pub async fn wait_for_rest<F: Future>(&self, rest: F) -> Result<F::Output, Status> {
        let Some(tally) = &self.tally else { return Ok(rest.await) };
        // Boxed so that it does not enlarge the future of every call.
        let rest = Box::pin(tally.account().wait_for_client(Direction::Receive, rest)).await;
        rest.ok_or_else(|| Limit::InflightBytes.rejection())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connect(budget: &Budget) -> Payer {
        Payer { budget: budget.clone(), account: Some(Arc::default()) }
    }

    #[test]
    fn a_message_that_has_begun_can_finish_after_others_are_refused() {
        let budget = Budget::new(None).with_cap(Use::Requests, 1 << 20);
        let mut early = connect(&budget).received(Use::Requests);
        early.grow_to(20_000, false).unwrap();
        let greedy = connect(&budget);
        let begin =
            || Some(greedy.received(Use::Requests)).and_then(|mut it| it.grow_to(10_000, false).ok().map(|()| it));
        let _stalled: Vec<_> = std::iter::from_fn(begin).collect();
        early.grow_to(120_000, true).unwrap();
        connect(&budget).received(Use::Requests).grow_to(SMALL_REQUEST_BYTES_MAX, true).unwrap();
    }

    #[test]
    fn small_responses_are_refused_only_to_a_connection_that_is_behind() {
        let budget = Budget::new(None).with_cap(Use::SmallResponses, 500_000);
        let response = || Bytes::from(vec![0; 50_000]);
        let frozen = connect(&budget);
        let unsent: Vec<_> = std::iter::from_fn(|| frozen.try_track(response())).collect();
        assert_eq!(unsent.len(), 10);
        assert!(frozen.track_streamed(response(), true).is_none());
        assert!(connect(&budget).try_track(response()).is_some());
        drop(unsent);
        assert_eq!(budget.used(Use::SmallResponses), 0);
    }
}
