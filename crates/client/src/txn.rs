//! Transactions: conditional operations that execute atomically in one revision.

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::{request_op, response_op};

use crate::kv::revision_of;
use crate::span::{Span, span_methods};
use crate::store::{AnyStore, Store};
use crate::{Client, DeleteOptions, DeleteResponse, Error, GetOptions, GetResponse, PutOptions, PutResponse};

impl Client {
    /// Executes a transaction.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> Result<(), quorate_client::Error> {
    /// use quorate_client::{Compare, Op, Txn};
    ///
    /// // Claim the job if it has no owner.
    /// let txn = Txn::new()
    ///     .when([Compare::missing("job/7/owner")])
    ///     .then([Op::put("job/7/owner", "me", None)])
    ///     .or_else([Op::get("job/7/owner", None)]);
    /// let claimed = client.txn(txn).await?.succeeded;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`put`](Client::put). A read-only transaction is retried like [`get`](Client::get) and never returns
    /// [`Error::UnknownOutcome`].
    pub async fn txn(&self, txn: Txn) -> Result<TxnResponse, Error> {
        txn.execute(self.to_any()).await
    }
}

/// A transaction. If all conditions hold, it executes the [`then`](Txn::then) operations, and otherwise the
/// [`or_else`](Txn::or_else) operations. Execute it with [`Client::txn`].
///
/// ```
/// use quorate_client::{Compare, Is, Op, Txn};
///
/// // Compare and swap: write only if the key was last modified at revision 42.
/// let unchanged = Compare::mod_revision("counter", Is::Equal, 42);
/// let txn = Txn::new().when([unchanged]).then([Op::put("counter", "7", None)]);
/// ```
#[derive(Debug, Clone, Default)]
pub struct Txn {
    pub(crate) request: pb::TxnRequest,
}

impl Txn {
    /// Creates an empty transaction. Without conditions, the `then` branch always executes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds conditions.
    pub fn when(mut self, conditions: impl IntoIterator<Item = Compare>) -> Self {
        self.request.compare.extend(conditions.into_iter().map(Compare::request));
        self
    }

    /// Adds operations to execute if all conditions hold.
    pub fn then(mut self, operations: impl IntoIterator<Item = Op>) -> Self {
        self.request.success.extend(operations.into_iter().map(|op| op.request));
        self
    }

    /// Adds operations to execute if any condition fails.
    pub fn or_else(mut self, operations: impl IntoIterator<Item = Op>) -> Self {
        self.request.failure.extend(operations.into_iter().map(|op| op.request));
        self
    }

    pub(crate) async fn execute(self, store: AnyStore) -> Result<TxnResponse, Error> {
        let mut request = self.request;
        let only_conditions = request.success.is_empty() && request.failure.is_empty();
        if only_conditions && let Some(condition) = request.compare.first() {
            // Servers evaluate a transaction without operations against local state, which may be stale. Adding a read
            // makes it linearizable.
            request.success.push(Op::get(condition.key.to_vec(), GetOptions::new().keys_only()).request);
        }
        let mut response = store.send_txn(request).await?;
        if only_conditions {
            response.responses.clear();
        }
        Ok(response)
    }
}

/// The operator of a [`Compare`], with the stored value on the left and the argument on the right.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Is {
    /// `stored == argument`
    Equal,
    /// `stored != argument`
    NotEqual,
    /// `stored > argument`
    Greater,
    /// `stored < argument`
    Less,
}

/// A condition on a key, or on every key in a range.
///
/// For a missing key, the version, revisions and lease are 0, and every comparison of the value is false.
#[derive(Debug, Clone)]
pub struct Compare {
    span: Span,
    key: Vec<u8>,
    is: Is,
    target: CompareTarget,
    union: TargetUnion,
}

impl Compare {
    /// Holds if the key does not exist.
    pub fn missing(key: impl Into<Vec<u8>>) -> Self {
        Self::version(key, Is::Equal, 0)
    }

    /// Holds if the key exists.
    pub fn exists(key: impl Into<Vec<u8>>) -> Self {
        Self::version(key, Is::Greater, 0)
    }

    /// Compares the number of writes since the key was created.
    pub fn version(key: impl Into<Vec<u8>>, is: Is, version: i64) -> Self {
        Self::new(key, is, CompareTarget::Version, TargetUnion::Version(version))
    }

    /// Compares the revision at which the key was created.
    pub fn create_revision(key: impl Into<Vec<u8>>, is: Is, revision: i64) -> Self {
        Self::new(key, is, CompareTarget::Create, TargetUnion::CreateRevision(revision))
    }

    /// Compares the revision at which the key was last modified.
    pub fn mod_revision(key: impl Into<Vec<u8>>, is: Is, revision: i64) -> Self {
        Self::new(key, is, CompareTarget::Mod, TargetUnion::ModRevision(revision))
    }

    /// Compares the value.
    pub fn value(key: impl Into<Vec<u8>>, is: Is, value: impl Into<Vec<u8>>) -> Self {
        Self::new(key, is, CompareTarget::Value, TargetUnion::Value(Bytes::from(value.into())))
    }

    /// Compares the lease id.
    pub fn lease(key: impl Into<Vec<u8>>, is: Is, lease: i64) -> Self {
        Self::new(key, is, CompareTarget::Lease, TargetUnion::Lease(lease))
    }

    span_methods!();

    fn new(key: impl Into<Vec<u8>>, is: Is, target: CompareTarget, union: TargetUnion) -> Self {
        Compare { span: Span::Single, key: key.into(), is, target, union }
    }

    fn request(self) -> pb::Compare {
        let result = match self.is {
            Is::Equal => CompareResult::Equal,
            Is::NotEqual => CompareResult::NotEqual,
            Is::Greater => CompareResult::Greater,
            Is::Less => CompareResult::Less,
        };
        let (key, range_end) = self.span.bounds(self.key);
        let result = result.into();
        let target = self.target.into();
        pb::Compare { result, target, key, range_end, target_union: Some(self.union) }
    }
}

/// One operation of a transaction.
#[derive(Debug, Clone)]
pub struct Op {
    request: pb::RequestOp,
}

impl Op {
    /// Reads, like [`Client::get`].
    pub fn get(key: impl Into<Vec<u8>>, options: impl Into<Option<GetOptions>>) -> Self {
        request_op::Request::RequestRange(options.into().unwrap_or_default().request(key.into())).into()
    }

    /// Writes, like [`Client::put`].
    pub fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>, options: impl Into<Option<PutOptions>>) -> Self {
        request_op::Request::RequestPut(options.into().unwrap_or_default().request(key.into(), value.into())).into()
    }

    /// Deletes, like [`Client::delete`].
    pub fn delete(key: impl Into<Vec<u8>>, options: impl Into<Option<DeleteOptions>>) -> Self {
        request_op::Request::RequestDeleteRange(options.into().unwrap_or_default().request(key.into())).into()
    }

    /// Executes a nested transaction. Its conditions see the state from before the outermost transaction.
    pub fn txn(txn: Txn) -> Self {
        request_op::Request::RequestTxn(txn.request).into()
    }
}

impl From<request_op::Request> for Op {
    fn from(request: request_op::Request) -> Self {
        Op { request: pb::RequestOp { request: Some(request) } }
    }
}

/// The result of [`Client::txn`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TxnResponse {
    /// The store's revision after the transaction. If the transaction changed anything, this is its revision.
    pub revision: i64,
    /// Whether all conditions held.
    pub succeeded: bool,
    /// One response for each executed operation, in order.
    pub responses: Vec<OpResponse>,
}

/// The response to one operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OpResponse {
    /// The response to [`Op::get`].
    Get(GetResponse),
    /// The response to [`Op::put`].
    Put(PutResponse),
    /// The response to [`Op::delete`].
    Delete(DeleteResponse),
    /// The response to [`Op::txn`].
    Txn(TxnResponse),
}

impl From<pb::TxnResponse> for TxnResponse {
    fn from(response: pb::TxnResponse) -> Self {
        let responses = response.responses.into_iter().filter_map(|op| op.response).map(OpResponse::from);
        TxnResponse {
            revision: revision_of(response.header),
            succeeded: response.succeeded,
            responses: responses.collect(),
        }
    }
}

impl From<response_op::Response> for OpResponse {
    fn from(response: response_op::Response) -> Self {
        match response {
            response_op::Response::ResponseRange(response) => OpResponse::Get(response.into()),
            response_op::Response::ResponsePut(response) => OpResponse::Put(response.into()),
            response_op::Response::ResponseDeleteRange(response) => OpResponse::Delete(response.into()),
            response_op::Response::ResponseTxn(response) => OpResponse::Txn(response.into()),
        }
    }
}
