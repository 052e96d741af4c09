//! Implements the client library's [`Store`] for an embedded [`Keyspace`]. Results and errors are those of gRPC.

use super::forward::Effect;
use super::{unexpected_reply, wire};
use crate::api::kv::{self, WatchError};
use crate::api::local::LocalKeyspace;
use crate::api::{Keyspace, Node, QuotaUsage, TemporaryNode, WithHeader};
use crate::common::error::Error;
use crate::env::in_real_time;
use crate::fleet::KeyspaceError;
use crate::keyspace::serving::Need;
use crate::snapshot::archive_reader::ArchiveRefusal;
use futures::future::BoxFuture;
use quorate_client::store::provider::{
    HistoryPage, Outcome, Provider, Queue, Renewals, Tracking, WatchFeed, error_from_status,
};
use quorate_client::store::{self, AnyStore, Batch, Db, Event, EventKind, GrantedLease, Store, Watch};
use quorate_core::{LeaseId, Op, Revision, Txn};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{LeaseTimeToLiveResponse, WatchCreateRequest};
use quorate_proto::fleet_v1::call::Kind;
use quorate_proto::quorate_v1::{DiffRequest, DiffResponse};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};

impl Store for Keyspace {
    fn to_any(&self) -> AnyStore {
        AnyStore::from_provider(Embedded::new(self.clone(), None))
    }
}

impl Keyspace {
    /// Returns the handle for this keyspace's data, which a remote client returns too.
    pub fn db(&self) -> Db {
        self.to_any().into()
    }
}

impl Node {
    /// Returns the handle for the default keyspace's data, which a remote client returns too.
    pub fn db(&self) -> Db {
        self.keyspace().db()
    }
}

impl TemporaryNode {
    /// As [`Node::db`]. The handle keeps the node running.
    pub fn db(&self) -> Db {
        AnyStore::from_provider(Embedded::new(self.keyspace(), Some(self.clone()))).into()
    }
}

/// Lets one function open a node and use its [`Db`] with one error type.
impl From<Error> for store::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Fatal(message) | Error::InvalidConfig(message) | Error::Removed(message) => {
                Self::Rejected { code: Code::FailedPrecondition, message }
            }
            other => error_from_status(&status(&other), true),
        }
    }
}

impl From<KeyspaceError> for store::Error {
    fn from(error: KeyspaceError) -> Self {
        match error {
            KeyspaceError::Node(error) => error.into(),
            other => error_from_status(&Status::new(wire::keyspace_status_code(&other), other.to_string()), true),
        }
    }
}

#[derive(Clone, Debug)]
struct Embedded {
    keyspace: Keyspace,
    tracking: Tracking,
    _owner: Option<TemporaryNode>,
}

fn status(error: &Error) -> Status {
    Status::new(wire::status_code(error), error.to_string())
}

impl Embedded {
    fn new(keyspace: Keyspace, owner: Option<TemporaryNode>) -> Self {
        Self { keyspace, tracking: Tracking::default(), _owner: owner }
    }

    /// A stopped node and a deleted keyspace are permanent, so they are rejections, which nothing retries.
    fn check_open(&self) -> Result<(), store::Error> {
        let Err(error) = self.keyspace.check_open() else { return Ok(()) };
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
            let outcome = in_real_time(self.keyspace.running.env.as_ref(), pin!(call)).await;
            outcome.map_err(|error| error_from_status(&status(&error), is_write))
        })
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

impl Provider for Embedded {
    fn execute(&self, request: Request) -> Outcome<'_, Response> {
        match wire::op(request, self.keyspace.running.config.txn_ops_max) {
            // A read has a future of its own, which is much smaller than a write's.
            Ok(Op::Range(request)) => self.call(false, async {
                let WithHeader { header, body } = self.keyspace.range(request).await?;
                Ok(Response::ResponseRange(wire::range_response(wire::header(header), body)))
            }),
            Ok(Op::Txn(txn)) => self.call(!txn.is_read_only(), async {
                Ok(Response::ResponseTxn(wire::to_txn_response(self.keyspace.execute(txn).await?)))
            }),
            op @ (Ok(Op::Put(_) | Op::DeleteRange(_)) | Err(_)) => self.call(true, async {
                let mut reply = self.keyspace.execute(Txn::of(op?)).await?.body;
                reply.responses.pop().map(wire::response_op).ok_or_else(|| unexpected_reply(&reply))
            }),
        }
    }

    fn history(&self, key: Vec<u8>, revision: i64) -> Outcome<'_, HistoryPage> {
        self.call(false, async move {
            let page = self.keyspace.history(key, kv::BrowseOptions::new().revision(Revision::new(revision))).await?;
            let versions = page
                .items
                .into_iter()
                .map(|version| (version.revision.get(), version.kv.map(wire::key_value), version.time));
            let next = page.next.map(|next| next.revision.get());
            Ok(HistoryPage { revision: page.revision.get(), versions: versions.collect(), next })
        })
    }

    fn diff(&self, request: DiffRequest) -> Outcome<'_, DiffResponse> {
        self.call(false, async move {
            let options = wire::diff_options(&request);
            let from = Revision::new(request.from_revision);
            self.keyspace.diff(request.prefix, from, options).await.map(wire::diff_response)
        })
    }

    fn archive_diff(&self, request: DiffRequest) -> Outcome<'_, DiffResponse> {
        let read = self.call(false, async move {
            let call = Kind::ArchiveDiff(request.clone());
            let here = |local: LocalKeyspace| async move { local.archive_diff(request).await };
            let elsewhere = || async {
                let reply = self.keyspace.forward(call, Effect::Idempotent).await?.body;
                Ok(reply.archive_diff.ok_or(ArchiveRefusal(reply.archive_refusal)))
            };
            self.keyspace.read(false, here, elsewhere).await
        });
        Box::pin(async {
            read.await?
                .map_err(|ArchiveRefusal(message)| store::Error::Rejected { code: Code::FailedPrecondition, message })
        })
    }

    fn revision_at(&self, time_millis: u64) -> Outcome<'_, i64> {
        self.call(false, async move {
            let here = |local: LocalKeyspace| async move { Ok(local.revision_at(time_millis).await?.revision) };
            let elsewhere = || async {
                Ok(self.keyspace.forward(Kind::RevisionAt(time_millis), Effect::Idempotent).await?.body.revision)
            };
            self.keyspace.read(false, here, elsewhere).await
        })
    }

    fn free_bytes(&self) -> Outcome<'_, Option<u64>> {
        self.call(false, async {
            let usage = self.keyspace.local_for(Need::Nothing).map(|local| QuotaUsage::of(local.group()));
            let limited = usage.filter(|usage| usage.limit_bytes > 0);
            Ok(limited.map(|usage| usage.limit_bytes.saturating_sub(usage.used_bytes)))
        })
    }

    /// A sole voter loses no response that it could find again, so its writes are spared the cost of an ID.
    fn tracking(&self) -> Option<&Tracking> {
        let is_alone = self.keyspace.local_for(Need::Nothing).is_some_and(|local| local.group().raft.is_sole_voter());
        (!is_alone).then_some(&self.tracking)
    }

    fn update_queue(&self, key: &[u8]) -> Arc<Queue> {
        self.keyspace.running.update_queues.of(&[&self.keyspace.id.get().to_be_bytes(), key].concat())
    }

    fn compact(&self, revision: i64) -> Outcome<'_, ()> {
        self.call(true, async move { self.keyspace.compact(Revision::new(revision), false).await.map(drop) })
    }

    fn watch(&self, request: WatchCreateRequest) -> Outcome<'_, Watch> {
        Box::pin(async move {
            self.check_open()?;
            let source =
                self.keyspace.open_watch(wire::watch_create(request)).await.map_err(|error| self.watch_error(error))?;
            let (feed, watch) = WatchFeed::new(source.created_revision().get());
            tokio::spawn(self.clone().feed(source, feed));
            Ok(watch)
        })
    }

    fn lease_grant(&self, ttl_seconds: i64) -> Outcome<'_, GrantedLease> {
        self.call(true, async move {
            let (id, ttl_seconds) = self.keyspace.lease_grant(LeaseId::NONE, ttl_seconds).await?.body;
            Ok(GrantedLease { id: id.get(), ttl_seconds })
        })
    }

    fn lease_revoke(&self, id: i64) -> Outcome<'_, ()> {
        self.call(true, async move { self.keyspace.lease_revoke(LeaseId::new(id)).await.map(drop) })
    }

    fn lease_time_to_live(&self, id: i64, with_keys: bool) -> Outcome<'_, LeaseTimeToLiveResponse> {
        self.call(false, async move {
            self.keyspace.lease_time_to_live(LeaseId::new(id), with_keys).await.map(wire::lease_time_to_live)
        })
    }

    fn renewals(&self) -> Box<dyn Renewals> {
        Box::new(self.clone())
    }

    fn timeout(&self) -> Duration {
        self.keyspace.running.group.options.write_timeout
    }
}

impl Renewals for Embedded {
    fn ended(&self) -> BoxFuture<'static, ()> {
        let mut stopped = self.keyspace.running.stopped.subscribe();
        Box::pin(async move { drop(stopped.wait_for(Option::is_some).await) })
    }

    /// The deadline is for trying another member, which the keyspace does by itself.
    fn renew(&mut self, id: i64, _deadline: Instant) -> BoxFuture<'_, Result<i64, Status>> {
        Box::pin(async move {
            let renewed = self.keyspace.lease_keep_alive(LeaseId::new(id)).await;
            renewed.map(|renewed| renewed.body).map_err(|error| status(&error))
        })
    }
}
