//! Leases. To renew or list a lease, the caller needs permission on its keys.

use super::LocalKeyspace;
use crate::api::leases::Target;
use crate::api::{LeaseRenewer, LeaseTimeToLive, WithHeader, unexpected_reply};
use crate::common::error::Error;
use crate::common::migration;
use crate::env::in_real_time;
use crate::keyspace::{LEASE_BYTES, Written};
use crate::raft::AppliedReply;
use quorate_core::{Caller, Command, KeyRange, LEASE_TTL_SECONDS_MAX, LeaseId, Rejection, Reply, View};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::coop::consume_budget;

/// How long a renewal waits for the latest permissions. After that this member's state decides, as it always does in
/// etcd, so that a lagging follower does not cost its clients their leases.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

impl LocalKeyspace {
    pub async fn renew_leases(&self, ids: &[LeaseId]) -> Result<WithHeader<Vec<i64>>, Error> {
        self.check_serves_data()?;
        self.check_not_lost().await?;
        let ids = self.permitted_prefix(&ids[..ids.len().min(LeaseRenewer::BATCH_MAX)]).await?;
        let header = self.header();
        let renewed = in_real_time(self.running.env.as_ref(), Box::pin(self.group().lease_renew(ids)));
        let body = if ids.is_empty() { Vec::new() } else { renewed.await? };
        Ok(WithHeader { header, body })
    }

    async fn permitted_prefix<'a>(&self, ids: &'a [LeaseId]) -> Result<&'a [LeaseId], Error> {
        if self.check_root().is_ok() {
            return Ok(ids);
        }
        // Another member may just have acknowledged a change to the keys or the permissions.
        let _ = tokio::time::timeout(CATCH_UP_TIMEOUT, self.group().linearize()).await;
        let view = self.group().state.data_view()?;
        let auth = view.auth();
        let caller = &self.caller;
        auth.check_user(caller)?;
        let mut checked = BTreeSet::new();
        for (index, &id) in ids.iter().enumerate() {
            if checked.insert(id)
                && let Err(rejection) = auth.check_lease_renew(&view, caller, id)
            {
                return if index == 0 { Err(rejection.into()) } else { Ok(&ids[..index]) };
            }
            consume_budget().await;
        }
        Ok(ids)
    }

    pub async fn lease_grant(&self, id: LeaseId, ttl_seconds: i64) -> Result<WithHeader<(LeaseId, i64)>, Error> {
        self.check_serves_data()?;
        self.check_not_lost().await?;
        if ttl_seconds > LEASE_TTL_SECONDS_MAX {
            return Err(Error::Rejected(Rejection::LeaseTtlTooLarge));
        }
        self.group().admit_space(LEASE_BYTES).await?;
        let ttl_seconds = ttl_seconds.max(self.running.config.lease_ttl_seconds_min());
        loop {
            let chosen = if id.is_some() { id } else { LeaseId::new(self.random_id()) };
            let result = self.write(Command::LeaseGrant { id: chosen, ttl_seconds }).await;
            match result {
                // The random id collided with an existing lease. Retry with another.
                Err(Error::Rejected(Rejection::LeaseExists)) if !id.is_some() => {}
                Err(error) => return Err(error),
                Ok(Written { reply: AppliedReply::Ready(Reply::LeaseGrant { id, ttl_seconds }), revision, .. }) => {
                    return Ok(WithHeader { header: self.header_at(revision), body: (id, ttl_seconds) });
                }
                Ok(Written { reply, .. }) => return Err(unexpected_reply(&reply.into_ready()?)),
            }
        }
    }

    pub async fn lease_revoke(&self, id: LeaseId) -> Result<WithHeader<()>, Error> {
        self.check_serves_data()?;
        self.check_not_lost().await?;
        let written = self.write(Command::LeaseRevoke { id }).await?;
        Ok(WithHeader { header: self.header_at(written.revision), body: () })
    }

    pub async fn lease_time_to_live(&self, id: LeaseId, keys: bool) -> Result<WithHeader<LeaseTimeToLive>, Error> {
        self.check_serves_data()?;
        self.check_not_lost().await?;
        let remaining = Box::pin(self.group().lease_remaining_seconds(id));
        let ttl_seconds = in_real_time(self.running.env.as_ref(), remaining).await?;
        let view = self.group().state.data_view()?;
        let auth = view.auth();
        auth.check_user(&self.caller)?;
        let keys = if keys { view.lease_keys(id) } else { Vec::new() };
        for key in &keys {
            auth.check_read(&self.caller, &KeyRange::Single(key.clone()))?;
        }
        let header = self.header_at(view.revision());
        let body = match view.lease(id) {
            Some(lease) if ttl_seconds >= 0 => {
                LeaseTimeToLive { id, ttl_seconds, granted_ttl_seconds: lease.ttl_seconds, keys }
            }
            None if id == migration::LEASES_IN_USE && ttl_seconds >= 0 => {
                LeaseTimeToLive { id, ttl_seconds, granted_ttl_seconds: ttl_seconds, keys }
            }
            Some(_) | None => LeaseTimeToLive { id, ttl_seconds: -1, granted_ttl_seconds: 0, keys: Vec::new() },
        };
        Ok(WithHeader { header, body })
    }

    pub fn lease_count(&self) -> usize {
        self.group().state.store.lease_count()
    }

    pub fn lease_renewer(&self) -> Result<LeaseRenewer, Error> {
        self.auth().check_user(&self.caller)?;
        Ok(LeaseRenewer { target: Target::Replica(self.clone()) })
    }

    pub async fn lease_keep_alive(&self, id: LeaseId) -> Result<WithHeader<i64>, Error> {
        let WithHeader { header, body } = self.lease_renewer()?.renew(&[id]).await?;
        Ok(WithHeader { header, body: body[0] })
    }

    pub async fn leases(&self) -> Result<WithHeader<Vec<LeaseId>>, Error> {
        self.check_serves_data()?;
        self.check_not_lost().await?;
        self.auth().check_user(&self.caller)?;
        let leases = self.group().lease_list().await?;
        if self.caller != Caller::System {
            // The list is the leader's, so this member may not have its keys or the latest users yet.
            self.group().linearize().await?;
        }
        if self.check_root().is_err() {
            self.auth().check_user(&self.caller)?;
            let view = self.group().state.data_view()?;
            let auth = view.auth();
            for &id in &leases {
                auth.check_lease_list(&view, &self.caller, id)?;
                consume_budget().await;
            }
        }
        Ok(WithHeader { header: self.header(), body: leases })
    }

    fn random_id(&self) -> i64 {
        ((self.running.env.random_u64() >> 1) as i64).max(1)
    }
}
