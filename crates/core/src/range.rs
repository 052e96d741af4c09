//! Range reads: [`range`] returns the whole result, and [`RangeCursor`] streams it in bounded chunks.

use crate::key_copier::KeyCopier;
use crate::{
    KeyMeta, KeyRange, KeyValue, RangeReply, RangeRequest, Rejection, Rev, Revision, SortOrder, SortTarget, View,
};
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Ordering;
use core::ops::ControlFlow;

/// Reads a range. Loads only the records it returns, unless it has to sort by value.
///
/// etcd quirk: with a sort target other than the key, no sort order and no filter, only the first `limit` + 1 keys in
/// *key* order are sorted by the target and then truncated to the limit.
///
/// # Errors
/// The outer error is the view's, if a record could not be read. The inner error is [`Rejection::FutureRevision`] or
/// [`Rejection::Compacted`].
pub fn range<V: View>(view: &V, request: &RangeRequest) -> Result<Result<RangeReply, Rejection>, V::Error> {
    match resolve_revision(view, request.revision) {
        Ok(at) => read(view, request, at).map(Ok),
        Err(rejection) => Ok(Err(rejection)),
    }
}

/// Resolves a requested revision to the revision to read at. 0 or less means the latest.
///
/// # Errors
/// [`Rejection::FutureRevision`] and [`Rejection::Compacted`].
pub fn resolve_revision<V: View>(view: &V, wanted: Revision) -> Result<Revision, Rejection> {
    if wanted > view.revision() {
        Err(Rejection::FutureRevision)
    } else if wanted <= Revision::ZERO {
        Ok(view.revision())
    } else if wanted < view.compacted() || view.jump_over(wanted).is_some() {
        Err(Rejection::Compacted)
    } else {
        Ok(wanted)
    }
}

fn read<V: View>(view: &V, request: &RangeRequest, at: Revision) -> Result<RangeReply, V::Error> {
    if request.count_only {
        return Ok(RangeReply { kvs: Vec::new(), more: false, count: view.count(&request.range, at) });
    }
    let limit = limit(request);
    let sort = Sort::of(request);
    // Sorting by anything but the key needs the whole range. Otherwise one hit past the limit is enough for `more`.
    let whole = sort.is_some() && (request.sort_order != SortOrder::None || has_filters(request));
    let hits_max = if whole { usize::MAX } else { limit.saturating_add(1) };
    let Hits { mut hits, seen } = collect(view, request, at, hits_max)?;
    let count = if hits.len() < hits_max { seen as i64 } else { view.count(&request.range, at) };
    let more = hits.len() > limit;

    let kvs = match sort {
        Some(Sort { target: SortTarget::Value, descend }) => {
            let mut kvs = values(view, hits)?;
            kvs.sort_by(|a, b| directed(a.value.cmp(&b.value), descend));
            kvs.truncate(limit);
            if request.keys_only {
                kvs.iter_mut().for_each(|kv| kv.value = Bytes::new());
            }
            kvs
        }
        Some(sort) => {
            sort.apply(&mut hits);
            hits.truncate(limit);
            finish(view, request, hits)?
        }
        None => {
            hits.truncate(limit);
            finish(view, request, hits)?
        }
    };
    Ok(RangeReply { kvs, more, count })
}

/// Maximum number of keys to return.
pub(crate) fn limit(request: &RangeRequest) -> usize {
    match usize::try_from(request.limit) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(limit) => limit,
    }
}

fn has_filters(request: &RangeRequest) -> bool {
    [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision]
        .iter()
        .any(|&revision| revision != Revision::ZERO)
}

fn passes_filters(request: &RangeRequest, meta: &KeyMeta) -> bool {
    let within = |revision: Revision, min: Revision, max: Revision| {
        (min == Revision::ZERO || revision >= min) && (max == Revision::ZERO || revision <= max)
    };
    within(meta.modified.main, request.min_mod_revision, request.max_mod_revision)
        && within(meta.create_revision, request.min_create_revision, request.max_create_revision)
}

/// A matching key. `key` is set only for `keys_only` reads; other reads take it from the record.
struct Hit {
    key: Bytes,
    meta: KeyMeta,
}

/// Returns the value for [`Hit::key`].
fn hit_key(request: &RangeRequest, copier: &mut KeyCopier, key: &[u8]) -> Bytes {
    if request.keys_only { copier.copy(key) } else { Bytes::new() }
}

struct Hits {
    /// The keys that passed the filters and the [`Shortlist`]. Those that sort equally are in the order of the scan.
    hits: Vec<Hit>,
    /// Number of keys scanned.
    seen: usize,
}

/// Scans the range until it has `hits_max` hits: backwards if the request is in descending key order.
fn collect<V: View>(view: &V, request: &RangeRequest, at: Revision, hits_max: usize) -> Result<Hits, V::Error> {
    let mut hits = Vec::new();
    let mut seen = 0;
    let mut copier = KeyCopier::default();
    let mut charged = Ok(());
    let mut shortlist = Shortlist::of(request);
    let mut take = |key: &[u8], meta: KeyMeta| {
        seen += 1;
        if passes_filters(request, &meta) && shortlist.as_mut().is_none_or(|list| list.admits(&meta, &mut hits)) {
            charged = view.keep(size_of::<Hit>() + if request.keys_only { key.len() } else { 0 });
            hits.push(Hit { key: hit_key(request, &mut copier, key), meta });
        }
        if hits.len() == hits_max || charged.is_err() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    match &request.range {
        KeyRange::Single(key) => {
            if let Some(meta) = view.key(key, at) {
                // A single key leaves no iteration to stop.
                let _ = take(key, meta);
            }
        }
        range @ (KeyRange::Interval { .. } | KeyRange::From { .. }) => {
            if request.sort_target == SortTarget::Key && request.sort_order == SortOrder::Descend {
                view.keys_descending(range, at, &mut take);
            } else {
                view.keys(range, at, &mut take);
            }
        }
    }
    charged.map(|()| Hits { hits, seen })
}

/// Converts hits to key-value pairs, loading values unless the request is `keys_only`.
fn finish<V: View>(view: &V, request: &RangeRequest, hits: Vec<Hit>) -> Result<Vec<KeyValue>, V::Error> {
    if request.keys_only { Ok(hits.into_iter().map(Hit::without_value).collect()) } else { values(view, hits) }
}

fn values<V: View>(view: &V, hits: Vec<Hit>) -> Result<Vec<KeyValue>, V::Error> {
    hits.into_iter().map(|hit| value(view, hit.meta.modified)).collect()
}

/// Loads the key-value pair written by the put at `rev`.
///
/// # Errors
/// The view's error if the record could not be read.
///
/// # Panics
/// If the record is a delete. INVARIANT(index-names-puts): the index points to the last put of each live key.
pub(crate) fn value<V: View>(view: &V, rev: Rev) -> Result<KeyValue, V::Error> {
    match view.record(rev)?.into_key_value() {
        Some(kv) => Ok(kv),
        None => unreachable!("the index lists {rev} as a put, but the record is a delete"),
    }
}

impl Hit {
    fn without_value(self) -> KeyValue {
        KeyValue {
            key: self.key,
            create_revision: self.meta.create_revision,
            mod_revision: self.meta.modified.main,
            version: self.meta.version,
            lease: self.meta.lease,
            value: Bytes::new(),
        }
    }
}

/// A sort order other than by key.
struct Sort {
    target: SortTarget,
    descend: bool,
}

impl Sort {
    fn of(request: &RangeRequest) -> Option<Self> {
        let descend = match request.sort_order {
            SortOrder::None | SortOrder::Ascend => false,
            SortOrder::Descend => true,
        };
        if request.sort_target == SortTarget::Key {
            return None;
        }
        Some(Self { target: request.sort_target, descend })
    }

    /// Sorts hits. The sort is stable, so ties stay in key order.
    fn apply(&self, hits: &mut [Hit]) {
        hits.sort_by(|a, b| self.compare(&a.meta, &b.meta));
    }

    fn compare(&self, a: &KeyMeta, b: &KeyMeta) -> Ordering {
        let ascending = match self.target {
            // The scan gives the key order. Values are not in the index, so `read` sorts by them after loading records.
            SortTarget::Key | SortTarget::Value => Ordering::Equal,
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.modified.main.cmp(&b.modified.main),
        };
        directed(ascending, self.descend)
    }
}

/// Drops the hits that cannot be within the limit of a sorted read. Finding a lock's next holder thus sorts no queue.
struct Shortlist {
    sort: Sort,
    /// One more than the limit, which shows whether there are more.
    len: usize,
    /// The last of the best `len` hits, when they were last sorted.
    cutoff: Option<KeyMeta>,
}

impl Shortlist {
    fn of(request: &RangeRequest) -> Option<Self> {
        let sort = Sort::of(request).filter(|sort| sort.target != SortTarget::Value)?;
        Some(Self { sort, len: limit(request).checked_add(1)?, cutoff: None })
    }

    /// Whether a key that follows `hits` in key order may be among the best. Makes room for it.
    fn admits(&mut self, meta: &KeyMeta, hits: &mut Vec<Hit>) -> bool {
        if hits.len() == self.len.saturating_mul(2) {
            self.sort.apply(hits);
            hits.truncate(self.len);
            self.cutoff = hits.last().map(|hit| hit.meta);
        }
        self.cutoff.is_none_or(|cutoff| self.sort.compare(meta, &cutoff).is_lt())
    }
}

fn directed(ordering: Ordering, descend: bool) -> Ordering {
    if descend { ordering.reverse() } else { ordering }
}

/// Reads a range in chunks, in key order, at a fixed revision. Each chunk may use a different view, so the caller need
/// not hold one open between chunks.
///
/// Honours the request's range, revision, limit, `keys_only` and `count_only`. Sorting and filters are not supported,
/// so check [`RangeRequest::is_streamable`] first.
#[derive(Clone, Debug)]
pub struct RangeCursor {
    request: RangeRequest,
    at: Revision,
    /// The part of the range not yet read or counted.
    rest: KeyRange,
    /// How many keys the limit still allows.
    left: usize,
    /// Number of keys found so far.
    count: i64,
}

/// One chunk of a streamed range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RangeChunk {
    /// The next keys, in key order. Empty while the cursor counts the keys beyond the limit.
    pub kvs: Vec<KeyValue>,
    /// Set only in the last chunk.
    pub totals: Option<RangeTotals>,
}

/// The [`RangeReply`] fields that are known only after the whole range has been read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeTotals {
    /// Whether the limit truncated the result.
    pub more: bool,
    /// Keys in the range at the revision.
    pub count: i64,
}

/// Keys per index lookup. Limits the work that is wasted when a chunk fills up early.
const KEYS_PER_LOOKUP: usize = 256;

impl RangeCursor {
    /// Creates a cursor pinned to the request's revision, or to the latest revision of `view` if the request has none.
    ///
    /// # Errors
    /// [`Rejection::FutureRevision`] and [`Rejection::Compacted`].
    pub fn new<V: View>(view: &V, request: &RangeRequest) -> Result<Self, Rejection> {
        let at = resolve_revision(view, request.revision)?;
        let left = if request.count_only { 0 } else { limit(request) };
        Ok(Self { request: request.clone(), at, rest: request.range.clone(), left, count: 0 })
    }

    /// The revision that all chunks are read at.
    pub fn revision(&self) -> Revision {
        self.at
    }

    /// Whether the limit has been reached, so that further chunks only count the remaining keys.
    pub fn is_counting(&self) -> bool {
        self.left == 0
    }

    /// Returns the next chunk. It has at most `keys_max` keys and ends once its payload reaches `bytes_max`, but always
    /// includes one key if any remain. Do not call this again after the last chunk.
    ///
    /// # Errors
    /// The outer error is the view's, if a record could not be read. The inner error is [`Rejection::Compacted`], if
    /// the cursor's revision has been compacted in the meantime.
    pub fn next_chunk<V: View>(
        &mut self,
        view: &V,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<Result<RangeChunk, Rejection>, V::Error> {
        if self.at < view.compacted() {
            return Ok(Err(Rejection::Compacted));
        }
        let keys_max = keys_max.max(1);
        let mut kvs: Vec<KeyValue> = Vec::new();
        let mut bytes = 0;
        while self.left > 0 {
            let wanted = (keys_max - kvs.len()).min(self.left).min(KEYS_PER_LOOKUP);
            let (found, more) = self.look_ahead(view, wanted);
            let found_len = found.len();
            let before = kvs.len();
            for (key, meta) in found {
                if !kvs.is_empty() && bytes >= bytes_max {
                    break;
                }
                let kv = self.read(view, key, meta)?;
                bytes += kv.key.len() + kv.value.len();
                kvs.push(kv);
            }
            let read = &kvs[before..];
            if let Some(last) = read.last() {
                self.rest = self.rest.clone().after(&last.key);
            }
            self.left -= read.len();
            self.count += read.len() as i64;
            if read.len() < found_len {
                return Ok(Ok(RangeChunk { kvs, totals: None }));
            }
            if !more {
                return Ok(Ok(RangeChunk { kvs, totals: Some(RangeTotals { more: false, count: self.count }) }));
            }
            if kvs.len() == keys_max && self.left > 0 {
                return Ok(Ok(RangeChunk { kvs, totals: None }));
            }
        }
        Ok(Ok(RangeChunk { kvs, totals: self.count_remaining(view) }))
    }

    /// Skips exactly `keys` keys and returns the revisions of their records, for a caller that loads those itself.
    /// Returns `None` and skips nothing unless more keys follow, or if the request needs no values. Read the rest with
    /// [`next_chunk`](Self::next_chunk).
    pub fn skip_records<V: View>(&mut self, view: &V, keys: usize) -> Option<Vec<Rev>> {
        if self.request.keys_only || self.left <= keys || self.at < view.compacted() {
            return None;
        }
        let mut revs = Vec::with_capacity(keys);
        let mut rest = None;
        let mut last_key = Vec::new();
        view.keys(&self.rest, self.at, &mut |key, meta| {
            if revs.len() == keys {
                rest = Some(self.rest.clone().after(&last_key));
                return ControlFlow::Break(());
            }
            revs.push(meta.modified);
            if revs.len() == keys {
                last_key = key.to_vec();
            }
            ControlFlow::Continue(())
        });
        self.rest = rest.filter(|_| keys > 0)?;
        self.left -= keys;
        self.count += keys as i64;
        Some(revs)
    }

    /// Counts one batch of the keys beyond the limit. Returns the totals after the last batch.
    fn count_remaining<V: View>(&mut self, view: &V) -> Option<RangeTotals> {
        let (count, last) = view.count_some(&self.rest, self.at);
        self.count += count;
        if let Some(last) = last {
            self.rest = self.rest.clone().after(&last);
            return None;
        }
        let more = !self.request.count_only;
        Some(RangeTotals { more, count: self.count })
    }

    fn read<V: View>(&self, view: &V, key: Bytes, meta: KeyMeta) -> Result<KeyValue, V::Error> {
        if self.request.keys_only { Ok(Hit { key, meta }.without_value()) } else { value(view, meta.modified) }
    }

    /// Returns the next `wanted` keys and whether more follow. As in [`Hit`], only `keys_only` reads copy the key.
    fn look_ahead<V: View>(&self, view: &V, wanted: usize) -> (Vec<(Bytes, KeyMeta)>, bool) {
        let mut found = Vec::new();
        let mut copier = KeyCopier::default();
        let mut more = false;
        view.keys(&self.rest, self.at, &mut |key, meta| {
            if found.len() == wanted {
                more = true;
                return ControlFlow::Break(());
            }
            found.push((hit_key(&self.request, &mut copier, key), meta));
            ControlFlow::Continue(())
        });
        (found, more)
    }
}

impl RangeRequest {
    /// Whether the request is in ascending key order and has no filters, so that a [`RangeCursor`] can serve it.
    pub fn is_streamable(&self) -> bool {
        self.sort_order != SortOrder::Descend && self.sort_target == SortTarget::Key && !has_filters(self)
    }
}
