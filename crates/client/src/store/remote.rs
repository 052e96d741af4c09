//! Implements [`Store`] for the gRPC [`Client`].

use std::sync::Arc;
use std::time::Duration;

use futures::TryFutureExt;
use futures::future::BoxFuture;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, TxnRequest, WatchCreateRequest,
};
use quorate_proto::quorate_v1::{DiffRequest, DiffResponse, MemberReportRequest, RevisionAtRequest};
use tokio::time::Instant;
use tonic::Status;

use super::provider::{HistoryPage, Outcome, Provider, Queue, Renewals, RequestId, Tracking};
use super::{AnyStore, Store};
use crate::transport::{Effect, Method};
use crate::watch::Binding;
use crate::{BrowseOptions, Client, GrantedLease, Watch};

impl Store for Client {
    fn to_any(&self) -> AnyStore {
        AnyStore::from_provider(Remote(self.clone()))
    }
}

#[derive(Debug, Clone)]
struct Remote(Client);

const fn recoverable(path: &'static str) -> Method {
    Method { path, effect: Effect::RecoverableWrite, needs_leader: true }
}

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
        let method = recoverable("/etcdserverpb.KV/Txn");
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

    fn tracking(&self) -> Option<&Tracking> {
        Some(&self.0.tracking)
    }

    /// On these paths, a put or a delete still counts as one. Servers that would ignore the ID do not know them.
    fn execute_with_id(&self, request: &Request, id: RequestId, is_patient: bool) -> Option<Outcome<'_, Response>> {
        let Client { transport, timeout, .. } = &self.0;
        let effect = if is_patient { Effect::Write } else { Effect::RecoverableWrite };
        let method = |path| Method { effect, ..recoverable(path) };
        match request {
            Request::RequestPut(put) => {
                let call = transport.unary_with_id(method("/quorate.Tracked/Put"), put.clone(), id, *timeout);
                Some(Box::pin(call.map_ok(Response::ResponsePut)))
            }
            Request::RequestDeleteRange(delete) => {
                let call =
                    transport.unary_with_id(method("/quorate.Tracked/DeleteRange"), delete.clone(), id, *timeout);
                Some(Box::pin(call.map_ok(Response::ResponseDeleteRange)))
            }
            Request::RequestRange(_) | Request::RequestTxn(_) => None,
        }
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
        let method = recoverable("/etcdserverpb.Lease/LeaseGrant");
        let call = self.0.transport.unary(method, LeaseGrantRequest { ttl: ttl_seconds, id: 0 }, self.0.timeout);
        Box::pin(call.map_ok(|granted: LeaseGrantResponse| GrantedLease { id: granted.id, ttl_seconds: granted.ttl }))
    }

    fn lease_revoke(&self, id: i64) -> Outcome<'_, ()> {
        let method = recoverable("/etcdserverpb.Lease/LeaseRevoke");
        let call = self.0.transport.unary(method, LeaseRevokeRequest { id }, self.0.timeout);
        Box::pin(call.map_ok(|_: LeaseRevokeResponse| ()))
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
