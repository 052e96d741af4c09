//! The wait queue behind locks and elections, using the same protocol as etcd's clients. Each contender puts a key
//! under the name, attached to its lease. The oldest key owns the name, and every other waits for its predecessor, so a
//! release wakes only one waiter.
//!
//! Requests go through the regular KV handlers with the client's permissions. Waiting uses this member's local state: a
//! waiter's key is applied here before its put returns, so all earlier keys are too, and a leader change does not delay
//! waiters.
//!
//! The key of a canceled waiter is removed; see [`CleanupGuard`].

use super::kv;
use crate::grpc::Rule;
use crate::grpc::context::RequestContext;
use crate::grpc::session::StreamEnd;
use crate::request::class::Class;
use crate::request::limits::{Limit, Load, take_call};
use crate::request::status::{status, unknown};
use bytes::Bytes;
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::range_request::{SortOrder, SortTarget};
use pb::request_op::Request;
use pb::response_op::Response;
use quorate_core::{
    Compare, CompareResult as Is, CompareTarget as Target, DeleteRange, KeyRange, LeaseId, Op, Rejection, Revision, Txn,
};
use quorate_endpoint::Backoff;
use quorate_node::budget::Charge;
use quorate_node::serving::Attempt;
use quorate_node::{Error, LocalKeyspace, WatchControl, WatchCreate, WatchMessage, WatchStream};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Code, Status};

/// TTL of the lease that the server grants when the client supplies none. As in etcd, it is never renewed.
const LEASE_TTL_SECONDS: i64 = 60;

/// How long to keep trying to delete an abandoned key. A longer outage needs an operator anyway.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);

/// How long detached tasks may keep running after shutdown begins.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(1);

/// The start and end of the key range under a name.
fn range_of(name: &[u8]) -> (Bytes, Bytes) {
    // '0' follows '/'.
    ([name, b"/"].concat().into(), [name, b"0"].concat().into())
}

/// The keys under a name.
pub fn keys_of(name: &[u8]) -> KeyRange {
    let (start, end) = range_of(name);
    KeyRange::Interval { start, end }
}

/// A request for the oldest key under a name, which is its owner.
pub fn oldest(name: &[u8]) -> pb::RangeRequest {
    let (key, range_end) = range_of(name);
    pb::RangeRequest {
        key,
        range_end,
        limit: 1,
        sort_order: SortOrder::Ascend as i32,
        sort_target: SortTarget::Create as i32,
        ..Default::default()
    }
}

/// A compare that `key` was created at `revision`. Revision 0 means that the key does not exist.
pub fn created_at(key: &Bytes, revision: i64) -> pb::Compare {
    pb::Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Create as i32,
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Default::default()
    }
}

/// Wraps a request as a transaction operation.
pub fn op(request: Request) -> pb::RequestOp {
    pb::RequestOp { request: Some(request) }
}

fn get(key: &Bytes) -> pb::RangeRequest {
    pb::RangeRequest { key: key.clone(), ..Default::default() }
}

/// A range response within a transaction.
fn range_in(response: Option<pb::ResponseOp>) -> Option<pb::RangeResponse> {
    match response?.response? {
        Response::ResponseRange(range) => Some(range),
        Response::ResponsePut(_) | Response::ResponseDeleteRange(_) | Response::ResponseTxn(_) => None,
    }
}

fn first_kv(response: Option<pb::ResponseOp>) -> Option<KeyValue> {
    range_in(response)?.kvs.into_iter().next()
}

/// Overwrites a key if it was created at `revision`, and returns `None` otherwise.
///
/// # Errors
/// Fails if the transaction fails.
pub async fn rewrite(
    ctx: &RequestContext,
    key: &Bytes,
    revision: i64,
    lease: i64,
    value: Bytes,
) -> Result<Option<pb::ResponseHeader>, Status> {
    let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
    let request = pb::TxnRequest {
        compare: vec![created_at(key, revision)],
        success: vec![op(Request::RequestPut(put))],
        failure: Vec::new(),
    };
    let response = kv::txn(ctx, request).await?;
    Ok(response.header.filter(|_| response.succeeded))
}

/// The lease of a request, either supplied by the client or granted for it.
pub struct Session {
    /// The lease id.
    pub lease: i64,
    is_implicit: bool,
}

/// Uses the client's lease, or grants one if `lease` is 0.
///
/// # Errors
/// Fails if the grant fails.
pub async fn session(ctx: &RequestContext, lease: i64) -> Result<Session, Status> {
    if lease != 0 {
        return Ok(Session { lease, is_implicit: false });
    }
    let request = pb::LeaseGrantRequest { ttl: LEASE_TTL_SECONDS, id: 0 };
    let granted = super::lease::lease_grant(ctx, request).await?;
    Ok(Session { lease: granted.id, is_implicit: true })
}

/// An entry in a name's queue. It is removed if dropped before [`Waiter::keep`].
pub struct Waiter {
    /// The waiter's key.
    pub key: Bytes,
    /// The key's create revision, which determines the position in the queue.
    pub revision: i64,
    /// The lease of the key.
    pub lease: i64,
    /// The header of the response that wrote the key.
    pub header: pb::ResponseHeader,
    name: Bytes,
    /// Whether the queue had no other entry when this one joined.
    is_alone: bool,
    cleanup: CleanupGuard,
}

impl Waiter {
    /// Joins the queue, reusing the lease's entry if it already has one.
    ///
    /// # Errors
    /// Fails if the lease does not exist, the transaction fails or the request limit is reached.
    pub async fn join(ctx: &RequestContext, name: Bytes, lease: i64, value: Bytes) -> Result<Self, Status> {
        let session = session(ctx, lease).await?;
        let (prefix, _) = range_of(&name);
        let key = Bytes::from([&prefix[..], format!("{:x}", session.lease).as_bytes()].concat());
        loop {
            let cleanup = CleanupGuard::prepare(ctx, &session)?;
            let queued = Self::enqueue(ctx, &name, &key, &session, &value, cleanup).await?;
            // Retry if another request's entry was deleted before this one could take it over.
            if let Some(waiter) = queued {
                return Ok(waiter);
            }
        }
    }

    async fn enqueue(
        ctx: &RequestContext,
        name: &Bytes,
        key: &Bytes,
        session: &Session,
        value: &Bytes,
        cleanup: CleanupGuard,
    ) -> Result<Option<Self>, Status> {
        let put = pb::PutRequest { key: key.clone(), value: value.clone(), lease: session.lease, ..Default::default() };
        // Finding the owner would take a scan of the whole queue, on every replica and ahead of all later writes.
        let (start, range_end) = range_of(name);
        let count = op(Request::RequestRange(pb::RangeRequest { range_end, count_only: true, ..get(&start) }));
        let request = pb::TxnRequest {
            compare: vec![created_at(key, 0)],
            success: vec![op(Request::RequestPut(put)), count.clone()],
            failure: vec![op(Request::RequestRange(get(key))), count],
        };
        // Runs detached so that it survives cancellation: the key can be cleaned up only if the put's outcome is known.
        let put =
            ctx.detached.spawn(Attempt::scope(Attempt::current(), cleanup.put(ctx.clone(), key.clone(), request)));
        let (response, cleanup) = put.await.map_err(|_| status(Error::Stopped))??;
        let mut header = response.header.unwrap_or_default();
        let mut responses = response.responses.into_iter();
        let mine = first_kv(responses.next());
        let is_alone = range_in(responses.next()).is_some_and(|queue| queue.count == 1);
        let revision = match mine {
            None => header.revision,
            Some(kv) => {
                // Another request created the key and may still rely on it. If that request was abandoned, as when this
                // one is the client's retry, its cleanup must not delete the key. Rewriting the key prevents that.
                let rewritten = rewrite(ctx, key, kv.create_revision, session.lease, value.clone()).await?;
                let Some(rewrite_header) = rewritten else { return Ok(None) };
                header = rewrite_header;
                kv.create_revision
            }
        };
        let name = name.clone();
        let key = key.clone();
        let lease = session.lease;
        Ok(Some(Self { key, revision, lease, header, name, is_alone, cleanup }))
    }

    /// Waits until all older keys are deleted. Returns the header of the response that confirmed this key still exists,
    /// or `None` if it was deleted too.
    ///
    /// # Errors
    /// Fails if the caller loses its rights, or the server shuts down or can no longer serve the request.
    pub async fn wait(&self, ctx: &RequestContext) -> Result<Option<pb::ResponseHeader>, Status> {
        if self.is_alone {
            return Ok(Some(self.header));
        }
        let ctx = &ctx.outliving_token();
        let mut end = StreamEnd::new(ctx, Rule::Keys);
        end.rights.add_read(ctx, 0, keys_of(&self.name));
        let outcome = tokio::select! {
            biased;
            outcome = self.wait_for_predecessors(ctx) => outcome.map_err(unknown),
            failure = end.reached(ctx) => Err(failure),
        };
        end.rights.check(ctx).and(outcome)
    }

    async fn wait_for_predecessors(&self, ctx: &RequestContext) -> Result<Option<pb::ResponseHeader>, Status> {
        loop {
            let (revision, mine, predecessor) = self.read_queue(ctx).await?;
            if !mine {
                return Ok(None);
            }
            let Some(predecessor) = predecessor else { break };
            // The next iteration finds out which of the two was deleted.
            wait_for_delete(ctx, [predecessor, self.key.clone()], revision).await?;
        }
        // This member may lag, so confirm with a linearizable read that the key still exists.
        let ctx = &ctx.reauthenticate().await?;
        let response = retry(|| kv::range(ctx, get(&self.key))).await?;
        let mine = response.kvs.first().is_some_and(|kv| kv.create_revision == self.revision);
        Ok(response.header.filter(|_| mine))
    }

    /// Reads the local state: the revision, whether this waiter's key exists, and its predecessor's key.
    async fn read_queue(&self, ctx: &RequestContext) -> Result<(i64, bool, Option<Bytes>), Status> {
        let ctx = &ctx.reauthenticate().await?;
        let (key, range_end) = range_of(&self.name);
        let predecessor = pb::RangeRequest {
            key,
            range_end,
            limit: 1,
            sort_order: SortOrder::Descend as i32,
            sort_target: SortTarget::Create as i32,
            max_create_revision: self.revision - 1,
            keys_only: true,
            serializable: true,
            ..Default::default()
        };
        let mine = pb::RangeRequest { keys_only: true, serializable: true, ..get(&self.key) };
        let success = vec![op(Request::RequestRange(mine)), op(Request::RequestRange(predecessor))];
        let response = kv::txn(ctx, pb::TxnRequest { success, ..Default::default() }).await?;
        let mut responses = response.responses.into_iter();
        let mine = first_kv(responses.next()).is_some_and(|kv| kv.create_revision == self.revision);
        let predecessor = first_kv(responses.next()).map(|kv| kv.key);
        Ok((response.header.unwrap_or_default().revision, mine, predecessor))
    }

    /// Cancels the cleanup, leaving the key to the client.
    pub fn keep(mut self) {
        self.cleanup.target = None;
    }
}

/// Retries a read while the cluster is unavailable.
async fn retry<T, F: Future<Output = Result<T, Status>>>(mut read: impl FnMut() -> F) -> Result<T, Status> {
    let mut backoff = Backoff::REQUEST;
    loop {
        match read().await {
            Err(failure) if failure.code() == Code::Unavailable => backoff.wait().await,
            outcome => return outcome,
        }
    }
}

/// A private watch stream.
pub struct Watch {
    /// Dropping this ends the stream.
    _control: WatchControl,
    stream: WatchStream,
}

impl Watch {
    /// Watches ranges of keys from the revision after `seen`.
    pub fn after(
        ctx: &RequestContext,
        seen: i64,
        ranges: impl IntoIterator<Item = KeyRange>,
        deletes_only: bool,
    ) -> Self {
        let (control, stream) = ctx.keyspace().watch_stream();
        for range in ranges {
            control.create(WatchCreate {
                watch_id: 0,
                range,
                start_revision: Revision::new(seen + 1),
                progress_notify: false,
                no_put: deletes_only,
                no_delete: false,
                prev_kv: false,
            });
        }
        Self { _control: control, stream }
    }

    /// The next events and their header revision. Returns `None` if the required history was compacted, in which case
    /// the caller must read the state again.
    ///
    /// # Errors
    /// Fails if the watcher limit is reached or the server shuts down.
    pub async fn next(&mut self) -> Result<Option<(i64, Vec<quorate_core::Record>)>, Status> {
        loop {
            match self.stream.next().await {
                Some(WatchMessage::Created { .. } | WatchMessage::Progress { .. }) => {}
                Some(WatchMessage::Events { revision, events, .. }) => {
                    return Ok(Some((revision.get(), events.into_iter().map(|event| event.record).collect())));
                }
                Some(WatchMessage::Canceled { .. }) => return Ok(None),
                // The range is always valid, so only a limit can reject the watcher.
                Some(WatchMessage::Refused { reason, .. }) => {
                    return Err(Limit::of_watcher(reason).unwrap_or(Limit::Watchers).rejection());
                }
                None => return Err(status(Error::Stopped)),
            }
        }
    }
}

/// Waits until one of the keys is deleted after `seen`, or may have been.
async fn wait_for_delete(ctx: &RequestContext, keys: [Bytes; 2], seen: i64) -> Result<(), Status> {
    Watch::after(ctx, seen, keys.map(KeyRange::Single), true).next().await.map(drop)
}

/// Deletes a request's key or lease if the request ends before the client gets ownership: the client disconnected, its
/// deadline passed or its session ended. Counts against the request limit until the cleanup finishes.
///
/// A key is deleted only if this member knows that this request created it, because a retry with the same lease through
/// another member writes an identical key. If the put's outcome is not known in time, any key is left to that retry or
/// to lease expiry, as in etcd.
struct CleanupGuard {
    keyspace: LocalKeyspace,
    target: Option<CleanupTarget>,
    permit: Option<Charge>,
    tasks: TaskTracker,
    runtime: Handle,
    stopping: CancellationToken,
}

enum CleanupTarget {
    /// The lease granted for the request. Revoking it also deletes the key.
    Lease(LeaseId),
    /// The key that the request put at this revision. It is deleted only if it has not been modified since.
    Key(Bytes, Revision),
}

impl CleanupGuard {
    fn prepare(ctx: &RequestContext, session: &Session) -> Result<Self, Status> {
        // If this fails, a lease granted for the request simply expires.
        let permit = take_call(&ctx.budget, Class::Coordination, Load::Light)?;
        Ok(Self {
            // Cleanup runs with system privileges: the server put the key, and the client may since have lost access to
            // it.
            keyspace: ctx.system.local().clone(),
            target: session.is_implicit.then(|| CleanupTarget::Lease(LeaseId::new(session.lease))),
            permit: Some(permit),
            tasks: ctx.detached.clone(),
            runtime: Handle::current(),
            stopping: ctx.stopping.clone(),
        })
    }

    /// Executes the put-if-absent transaction, and records the key for cleanup if it was created.
    async fn put(
        mut self,
        ctx: RequestContext,
        key: Bytes,
        request: pb::TxnRequest,
    ) -> Result<(pb::TxnResponse, Self), Status> {
        let response = tokio::select! {
            response = kv::txn(&ctx, request) => response?,
            () = stopped(&self.stopping) => return Err(status(Error::Stopped)),
        };
        if response.succeeded && self.target.is_none() {
            let revision = response.header.unwrap_or_default().revision;
            self.target = Some(CleanupTarget::Key(key, Revision::new(revision)));
        }
        Ok((response, self))
    }
}

/// Resolves when the shutdown grace period for detached tasks is over.
async fn stopped(stopping: &CancellationToken) {
    stopping.cancelled().await;
    tokio::time::sleep(SHUTDOWN_GRACE).await;
}

impl Drop for CleanupGuard {
    fn drop(&mut self) {
        if let Some(target) = self.target.take() {
            let task = CleanupTask {
                keyspace: self.keyspace.clone(),
                target,
                stopping: self.stopping.clone(),
                _permit: self.permit.take(),
            };
            self.tasks.spawn_on(task.run(), &self.runtime);
        }
    }
}

/// Runs until the cleanup succeeds, [`CLEANUP_TIMEOUT`] passes or the server shuts down.
struct CleanupTask {
    keyspace: LocalKeyspace,
    target: CleanupTarget,
    stopping: CancellationToken,
    _permit: Option<Charge>,
}

impl CleanupTask {
    async fn run(self) {
        let done = tokio::select! {
            () = self.retry_until_done() => true,
            () = stopped(&self.stopping) => false,
            () = tokio::time::sleep(CLEANUP_TIMEOUT) => false,
        };
        if !done {
            tracing::warn!("failed to delete an abandoned lock or election key; it remains until its lease expires");
        }
    }

    async fn retry_until_done(&self) {
        let mut backoff = Backoff::REQUEST;
        while let Err(error) = self.attempt().await {
            if error == Error::Rejected(Rejection::LeaseNotFound) {
                return;
            }
            // Other errors may be transient: no leader, too many requests or an alarm.
            backoff.wait().await;
        }
    }

    async fn attempt(&self) -> Result<(), Error> {
        match &self.target {
            CleanupTarget::Lease(id) => self.keyspace.lease_revoke(*id).await.map(drop),
            CleanupTarget::Key(key, revision) => {
                // INVARIANT(one-holder): a request that takes over the entry rewrites the key, which makes this compare
                // fail.
                let range = KeyRange::Single(key.clone());
                let compare = Compare { range: range.clone(), result: Is::Equal, target: Target::Mod(*revision) };
                let delete = Op::DeleteRange(DeleteRange { range, prev_kv: false });
                self.keyspace.execute(Txn { compares: vec![compare], ..Txn::of(delete) }).await.map(drop)
            }
        }
    }
}
