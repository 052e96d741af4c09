//! The data methods of [`Node`], which use this member's replica and never forward.

use super::unexpected_reply;
#[cfg(doc)]
use crate::api::Keyspace;
use crate::api::{Header, LeaseRenewer, LeaseTimeToLive, Node, RangeReader, WithHeader};
#[cfg(doc)]
use crate::common::config::Config;
use crate::common::error::Error;
use crate::keyspace::watch::{WatchControl, WatchStream};
#[cfg(doc)]
use quorate_core::Rejection;
use quorate_core::{
    DeleteRange, KeyValue, LeaseId, Op, OpReply, Put, RangeReply, RangeRequest, Revision, Txn, TxnReply,
};

impl Node {
    /// Runs a transaction. A read-only transaction does not go through the log.
    ///
    /// # Errors
    /// Rejections of [`quorate_core::check_embedded_txn`] (with [`Config::txn_ops_max`]) and of
    /// [`quorate_core::apply`]; [`Rejection::RequestTooLarge`] if a write exceeds [`Config::request_bytes_max`]. Some
    /// errors leave the outcome unknown; see [`Error`].
    pub async fn txn(&self, txn: Txn) -> Result<WithHeader<TxnReply>, Error> {
        self.default.execute(txn).await
    }

    /// As [`Node::txn`], but returns no body for a write that was applied and whose reply does not fit in memory.
    #[doc(hidden)]
    pub async fn txn_or_drop_reply(&self, txn: Txn) -> Result<WithHeader<Option<TxnReply>>, Error> {
        self.default.execute_or_drop_reply(txn).await
    }

    /// Writes one key.
    ///
    /// # Errors
    /// As [`Node::txn`].
    pub async fn put(&self, put: Put) -> Result<WithHeader<Option<KeyValue>>, Error> {
        let response = self.txn(Txn::of(Op::Put(put))).await?;
        match response.body.responses.into_iter().next() {
            Some(OpReply::Put { prev_kv, .. }) => Ok(WithHeader { header: response.header, body: prev_kv }),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Deletes a range of keys. Returns the number deleted and, if requested, their previous values.
    ///
    /// # Errors
    /// As [`Node::txn`].
    pub async fn delete_range(&self, delete: DeleteRange) -> Result<WithHeader<(i64, Vec<KeyValue>)>, Error> {
        let response = self.txn(Txn::of(Op::DeleteRange(delete))).await?;
        match response.body.responses.into_iter().next() {
            Some(OpReply::DeleteRange { deleted, prev_kvs, .. }) => {
                Ok(WithHeader { header: response.header, body: (deleted, prev_kvs) })
            }
            other => Err(unexpected_reply(&other)),
        }
    }

    /// As [`Keyspace::range`], but only on this member's replica.
    ///
    /// # Errors
    /// See [`Keyspace::range`].
    pub async fn range(&self, request: RangeRequest) -> Result<WithHeader<RangeReply>, Error> {
        self.default.range(request).await
    }

    /// As [`Keyspace::range_chunks`], but only on this member's replica.
    ///
    /// # Errors
    /// See [`Keyspace::range_chunks`].
    #[cfg_attr(not(api_check), doc(hidden))]
    pub async fn range_chunks(&self, request: RangeRequest) -> Result<RangeReader, Error> {
        self.default.range_chunks(request).await
    }

    /// As [`Keyspace::header`], but only on this member's replica.
    pub fn header(&self) -> Header {
        self.default.header()
    }

    /// As [`Keyspace::header_at`], but only on this member's replica.
    #[cfg_attr(not(api_check), doc(hidden))]
    pub fn header_at(&self, revision: Revision) -> Header {
        self.default.header_at(revision)
    }

    /// As [`Keyspace::catch_up`], but only on this member's replica.
    ///
    /// # Errors
    /// See [`Keyspace::catch_up`].
    pub async fn catch_up(&self) -> Result<(), Error> {
        self.default.catch_up().await
    }

    /// As [`Keyspace::compact`], but only on this member's replica.
    ///
    /// # Errors
    /// See [`Keyspace::compact`].
    pub async fn compact(&self, revision: Revision, physical: bool) -> Result<WithHeader<()>, Error> {
        self.default.compact(revision, physical).await
    }

    /// As [`Keyspace::watch_stream`], but only on this member's replica.
    #[cfg_attr(not(api_check), doc(hidden))]
    pub fn watch_stream(&self) -> (WatchControl, WatchStream) {
        self.default.watch_stream()
    }

    /// As [`Keyspace::lease_grant`], but only on this member's replica.
    ///
    /// # Errors
    /// See [`Keyspace::lease_grant`].
    pub async fn lease_grant(&self, id: LeaseId, ttl_seconds: i64) -> Result<WithHeader<(LeaseId, i64)>, Error> {
        self.default.lease_grant(id, ttl_seconds).await
    }

    /// As [`Keyspace::lease_revoke`], but only on this member's replica.
    ///
    /// # Errors
    /// See [`Keyspace::lease_revoke`].
    pub async fn lease_revoke(&self, id: LeaseId) -> Result<WithHeader<()>, Error> {
        self.default.lease_revoke(id).await
    }

    /// As [`Keyspace::lease_time_to_live`], but only on this member's replica.
    ///
    /// # Errors
    /// See [`Keyspace::lease_time_to_live`].
    pub async fn lease_time_to_live(&self, id: LeaseId, keys: bool) -> Result<WithHeader<LeaseTimeToLive>, Error> {
        self.default.lease_time_to_live(id, keys).await
    }

    /// As [`Keyspace::lease_count`], but only on this member's replica.
    #[cfg_attr(not(api_check), doc(hidden))]
    pub fn lease_count(&self) -> usize {
        self.default.lease_count()
    }

    /// Whether this member is a learner that fails writes, renewals and linearizable reads with
    /// [`Error::NotSupportedForLearner`]. A learner that runs autopilot is not.
    #[cfg_attr(not(api_check), doc(hidden))]
    pub fn rejects_as_learner(&self) -> bool {
        self.default.reject_on_learner() == Err(Error::NotSupportedForLearner)
    }

    /// As [`Keyspace::lease_renewer`], but only on this member's replica.
    ///
    /// # Errors
    /// See [`Keyspace::lease_renewer`].
    #[cfg_attr(not(api_check), doc(hidden))]
    pub fn lease_renewer(&self) -> Result<LeaseRenewer, Error> {
        self.default.lease_renewer()
    }

    /// As [`Keyspace::lease_keep_alive`], but only on this member's replica.
    ///
    /// # Errors
    /// See [`Keyspace::lease_keep_alive`].
    pub async fn lease_keep_alive(&self, id: LeaseId) -> Result<WithHeader<i64>, Error> {
        self.default.lease_keep_alive(id).await
    }

    /// As [`Keyspace::leases`], but only on this member's replica.
    ///
    /// # Errors
    /// See [`Keyspace::leases`].
    pub async fn leases(&self) -> Result<WithHeader<Vec<LeaseId>>, Error> {
        self.default.leases().await
    }
}
