//! Puts of keys that expire.

use super::{PutOptions, PutResponse};
use crate::api::Keyspace;
use crate::common::error::Error;
use crate::keyspace::validate;
use quorate_core::{Caller, LeaseId, Op, Txn};
use std::time::Duration;

/// The result of [`Keyspace::put_with_ttl`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TtlPutResponse {
    /// The result of the put.
    pub put: PutResponse,
    /// The key's lease. Renew it to keep the key longer.
    pub lease: LeaseId,
    /// The granted TTL.
    pub ttl_seconds: i64,
}

impl Keyspace {
    /// Writes a key that is deleted after `ttl`, by attaching it to a new lease. That replaces any lease in `options`.
    /// The TTL is rounded up to whole seconds, and is at least 1.5 election timeouts.
    ///
    /// # Errors
    /// As [`Keyspace::lease_grant`] and [`Keyspace::execute`]. If the put is rejected, the lease is revoked.
    pub async fn put_with_ttl(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        ttl: Duration,
        options: PutOptions,
    ) -> Result<TtlPutResponse, Error> {
        let key = key.into();
        let value = value.into();
        // Reject an invalid put before granting anything. Any lease id will do.
        let put = options.clone().lease(LeaseId::new(1)).request(key.clone(), value.clone());
        validate::txn(Txn::of(Op::Put(put)), &self.running.config)?;
        let seconds = i64::try_from(ttl.as_nanos().div_ceil(1_000_000_000)).unwrap_or(i64::MAX);
        let (lease, ttl_seconds) = self.lease_grant(LeaseId::NONE, seconds).await?.body;
        let outcome = self.put_with(key, value, options.lease(lease)).await;
        if matches!(outcome, Err(Error::Rejected(_) | Error::TooManyWaiting | Error::TooManyProposalBytes)) {
            // The caller's credentials may be why the put failed. If this fails too, the lease expires by itself.
            let system = self.with_caller(Caller::System);
            let _ = system.lease_revoke(lease).await;
        }
        Ok(TtlPutResponse { put: outcome?, lease, ttl_seconds })
    }
}
