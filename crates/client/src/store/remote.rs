//! Implements [`Store`] for the gRPC [`Client`].

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, TxnRequest, WatchCreateRequest};
use quorate_proto::quorate_v1::{DiffRequest, DiffResponse, MemberReportRequest, RevisionAtRequest};
use tokio::time::Instant;
use tonic::Status;

use super::provider::{HistoryPage, Outcome, Provider, Queue, Renewals};
use super::{AnyStore, Store};
use crate::browse::whole_seconds;
use crate::transport::{Effect, Method};
use crate::watch::Binding;
use crate::{BrowseOptions, Client, GrantedLease, PutOptions, PutResponse, Watch};

impl Store for Client {
    fn to_any(&self) -> AnyStore {
        AnyStore::from_provider(Remote(self.clone()))
    }
}

#[derive(Debug, Clone)]
struct Remote(Client);

impl Provider for Remote {
    fn execute(&self, request: Request) -> Outcome<'_, Response> {
        Box::pin(async move {
            let kv = self.0.kv();
            match request {
                Request::RequestRange(request) => kv.range(request).await.map(Response::ResponseRange),
                Request::RequestPut(request) => kv.put(request).await.map(Response::ResponsePut),
                Request::RequestDeleteRange(request) => {
                    kv.delete_range(request).await.map(Response::ResponseDeleteRange)
                }
                Request::RequestTxn(request) => kv.txn(request).await.map(Response::ResponseTxn),
            }
        })
    }

    fn execute_recoverable(&self, request: TxnRequest) -> Outcome<'_, Response> {
        let method = Method { path: "/etcdserverpb.KV/Txn", effect: Effect::RecoverableWrite, needs_leader: true };
        Box::pin(
            async move { self.0.transport.unary(method, request, self.0.timeout).await.map(Response::ResponseTxn) },
        )
    }

    fn history(&self, key: Vec<u8>, revision: i64) -> Outcome<'_, HistoryPage> {
        Box::pin(async move {
            let page = self.0.history(key, BrowseOptions::new().revision(revision)).await?;
            let versions = page.items.into_iter().map(|version| (version.revision, version.kv, version.time)).collect();
            Ok(HistoryPage { revision: page.revision, versions, next: page.next.map(|next| next.revision) })
        })
    }

    fn diff(&self, request: DiffRequest) -> Outcome<'_, DiffResponse> {
        Box::pin(async move { self.0.browse().diff(request).await })
    }

    fn archive_diff(&self, request: DiffRequest) -> Outcome<'_, DiffResponse> {
        Box::pin(async move { self.0.past().archive_diff(request).await })
    }

    fn revision_at(&self, time_millis: u64) -> Outcome<'_, i64> {
        let mut request = RevisionAtRequest::default();
        request.time_millis = time_millis;
        Box::pin(async move { Ok(self.0.past().revision_at(request).await?.revision) })
    }

    fn free_bytes(&self) -> Outcome<'_, Option<u64>> {
        Box::pin(async move {
            let report = match self.0.diagnostics().member_report(MemberReportRequest::default()).await {
                Err(error) if error.is_unimplemented() => return Ok(None),
                report => report?,
            };
            Ok((report.quota_bytes > 0).then(|| report.quota_bytes.saturating_sub(report.quota_used_bytes)))
        })
    }

    fn put_with_ttl(&self, key: Vec<u8>, value: Vec<u8>, ttl: Duration) -> Outcome<'_, (PutResponse, GrantedLease)> {
        Box::pin(async move {
            match self.0.put_with_ttl(key.clone(), value.clone(), ttl, None).await {
                // etcd needs two calls.
                Err(error) if error.is_unimplemented() => {
                    let lease = self.0.lease_grant(whole_seconds(ttl)).await?;
                    Ok((self.0.put(key, value, PutOptions::new().lease(lease.id)).await?, lease))
                }
                outcome => {
                    outcome.map(|done| (done.put, GrantedLease { id: done.lease, ttl_seconds: done.ttl_seconds }))
                }
            }
        })
    }

    fn update_queue(&self, key: &[u8]) -> Arc<Queue> {
        self.0.update_queues.of(key)
    }

    fn compact(&self, revision: i64) -> Outcome<'_, ()> {
        Box::pin(self.0.compact(revision))
    }

    fn watch(&self, request: WatchCreateRequest) -> Outcome<'_, Watch> {
        Box::pin(self.0.open_watch(request, Binding::Cluster))
    }

    fn unbroken_watch(&self, request: WatchCreateRequest) -> Outcome<'_, Watch> {
        Box::pin(self.0.open_watch(request, Binding::Stream))
    }

    fn lease_grant(&self, ttl_seconds: i64) -> Outcome<'_, GrantedLease> {
        Box::pin(self.0.lease_grant(ttl_seconds))
    }

    fn lease_revoke(&self, id: i64) -> Outcome<'_, ()> {
        Box::pin(self.0.lease_revoke(id))
    }

    fn lease_time_to_live(&self, id: i64, with_keys: bool) -> Outcome<'_, LeaseTimeToLiveResponse> {
        Box::pin(async move { self.0.lease().lease_time_to_live(LeaseTimeToLiveRequest { id, keys: with_keys }).await })
    }

    fn renewals(&self) -> Box<dyn Renewals> {
        Box::new(self.clone())
    }

    fn timeout(&self) -> Duration {
        self.0.timeout
    }
}

impl Renewals for Remote {
    fn renew(&mut self, id: i64, deadline: Instant) -> BoxFuture<'_, Result<i64, Status>> {
        Box::pin(self.0.keep_alives.renew(&self.0.transport, id, deadline))
    }
}
