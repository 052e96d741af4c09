//! [`Keyspace`]: the handle for reading and writing data. It finds the replica for each call.

use super::forward::{Effect, codec, execute_or_forward};
use super::local::LocalKeyspace;
use super::unexpected_reply;
#[cfg(doc)]
use crate::api::Node;
use crate::api::{Header, RangeReader, WithHeader};
#[cfg(doc)]
use crate::common::config::Config;
use crate::common::error::Error;
use crate::common::ids::KeyspaceId;
use crate::data_dir::identity::keyspace_cluster_id;
use crate::fleet::KeyspaceError;
use crate::keyspace::serving::{Demand, Need, Others, Route};
use crate::keyspace::validate;
use crate::keyspace::watch::{WatchControl, WatchStream};
use crate::lifecycle::Running;
#[cfg(doc)]
use quorate_core::Rejection;
use quorate_core::{Caller, MemberId, Op, OpReply, RangeReply, RangeRequest, Revision, Term, Txn, TxnReply};
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_proto::fleet_v1::call::Kind;
use std::fmt;
use std::sync::Arc;

/// A keyspace: keys, revisions, transactions, watches and leases. Get one from [`Node::keyspace`] or
/// [`Node::open_keyspace`].
///
/// Clones are cheap and share the keyspace. The handle has the permissions of the [`Node`] handle that it came from.
/// The [`kv`](crate::kv) module has the options, and examples of transactions and watches.
///
/// A call uses this member's replica if it has one that is fit, and is otherwise forwarded to another member. The handle
/// therefore works on any member, even a sick one, and while replicas move. It fails with [`Error::Stopped`] once the keyspace is deleted.
///
/// For typed values, locks, elections and code that also runs against a remote cluster, see the `store` module.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), quorate_node::Error> {
/// # let temporary = tempfile::tempdir().unwrap();
/// # let dir = temporary.path();
/// let node = quorate_node::Node::open(dir).await?;
/// let db = node.keyspace();
/// db.put("greeting", "hello").await?;
/// assert_eq!(db.get("greeting").await?.unwrap().value, "hello");
/// node.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Keyspace {
    pub(super) running: Arc<Running>,
    /// A keyspace that is created again under the same name has another.
    pub(super) id: KeyspaceId,
    pub(super) name: Arc<str>,
    pub(super) caller: Caller,
}

impl fmt::Debug for Keyspace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyspace").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Keyspace {
    /// The keyspace's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether this member has a replica that is fit to serve. Otherwise, calls are forwarded.
    pub fn is_local(&self) -> bool {
        self.local_for(Need::Nothing).is_some()
    }

    /// A response header for the current revision.
    ///
    /// The revision and the term are 0 if this member has no replica.
    pub fn header(&self) -> Header {
        self.running_replica().map_or_else(|| self.header_at(Revision::ZERO), |local| local.header())
    }

    /// A response header for `revision`.
    pub fn header_at(&self, revision: Revision) -> Header {
        if let Some(local) = self.running_replica() {
            return local.header_at(revision);
        }
        Header {
            cluster_id: keyspace_cluster_id(self.running.identity.cluster_id, self.id.get()),
            member_id: self.running.group.state.member,
            revision,
            raft_term: Term::new(0),
        }
    }

    /// Waits until this member has applied every write acknowledged before this call. Also works on a learner.
    ///
    /// Without a replica here, this only confirms that the keyspace has a quorum.
    ///
    /// # Errors
    /// No leader or no quorum in time.
    pub async fn catch_up(&self) -> Result<(), Error> {
        match self.running_replica() {
            Some(local) => local.catch_up().await,
            None => self.with_caller(Caller::System).forward_txn(Txn::default()).await.map(drop),
        }
    }

    /// Runs a transaction in the form that the state machine takes. A read-only one does not go through the log.
    /// [`Keyspace::txn`] is the more convenient form.
    ///
    /// # Errors
    /// Rejections of [`quorate_core::check_embedded_txn`] (with [`Config::txn_ops_max`]) and of
    /// [`quorate_core::apply`]; [`Rejection::RequestTooLarge`] if a write exceeds [`Config::request_bytes_max`];
    /// [`Error::AnswerTooLarge`], with nothing changed, if the reply would exceed [`Config::answer_bytes_max`] or the
    /// deleted keys do not fit beside the index in [`Config::index_bytes_max`]. Some errors leave the outcome unknown;
    /// see [`Error`]. A write whose reply outgrew the limit while it was in flight fails with [`Error::Timeout`].
    pub async fn execute(&self, txn: Txn) -> Result<WithHeader<TxnReply>, Error> {
        let effect = if txn.is_read_only() { Effect::Idempotent } else { Effect::Write };
        let need = if txn.is_serializable() { Need::Nothing } else { Need::Quorum };
        let copy = txn.clone();
        let here = |local: LocalKeyspace| async move { local.execute(copy).await };
        execute_or_forward(self.replica(), need, effect, here, || self.forward_txn(txn)).await
    }

    /// Reads a range from a single revision. The read is linearizable unless `request.serializable` is set. A large
    /// range is read in steps or on a dedicated thread, so that it does not delay other requests. Only a few large
    /// reads run at a time; the rest wait.
    ///
    /// # Errors
    /// Rejections of [`quorate_core::range`]; [`Error::AnswerTooLarge`], [`Error::TooManyAnswerBytes`];
    /// no leader or no quorum in time.
    pub async fn range(&self, request: RangeRequest) -> Result<WithHeader<RangeReply>, Error> {
        let copy = request.clone();
        let here = |local: LocalKeyspace| async move { local.range(copy).await };
        self.read(request.serializable, here, || self.forward_range(request)).await
    }

    async fn forward_range(&self, request: RangeRequest) -> Result<WithHeader<RangeReply>, Error> {
        let WithHeader { header, mut body } = self.forward_txn(Txn::of(Op::Range(request))).await?;
        match body.responses.pop() {
            Some(OpReply::Range { reply, .. }) => Ok(WithHeader { header, body: reply }),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Opens a range for reading in chunks, all from one revision. For ranges that do not fit in memory.
    ///
    /// # Errors
    /// As [`Keyspace::range`]. This is not forwarded, and fails with [`Error::NotSupportedForLearner`] unless this
    /// member has a replica.
    pub async fn range_chunks(&self, request: RangeRequest) -> Result<RangeReader, Error> {
        self.holders()?;
        let local = self.local_for_stale_read(request.serializable).or_else(|| self.replica());
        local.ok_or(Error::NotSupportedForLearner)?.range_chunks(request).await
    }

    /// Discards history older than `revision`. With `physical`, waits until one replica has deleted the old data.
    ///
    /// # Errors
    /// [`Rejection::Compacted`], [`Rejection::FutureRevision`]; as [`Keyspace::execute`].
    pub async fn compact(&self, revision: Revision, physical: bool) -> Result<WithHeader<()>, Error> {
        let here = |local: LocalKeyspace| async move { local.compact(revision, physical).await };
        self.write(here, || async {
            let call = Kind::Compact(CompactionRequest { revision: revision.get(), physical });
            Ok(WithHeader { header: self.forward(call, Effect::Write).await?.header, body: () })
        })
        .await
    }

    /// Opens a watch stream, which delivers the messages of many watchers in a single order.
    ///
    /// Unlike [`Keyspace::watch`], this is not forwarded: the stream ends when this member has no replica. It checks no
    /// permissions either, so do not open it for a client.
    pub fn watch_stream(&self) -> (WatchControl, WatchStream) {
        if let Some(local) = self.running_replica() {
            return local.watch_stream();
        }
        let (control, mut stream) = self.running.group.state.hub.stream();
        stream.end();
        (control, stream)
    }

    pub(super) async fn forward_txn(&self, txn: Txn) -> Result<WithHeader<TxnReply>, Error> {
        let txn = validate::txn(txn, &self.running.config)?;
        let effect = if txn.is_read_only() { Effect::Idempotent } else { Effect::Write };
        let WithHeader { header, body } = Box::pin(self.forward(Kind::Txn(codec::txn_to_pb(txn)), effect)).await?;
        Ok(WithHeader { header, body: codec::txn_reply(body.txn)? })
    }

    pub(super) fn with_caller(&self, caller: Caller) -> Self {
        Self { caller, ..self.clone() }
    }

    /// Executes a write with `here` on this member's replica, or forwards it with `elsewhere`.
    pub(super) fn write<T, H, E>(
        &self,
        here: impl FnOnce(LocalKeyspace) -> H,
        elsewhere: impl FnOnce() -> E,
    ) -> impl Future<Output = Result<T, Error>>
    where
        H: Future<Output = Result<T, Error>>,
        E: Future<Output = Result<T, Error>>,
    {
        execute_or_forward(self.replica(), Need::Quorum, Effect::Write, here, elsewhere)
    }

    /// As [`Self::write`], for a read.
    pub(super) async fn read<T, H, E>(
        &self,
        is_serializable: bool,
        here: impl FnOnce(LocalKeyspace) -> H,
        elsewhere: impl FnOnce() -> E,
    ) -> Result<T, Error>
    where
        H: Future<Output = Result<T, Error>>,
        E: Future<Output = Result<T, Error>>,
    {
        if let Some(local) = self.local_for_stale_read(is_serializable) {
            return here(local).await;
        }
        let need = if is_serializable { Need::Nothing } else { Need::Quorum };
        execute_or_forward(self.replica(), need, Effect::Idempotent, here, elsewhere).await
    }

    /// This member's replica of the keyspace `id`, if it is one that takes calls on keys and leases.
    pub(super) fn find_replica(running: &Arc<Running>, id: KeyspaceId, caller: Caller) -> Option<LocalKeyspace> {
        let replica = running.fleet.replicas.serving(id)?;
        Some(LocalKeyspace { running: running.clone(), replica, caller }).filter(|it| it.check_serves_data().is_ok())
    }

    pub(super) fn replica(&self) -> Option<LocalKeyspace> {
        Self::find_replica(&self.running, self.id, self.caller.clone())
    }

    /// This member's replica, if it should serve a new call with this need.
    pub(super) fn local_for(&self, need: Need) -> Option<LocalKeyspace> {
        self.replica().filter(|local| local.route(Demand::embedded(need), Others::Untried) == Route::Here)
    }

    /// Every replica of the default keyspace that stores the data serves serializable reads, even a learner.
    fn local_for_stale_read(&self, is_serializable: bool) -> Option<LocalKeyspace> {
        let has_data = !self.id.kind().is_in_catalog() && !self.running.group.state.is_catalog_only();
        if is_serializable && has_data { self.running_replica() } else { None }
    }

    /// This member's replica, whether it serves or not.
    pub(super) fn running_replica(&self) -> Option<LocalKeyspace> {
        let replica = self.running.fleet.replicas.of_keyspace(self.id)?;
        Some(LocalKeyspace { running: self.running.clone(), replica, caller: self.caller.clone() })
    }

    /// Fails if the node has stopped or the keyspace was deleted.
    pub(super) fn check_open(&self) -> Result<(), KeyspaceError> {
        if let Some(reason) = self.running.stopped.borrow().clone() {
            return Err(reason.into());
        }
        let exists = !self.id.kind().is_in_catalog() || self.running.fleet.catalog()?.get(self.id.get()).is_some();
        if exists { Ok(()) } else { Err(KeyspaceError::NotFound(self.name.to_string())) }
    }

    /// The members that should serve the keyspace.
    pub(super) fn holders(&self) -> Result<Vec<MemberId>, Error> {
        self.check_open()
            .map_err(|error| if let KeyspaceError::Node(reason) = error { reason } else { Error::Stopped })?;
        self.running.fleet.catalog.holders(self.id)?.ok_or(Error::Stopped)
    }
}
