//! Sends the calls of a [`Keyspace`] to another member if this one has no replica that serves.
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

use crate::api::{Keyspace, WithHeader};
use crate::common::error::Error;
use crate::peer::fleet_call;
use quorate_core::MemberId;
use quorate_endpoint::Backoff;
use quorate_proto::fleet_v1::call::Kind;
use quorate_proto::fleet_v1::{self as pb, CallReply};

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

impl Keyspace {
    /// Tries the keyspace's replicas for as long as a write may take. [`Error::NoLeader`] means that the call had no
    /// effect.
    pub(super) async fn forward(&self, kind: Kind, effect: Effect) -> Result<WithHeader<CallReply>, Error> {
        let calls = &self.running.fleet.forwarded_calls;
        let _permit = match kind {
            Kind::WatchPoll(_) => calls.admit_poll().await?,
            _ => calls.admit_call().await?,
        };
        let call = pb::Call { keyspace_id: self.id.get(), caller: codec::caller_to_pb(&self.caller), kind: Some(kind) };
        let timeout = self.running.group.options.write_timeout;
        let deadline = tokio::time::Instant::now() + timeout;
        let mut backoff = Backoff::URGENT;
        loop {
            for member in calls.in_order_of_preference(self.holders()?) {
                let outcome = tokio::time::timeout(timeout, Box::pin(self.send(member, call.clone()))).await;
                match outcome.unwrap_or(Err(Failure::Unknown(Error::Timeout))) {
                    Ok(reply) => return Ok(WithHeader { header: codec::header(&reply), body: reply }),
                    Err(Failure::Final(error)) => return Err(error),
                    Err(Failure::Unknown(error)) if effect == Effect::Write => {
                        calls.record_failure(member);
                        return Err(error);
                    }
                    Err(Failure::Unknown(_) | Failure::NotServed) => calls.record_failure(member),
                }
                if tokio::time::Instant::now() >= deadline {
                    break;
                }
            }
            if tokio::time::Instant::now() >= deadline {
                let failure = self.running_replica().and_then(|local| local.check_running().err());
                return Err(failure.unwrap_or(Error::NoLeader));
            }
            backoff.wait().await;
        }
    }

    async fn send(&self, member: MemberId, call: pb::Call) -> Result<CallReply, Failure> {
        if member == self.running.identity.member_id {
            // The local replica may have begun to serve meanwhile.
            return codec::outcome(serve::serve(self.running.clone(), call).await);
        }
        let request = fleet_call::encode(pb::request::Kind::Call(Box::new(call)));
        match fleet_call::decode(self.running.group.peers().call_for_client(member, request).await) {
            Ok(response) => codec::outcome(*response.call.ok_or(Failure::NotServed)?),
            // The member is unreachable, or runs a version that takes no calls.
            Err(Error::NotLeader | Error::NotCapable) => Err(Failure::NotServed),
            Err(error) => Err(Failure::Unknown(error)),
        }
    }
}
