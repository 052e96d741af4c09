//! Implements [`Store`] for the gRPC [`Client`].

use std::time::Duration;

use futures::future::BoxFuture;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, WatchCreateRequest};
use tokio::time::Instant;
use tonic::Status;

use super::provider::{Outcome, Provider, Renewals};
use super::{AnyStore, Store};
use crate::watch::Binding;
use crate::{Client, GrantedLease, Watch};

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

    fn lease_time_to_live(&self, id: i64) -> Outcome<'_, LeaseTimeToLiveResponse> {
        Box::pin(async move { self.0.lease().lease_time_to_live(LeaseTimeToLiveRequest { id, keys: true }).await })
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
