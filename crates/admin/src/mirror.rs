//! Copies keys to another cluster, then streams their changes as one transaction per revision.
//!
//! Revisions, leases and users are not kept; [`migrate`](crate::migrate) keeps them. Within one keyspace, the
//! destination must lie outside the prefix.
//!
//! ```no_run
//! use quorate_admin::mirror::Mirroring;
//!
//! # fn example(source: quorate_client::Client, destination: quorate_client::Client) {
//! let mirroring = Mirroring::new(source, destination).prefix("config/");
//! tokio::spawn(async move {
//!     let Err(error) = mirroring.run().await;
//!     eprintln!("stopped after {} keys: {error}", mirroring.copied());
//! });
//! # }
//! ```

use std::collections::HashSet;
use std::iter::Peekable;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use quorate_client::{Client, Event, EventKind, WatchOptions};
use quorate_endpoint::Backoff;
use quorate_proto::Span;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, MemberListRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, TxnRequest,
};

use crate::report::{Reporter, Silent};
use crate::requests::{put_op, successor};
use crate::retries::Retries;

/// Keys per range request.
const PAGE_KEYS: i64 = 1000;
/// Maximum transaction size: just under the destination's default request limit of 1.5 MiB.
const TXN_BYTES_MAX: usize = 1535 << 10;

/// After a longer pause, the destination's cluster ID is checked before the next write.
const RECHECK_AFTER: Duration = Duration::from_millis(50);

/// The TTL of the lease that tells two clusters apart. It outlasts an election.
const PROBE_LEASE_SECONDS: i64 = 60;

/// Why mirroring stopped.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A request to either cluster failed.
    #[error(transparent)]
    Request(#[from] quorate_client::Error),
    /// The watch of the source failed, for example because its next revision was compacted.
    #[error(transparent)]
    Watch(quorate_client::Error),
    /// The watch of the source ended without a reason.
    #[error("the watch has ended")]
    WatchEnded,
    /// Each copy would be copied again without end.
    #[error("the destination is the source's own keyspace; give another, or a destination prefix outside the prefix")]
    Loop,
    /// Pruning would delete keys of the source.
    #[error("cannot prune: the source and the destination are one keyspace, and one prefix contains the other")]
    Overlap,
    /// Pruning would empty the destination, which more likely means a wrong prefix or keyspace.
    #[error(
        "cannot prune: the source has no keys with this prefix; check it, or delete the destination's keys yourself"
    )]
    EmptySource,
    /// The "source" or the "destination" has another cluster ID than at the start, so the copy no longer matches.
    #[error(
        "the {0} is now another cluster or keyspace, as after a restore; check it, and start again with --prune to copy \
         all keys"
    )]
    Replaced(&'static str),
}

/// The source or the destination.
struct Side {
    name: &'static str,
    client: Client,
    /// 0 until a response has stated it.
    cluster_id: AtomicU64,
    checked_at: Mutex<Instant>,
}

impl Side {
    fn new(name: &'static str, client: Client) -> Self {
        Self { name, client, cluster_id: AtomicU64::new(0), checked_at: Mutex::new(Instant::now()) }
    }

    /// Fails unless the response is from the same cluster as the earlier ones. A proxy may leave the ID out.
    fn check(&self, header: Option<ResponseHeader>) -> Result<(), Error> {
        *self.checked_at.lock() = Instant::now();
        let Some(id) = header.map(|header| header.cluster_id).filter(|id| *id != 0) else { return Ok(()) };
        match self.cluster_id.compare_exchange(0, id, Relaxed, Relaxed) {
            Err(known) if known != id => Err(Error::Replaced(self.name)),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

/// A one-way copy between two clusters, as in `quorate make-mirror`.
#[must_use]
pub struct Mirroring {
    from: Side,
    to: Side,
    prefix: Bytes,
    destination_prefix: Option<Bytes>,
    start_revision: i64,
    txn_ops_max: usize,
    prunes: bool,
    reporter: Arc<dyn Reporter>,
    copied: AtomicU64,
}

impl Mirroring {
    /// Mirrors all keys under their own names.
    pub fn new(from: Client, to: Client) -> Self {
        Mirroring {
            from: Side::new("source", from),
            to: Side::new("destination", to),
            prefix: Bytes::new(),
            destination_prefix: None,
            start_revision: 0,
            txn_ops_max: 128,
            prunes: false,
            reporter: Arc::new(Silent),
            copied: AtomicU64::new(0),
        }
    }

    /// Mirrors only the keys with this prefix.
    pub fn prefix(mut self, prefix: impl Into<Bytes>) -> Self {
        self.prefix = prefix.into();
        self
    }

    /// Replaces the [prefix](Self::prefix) in the destination. It may be empty.
    pub fn destination_prefix(mut self, prefix: impl Into<Bytes>) -> Self {
        self.destination_prefix = Some(prefix.into());
        self
    }

    /// If positive, skips the initial copy and mirrors the changes from this revision on.
    pub fn start_revision(mut self, revision: i64) -> Self {
        self.start_revision = revision;
        self
    }

    /// The destination's limit on operations per transaction, 128 by default. A larger revision is split.
    pub fn max_txn_ops(mut self, ops: usize) -> Self {
        self.txn_ops_max = ops;
        self
    }

    /// After the initial copy, deletes the keys under the destination's prefix that the source does not have. Without
    /// this, a key that was deleted while no mirror ran stays in the destination.
    pub fn prune(mut self, prunes: bool) -> Self {
        self.prunes = prunes;
        self
    }

    /// Receives a warning for each outage that the mirror waits out.
    pub fn reporter(mut self, reporter: impl Reporter + 'static) -> Self {
        self.reporter = Arc::new(reporter);
        self
    }

    /// The number of puts and deletes that the destination has acknowledged.
    pub fn copied(&self) -> u64 {
        self.copied.load(Relaxed)
    }

    /// Mirrors until the future is dropped. Once both clusters have responded, it waits out their outages.
    ///
    /// # Errors
    /// A cluster is unavailable at the start, a request is rejected, the watch fails, or either side is replaced. It
    /// also fails if the mirror would change the keys that it copies.
    pub async fn run(&self) -> Result<!, Error> {
        [&self.from, &self.to].iter().for_each(|side| side.cluster_id.store(0, Relaxed));
        self.check_clusters().await?;
        let mut start = self.start_revision;
        if start <= 0 {
            let revision = self.copy_all().await?;
            if self.prunes {
                self.delete_surplus(revision).await?;
            }
            start = revision + 1;
        }
        let (key, _) = self.range();
        let options = WatchOptions::new().start_revision(start).bound_to_cluster();
        let options = if self.prefix.is_empty() { options.from_key() } else { options.prefix() };
        let mut watch = self.from.client.watch(key, options).await?;
        self.check_source().await?;
        while let Some(batch) = watch.next().await {
            if matches!(batch, Err(quorate_client::Error::WatchCompacted { .. })) {
                self.check_source().await?;
            }
            let events = batch.map_err(Error::Watch)?.events;
            // Apply each revision atomically, unless it exceeds the destination's transaction limits.
            for revision in events.chunk_by(|one, next| one.kv.mod_revision == next.kv.mod_revision) {
                self.apply(revision.iter().map(|event| self.operation(event)).collect()).await?;
            }
        }
        Err(Error::WatchEnded)
    }

    /// Fails if the source has been replaced.
    async fn check_source(&self) -> Result<(), Error> {
        let (key, _) = self.range();
        self.read(&self.from, RangeRequest { key, count_only: true, ..Default::default() }).await.map(drop)
    }

    /// Makes a wrong address fail at once, instead of looking like an outage.
    async fn check_clusters(&self) -> Result<(), Error> {
        let probe = |prefix: &Bytes| {
            let (key, range_end) = Span::Prefix.bounds(prefix.clone());
            RangeRequest { key, range_end, limit: 1, keys_only: true, ..Default::default() }
        };
        let source = self.from.client.kv().range(probe(&self.prefix)).await?;
        self.from.check(source.header)?;
        let target = self.target_prefix();
        let destination = match self.to.client.kv().range(probe(target)).await {
            // Mirroring itself needs only the permission to write.
            Err(error) if error.is_permission_denied() && !self.prunes => return Ok(()),
            response => response?,
        };
        self.to.check(destination.header)?;
        let from = source.header.unwrap_or_default();
        let to = destination.header.unwrap_or_default();
        let is_inside = target.starts_with(&self.prefix);
        let overlaps = (is_inside || self.prefix.starts_with(target))
            && from.cluster_id == to.cluster_id
            && self.share_leases().await?;
        if overlaps && is_inside {
            // Through a proxy with a namespace, the same names are other keys.
            let own = self.from.client.kv().range(RangeRequest { revision: to.revision, ..probe(target) }).await?;
            if own.kvs == destination.kvs {
                return Err(Error::Loop);
            }
        }
        let are_nested = overlaps && *target != self.prefix;
        if self.prunes && are_nested {
            return Err(Error::Overlap);
        }
        if self.prunes && source.count == 0 && destination.count > 0 {
            return Err(Error::EmptySource);
        }
        let has_own_keys = destination.count > 0 && !are_nested;
        if has_own_keys && !self.prunes && self.start_revision <= 0 {
            self.reporter
                .warning("the destination already has keys; without --prune, it keeps any that the source lacks");
        }
        Ok(())
    }

    /// Whether both sides are one keyspace. Equal cluster IDs do not prove it, because two clusters with the default
    /// settings have the same one.
    async fn share_leases(&self) -> Result<bool, Error> {
        let id = rand::random_range(1..i64::MAX);
        self.to.client.lease().lease_grant(LeaseGrantRequest { id, ttl: PROBE_LEASE_SECONDS }).await?;
        let in_source = self.from.client.lease_time_to_live(id).await?;
        self.to.client.lease_revoke(id).await?;
        Ok(in_source.is_some())
    }

    /// Repeats a request for as long as its cluster is unavailable.
    async fn persist<T, F: Future<Output = Result<T, quorate_client::Error>>>(
        &self,
        send: impl Fn() -> F,
    ) -> Result<T, Error> {
        let retries = Retries::new(&self.reporter);
        let mut backoff = Backoff::BACKGROUND;
        loop {
            if let Some(response) = retries.tolerate(send().await)? {
                return Ok(response);
            }
            backoff.wait().await;
        }
    }

    async fn read(&self, side: &Side, request: RangeRequest) -> Result<RangeResponse, Error> {
        let response = self.persist(|| async { side.client.kv().range(request.clone()).await }).await?;
        side.check(response.header).map(|()| response)
    }

    /// Deletes the destination's keys that the source lacked at `revision`, which has been copied.
    async fn delete_surplus(&self, revision: i64) -> Result<(), Error> {
        let keys = |key, range_end| RangeRequest { key, range_end, keys_only: true, ..Default::default() };
        let (mut next, range_end) = Span::Prefix.bounds(self.target_prefix().clone());
        let (mut source_next, _) = self.range();
        loop {
            let page = self.read(&self.to, RangeRequest { limit: PAGE_KEYS, ..keys(next, range_end.clone()) }).await?;
            let Some(last) = page.kvs.last() else { return Ok(()) };
            next = successor(&last.key);
            let source_end = Bytes::from([&self.prefix, &next[self.target_prefix().len()..]].concat());
            // The destination has every key of the source, so this range is no longer than the page.
            let source =
                self.read(&self.from, RangeRequest { revision, ..keys(source_next, source_end.clone()) }).await?;
            source_next = source_end;
            let wanted: HashSet<_> = source.kvs.iter().map(|kv| self.renamed(&kv.key)).collect();
            let surplus =
                page.kvs.iter().filter(|kv| !wanted.contains(&kv.key[..])).map(|kv| delete(kv.key.clone())).collect();
            self.apply(surplus).await?;
        }
    }

    fn target_prefix(&self) -> &Bytes {
        self.destination_prefix.as_ref().unwrap_or(&self.prefix)
    }

    /// Copies all existing keys at a single revision, and returns that revision.
    async fn copy_all(&self) -> Result<i64, Error> {
        let (mut key, range_end) = self.range();
        let mut revision = 0;
        loop {
            let request = RangeRequest {
                key: key.clone(),
                range_end: range_end.clone(),
                limit: PAGE_KEYS,
                revision,
                ..Default::default()
            };
            let page = self.read(&self.from, request).await?;
            if revision == 0 {
                revision = page.header.as_ref().map_or(0, |header| header.revision);
            }
            let Some(last) = page.kvs.last() else { return Ok(revision) };
            key = successor(&last.key);
            self.apply(page.kvs.iter().map(|kv| put(self.renamed(&kv.key), kv.value.clone())).collect()).await?;
            if !page.more {
                return Ok(revision);
            }
        }
    }

    /// The key range to mirror.
    fn range(&self) -> (Bytes, Bytes) {
        Span::Prefix.bounds(self.prefix.clone())
    }

    fn renamed(&self, key: &[u8]) -> Vec<u8> {
        let rest = key.trim_prefix(&self.prefix[..]);
        [self.target_prefix(), rest].concat()
    }

    fn operation(&self, event: &Event) -> RequestOp {
        let key = self.renamed(&event.kv.key);
        match event.kind {
            EventKind::Put => put(key, event.kv.value.clone()),
            EventKind::Delete => delete(key.into()),
        }
    }

    /// Returns the header of the destination's response. If that has been replaced during a pause, nothing is written.
    async fn write(&self, txn: &TxnRequest) -> Result<Option<ResponseHeader>, quorate_client::Error> {
        let client = &self.to.client;
        if self.to.checked_at.lock().elapsed() > RECHECK_AFTER {
            // Unlike a read of the keys, this needs no permission.
            match client.cluster().member_list(MemberListRequest { linearizable: false }).await {
                Ok(list) if self.to.check(list.header).is_err() => return Ok(list.header),
                Ok(_) | Err(quorate_client::Error::Rejected { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        // A put that just fits the request limit is too large inside a transaction.
        if let [RequestOp { request: Some(Request::RequestPut(put)) }] = &txn.success[..] {
            return Ok(client.kv().put(put.clone()).await?.header);
        }
        Ok(client.kv().txn(txn.clone()).await?.header)
    }

    async fn apply(&self, operations: Vec<RequestOp>) -> Result<(), Error> {
        let mut operations = operations.into_iter().peekable();
        while operations.peek().is_some() {
            let success = next_batch(&mut operations, self.txn_ops_max);
            let count = success.len() as u64;
            let txn = TxnRequest { success, ..Default::default() };
            self.to.check(self.persist(|| self.write(&txn)).await?)?;
            self.copied.fetch_add(count, Relaxed);
        }
        Ok(())
    }
}

/// Takes the operations for the next transaction: always at least one, whatever its size.
fn next_batch(operations: &mut Peekable<impl Iterator<Item = RequestOp>>, ops_max: usize) -> Vec<RequestOp> {
    let mut batch: Vec<RequestOp> = operations.next().into_iter().collect();
    let mut bytes = batch.iter().map(bytes_in_txn).sum::<usize>();
    while let Some(next) =
        operations.next_if(|next| batch.len() < ops_max && bytes + bytes_in_txn(next) <= TXN_BYTES_MAX)
    {
        bytes += bytes_in_txn(&next);
        batch.push(next);
    }
    batch
}

/// Encoded size, including the field tag and length prefix.
fn bytes_in_txn(operation: &RequestOp) -> usize {
    let length = operation.encoded_len();
    1 + prost::length_delimiter_len(length) + length
}

fn delete(key: Bytes) -> RequestOp {
    RequestOp { request: Some(Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })) }
}

fn put(key: Vec<u8>, value: Bytes) -> RequestOp {
    put_op(PutRequest { key: key.into(), value, ..Default::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transactions_are_split_at_the_destination_limits() {
        let batches = |kib: &[usize], ops_max| {
            let mut operations = kib.iter().map(|&kib| put(b"key".to_vec(), vec![0; kib << 10].into())).peekable();
            let batches =
                std::iter::from_fn(|| Some(next_batch(&mut operations, ops_max)).filter(|batch| !batch.is_empty()));
            batches.map(|batch| batch.len()).collect::<Vec<_>>()
        };
        assert_eq!(batches(&[1; 5], 2), [2, 2, 1]);
        assert_eq!(batches(&[1; 2], 0), [1, 1]);
        assert_eq!(batches(&[500, 500, 500, 500], 128), [3, 1]);
        assert_eq!(batches(&[1535, 1, 1600, 1], 128), [1, 1, 1, 1]);
    }
}
