//! Has a current replica judge the caller of an administrative call, which this member then executes.
//!
//! INVARIANT(current-authority): this member's own users decide only if it has passed a read index, or if no replica
//! could pass one and the call is meant to work without a quorum.
//!
//! Waiting for the local replica is not enough, because one with a full disk never catches up. Forwarding the whole
//! call is not possible either, because calls such as a defragmentation concern this member's files.

use super::{Failure, codec};
use crate::api::Node;
use crate::api::local::LocalKeyspace;
use crate::common::error::Error;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quorate_core::{Caller, MemberId};
use quorate_endpoint::Backoff;
use quorate_proto::fleet_v1::call::Kind;
use quorate_proto::fleet_v1::{Call, ConfirmCaller};
use tokio::time::{sleep, timeout};

/// How much a call depends on the latest users and roles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// The call needs a quorum anyway, and fails without a confirmation.
    Required,
    /// The call works without a quorum. After an election timeout, the local users decide.
    Preferred,
    /// The call only reports, and is polled. The other replicas are asked once, and only if this one shows signs of
    /// being stale.
    IfStale,
}

impl Node {
    /// As [`Node::on_behalf_of`], for the server, which calls [`Node::confirm_caller`] before it uses the handle.
    #[doc(hidden)]
    #[must_use]
    pub fn on_behalf_of_confirmed(&self, caller: Caller) -> Self {
        Self { is_confirmed: true, ..self.on_behalf_of(caller) }
    }

    /// Rejects a caller who has lost its user or, with `needs_root`, its root role in a change that this replica lacks.
    /// That may bring this replica up to date instead, so check the local state afterwards.
    ///
    /// # Errors
    /// Another replica's rejection. If a confirmation is required, also [`Error::NoLeader`] or the reason why this
    /// member is out of service.
    #[doc(hidden)]
    pub fn confirm_caller(&self, needs_root: bool, confirmation: Confirmation) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(self.default.confirm_caller(needs_root, confirmation))
    }

    /// Checks that the caller has the root role, also according to a current replica.
    pub(in crate::api) async fn confirm_root(&self, confirmation: Confirmation) -> Result<(), Error> {
        if !self.is_confirmed && *self.caller() != Caller::System {
            self.confirm_caller(true, confirmation).await?;
        }
        Ok(self.default.check_root()?)
    }
}

impl LocalKeyspace {
    async fn confirm_caller(&self, needs_root: bool, confirmation: Confirmation) -> Result<(), Error> {
        let group = self.group();
        let election = group.options.raft.election;
        match confirmation {
            Confirmation::Required => {
                self.check_running()?;
                let verdict = timeout(group.options.write_timeout, self.first_verdict(needs_root)).await;
                verdict.unwrap_or(Err(Error::NoLeader))
            }
            Confirmation::Preferred => timeout(election, self.first_verdict(needs_root)).await.unwrap_or(Ok(())),
            // Without authentication, a member that has lost its leader reports at once.
            Confirmation::IfStale
                if group.condition().fault.is_some() || self.auth().enabled() && group.may_be_stale() =>
            {
                let mut verdicts: FuturesUnordered<_> =
                    self.other_replicas().into_iter().map(|member| self.ask(member, needs_root)).collect();
                let first = async {
                    while let Some(verdict) = verdicts.next().await {
                        if let Some(verdict) = verdict {
                            return verdict;
                        }
                    }
                    Ok(())
                };
                timeout(election, first).await.unwrap_or(Ok(()))
            }
            Confirmation::IfStale => Ok(()),
        }
    }

    /// Waits until this replica has caught up, or another has judged the caller.
    async fn first_verdict(&self, needs_root: bool) -> Result<(), Error> {
        let caught_up = async {
            let mut backoff = Backoff::URGENT;
            while self.catch_up().await.is_err() {
                backoff.wait().await;
            }
        };
        let ask_until_judged = |member| async move {
            // A working replica catches up sooner, and then needs no other.
            if !self.group().may_be_stale() {
                sleep(self.group().options.raft.election / 4).await;
            }
            let mut backoff = Backoff::URGENT;
            loop {
                match self.ask(member, needs_root).await {
                    Some(verdict) => return verdict,
                    None => backoff.wait().await,
                }
            }
        };
        let mut verdicts: FuturesUnordered<_> = self.other_replicas().into_iter().map(ask_until_judged).collect();
        tokio::select! {
            biased;
            () = caught_up => Ok(()),
            Some(verdict) = verdicts.next() => verdict,
        }
    }

    /// `None` if the member cannot judge: it is unreachable, has no quorum, is on another timeline or runs 0.4.0.
    async fn ask(&self, member: MemberId, needs_root: bool) -> Option<Result<(), Error>> {
        let _permit = self.running.fleet.forwarded_calls.admit_call().await.ok()?;
        let call = Call {
            keyspace_id: self.group().state.keyspace_id.get(),
            caller: codec::caller_to_pb(&self.caller),
            kind: Some(Kind::ConfirmCaller(ConfirmCaller { needs_root, timeline: self.group().history_id() })),
        };
        match self.forwarding().send(member, call).await {
            Ok(_) => Some(Ok(())),
            Err(Failure::Final(rejection @ Error::Rejected(_))) => Some(Err(rejection)),
            Err(Failure::Final(_) | Failure::Unknown(_) | Failure::NotServed) => None,
        }
    }
}
