//! Builders for transactions.

use super::span::{Span, key_range, span_methods};
use super::{DeleteOptions, DeleteResponse, GetOptions, GetResponse, Is, PutOptions, PutResponse};
use crate::api::local::LocalKeyspace;
use crate::api::{Keyspace, WithHeader};
use crate::common::error::Error;
use quorate_core::{CompareTarget, LeaseId, OpReply, Revision, TxnReply};

impl Keyspace {
    /// Runs a transaction atomically. The [`kv`](crate::kv) module has an example.
    ///
    /// # Errors
    /// See [`Keyspace::execute`].
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse, Error> {
        let Txn(txn) = txn;
        // As in etcd, a transaction without operations counts as serializable, so its conditions could see stale data.
        let WithHeader { header, body } = if txn.success.is_empty() && txn.failure.is_empty() {
            let copy = txn.clone();
            let here = |local: LocalKeyspace| async move {
                local.catch_up().await?;
                local.execute(copy).await
            };
            Box::pin(self.read(false, here, || self.forward_txn(txn))).await?
        } else {
            self.execute(txn).await?
        };
        Ok(TxnResponse::new(header.revision, body))
    }
}

/// A transaction: runs one list of operations if all conditions hold, and another if they do not.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Txn(quorate_core::Txn);

impl Txn {
    /// An empty transaction. Without conditions, it succeeds.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds conditions.
    pub fn when(mut self, conditions: impl IntoIterator<Item = Compare>) -> Self {
        self.0.compares.extend(conditions.into_iter().map(Compare::request));
        self
    }

    /// Adds operations to run if all conditions hold.
    pub fn then(mut self, operations: impl IntoIterator<Item = Op>) -> Self {
        self.0.success.extend(operations.into_iter().map(|op| op.0));
        self
    }

    /// Adds operations to run if a condition fails.
    pub fn or_else(mut self, operations: impl IntoIterator<Item = Op>) -> Self {
        self.0.failure.extend(operations.into_iter().map(|op| op.0));
        self
    }
}

/// A condition on a key or on every key in a range.
///
/// The version, revisions and lease of a missing key are 0. A comparison of its value always fails.
#[derive(Clone, Debug)]
#[must_use]
pub struct Compare {
    key: Vec<u8>,
    span: Span,
    is: Is,
    target: CompareTarget,
}

impl Compare {
    /// The key does not exist.
    pub fn missing(key: impl Into<Vec<u8>>) -> Self {
        Self::version(key, Is::Equal, 0)
    }

    /// The key exists.
    pub fn exists(key: impl Into<Vec<u8>>) -> Self {
        Self::version(key, Is::Greater, 0)
    }

    /// Compares the number of puts since the key was created.
    pub fn version(key: impl Into<Vec<u8>>, is: Is, version: i64) -> Self {
        Self::new(key.into(), is, CompareTarget::Version(version))
    }

    /// Compares the revision that created the key.
    pub fn create_revision(key: impl Into<Vec<u8>>, is: Is, revision: Revision) -> Self {
        Self::new(key.into(), is, CompareTarget::Create(revision))
    }

    /// Compares the revision that last modified the key.
    pub fn mod_revision(key: impl Into<Vec<u8>>, is: Is, revision: Revision) -> Self {
        Self::new(key.into(), is, CompareTarget::Mod(revision))
    }

    /// Compares the value.
    pub fn value(key: impl Into<Vec<u8>>, is: Is, value: impl Into<Vec<u8>>) -> Self {
        Self::new(key.into(), is, CompareTarget::Value(value.into().into()))
    }

    /// Compares the lease.
    pub fn lease(key: impl Into<Vec<u8>>, is: Is, lease: LeaseId) -> Self {
        Self::new(key.into(), is, CompareTarget::Lease(lease))
    }

    span_methods!();

    fn new(key: Vec<u8>, is: Is, target: CompareTarget) -> Self {
        Self { key, span: Span::Single, is, target }
    }

    fn request(self) -> quorate_core::Compare {
        quorate_core::Compare { range: key_range(self.span, self.key), result: self.is, target: self.target }
    }
}

/// One operation of a transaction. Pass `None` for the default options.
#[derive(Clone, Debug)]
#[must_use]
pub struct Op(quorate_core::Op);

impl Op {
    /// Reads, like [`Keyspace::get_with`].
    pub fn get(key: impl Into<Vec<u8>>, options: impl Into<Option<GetOptions>>) -> Self {
        Self(quorate_core::Op::Range(options.into().unwrap_or_default().request(key.into())))
    }

    /// Writes, like [`Keyspace::put_with`].
    pub fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>, options: impl Into<Option<PutOptions>>) -> Self {
        Self(quorate_core::Op::Put(options.into().unwrap_or_default().request(key.into(), value.into())))
    }

    /// Deletes, like [`Keyspace::delete_with`].
    pub fn delete(key: impl Into<Vec<u8>>, options: impl Into<Option<DeleteOptions>>) -> Self {
        Self(quorate_core::Op::DeleteRange(options.into().unwrap_or_default().request(key.into())))
    }

    /// Runs a nested transaction. Its conditions see the state from before the outermost transaction.
    pub fn txn(txn: Txn) -> Self {
        Self(quorate_core::Op::Txn(txn.0))
    }
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TxnResponse {
    /// The store's revision after the outermost transaction.
    pub revision: Revision,
    /// Whether all conditions held.
    pub succeeded: bool,
    /// One response for each operation that ran, in order.
    pub responses: Vec<OpResponse>,
}

/// The result of one operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OpResponse {
    /// The result of [`Op::get`].
    Get(GetResponse),
    /// The result of [`Op::put`].
    Put(PutResponse),
    /// The result of [`Op::delete`].
    Delete(DeleteResponse),
    /// The result of [`Op::txn`].
    Txn(TxnResponse),
}

impl TxnResponse {
    fn new(revision: Revision, reply: TxnReply) -> Self {
        let responses = reply.responses.into_iter().map(|reply| match reply {
            OpReply::Range { revision, reply } => OpResponse::Get(GetResponse::new(revision, reply)),
            OpReply::Put { revision, prev_kv } => OpResponse::Put(PutResponse { revision, prev_kv }),
            OpReply::DeleteRange { revision, deleted, prev_kvs } => {
                OpResponse::Delete(DeleteResponse { revision, deleted, prev_kvs })
            }
            OpReply::Txn(reply) => OpResponse::Txn(Self::new(revision, reply)),
        });
        Self { revision, succeeded: reply.succeeded, responses: responses.collect() }
    }
}
