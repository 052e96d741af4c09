//! Limits the concurrency and total memory of long reads.
//!
//! A read occupies its caller's thread only briefly at a time, and reads alone cannot exhaust memory. A step
//! first runs on the records in memory. If it needs another, it runs again on a thread that may wait for the disk.

use crate::common::bounded_view::BoundedView;
use crate::common::budget::{Budget, Charge, Use};
use crate::common::error::Error;
use crate::common::fair_share::{self, Bulk, SMALL_BYTES_MAX, STEP_BYTES, Share};
use crate::env::disk_reads;
use futures::stream::{FuturesOrdered, StreamExt};
use quorate_core::{KeyRange, KeyValue, RangeChunk, RangeCursor, RangeReply, RangeRequest, Rev};
use quorate_storage::{ReadView, with_low_priority};
use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// The keys and bytes read before yielding to other requests.
const KEYS_PER_STEP: usize = 1000;
const BYTES_PER_STEP: usize = 1 << 20;
/// The keys that a read which cannot be split may look at without a thread of its own. It looks only at the index for
/// most of them: [`BYTES_PER_STEP`] limits the records.
const SHORT_READ_KEYS_MAX: usize = 8000;
/// On its thread, such a read is charged for this many bytes at a time, because the budget has a lock.
const UNCHARGED_BYTES_MAX: usize = 32 << 10;

/// After its first step, a range is read in parts of this many keys, each by a task of its own.
const KEYS_PER_PART: usize = 250;
const PARTS_IN_FLIGHT_MAX: usize = 8;
/// For the rest of a window, once another keyspace needs the member too.
const KEYS_PER_PACED_PART: usize = 16;
/// The keys whose records are sorted by revision together.
const KEYS_PER_WINDOW: usize = 1 << 20;

/// Each long read holds its whole response in memory, and running more at once would not make them faster.
pub(super) const CONCURRENT_READS_MAX: usize = 4;

/// Permission to run one long read. Tracks the read's memory until dropped.
pub(crate) struct ReadPermit {
    memory: Charge,
    _place: Charge,
}

impl ReadPermit {
    pub(super) fn new(place: Charge) -> Self {
        Self { memory: place.budget().empty(Use::Reading), _place: place }
    }

    /// After an error, the read must free its memory and drop the permit.
    fn charge(&self, bytes: usize) -> Result<(), Error> {
        Ok(self.memory.try_add(bytes)?)
    }
}

/// Reads a range in key order, yielding between steps. Returns `None` if the read needs a permit and none is available.
pub(crate) async fn range(
    view: &ReadView,
    request: &RangeRequest,
    budget: &Budget,
    share: &Share,
    read_permit: Option<ReadPermit>,
) -> Result<Option<RangeReply>, Error> {
    if matches!(request.range, KeyRange::Single(_)) {
        let reply = one_key(view, request).await?;
        share.record(cost_bytes(&reply.kvs));
        return Ok(Some(reply));
    }
    let mut cursor = RangeCursor::new(view, request)?;
    let mut reply = RangeReply::default();
    let mut read_permit = read_permit.map(Arc::new);
    loop {
        let chunk = if reply.kvs.is_empty() && share.is_paced() {
            // The range may be a small one, which must not queue behind its keyspace's lists.
            let chunk = next_chunk(view, &mut cursor, KEYS_PER_STEP, SMALL_BYTES_MAX).await?;
            share.record(cost_bytes(&chunk.kvs));
            chunk
        } else {
            next_chunk_in_turn(view, &mut cursor, share, KEYS_PER_STEP, BYTES_PER_STEP).await?
        };
        // Counting takes time but no memory, so it needs no permit.
        if read_permit.is_none() && chunk.totals.is_none() && !cursor.is_counting() {
            let Some(place) = budget.try_reserve(Use::LongReads, 1) else { return Ok(None) };
            read_permit = Some(Arc::new(ReadPermit::new(place)));
        }
        if let Some(read_permit) = &read_permit {
            read_permit.charge(chunk.kvs.iter().map(held_bytes).sum())?;
        }
        reply.kvs.extend(chunk.kvs);
        if let Some(totals) = chunk.totals {
            reply.more = totals.more;
            reply.count = totals.count;
            return Ok(Some(reply));
        }
        if let (Some(read_permit), Ok(runtime)) = (&read_permit, Handle::try_current()) {
            let reader = PartReader { view, share, read_permit, runtime };
            while reader.read_window(&mut cursor, &mut reply.kvs).await? {}
        }
        tokio::task::yield_now().await;
    }
}

async fn one_key(view: &ReadView, request: &RangeRequest) -> Result<RangeReply, Error> {
    if let Some(reply) = in_memory(view, |view| Ok(quorate_core::range(view, request)??)) {
        return reply;
    }
    let view = view.clone();
    let request = request.clone();
    Ok(Box::pin(disk_reads::run(move || quorate_core::range(&view, &request))).await???)
}

/// As [`next_chunk`], within the keyspace's share of the member. Cancel-safe.
pub(crate) async fn next_chunk_in_turn(
    view: &ReadView,
    cursor: &mut RangeCursor,
    share: &Share,
    keys_max: usize,
    bytes_max: usize,
) -> Result<RangeChunk, Error> {
    let turn = share.turn(Bulk::Read).await;
    let bytes_max = if turn.is_some() { bytes_max.min(STEP_BYTES) } else { bytes_max };
    let chunk = next_chunk(view, cursor, keys_max, bytes_max).await?;
    let cost = cost_bytes(&chunk.kvs);
    share.record(cost);
    if let Some(turn) = turn {
        turn.end_with_response(cost);
    }
    Ok(chunk)
}

fn cost_bytes(kvs: &[KeyValue]) -> usize {
    fair_share::cost_bytes(kvs.len(), kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum())
}

/// [`RangeCursor::next_chunk`], without blocking the caller's thread on the disk. Cancel-safe.
async fn next_chunk(
    view: &ReadView,
    cursor: &mut RangeCursor,
    keys_max: usize,
    bytes_max: usize,
) -> Result<RangeChunk, Error> {
    let mut next = cursor.clone();
    if let Some(chunk) = in_memory(view, |view| Ok(next.next_chunk(view, keys_max, bytes_max)??)) {
        *cursor = next;
        return chunk;
    }
    let view = view.clone();
    let mut next = cursor.clone();
    let read = move || (next.next_chunk(&view, keys_max, bytes_max), next);
    let (chunk, next) = Box::pin(disk_reads::run(read)).await?;
    *cursor = next;
    Ok(chunk??)
}

/// Runs `read` without a budget. Returns `None` if it needs a record that is not in memory.
fn in_memory<T>(view: &ReadView, read: impl FnOnce(&BoundedView<'_>) -> Result<T, Error>) -> Option<Result<T, Error>> {
    let spend = |_: usize, _: usize| Ok(());
    let view = BoundedView::in_memory(view, &spend);
    let outcome = read(&view);
    (!view.needs_disk()).then_some(outcome)
}

/// Reads the middle of a large range. Its values are scattered over the disk, but in the order of their revisions many
/// share a page. They are therefore read in that order, by several threads, which give way to other requests.
struct PartReader<'a> {
    view: &'a ReadView,
    share: &'a Share,
    read_permit: &'a Arc<ReadPermit>,
    runtime: Handle,
}

/// A record, and its position in the reply.
type Wanted = (Rev, usize);

impl PartReader<'_> {
    /// Appends the next keys to `kvs`. Returns whether there were any to read this way.
    async fn read_window(&self, cursor: &mut RangeCursor, kvs: &mut Vec<KeyValue>) -> Result<bool, Error> {
        let mut wanted: Vec<Wanted> = Vec::new();
        while wanted.len() < KEYS_PER_WINDOW
            && !self.share.needs_small_steps()
            && let Some(revs) = cursor.skip_records(self.view, KEYS_PER_PART)
        {
            self.read_permit.charge(revs.len() * size_of::<KeyValue>())?;
            let start = kvs.len();
            kvs.resize_with(start + revs.len(), KeyValue::default);
            wanted.extend(revs.into_iter().zip(start..));
            if wanted.len().is_multiple_of(KEYS_PER_STEP) {
                tokio::task::yield_now().await;
            }
        }
        if wanted.is_empty() {
            return Ok(false);
        }
        let sort = move || {
            wanted.sort_unstable();
            wanted
        };
        self.load(&disk_reads::run(sort).await?, kvs).await.map(|()| true)
    }

    async fn load(&self, mut wanted: &[Wanted], kvs: &mut [KeyValue]) -> Result<(), Error> {
        let mut parts = FuturesOrdered::new();
        loop {
            let mut turn = None;
            if !self.share.needs_small_steps() {
                while parts.len() < PARTS_IN_FLIGHT_MAX && !wanted.is_empty() {
                    parts.push_back(self.start_part(&mut wanted, KEYS_PER_PART));
                }
            } else if parts.is_empty() && !wanted.is_empty() {
                turn = self.share.turn(Bulk::Read).await;
                parts.push_back(self.start_part(&mut wanted, KEYS_PER_PACED_PART));
            }
            let Some(part) = parts.next().await else { return Ok(()) };
            let loaded = match part.unwrap_or(Err(Error::Stopped)).flatten() {
                Ok(loaded) => loaded,
                Err(error) => {
                    // The other parts share the permit, whose memory the client's next read may need.
                    while parts.next().await.is_some() {}
                    return Err(error);
                }
            };
            let bytes = loaded.iter().map(|(_, kv)| kv.key.len() + kv.value.len()).sum();
            let cost = fair_share::cost_bytes(loaded.len(), bytes);
            self.share.record(cost);
            if let Some(turn) = turn {
                turn.end_with_response(cost);
            }
            loaded.into_iter().for_each(|(position, kv)| kvs[position] = kv);
        }
    }

    /// Takes up to `keys` from the start of `wanted`.
    fn start_part(&self, wanted: &mut &[Wanted], keys: usize) -> JoinHandle<Result<Result<Loaded, Error>, Error>> {
        let part = wanted.split_off(..keys.min(wanted.len())).unwrap_or_default().to_vec();
        let view = self.view.clone();
        let read_permit = self.read_permit.clone();
        self.runtime.spawn(disk_reads::run(move || with_low_priority(|| load_part(&view, &part, &read_permit))))
    }
}

/// Values with their positions in the reply.
type Loaded = Vec<(usize, KeyValue)>;

fn load_part(view: &ReadView, part: &[Wanted], read_permit: &ReadPermit) -> Result<Loaded, Error> {
    let revs: Vec<Rev> = part.iter().map(|(rev, _)| *rev).collect();
    let mut loaded = Vec::with_capacity(part.len());
    let mut step_bytes = 0;
    let mut charged = Ok(());
    view.listed_records(&revs, &mut |index, record| {
        let kv = record.into_key_value().expect("the index points to puts");
        step_bytes += kv.key.len() + kv.value.len();
        loaded.push((part[index].1, kv));
        if step_bytes >= BYTES_PER_STEP {
            charged = read_permit.charge(std::mem::take(&mut step_bytes));
        }
        if charged.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    charged?;
    read_permit.charge(step_bytes).map(|()| loaded)
}

fn held_bytes(kv: &KeyValue) -> usize {
    size_of::<KeyValue>() + kv.key.len() + kv.value.len()
}

/// Runs a read that cannot be split into steps, and hands `read` back. The result is `None` if the read exceeds one
/// step's budget, which is small while the keyspace is paced.
pub(crate) async fn try_short<T: Send + 'static, R: Fn(&BoundedView<'_>) -> Result<T, Error> + Send + 'static>(
    view: &ReadView,
    share: &Arc<Share>,
    read: R,
) -> Result<(Option<Result<T, Error>>, R), Error> {
    let (outcome, needs_disk) = try_step(view, share, &read, Source::Memory);
    if !needs_disk {
        return Ok((outcome, read));
    }
    let view = view.clone();
    let share = share.clone();
    Box::pin(disk_reads::run(move || (try_step(&view, &share, &read, Source::Disk).0, read))).await
}

/// The slowest place from which a read may take records.
#[derive(Clone, Copy)]
enum Source {
    Memory,
    Disk,
}

/// Runs a read within one step's budget. Returns its result unless it was aborted, and whether it needs the disk.
fn try_step<T>(
    view: &ReadView,
    share: &Share,
    read: &impl Fn(&BoundedView<'_>) -> Result<T, Error>,
    source: Source,
) -> (Option<Result<T, Error>>, bool) {
    let (keys_max, bytes_max) =
        if share.needs_small_steps() { (KEYS_PER_STEP, STEP_BYTES) } else { (SHORT_READ_KEYS_MAX, BYTES_PER_STEP) };
    let spent = Cell::new((0, 0));
    let spend = |keys: usize, bytes: usize| {
        let (all_keys, all_bytes) = spent.get();
        if all_keys >= keys_max || all_bytes >= bytes_max {
            // This error only aborts the read. The caller never sees it.
            return Err(Error::TooManyAnswerBytes);
        }
        spent.set((all_keys + keys, all_bytes + bytes));
        Ok(())
    };
    let view = match source {
        Source::Memory => BoundedView::in_memory(view, &spend),
        Source::Disk => BoundedView::new(view, &spend),
    };
    let outcome = read(&view);
    let (keys, bytes) = spent.get();
    share.record(fair_share::cost_bytes(keys, bytes));
    let needs_disk = view.needs_disk();
    (view.into_abort().is_none().then_some(outcome), needs_disk)
}

/// Runs a read that cannot be split into steps, unless it is canceled. Call it on a thread that may block.
pub(crate) fn run_to_completion<T>(
    view: &ReadView,
    read_permit: &ReadPermit,
    share: &Share,
    is_canceled: &dyn Fn() -> bool,
    read: &impl Fn(&BoundedView<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let uncharged = Cell::new((0, 0));
    let charge = || {
        let (keys, bytes) = uncharged.take();
        share.record(fair_share::cost_bytes(keys, bytes));
        if is_canceled() { Err(Error::Stopped) } else { read_permit.charge(bytes) }
    };
    let spend = |keys: usize, bytes: usize| {
        uncharged.update(|(all_keys, all_bytes)| (all_keys + keys, all_bytes + bytes));
        let (keys, bytes) = uncharged.get();
        if fair_share::cost_bytes(keys, bytes) < UNCHARGED_BYTES_MAX { Ok(()) } else { charge() }
    };
    let view = BoundedView::new(view, &spend);
    let outcome = read(&view);
    view.into_abort().map_or_else(charge, Err).and(outcome)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use quorate_core::{Change, Delta, GroupId, LeaseId, Record, Revision, SortOrder};
    use quorate_storage::engine::MemoryEngine;
    use quorate_storage::{Applied, Store, StoreConfig};
    use std::assert_matches;

    /// A store with the keys `0000` to `9999`, which were written in another order.
    fn store() -> Store {
        store_with(StoreConfig::default())
    }

    fn store_with(config: StoreConfig) -> Store {
        let store = Store::open(Arc::new(MemoryEngine::default()), GroupId::DEFAULT, config).unwrap();
        let revision = Revision::INITIAL.next();
        let change = Change::Put { create_revision: revision, version: 1, lease: LeaseId::NONE, value: Bytes::new() };
        let records = (0..10_000).map(|sub| Record {
            rev: Rev::new(revision, sub),
            key: format!("{:04}", sub * 7919 % 10_000).into(),
            change: change.clone(),
            replaces: None,
        });
        let mut writer = store.writer();
        writer.commit(Delta { records: records.collect(), ..Delta::default() }, Applied { term: 1, index: 1 });
        writer.publish();
        drop(writer);
        store
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_range_that_is_read_in_parts_equals_one_that_is_not() {
        // Only some records fit in the cache.
        let store = store_with(StoreConfig { cache_bytes_max: 200_000, ..StoreConfig::default() });
        let reads = Budget::new(None);
        store.flush().unwrap();
        let view = store.view();
        for start in ["0000", "0001", "8749", "8750", "8751"] {
            for limit in [0, 1000, 1001, 1250, 1251, 9999, 10_000, 10_001] {
                let request = RangeRequest { limit, ..RangeRequest::new(KeyRange::From { start: start.into() }) };
                let reply = range(&view, &request, &reads, &Share::new(1), None).await.unwrap().unwrap();
                assert!(reply == quorate_core::range(&view, &request).unwrap().unwrap(), "{start}, limit {limit}");
            }
        }
        let all = RangeRequest::new(KeyRange::From { start: "0".into() });
        let small = Budget::new(None).with_cap(Use::Reading, 5000 * size_of::<KeyValue>());
        let result = range(&view, &all, &small, &Share::new(1), None).await;
        assert_matches!(result, Err(Error::AnswerTooLarge { .. } | Error::TooManyAnswerBytes));
        assert_eq!(small.used(Use::Reading), 0);
    }

    #[test]
    fn either_end_of_a_large_range_is_read_and_counted_inline() {
        let store = store();
        let revision = Revision::INITIAL.next();
        let all =
            RangeRequest { min_mod_revision: revision, ..RangeRequest::new(KeyRange::From { start: "0".into() }) };
        let read = |sort_order, limit| {
            let request = RangeRequest { sort_order, limit, ..all.clone() };
            try_step(&store.view(), &Share::new(1), &|view| Ok(quorate_core::range(view, &request)??), Source::Memory).0
        };
        for (order, key) in [(SortOrder::Ascend, "0000"), (SortOrder::Descend, "9999")] {
            let reply = read(order, 1).expect("the read fits in one step").unwrap();
            assert_eq!((&reply.kvs[0].key[..], reply.more, reply.count), (key.as_bytes(), true, 10_000));
            assert!(read(order, 0).is_none(), "reading everything exceeds one step");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pacing_delays_only_large_ranges_and_changes_no_result() {
        let view = store().view();
        let reads = Budget::new(None);
        let share = Share::new(1);
        let neighbour = share.neighbour();
        share.record(1 << 30);
        (0..1000).for_each(|_| neighbour.record(1));
        tokio::time::advance(std::time::Duration::from_millis(100)).await;
        for (limit, is_delayed) in [(0, true), (10, false), (5000, true)] {
            let request = RangeRequest { limit, ..RangeRequest::new(KeyRange::From { start: "0".into() }) };
            let began = tokio::time::Instant::now();
            let reply = range(&view, &request, &reads, &share, None).await.unwrap().unwrap();
            assert!(reply == quorate_core::range(&view, &request).unwrap().unwrap(), "limit {limit}");
            assert_eq!(!began.elapsed().is_zero(), is_delayed, "limit {limit}");
        }
    }
}
