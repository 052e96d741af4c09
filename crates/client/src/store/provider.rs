//! The few calls that differ between a remote and an embedded [`Store`](super::Store). The rest is built on them.
//!
//! Internal: this is public only for Quorate's own crates, and may change in any release.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::BoxFuture;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseTimeToLiveResponse, PutRequest, RangeRequest, TxnRequest, WatchCreateRequest,
};
use quorate_proto::quorate_v1::{DiffRequest, DiffResponse};
use tokio::time::Instant;
use tonic::Status;

use super::AnyStore;
pub use super::commit::RequestId;
pub use super::tracked::Tracking;
pub use super::update::{Queue, UpdateQueues};
use crate::error::{Verdict, classify};
pub use crate::watch::feed::WatchFeed;
use crate::{DeleteResponse, Error, GetResponse, GrantedLease, KeyValue, PutResponse, Txn, TxnResponse, Watch};

pub type Outcome<'a, T> = BoxFuture<'a, Result<T, Error>>;

pub trait Provider: Debug + Send + Sync + 'static {
    /// The response is of the request's kind.
    fn execute(&self, request: Request) -> Outcome<'_, Response>;
    /// Executes a write whose caller can resolve an unknown outcome.
    fn execute_recoverable(&self, request: TxnRequest) -> Outcome<'_, Response> {
        self.execute(Request::RequestTxn(request))
    }
    /// `None` if single writes should carry no request ID.
    fn tracking(&self) -> Option<&Tracking>;
    /// Executes a write with a request ID, if there is a better way than a tag in a transaction. Unless `is_patient`, the
    /// call gives up early on a member that seems frozen.
    fn execute_with_id(&self, _request: &Request, _id: RequestId, _is_patient: bool) -> Option<Outcome<'_, Response>> {
        None
    }
    /// One page of a key's versions, from `revision` back. 0 is the latest.
    fn history(&self, key: Vec<u8>, revision: i64) -> Outcome<'_, HistoryPage>;
    fn diff(&self, request: DiffRequest) -> Outcome<'_, DiffResponse>;
    fn archive_diff(&self, request: DiffRequest) -> Outcome<'_, DiffResponse>;
    /// 0 if it is not known.
    fn revision_at(&self, time_millis: u64) -> Outcome<'_, i64>;
    /// The bytes that can be written before one replica raises NOSPACE. `None` if that is not known.
    fn free_bytes(&self) -> Outcome<'_, Option<u64>>;
    fn update_queue(&self, key: &[u8]) -> Arc<Queue>;
    fn compact(&self, revision: i64) -> Outcome<'_, ()>;
    fn watch(&self, request: WatchCreateRequest) -> Outcome<'_, Watch>;
    /// A watch that ends instead of resuming wherever it might reach another database.
    fn unbroken_watch(&self, request: WatchCreateRequest) -> Outcome<'_, Watch> {
        self.watch(request)
    }
    /// The caller repeats this and the next after an unknown outcome.
    fn lease_grant(&self, ttl_seconds: i64) -> Outcome<'_, GrantedLease>;
    fn lease_revoke(&self, id: i64) -> Outcome<'_, ()>;
    fn lease_time_to_live(&self, id: i64, with_keys: bool) -> Outcome<'_, LeaseTimeToLiveResponse>;
    fn renewals(&self) -> Box<dyn Renewals>;
    /// How long one call may take.
    fn timeout(&self) -> Duration;
}

#[derive(Debug)]
pub struct HistoryPage {
    pub revision: i64,
    /// The revision of each write, newest first, with its pair unless it is a deletion, and its time.
    pub versions: Vec<(i64, Option<KeyValue>, Option<SystemTime>)>,
    /// Where the next page begins.
    pub next: Option<i64>,
}

/// What the task of one keep-alive holds between its renewals.
pub trait Renewals: Send {
    /// Returns the TTL in seconds, which is 0 if the lease does not exist. After `deadline`, the next attempt should go
    /// to another member.
    fn renew(&mut self, id: i64, deadline: Instant) -> BoxFuture<'_, Result<i64, Status>>;

    /// Completes once no renewal can ever succeed, because the embedded node has stopped.
    fn ended(&self) -> BoxFuture<'static, ()> {
        Box::pin(std::future::pending())
    }
}

/// The error that a remote client would return for this status.
pub fn error_from_status(status: &Status, is_write: bool) -> Error {
    match classify(status) {
        Verdict::Rejected => Error::rejected(status),
        Verdict::Unknown if is_write => Error::unknown_outcome(status),
        Verdict::Unknown | Verdict::NotProcessed => Error::unavailable(status),
    }
}

impl AnyStore {
    #[doc(hidden)]
    pub fn provider(&self) -> &dyn Provider {
        self.0.as_ref()
    }

    #[doc(hidden)]
    pub fn from_provider(provider: impl Provider) -> Self {
        Self(Arc::new(provider), None)
    }

    /// Executes a write with this handle's TTL, and finds out its result if the response is lost. A transaction must
    /// be simple (`tracked::is_simple`) for either.
    #[doc(hidden)]
    pub fn write(&self, request: Request) -> Outcome<'_, Response> {
        Box::pin(super::ttl::write(self, request))
    }

    pub(crate) async fn write_txn(&self, txn: Txn) -> Result<TxnResponse, Error> {
        let Response::ResponseTxn(response) = self.write(Request::RequestTxn(txn.request)).await? else {
            return Err(mismatch());
        };
        Ok(response.into())
    }

    pub(crate) async fn send_range(self, request: RangeRequest) -> Result<GetResponse, Error> {
        let Response::ResponseRange(response) = self.0.execute(Request::RequestRange(request)).await? else {
            return Err(mismatch());
        };
        Ok(response.into())
    }

    pub(crate) async fn send_put(self, request: PutRequest) -> Result<PutResponse, Error> {
        let Response::ResponsePut(response) = self.write(Request::RequestPut(request)).await? else {
            return Err(mismatch());
        };
        Ok(response.into())
    }

    pub(crate) async fn send_delete(self, request: DeleteRangeRequest) -> Result<DeleteResponse, Error> {
        let Response::ResponseDeleteRange(response) = self.write(Request::RequestDeleteRange(request)).await? else {
            return Err(mismatch());
        };
        Ok(response.into())
    }

    pub(crate) async fn send_recoverable(&self, txn: Txn) -> Result<TxnResponse, Error> {
        let Response::ResponseTxn(response) = self.0.execute_recoverable(txn.request).await? else {
            return Err(mismatch());
        };
        Ok(response.into())
    }

    pub(crate) async fn send_txn(self, request: TxnRequest) -> Result<TxnResponse, Error> {
        let Response::ResponseTxn(response) = self.0.execute(Request::RequestTxn(request)).await? else {
            return Err(mismatch());
        };
        Ok(response.into())
    }
}

pub(super) fn mismatch() -> Error {
    Error::unknown_outcome(&Status::internal("the response does not match the request"))
}
