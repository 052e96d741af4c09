//! Routes published changes to the queues of matching watchers.

use super::history_scheduler::HistoryScheduler;
use super::inbox::Inbox;
use super::index::Index;
use super::metrics::Counted;
use super::{History, ProgressJitter, WatchControl, WatchCreate, WatchMetrics, WatchOptions, WatchStream};
use parking_lot::{Mutex, MutexGuard};
use quorate_core::{Change, Record, Revision};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The watchers of one group. Clones are cheap and share the same hub.
#[derive(Clone)]
pub struct WatchHub {
    shared: Arc<Shared>,
}

impl WatchHub {
    /// Creates a hub for a store whose latest visible revision is `published`.
    pub fn new(
        published: Revision,
        history: Arc<dyn History>,
        options: WatchOptions,
        progress_jitter: ProgressJitter,
    ) -> Self {
        let state = State {
            published,
            index: Index::new(),
            live: BTreeMap::new(),
            inboxes: BTreeMap::new(),
            next_token: 0,
            closed: false,
            suspended: false,
            matches: Vec::new(),
        };
        let shared = Shared {
            state: Mutex::new(state),
            history,
            scheduler: HistoryScheduler::default(),
            options: Arc::new(options),
            progress_jitter,
            metrics: Arc::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Publishes all records after the last published revision, up to `revision`, in order.
    ///
    /// The records must already be visible to readers, and only one thread may publish. The call is ignored if
    /// `revision` has already been published.
    pub fn publish(&self, revision: Revision, records: &[Record]) {
        let mut state = self.shared.state.lock();
        if revision <= state.published {
            return;
        }
        debug_assert!(
            records.windows(2).all(|pair| pair[0].rev < pair[1].rev && pair[1].rev.main <= pair[0].rev.main.next()),
            "INVARIANT(watch-no-gap): the records must be in order, and skip no revision"
        );
        debug_assert!(
            records.last().is_none_or(|record| record.rev.main <= revision),
            "INVARIANT(watch-atomic): a record is published with its revision"
        );
        let is_contiguous = records.first().is_some_and(|record| record.rev.main == state.published.next());
        if !is_contiguous {
            state.send_to_history(revision);
        }
        let mut rest = records;
        while is_contiguous && !rest.is_empty() && !state.live.is_empty() {
            rest = state.fan_out(rest, self.shared.options.fan_out_events_max);
            if !rest.is_empty() {
                // Let streams take the lock between the parts of a large batch.
                MutexGuard::bump(&mut state);
            }
        }
        state.published = revision;
    }

    /// Jumps to `revision` without publishing events, as after installing a snapshot. Live watchers catch up from
    /// history. The new state must already be visible to readers.
    pub fn advance(&self, revision: Revision) {
        self.publish(revision, &[]);
    }

    /// What counts against the limit on watchers. Long keys count as several.
    pub(crate) fn counted_watchers(&self) -> u64 {
        self.metrics().watchers().max(self.metrics().watched_key_bytes() / KEY_BYTES_PER_WATCHER)
    }

    /// The last revision that was published.
    pub fn published(&self) -> Revision {
        self.shared.published()
    }

    /// Opens a stream.
    pub fn stream(&self) -> (WatchControl, WatchStream) {
        let inbox = Arc::new(Inbox::new(self.shared.options.clone(), self.shared.metrics.clone()));
        let mut state = self.shared.state.lock();
        let stream_id = state.take_token();
        if state.closed || state.suspended {
            inbox.close();
        } else {
            state.inboxes.insert(stream_id, inbox.clone());
        }
        drop(state);
        (WatchControl::new(inbox.clone()), WatchStream::new(self.shared.clone(), inbox, stream_id))
    }

    /// Closes all streams, including any opened later.
    pub fn close(&self) {
        let mut state = self.shared.state.lock();
        state.closed = true;
        state.close_streams();
    }

    /// While suspended, the hub behaves as if it were closed.
    pub(crate) fn set_suspended(&self, is_suspended: bool) {
        let mut state = self.shared.state.lock();
        state.suspended = is_suspended;
        if is_suspended {
            state.close_streams();
        }
    }

    /// The hub's metrics.
    pub fn metrics(&self) -> &WatchMetrics {
        &self.shared.metrics
    }
}

/// Identifies a stream, or one registration of a watcher in the index. Never reused, so a late removal is harmless.
pub(super) type Token = u64;

/// The most watchers added or removed per acquisition of the hub's lock, so that publishing is not blocked for long.
pub(super) const WATCHERS_PER_LOCK: usize = 256;

/// The match buffer capacity retained between batches, so that one huge batch does not hold memory forever.
const MATCHES_KEPT: usize = 4096;

/// The average key bytes allowed per watcher, so that the watcher limit also limits memory.
const KEY_BYTES_PER_WATCHER: u64 = 256;

/// The hub state that streams share.
pub(super) struct Shared {
    state: Mutex<State>,
    pub(super) history: Arc<dyn History>,
    pub(super) scheduler: HistoryScheduler,
    pub(super) options: Arc<WatchOptions>,
    pub(super) progress_jitter: ProgressJitter,
    pub(super) metrics: Arc<WatchMetrics>,
}

struct State {
    published: Revision,
    index: Index<Token>,
    /// Every watcher in the index. Ordered, so that streams are woken deterministically.
    live: BTreeMap<Token, Live>,
    inboxes: BTreeMap<Token, Arc<Inbox>>,
    next_token: Token,
    closed: bool,
    suspended: bool,
    /// Pairs of watcher and record offset for the current batch. Empty between batches, and kept to reuse the
    /// allocation.
    matches: Vec<(Token, usize)>,
}

/// A live watcher. One that starts at a future revision is live too, and filters out earlier events.
struct Live {
    watch_id: i64,
    create: Arc<WatchCreate>,
    inbox: Arc<Inbox>,
}

impl Shared {
    pub(super) fn published(&self) -> Revision {
        self.state.lock().published
    }

    /// Atomically reads the published revision and the stream's watchers that have undelivered events.
    pub(super) fn published_and_pending(&self, inbox: &Inbox) -> (Revision, Vec<i64>) {
        let state = self.state.lock();
        (state.published, inbox.pending())
    }

    /// Admits a watcher, and makes it live unless it starts in the past. Returns the current revision; a live watcher
    /// receives everything after it.
    pub(super) fn admit(
        &self,
        inbox: &Arc<Inbox>,
        watch_id: i64,
        create: &Arc<WatchCreate>,
    ) -> Result<Admission, HubFull> {
        // A change is visible before it is published, so a client watching from now may already have read it.
        let visible = self.history.revision();
        let mut state = self.state.lock();
        let watchers_max = self.options.hub_watchers_max as u64;
        let key_bytes = create.range.bytes() as u64;
        if self.metrics.watchers() >= watchers_max
            || self.metrics.watched_key_bytes() + key_bytes > watchers_max.saturating_mul(KEY_BYTES_PER_WATCHER)
        {
            return Err(HubFull);
        }
        let published = state.published;
        let from_now = create.start_revision == Revision::ZERO;
        let revision = if from_now { published.max(visible) } else { published };
        let live = (from_now || create.start_revision > published).then(|| {
            if revision == published {
                state.go_live(inbox, watch_id, create)
            } else {
                let create = WatchCreate { start_revision: revision.next(), ..WatchCreate::clone(create) };
                state.go_live(inbox, watch_id, &Arc::new(create))
            }
        });
        Ok(Admission {
            revision,
            live,
            counted: [Counted::watcher(&self.metrics), Counted::watched_keys(&self.metrics, key_bytes)],
        })
    }

    /// Makes watchers live that have received everything before `next_revision`, provided that it is the next revision
    /// to be published. Returns their tokens in the same order.
    pub(super) fn go_live(
        &self,
        inbox: &Arc<Inbox>,
        next_revision: Revision,
        watchers: &[(i64, Arc<WatchCreate>)],
    ) -> Option<Vec<Token>> {
        let mut state = self.state.lock();
        // INVARIANT(watch-no-gap): a watcher goes live exactly at the next revision to be published.
        if state.published.next() != next_revision {
            return None;
        }
        let tokens = watchers.iter().map(|(watch_id, create)| state.go_live(inbox, *watch_id, create)).collect();
        // The stream may come straight back with its next watchers.
        MutexGuard::unlock_fair(state);
        Some(tokens)
    }

    /// Removes a live watcher and discards its queued events.
    pub(super) fn remove_watcher(&self, inbox: &Inbox, watch_id: i64, token: Token) {
        let mut state = self.state.lock();
        state.unregister(token);
        inbox.close_mailbox(watch_id);
    }

    /// Removes a dropped stream and its live watchers.
    pub(super) fn end_stream(&self, stream_id: Token, live: &[Token]) {
        self.state.lock().inboxes.remove(&stream_id);
        for tokens in live.chunks(WATCHERS_PER_LOCK) {
            let mut state = self.state.lock();
            tokens.iter().for_each(|token| state.unregister(*token));
            MutexGuard::unlock_fair(state);
        }
    }
}

/// An admitted watcher.
pub(super) struct Admission {
    /// The current revision, for the response.
    pub(super) revision: Revision,
    /// The watcher's token in the index, or `None` if it starts in the past.
    pub(super) live: Option<Token>,
    pub(super) counted: [Counted; 2],
}

/// The hub has reached its limit on watchers or on their total key bytes.
pub(super) struct HubFull;

impl State {
    fn close_streams(&mut self) {
        self.index = Index::new();
        self.live.clear();
        for inbox in std::mem::take(&mut self.inboxes).into_values() {
            inbox.close();
        }
    }

    fn take_token(&mut self) -> Token {
        self.next_token += 1;
        self.next_token
    }

    fn go_live(&mut self, inbox: &Arc<Inbox>, watch_id: i64, create: &Arc<WatchCreate>) -> Token {
        let token = self.take_token();
        // Do not register watchers once the hub is closed, so that they need no cleanup.
        if !self.closed && !self.suspended {
            inbox.open(watch_id);
            self.index.insert(&create.range, token);
            self.live.insert(token, Live { watch_id, create: create.clone(), inbox: inbox.clone() });
        }
        token
    }

    fn unregister(&mut self, token: Token) {
        if let Some(live) = self.live.remove(&token) {
            self.index.remove(&live.create.range, token);
        }
    }

    /// Removes watchers given in ascending order. Watchers of one range share a sorted list, so removing them in
    /// reverse avoids shifting its elements.
    fn unregister_all(&mut self, tokens: impl DoubleEndedIterator<Item = Token>) {
        tokens.rev().for_each(|token| self.unregister(token));
    }

    /// Queues a prefix of `records` for the matching watchers, limited by `events_max`. Returns the remaining records.
    ///
    /// INVARIANT(watch-atomic): a watcher receives whole revisions, because its stream must never see part of one.
    fn fan_out<'a>(&mut self, records: &'a [Record], events_max: usize) -> &'a [Record] {
        let mut end = records.len();
        for (offset, record) in records.iter().enumerate() {
            let begins_revision = offset > 0 && records[offset - 1].rev.main != record.rev.main;
            // Stop early, so that any single revision can use almost the whole limit.
            if begins_revision && self.matches.len() >= events_max / 16 {
                end = offset;
                break;
            }
            if self.matches.len() > events_max {
                self.send_matches_to_history(records);
            }
            let Self { index, live, matches, .. } = self;
            index.matches(&record.key, &mut |token| {
                if live.get(&token).is_some_and(|live| wants(&live.create, record)) {
                    matches.push((token, offset));
                }
            });
        }
        let (records, rest) = records.split_at(end);
        self.published = records.last().map_or(self.published, |record| record.rev.main);
        self.deliver(records);
        rest
    }

    /// Adds the matched records to their watchers' queues.
    fn deliver(&mut self, records: &[Record]) {
        let Self { live, matches, .. } = self;
        if matches.is_empty() {
            return;
        }
        matches.sort_unstable();

        let mut shared: Vec<Option<Arc<Record>>> = vec![None; records.len()];
        let mut batch = Vec::new();
        let mut overflowed = Vec::new();
        for group in matches.chunk_by(|a, b| a.0 == b.0) {
            let token = group[0].0;
            batch.clear();
            batch.extend(
                group.iter().map(|(_, offset)| {
                    shared[*offset].get_or_insert_with(|| Arc::new(records[*offset].clone())).clone()
                }),
            );
            if let Some(live) = live.get(&token)
                && !live.inbox.deliver(live.watch_id, &batch)
            {
                overflowed.push(token);
            }
        }
        matches.clear();
        matches.shrink_to(MATCHES_KEPT);
        self.unregister_all(overflowed.into_iter());
    }

    /// Handles a revision that produces too many events. The watchers matched so far read it from history, which is
    /// safe because none of it is queued yet. Watchers first matched later need only its remaining records, and stay
    /// live.
    fn send_matches_to_history(&mut self, records: &[Record]) {
        let mut first_matches = std::mem::take(&mut self.matches);
        first_matches.sort_unstable();
        first_matches.dedup_by_key(|(token, _)| *token);
        let behind: Vec<_> =
            first_matches.into_iter().map(|(token, offset)| (token, records[offset].rev.main)).collect();
        self.read_history(&behind);
    }

    /// Switches every live watcher that starts at or before `to` to reading history.
    fn send_to_history(&mut self, to: Revision) {
        let next = self.published.next();
        let starts = self.live.iter().map(|(token, live)| (*token, live.create.start_revision));
        let behind: Vec<_> =
            starts.filter(|(_, start)| *start <= to).map(|(token, start)| (token, next.max(start))).collect();
        self.read_history(&behind);
    }

    /// Switches live watchers to reading history, each from the given revision.
    fn read_history(&mut self, behind: &[(Token, Revision)]) {
        for (token, next_revision) in behind {
            if let Some(live) = self.live.get(token) {
                live.inbox.send_to_history(live.watch_id, *next_revision);
            }
        }
        self.unregister_all(behind.iter().map(|(token, _)| *token));
    }
}

/// Whether the record passes a watcher's filters and start revision. The caller has already matched its key.
pub(super) fn wants(create: &WatchCreate, record: &Record) -> bool {
    let filtered = match record.change {
        Change::Put { .. } => create.no_put,
        Change::Delete => create.no_delete,
    };
    !filtered && record.rev.main >= create.start_revision
}
