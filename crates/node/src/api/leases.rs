//! The lease methods of [`Keyspace`].

use super::forward::{Effect, execute_or_forward};
use super::local::LocalKeyspace;
use super::unexpected_reply;
use crate::api::{Keyspace, LeaseTimeToLive, WithHeader};
use crate::common::error::Error;
use crate::keyspace::serving::Need;
use quorate_core::LeaseId;
#[cfg(doc)]
use quorate_core::Rejection;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest};
use quorate_proto::fleet_v1::LeaseIds;
use quorate_proto::fleet_v1::call::Kind;

/// Renews leases in batches for one caller, like a keep-alive stream.
///
/// ```no_run
/// # use quorate_node::{Error, Node, core::LeaseId};
/// # async fn example(node: Node, leases: &[LeaseId]) -> Result<(), Error> {
/// let renewer = node.keyspace().lease_renewer()?;
/// let mut ttls = Vec::new();
/// while ttls.len() < leases.len() {
///     ttls.extend(renewer.renew(&leases[ttls.len()..]).await?.body);
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct LeaseRenewer {
    pub(super) target: Target,
}

#[derive(Clone)]
pub(super) enum Target {
    /// For a stream, which ends with its replica.
    Replica(LocalKeyspace),
    Keyspace(Keyspace),
}

impl LeaseRenewer {
    /// Most leases that one call to [`renew`](Self::renew) handles.
    pub const BATCH_MAX: usize = 4096;

    /// Renews `ids` and returns the TTLs of a prefix of them, in seconds; 0 if the lease does not exist. Call it again
    /// with the rest. The prefix is empty only if `ids` is. The header is from before the renewals.
    ///
    /// # Errors
    /// The error for the first lease: [`Rejection::PermissionDenied`] if the caller may not write all of its keys;
    /// [`Error::NotSupportedForLearner`]; no leader or no quorum in time.
    pub async fn renew(&self, ids: &[LeaseId]) -> Result<WithHeader<Vec<i64>>, Error> {
        let local = match &self.target {
            Target::Replica(local) => Some(local.clone()),
            Target::Keyspace(keyspace) => keyspace.replica(),
        };
        let here = |local: LocalKeyspace| async move { local.renew_leases(ids).await };
        let elsewhere = || async {
            match &self.target {
                Target::Replica(local) => local.forwarding().forward_renewal(ids).await,
                Target::Keyspace(keyspace) => keyspace.forward_renewal(ids).await,
            }
        };
        let need = Need::Renewal { is_overdue: false, is_electing: false };
        // Boxed so that it does not enlarge the future of every idle stream.
        Box::pin(execute_or_forward(local, need, Effect::Idempotent, here, elsewhere)).await
    }
}

impl Keyspace {
    /// Grants a lease. With id 0 the node picks one. Returns the id and the granted TTL, which is at least 1.5 election
    /// timeouts.
    ///
    /// # Errors
    /// [`Rejection::LeaseExists`], [`Rejection::LeaseTtlTooLarge`]; as [`Keyspace::execute`].
    pub async fn lease_grant(&self, id: LeaseId, ttl_seconds: i64) -> Result<WithHeader<(LeaseId, i64)>, Error> {
        let here = |local: LocalKeyspace| async move { local.lease_grant(id, ttl_seconds).await };
        self.write(here, || self.forward_grant(id, ttl_seconds)).await
    }

    async fn forward_grant(&self, id: LeaseId, ttl_seconds: i64) -> Result<WithHeader<(LeaseId, i64)>, Error> {
        let call = Kind::LeaseGrant(LeaseGrantRequest { id: id.get(), ttl: ttl_seconds });
        let WithHeader { header, body } = self.forward(call, Effect::Write).await?;
        let lease = body.lease.unwrap_or_default();
        Ok(WithHeader { header, body: (LeaseId::new(lease.id), lease.ttl) })
    }

    /// Revokes a lease and deletes its keys, in one revision.
    ///
    /// # Errors
    /// [`Rejection::LeaseNotFound`]; as [`Keyspace::execute`].
    pub async fn lease_revoke(&self, id: LeaseId) -> Result<WithHeader<()>, Error> {
        let here = |local: LocalKeyspace| async move { local.lease_revoke(id).await };
        self.write(here, || async {
            let call = Kind::LeaseRevoke(LeaseRevokeRequest { id: id.get() });
            Ok(WithHeader { header: self.forward(call, Effect::Write).await?.header, body: () })
        })
        .await
    }

    /// The lease's remaining TTL and, if requested, its keys.
    ///
    /// # Errors
    /// No leader, or no response in time.
    pub async fn lease_time_to_live(&self, id: LeaseId, keys: bool) -> Result<WithHeader<LeaseTimeToLive>, Error> {
        let here = |local: LocalKeyspace| async move { local.lease_time_to_live(id, keys).await };
        self.read(false, here, || self.forward_time_to_live(id, keys)).await
    }

    async fn forward_time_to_live(&self, id: LeaseId, keys: bool) -> Result<WithHeader<LeaseTimeToLive>, Error> {
        let call = Kind::LeaseTimeToLive(LeaseTimeToLiveRequest { id: id.get(), keys });
        let WithHeader { header, body } = self.forward(call, Effect::Idempotent).await?;
        let lease = body.lease.unwrap_or_default();
        let body =
            LeaseTimeToLive { id, ttl_seconds: lease.ttl, granted_ttl_seconds: lease.granted_ttl, keys: lease.keys };
        Ok(WithHeader { header, body })
    }

    /// The number of leases in this member's applied state, which is 0 if it has no replica.
    pub fn lease_count(&self) -> usize {
        self.running_replica().map_or(0, |local| local.lease_count())
    }

    /// Returns a handle that renews many leases per quorum round.
    ///
    /// # Errors
    /// Authentication is enabled and the caller is not a valid user.
    pub fn lease_renewer(&self) -> Result<LeaseRenewer, Error> {
        if let Some(local) = self.local_for(Need::Quorum) {
            local.auth().check_user(&self.caller)?;
        }
        Ok(LeaseRenewer { target: Target::Keyspace(self.clone()) })
    }

    /// Renews a lease. Returns its TTL in seconds, 0 if there is no such lease. The header is from before the renewal.
    ///
    /// # Errors
    /// As [`Keyspace::lease_renewer`] and [`LeaseRenewer::renew`].
    pub async fn lease_keep_alive(&self, id: LeaseId) -> Result<WithHeader<i64>, Error> {
        let WithHeader { header, body } = self.lease_renewer()?.renew(&[id]).await?;
        Ok(WithHeader { header, body: *body.first().ok_or_else(|| unexpected_reply(&body))? })
    }

    /// All leases, in order of expiry.
    ///
    /// # Errors
    /// [`Rejection::PermissionDenied`] unless the caller may read every key that has a lease; no leader or no quorum in
    /// time.
    pub async fn leases(&self) -> Result<WithHeader<Vec<LeaseId>>, Error> {
        let here = |local: LocalKeyspace| async move { local.leases().await };
        self.read(false, here, || self.forward_leases()).await
    }

    async fn forward_leases(&self) -> Result<WithHeader<Vec<LeaseId>>, Error> {
        let WithHeader { header, body } = self.forward(Kind::Leases(LeaseLeasesRequest {}), Effect::Idempotent).await?;
        Ok(WithHeader { header, body: body.lease_ids.into_iter().map(LeaseId::new).collect() })
    }

    async fn forward_renewal(&self, ids: &[LeaseId]) -> Result<WithHeader<Vec<i64>>, Error> {
        let ids = ids.iter().take(LeaseRenewer::BATCH_MAX).map(|id| id.get()).collect();
        let WithHeader { header, body } = self.forward(Kind::LeaseRenew(LeaseIds { ids }), Effect::Idempotent).await?;
        Ok(WithHeader { header, body: body.ttl_seconds })
    }
}
