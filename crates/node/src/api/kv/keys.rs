//! Get, put and delete.

use super::span::{Span, key_range, span_methods};
use super::{Op, OpResponse, Txn};
use crate::api::{Keyspace, WithHeader, unexpected_reply};
use crate::common::error::Error;
use quorate_core::{DeleteRange, KeyValue, LeaseId, Put, RangeReply, RangeRequest, Revision, SortOrder, SortTarget};

impl Keyspace {
    /// Reads one key. The read is linearizable.
    ///
    /// # Errors
    /// See [`Keyspace::range`].
    pub async fn get(&self, key: impl Into<Vec<u8>>) -> Result<Option<KeyValue>, Error> {
        Ok(self.get_with(key, GetOptions::new()).await?.kvs.pop())
    }

    /// Reads the key or range of keys that `options` select.
    ///
    /// # Errors
    /// See [`Keyspace::range`].
    pub async fn get_with(&self, key: impl Into<Vec<u8>>, options: GetOptions) -> Result<GetResponse, Error> {
        let WithHeader { header, body } = self.range(options.request(key.into())).await?;
        Ok(GetResponse::new(header.revision, body))
    }

    /// Writes one key. Returns when the write is committed and applied.
    ///
    /// # Errors
    /// See [`Keyspace::execute`].
    pub async fn put(&self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Result<PutResponse, Error> {
        self.put_with(key, value, PutOptions::new()).await
    }

    /// Writes one key, with options.
    ///
    /// # Errors
    /// See [`Keyspace::execute`].
    pub async fn put_with(
        &self,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
        options: PutOptions,
    ) -> Result<PutResponse, Error> {
        match self.single_op(Op::put(key, value, options)).await? {
            Some(OpResponse::Put(response)) => Ok(response),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Deletes one key. A missing key is not an error.
    ///
    /// # Errors
    /// See [`Keyspace::execute`].
    pub async fn delete(&self, key: impl Into<Vec<u8>>) -> Result<DeleteResponse, Error> {
        self.delete_with(key, DeleteOptions::new()).await
    }

    /// Deletes the key or range of keys that `options` select, in one revision.
    ///
    /// # Errors
    /// See [`Keyspace::execute`].
    pub async fn delete_with(&self, key: impl Into<Vec<u8>>, options: DeleteOptions) -> Result<DeleteResponse, Error> {
        match self.single_op(Op::delete(key, options)).await? {
            Some(OpResponse::Delete(response)) => Ok(response),
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn single_op(&self, op: Op) -> Result<Option<OpResponse>, Error> {
        Ok(self.txn(Txn::new().then([op])).await?.responses.pop())
    }
}

/// Options for [`Keyspace::get_with`] and [`Op::get`].
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct GetOptions {
    span: Span,
    limit: i64,
    revision: Revision,
    sort: (SortOrder, SortTarget),
    serializable: bool,
    keys_only: bool,
    count_only: bool,
}

impl GetOptions {
    /// A linearizable read of one key at the latest revision.
    pub fn new() -> Self {
        Self::default()
    }

    span_methods!();

    /// Returns at most `limit` keys. 0 means no limit.
    pub fn limit(self, limit: i64) -> Self {
        Self { limit, ..self }
    }

    /// Reads at an earlier revision.
    pub fn revision(self, revision: Revision) -> Self {
        Self { revision, ..self }
    }

    /// Reads this member's state without contacting the leader. The result may be stale.
    pub fn serializable(self) -> Self {
        Self { serializable: true, ..self }
    }

    /// Omits the values.
    pub fn keys_only(self) -> Self {
        Self { keys_only: true, ..self }
    }

    /// Returns only the number of keys.
    pub fn count_only(self) -> Self {
        Self { count_only: true, ..self }
    }

    /// Sorts in ascending order. The default order is by key.
    pub fn sort_ascending(self, by: SortTarget) -> Self {
        Self { sort: (SortOrder::Ascend, by), ..self }
    }

    /// Sorts in descending order.
    pub fn sort_descending(self, by: SortTarget) -> Self {
        Self { sort: (SortOrder::Descend, by), ..self }
    }

    pub(super) fn request(self, key: Vec<u8>) -> RangeRequest {
        let Self { span, limit, revision, sort: (sort_order, sort_target), serializable, keys_only, count_only } = self;
        let defaults = RangeRequest::new(key_range(span, key));
        RangeRequest { limit, revision, sort_order, sort_target, serializable, keys_only, count_only, ..defaults }
    }
}

/// Options for [`Keyspace::put_with`] and [`Op::put`].
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct PutOptions(Put);

impl PutOptions {
    /// A put without a lease.
    pub fn new() -> Self {
        Self::default()
    }

    /// Attaches the key to a lease. The key is deleted when the lease expires or is revoked.
    pub fn lease(self, lease: LeaseId) -> Self {
        Self(Put { lease, ..self.0 })
    }

    /// Returns the previous key-value pair.
    pub fn prev_kv(self) -> Self {
        Self(Put { prev_kv: true, ..self.0 })
    }

    /// Keeps the key's current lease. The key must exist.
    pub fn keep_lease(self) -> Self {
        Self(Put { ignore_lease: true, ..self.0 })
    }

    /// Keeps the key's current value. The key must exist, and the value passed must be empty.
    pub fn keep_value(self) -> Self {
        Self(Put { ignore_value: true, ..self.0 })
    }

    pub(super) fn request(self, key: Vec<u8>, value: Vec<u8>) -> Put {
        Put { key: key.into(), value: value.into(), ..self.0 }
    }
}

/// Options for [`Keyspace::delete_with`] and [`Op::delete`].
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct DeleteOptions {
    span: Span,
    prev_kv: bool,
}

impl DeleteOptions {
    /// A delete of one key.
    pub fn new() -> Self {
        Self::default()
    }

    span_methods!();

    /// Returns the deleted key-value pairs.
    pub fn prev_kv(self) -> Self {
        Self { prev_kv: true, ..self }
    }

    pub(super) fn request(self, key: Vec<u8>) -> DeleteRange {
        DeleteRange { range: key_range(self.span, key), prev_kv: self.prev_kv }
    }
}

/// The result of a read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GetResponse {
    /// The store's revision at the time of the read, even if the options selected an earlier one.
    pub revision: Revision,
    /// The key-value pairs.
    pub kvs: Vec<KeyValue>,
    /// The number of keys in the range, regardless of the limit.
    pub count: i64,
    /// Whether the limit excluded any keys.
    pub more: bool,
}

impl GetResponse {
    pub(super) fn new(revision: Revision, RangeReply { kvs, more, count }: RangeReply) -> Self {
        Self { revision, kvs, count, more }
    }
}

/// The result of a put.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PutResponse {
    /// The revision of the write.
    pub revision: Revision,
    /// The previous key-value pair, if it was requested and existed.
    pub prev_kv: Option<KeyValue>,
}

/// The result of a delete.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeleteResponse {
    /// The store's revision after the delete.
    pub revision: Revision,
    /// The number of keys deleted.
    pub deleted: i64,
    /// The deleted key-value pairs, if they were requested.
    pub prev_kvs: Vec<KeyValue>,
}
