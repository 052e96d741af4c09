//! Implements the client library's [`Store`] for an embedded [`Keyspace`]. Results and errors are those of gRPC.

use super::{unexpected_reply, wire};
use crate::kv::{self, WatchError};
use crate::{Error, Keyspace, KeyspaceError, WithHeader};
use futures::future::BoxFuture;
use quorate_client::store::provider::{Outcome, Provider, Renewals, WatchFeed, error_from_status};
use quorate_client::store::{self, AnyStore, Batch, Event, EventKind, GrantedLease, Store, Watch};
use quorate_core::{LeaseId, Op, Rejection, Revision, Txn};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{LeaseTimeToLiveResponse, WatchCreateRequest};
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};

impl Store for Keyspace {
    fn to_any(&self) -> AnyStore {
        AnyStore::from_provider(Embedded(self.clone()))
    }
}

#[derive(Clone, Debug)]
struct Embedded(Keyspace);

fn status(error: &Error) -> Status {
    Status::new(wire::status_code(error), error.to_string())
}

impl Embedded {
    /// A stopped node and a deleted keyspace are permanent, so they are rejections, which nothing retries.
    fn check_open(&self) -> Result<(), store::Error> {
        let Err(error) = self.0.check_open() else { return Ok(()) };
        let code = if matches!(error, KeyspaceError::NotFound(_)) { Code::NotFound } else { Code::FailedPrecondition };
        Err(store::Error::Rejected { code, message: error.to_string() })
    }

    fn call<'a, T>(
        &'a self,
        is_write: bool,
        call: impl Future<Output = Result<T, Error>> + Send + 'a,
    ) -> Outcome<'a, T> {
        Box::pin(async move {
            self.check_open()?;
            call.await.map_err(|error| error_from_status(&status(&error), is_write))
        })
    }

    async fn run(&self, op: Op) -> Result<Response, Error> {
        match op {
            Op::Range(request) => {
                let WithHeader { header, body } = self.0.range(request).await?;
                Ok(Response::ResponseRange(wire::range_response(wire::header(header), body)))
            }
            Op::Txn(txn) => Ok(Response::ResponseTxn(wire::to_txn_response(self.0.execute(txn).await?))),
            Op::Put(_) | Op::DeleteRange(_) => {
                let mut reply = self.0.execute(Txn::of(op)).await?.body;
                reply.responses.pop().map(wire::response_op).ok_or_else(|| unexpected_reply(&reply))
            }
        }
    }

    fn watch_error(&self, error: WatchError) -> store::Error {
        match error {
            WatchError::Compacted(revision) => store::Error::WatchCompacted { compact_revision: revision.get() },
            WatchError::Rejected(reason) => store::Error::WatchCanceled { reason: reason.to_owned() },
            WatchError::Node(error) => {
                self.check_open().err().unwrap_or_else(|| error_from_status(&status(&error), false))
            }
        }
    }

    /// Passes the batches on, until the watch ends or its reader is dropped.
    async fn feed(self, mut watch: kv::Watch, feed: WatchFeed) {
        loop {
            let next = tokio::select! {
                biased;
                () = feed.closed() => None,
                next = watch.next() => next,
            };
            match next {
                Some(Ok(batch)) => {
                    let events = batch.events.into_iter().map(event).collect();
                    feed.send(Batch { revision: batch.revision.get(), events }).await;
                }
                Some(Err(error)) => return feed.fail(self.watch_error(error)),
                None => return,
            }
        }
    }
}

fn event(event: kv::Event) -> Event {
    let kind = match event.kind {
        kv::EventKind::Put => EventKind::Put,
        kv::EventKind::Delete => EventKind::Delete,
    };
    Event { kind, kv: wire::key_value(event.kv), prev_kv: event.prev_kv.map(wire::key_value) }
}

fn is_write(op: &Result<Op, Rejection>) -> bool {
    match op {
        Ok(Op::Put(_) | Op::DeleteRange(_)) => true,
        Ok(Op::Txn(txn)) => !txn.is_read_only(),
        Ok(Op::Range(_)) | Err(_) => false,
    }
}

impl Provider for Embedded {
    fn execute(&self, request: Request) -> Outcome<'_, Response> {
        let op = wire::op(request, self.0.running.config.txn_ops_max);
        self.call(is_write(&op), async { self.run(op?).await })
    }

    fn compact(&self, revision: i64) -> Outcome<'_, ()> {
        self.call(true, async move { self.0.compact(Revision::new(revision), false).await.map(drop) })
    }

    fn watch(&self, request: WatchCreateRequest) -> Outcome<'_, Watch> {
        Box::pin(async move {
            self.check_open()?;
            let source =
                self.0.open_watch(wire::watch_create(request)).await.map_err(|error| self.watch_error(error))?;
            let (feed, watch) = WatchFeed::new(source.created_revision().get());
            tokio::spawn(self.clone().feed(source, feed));
            Ok(watch)
        })
    }

    fn lease_grant(&self, ttl_seconds: i64) -> Outcome<'_, GrantedLease> {
        self.call(true, async move {
            let (id, ttl_seconds) = self.0.lease_grant(LeaseId::NONE, ttl_seconds).await?.body;
            Ok(GrantedLease { id: id.get(), ttl_seconds })
        })
    }

    fn lease_revoke(&self, id: i64) -> Outcome<'_, ()> {
        self.call(true, async move { self.0.lease_revoke(LeaseId::new(id)).await.map(drop) })
    }

    fn lease_time_to_live(&self, id: i64) -> Outcome<'_, LeaseTimeToLiveResponse> {
        self.call(false, async move {
            self.0.lease_time_to_live(LeaseId::new(id), true).await.map(wire::lease_time_to_live)
        })
    }

    fn renewals(&self) -> Box<dyn Renewals> {
        Box::new(self.clone())
    }

    fn timeout(&self) -> Duration {
        self.0.running.group.options.write_timeout
    }
}

impl Renewals for Embedded {
    fn ended(&self) -> BoxFuture<'static, ()> {
        let mut stopped = self.0.running.stopped.subscribe();
        Box::pin(async move { drop(stopped.wait_for(Option::is_some).await) })
    }

    /// The deadline is for trying another member, which the keyspace does by itself.
    fn renew(&mut self, id: i64, _deadline: Instant) -> BoxFuture<'_, Result<i64, Status>> {
        Box::pin(async move {
            let renewed = self.0.lease_keep_alive(LeaseId::new(id)).await;
            renewed.map(|renewed| renewed.body).map_err(|error| status(&error))
        })
    }
}
