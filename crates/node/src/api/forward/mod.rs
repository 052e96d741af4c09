//! Sends the calls of a [`Keyspace`] to another member, if [the rule](crate::keyspace::serving) says so.
//!
//! INVARIANT(forward-once): a write goes to a second member only if the first certainly has not executed it.
//!
//! Consecutive calls may reach different replicas, so every forwarded read is linearizable.

pub(super) mod browse;
pub(super) mod codec;
mod confirm;
mod serve;

pub use confirm::Confirmation;
pub(super) use serve::accept_calls;

use crate::api::local::LocalKeyspace;
use crate::api::{Keyspace, WithHeader};
use crate::common::error::Error;
use crate::condition::{Contact, Suitability, rank_targets};
use crate::keyspace::serving::{Attempt, Demand, Need, Others, Route, attempt};
use crate::peer::fleet_call;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_core::{Caller, MemberId, Txn};
use quorate_endpoint::Backoff;
use quorate_proto::fleet_v1::call::Kind;
use quorate_proto::fleet_v1::{self as pb, CallReply};
use tokio::time::{Instant, timeout, timeout_at};

/// Whether a call may be sent again if its outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Idempotent,
    Write,
}

/// Why one member gave no result.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The call had no effect there.
    NotServed,
    /// The call may have taken effect.
    Unknown(Error),
    /// Any replica would fail it in this way.
    Final(Error),
}

/// Executes a call with `here` on `local`, or else with `elsewhere`. A call that waits here moves once another replica
/// should serve it, unless it has begun to write.
pub(super) async fn execute_or_forward<T, H, E>(
    local: Option<LocalKeyspace>,
    need: Need,
    effect: Effect,
    here: impl FnOnce(LocalKeyspace) -> H,
    elsewhere: impl FnOnce() -> E,
) -> Result<T, Error>
where
    H: Future<Output = Result<T, Error>>,
    E: Future<Output = Result<T, Error>>,
{
    // INVARIANT(withdrawn-unsent): this write may be one step of a call that the server could still move as a whole.
    if effect == Effect::Write && Attempt::current().is_some_and(|outer| !outer.claim()) {
        return Err(Error::Stopped);
    }
    let began = attempt::began();
    // A replica that is cut off may reach no other either, and a write that is sent on a dead connection is left in doubt.
    // The call therefore waits here until another replica has answered.
    let starts_here = |local: &LocalKeyspace| {
        local.route(Demand::embedded(need), Others::Untried) == Route::Here
            || need != Need::Nothing && local.group().condition().contact >= Contact::CutOff
    };
    if let Some(local) = local.filter(starts_here) {
        let attempt = Attempt::new(Some(began));
        let withdrawn = async {
            local.wait_until_displaced(need, began).await;
            attempt.withdraw()
        };
        tokio::select! {
            biased;
            outcome = Attempt::scope(Some(attempt.clone()), here(local.clone())) => return outcome,
            true = withdrawn => {}
        }
    }
    // Boxed so that it does not enlarge the future of the calls that are executed here.
    Attempt::scope(Some(Attempt::new(Some(began))), Box::pin(elsewhere())).await
}

impl Keyspace {
    /// Tries the other replicas and then this member's, until the call's deadline. [`Error::NoLeader`] means that the call
    /// had no effect.
    pub(super) async fn forward(&self, kind: Kind, effect: Effect) -> Result<WithHeader<CallReply>, Error> {
        let calls = &self.running.fleet.forwarded_calls;
        let options = &self.running.group.options;
        let _permit = match kind {
            Kind::WatchPoll(_) => calls.admit_poll().await?,
            _ => {
                let admitted = timeout_at(attempt::deadline(options.write_timeout), calls.admit_call()).await;
                admitted.map_err(|_| Error::TooManyWaiting)??
            }
        };
        let call = pb::Call { keyspace_id: self.id.get(), caller: codec::caller_to_pb(&self.caller), kind: Some(kind) };
        let deadline = attempt::deadline(options.write_timeout);
        // A write that is sent just before its deadline would only end in doubt.
        let is_too_late = || Instant::now() + options.raft.election * 2 >= deadline;
        let mut backoff = Backoff::URGENT;
        loop {
            for member in self.replicas_in_order()? {
                let outcome = timeout_at(deadline, Box::pin(self.send(member, call.clone()))).await;
                match outcome.unwrap_or(Err(Failure::Unknown(Error::Timeout))) {
                    Ok(reply) => return Ok(WithHeader { header: codec::header(&reply), body: reply }),
                    Err(Failure::Final(error)) => return Err(error),
                    Err(Failure::Unknown(error)) if effect == Effect::Write => {
                        calls.record_failure(member);
                        return Err(error);
                    }
                    Err(Failure::Unknown(_) | Failure::NotServed) => calls.record_failure(member),
                }
                if Instant::now() + options.raft.election >= deadline {
                    break;
                }
            }
            if is_too_late() {
                let failure = self.running_replica().and_then(|local| local.check_running().err());
                return Err(failure.unwrap_or(Error::NoLeader));
            }
            backoff.wait().await;
        }
    }

    /// Asks `members` for a linearizable read, and returns whether one has served it. The next calls go to that one first.
    pub(super) async fn prefer_one_that_serves(&self, members: Vec<MemberId>) -> bool {
        let kind = Some(Kind::Txn(codec::txn_to_pb(Txn::default())));
        let call = pb::Call { keyspace_id: self.id.get(), caller: codec::caller_to_pb(&Caller::System), kind };
        let call = &call;
        let ask = |member: MemberId| async move {
            let serves = match self.call_peer(member, call.clone()).await {
                Ok(response) => response.call.is_some_and(|reply| reply.error.is_none()),
                // A version that takes no such calls counts as fit.
                Err(error) => error == Error::NotCapable,
            };
            serves.then_some(member)
        };
        let mut answers: FuturesUnordered<_> = members.iter().copied().map(ask).collect();
        let first = async {
            while let Some(answer) = answers.next().await {
                if answer.is_some() {
                    return answer;
                }
            }
            None
        };
        let Ok(Some(serving)) = timeout(self.running.config.election_timeout * 2, first).await else { return false };
        self.running.fleet.forwarded_calls.prefer(serving, &members);
        true
    }

    /// This member comes after the others that it can reach.
    fn replicas_in_order(&self) -> Result<Vec<MemberId>, Error> {
        let me = self.running.identity.member_id;
        let mut members = self.running.fleet.forwarded_calls.in_order_of_preference(self.holders()?);
        members.sort_by_key(|member| *member == me);
        let conditions = &self.running.group.peers().conditions;
        let suitability =
            |member| if member == me { Suitability::Unfit } else { conditions.suitability(member, self.id) };
        Ok(rank_targets(members.into_iter().map(|member| (member, suitability(member))), true))
    }

    async fn send(&self, member: MemberId, call: pb::Call) -> Result<CallReply, Failure> {
        if member == self.running.identity.member_id {
            return codec::outcome(serve::serve(self.running.clone(), call, Others::Declined).await);
        }
        match self.call_peer(member, call).await {
            Ok(response) => codec::outcome(*response.call.ok_or(Failure::NotServed)?),
            // The member is unreachable, or runs a version that takes no calls.
            Err(Error::NotLeader | Error::NotCapable) => Err(Failure::NotServed),
            Err(error) => Err(Failure::Unknown(error)),
        }
    }

    async fn call_peer(&self, member: MemberId, call: pb::Call) -> Result<pb::Response, Error> {
        let request = fleet_call::encode(pb::request::Kind::Call(Box::new(call)));
        fleet_call::decode(self.running.group.peers().call_for_client(member, request).await)
    }
}
