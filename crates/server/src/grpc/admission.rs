//! Decides whether there is room for a call, by the [policy](crate::request::class::Policy) of its class.
//!
//! A call waits before it is rejected, because etcd's clients neither retry nor move after `too many requests`. Only the
//! memory that a waiting call would hold itself is checked without waiting: its slot and its request's bytes.
//!
//! A unary call waits only once its whole message has been read. Otherwise, a few large ones would fill their
//! connection's HTTP/2 window, and block its renewals.

use super::txn_scan::is_read_only;
use super::{KeyspaceBudget, SharedState, Source};
use crate::request::class::Class;
use crate::request::connection::Remote;
use crate::request::limits::{Limit, Load, Payer, Place, Refusal, take_call};
use crate::request::method::Method;
use crate::request::status::status;
use http::{Extensions, Request};
use quorate_node::budget::{Budget, Charge};
use quorate_node::stages::{self, Stage};
use quorate_node::{DEFAULT_KEYSPACE, Error, Node};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

/// How often the first waiting call looks for response memory.
const MEMORY_POLL: Duration = Duration::from_millis(2);

/// After this long it waits for another turn, because a smaller response behind it may fit.
const MEMORY_TURN: Duration = Duration::from_millis(100);

/// The class of a call with this request.
pub fn class_of(method: Method, message: &[u8]) -> Class {
    if method == Method::Txn && is_read_only(message) { Class::Read } else { method.class() }
}

/// Counts a call that has arrived with these extensions.
///
/// # Errors
/// See [`take_call`].
pub fn take_slot(budget: &Budget, method: Method, extensions: &Extensions) -> Result<Charge, Status> {
    // A delete waits like any other write, but it may be what relieves the member.
    let class = if method == Method::DeleteRange { Class::Administration } else { method.class() };
    take_call(budget, class, Load::of(extensions))
}

/// Rejects a write that [`Admission::wait_for_place`] would reject. An overload leaves little CPU for rejections, so
/// this comes before all other work.
pub fn check_not_overloaded(budget: &KeyspaceBudget, method: Method, request: &Request<Source>) -> Result<(), Status> {
    // The class of a transaction depends on its message.
    let Some(message) = request.body().peek().or((method != Method::Txn).then_some(&[])) else { return Ok(()) };
    let remote = Remote::of(request.extensions().get());
    if class_of(method, message).policy().needs_place && budget.writes.check(remote).is_err() {
        return Err(Limit::Backlog.rejection());
    }
    Ok(())
}

/// Replaces a rejection whose cause is that the keyspace has no leader. Its calls then pile up without any overload,
/// and the client must learn to try another member.
pub fn blame_lost_leader(shared: &SharedState, keyspace: &str, failure: Status) -> Status {
    let is_for_waiting_calls =
        failure.code() == Code::ResourceExhausted && Limit::of(&failure).is_some_and(Limit::fills_without_leader);
    if is_for_waiting_calls && shared.system.in_keyspace(keyspace).is_ok_and(|node| !node.has_leader()) {
        return status(Error::NoLeader);
    }
    failure
}

/// One call's access to the queues of its keyspace.
#[derive(Clone, Copy)]
pub struct Admission<'a> {
    /// The keyspace, or the default one if the call is forwarded.
    pub node: &'a Node,
    pub budget: &'a KeyspaceBudget,
    pub payer: &'a Payer,
    /// Connections take turns.
    pub remote: Remote,
}

impl<'a> Admission<'a> {
    /// A call waits in a queue for as long as a write waits for its commit.
    fn timeout(self) -> Duration {
        let config = self.node.config();
        config.write_timeout + 2 * config.election_timeout
    }

    /// Waits until the keyspace's rate limit allows the call.
    pub async fn wait_for_rate(self, class: Class) -> Result<(), Status> {
        let is_limited = class.policy().is_rate_limited && self.node.keyspace_name() != DEFAULT_KEYSPACE;
        if !is_limited || self.budget.over_rate.is_idle() && self.node.admit_request() {
            return Ok(());
        }
        self.node.count_throttled_request();
        // Boxed so that it does not enlarge the future of every call.
        Box::pin(async {
            let began = Instant::now();
            let turn = self.budget.over_rate.enter(self.remote, self.timeout()).await;
            let turn = turn.map_err(|_| Limit::Rate.rejection())?;
            while !self.node.admit_request() {
                let interval = Duration::from_secs(1) / self.node.keyspace_settings().requests_per_second().max(1);
                sleep(interval / 4).await;
            }
            turn.finish(true);
            stages::record(Stage::Queue, began.elapsed());
            Ok(())
        })
        .await
    }

    /// Waits for one of the keyspace's places, if the class needs one. The call holds it while it executes.
    pub async fn wait_for_place(self, class: Class) -> Result<Option<Place<'a>>, Status> {
        if !class.policy().needs_place {
            return Ok(None);
        }
        let began = Instant::now();
        let place = self.budget.writes.enter_distant(self.remote, self.timeout(), || self.node.transit_time()).await;
        let waited = began.elapsed();
        stages::record(Stage::Queue, waited);
        // The places became free because their writes have timed out. This one must not take as long again.
        if waited > self.timeout() / 2 && !self.node.has_leader() {
            return Err(status(Error::NoLeader));
        }
        match place {
            Ok(place) => Ok(Some(place)),
            Err(Refusal::Overloaded) => Err(Limit::Backlog.rejection()),
            Err(Refusal::Stalled) => Err(status(Error::Timeout)),
        }
    }

    /// Waits until the response memory is not full, for a call that cannot be rejected once it has its response.
    pub async fn wait_for_response_room(self) -> Result<(), Status> {
        if self.payer.is_out_of_response_memory() {
            Box::pin(self.wait_for_response_turn(Instant::now())).await?.finish(true);
        }
        Ok(())
    }

    /// Reserves memory for a response, within the timeout of a call that has waited since `began`. The next call waits
    /// until the returned place is dropped.
    pub async fn wait_for_response_memory(self, bytes: usize, began: Instant) -> Result<(Place<'a>, Charge), Status> {
        self.wait_in_turn(began, || self.payer.reserve_response(bytes)).await
    }

    /// As [`Self::wait_for_response_memory`], for a response of unknown size.
    pub async fn wait_for_response_turn(self, began: Instant) -> Result<Place<'a>, Status> {
        let has_room = || (!self.payer.is_out_of_response_memory()).then_some(());
        Ok(self.wait_in_turn(began, has_room).await?.0)
    }

    async fn wait_in_turn<T>(self, began: Instant, attempt: impl Fn() -> Option<T>) -> Result<(Place<'a>, T), Status> {
        while let Some(left) = self.timeout().checked_sub(began.elapsed()) {
            let Ok(turn) = self.budget.large_responses.enter(self.remote, left).await else { break };
            let end = Instant::now() + MEMORY_TURN;
            while Instant::now() < end {
                if let Some(reservation) = attempt() {
                    return Ok((turn, reservation));
                }
                sleep(MEMORY_POLL).await;
            }
        }
        Err(Limit::ResponseBytes.rejection())
    }
}
