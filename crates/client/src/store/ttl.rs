//! Leases for the keys of a handle [with a TTL](super::Db::with_ttl).
//!
//! Each key gets a lease of its own, so that renewing one key renews no other. A lease is granted before its write, and
//! revoked only if that certainly was not applied.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use quorate_endpoint::Backoff;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use tokio::time::Instant;

use super::provider::Outcome;
use super::{AnyStore, Error, GetOptions, GrantedLease, PutOptions, Store, TtlPutResponse, tracked};
use crate::browse::whole_seconds;

/// How many leases one write grants or revokes at once.
const CONCURRENT_LEASES: usize = 16;

/// Repeats the grant after a lost response. A lease that was granted in vain has no keys, and expires.
pub(super) async fn grant(store: &AnyStore, ttl_seconds: i64) -> Result<GrantedLease, Error> {
    repeat(store, || store.0.lease_grant(ttl_seconds)).await.0
}

/// Repeats the revocation after a lost response.
pub(super) async fn revoke(store: &AnyStore, id: i64) -> Result<(), Error> {
    match repeat(store, || store.0.lease_revoke(id)).await {
        (Err(error), Some(_)) if error.is_lease_lost() => Ok(()),
        // The lost attempt may still be applied.
        (Err(_), Some(loss)) => Err(loss),
        (outcome, _) => outcome,
    }
}

/// Returns the last result, and the last unknown outcome before it.
async fn repeat<'a, T>(store: &AnyStore, call: impl Fn() -> Outcome<'a, T>) -> (Result<T, Error>, Option<Error>) {
    let began = Instant::now();
    let mut backoff = Backoff::URGENT;
    let mut loss = None;
    loop {
        match call().await {
            Err(error) if error.is_unknown_outcome() && began.elapsed() < store.0.timeout() => loss = Some(error),
            outcome => return (outcome, loss),
        }
        backoff.wait().await;
    }
}

/// Grants a lease for each TTL. `None` gives 0, which stands for no lease.
pub(super) async fn grant_each(store: &AnyStore, ttls: Vec<Option<Duration>>) -> Result<Vec<i64>, Error> {
    let grants: Vec<_> = ttls.into_iter().map(|ttl| grant_for(store, ttl)).collect();
    stream::iter(grants).buffered(CONCURRENT_LEASES).try_collect().await
}

pub(super) async fn grant_for(store: &AnyStore, ttl: Option<Duration>) -> Result<i64, Error> {
    let Some(ttl) = ttl else { return Ok(0) };
    match grant(store, whole_seconds(ttl)).await {
        Ok(lease) => Ok(lease.id),
        Err(error) => Err(before_write(error)),
    }
}

/// Whatever became of a grant, the key has not been written.
fn before_write(error: Error) -> Error {
    match error {
        Error::UnknownOutcome { code, message } => Error::Unavailable { code, message },
        other => other,
    }
}

/// Revokes the leases of a write that was rejected, or was not applied. Any that remain expire.
pub(super) async fn discard_unused(store: &AnyStore, leases: &[i64], was_applied: Result<bool, &Error>) {
    if matches!(was_applied, Ok(false) | Err(Error::Rejected { .. })) {
        let revocations: Vec<_> = leases.iter().filter(|id| **id != 0).map(|id| store.0.lease_revoke(*id)).collect();
        stream::iter(revocations).buffer_unordered(CONCURRENT_LEASES).count().await;
    }
}

/// Executes a write, with the handle's TTL for each put that says nothing about its lease.
pub(super) async fn write(store: &AnyStore, mut request: Request) -> Result<Response, Error> {
    if store.1.is_none() {
        return tracked::write(store, request).await;
    }
    let puts = puts_without_lease(&mut request);
    let leases = grant_each(store, vec![store.1; puts.len()]).await?;
    for (put, lease) in puts.into_iter().zip(&leases) {
        put.lease = *lease;
    }
    let outcome = tracked::write(store, request).await;
    let was_applied =
        outcome.as_ref().map(|response| !matches!(response, Response::ResponseTxn(txn) if !txn.succeeded));
    discard_unused(store, &leases, was_applied).await;
    outcome
}

fn puts_without_lease(request: &mut Request) -> Vec<&mut PutRequest> {
    match request {
        Request::RequestPut(put) => (put.lease == 0 && !put.ignore_lease).then_some(put).into_iter().collect(),
        Request::RequestTxn(txn) => {
            txn.success.iter_mut().filter_map(|op| op.request.as_mut()).flat_map(puts_without_lease).collect()
        }
        Request::RequestRange(_) | Request::RequestDeleteRange(_) => Vec::new(),
    }
}

pub(super) async fn put(
    store: &AnyStore,
    key: Vec<u8>,
    value: Vec<u8>,
    ttl: Duration,
) -> Result<TtlPutResponse, Error> {
    let GrantedLease { id, ttl_seconds } = grant(store, whole_seconds(ttl)).await.map_err(before_write)?;
    let outcome = store.put_with(key, value, PutOptions::new().lease(id)).await;
    discard_unused(store, &[id], outcome.as_ref().map(|_| true)).await;
    Ok(TtlPutResponse { put: outcome?, lease: id, ttl_seconds })
}

/// Returns whether the key exists.
pub(super) async fn renew(store: &AnyStore, key: Vec<u8>) -> Result<bool, Error> {
    let mut expired = None;
    loop {
        let found = store.get_with(key.clone(), GetOptions::new().keys_only()).await?.kvs.pop();
        match found.map(|kv| kv.lease) {
            None => return Ok(false),
            Some(0) => return Ok(true),
            // The key is about to be deleted.
            Some(lease) if expired == Some(lease) => return Ok(false),
            Some(lease) => match store.lease_keep_alive(lease).await {
                // A put may have given the key another lease meanwhile.
                Err(error) if error.is_lease_lost() => expired = Some(lease),
                outcome => return outcome.map(|_| true),
            },
        }
    }
}
