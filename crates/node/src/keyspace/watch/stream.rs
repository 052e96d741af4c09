//! The receiving half of a watch stream. Merges responses, live events and history into one ordered sequence.

use super::history_scheduler::Ticket;
use super::hub::{HubFull, Shared, Token, WATCHERS_PER_LOCK, wants};
use super::inbox::{Delivery, Inbox, Request};
use super::index::Index;
use super::memory::{FEW_WATCHERS, MemoryWait, Records, Shortage, UNCHARGED_BYTES, watcher_bytes};
use super::metrics::Counted;
use super::queue::{MessageSize, event_bytes};
use super::{MessageDetails, WatchCreate, WatchEvent, WatchMessage};
use crate::common::budget::{CALL_BYTES, COVERED_BYTES_MAX, Charge, Use};
use crate::common::error::Error;
use crate::env::disk_reads;
use quorate_core::{KeyValue, Record, Rejection, Revision};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;
use tokio::time::Instant;

/// More lagging watchers share a scan of the history, because each chunk would have to look them all up again.
const LOOKUPS_MAX: usize = 4096;

/// The receiving half of a watch stream. Dropping it ends all its watchers.
pub struct WatchStream {
    hub: Arc<Shared>,
    inbox: Arc<Inbox>,
    id: Token,
    watchers: BTreeMap<i64, Watcher>,
    /// The watchers that are catching up, indexed by key range here and by next revision in `behind`.
    catching_up: Index<i64>,
    behind: BTreeSet<(Revision, i64)>,
    /// Watchers canceled by compaction but not yet by their client. As in etcd, the client's cancel still gets a
    /// response.
    compacted: BTreeSet<i64>,
    /// Messages to send first: the response to one request, or the events from one chunk of history. No new work starts
    /// until it is empty.
    outbox: VecDeque<Outgoing>,
    next_watch_id: i64,
    /// For each pending progress request, the published revision when it arrived. Later events are held back until the
    /// first request gets its response, or a busy stream would never send one.
    progress_due: VecDeque<Revision>,
    /// When the next periodic progress notification is due, or `None` if no watcher requested them.
    notify_at: Option<Instant>,
    /// Alternates between live events and history when both are available.
    history_is_next: bool,
    /// This stream's position in the history scheduler.
    ticket: Ticket,
    /// The chunk of history in `outbox`, apart from its large revisions.
    backlog: Charge,
    /// The next revision is not small, so there is no point in reading it while the backlogs are full.
    needs_backlog: bool,
    /// The waits for memory to read history, and to build a message. They have separate caps, so that a stream never
    /// waits for memory that it holds itself.
    history_wait: MemoryWait,
    message_wait: MemoryWait,
    /// About the message that was returned last.
    details: MessageDetails,
    failed: bool,
    _counted: Counted,
}

struct Watcher {
    create: Arc<WatchCreate>,
    state: WatcherState,
    /// No events since the last tick of the progress interval.
    quiet: bool,
    accepts_fragments: bool,
    _counted: [Counted; 2],
    _memory: Charge,
}

enum WatcherState {
    Live { token: Token },
    CatchingUp { next_revision: Revision, _slow: Counted },
}

/// A message whose `prev_kv` values have not been looked up yet.
enum Outgoing {
    Ready(WatchMessage),
    /// The cancellation of a watcher that got no memory for `revision`.
    TooLarge {
        watch_id: i64,
        revision: Revision,
    },
    Events(Events),
}

/// One watcher's events up to `revision`.
struct Events {
    watch_id: i64,
    revision: Revision,
    records: Records,
    /// How many of the records have been sent. Those stay in place, so that a part costs only its own length.
    sent: usize,
    /// See [`MessageDetails::store_revision`].
    store_revision: Option<Revision>,
}

/// The outcome of one step of the stream.
enum Step {
    Message(WatchMessage),
    /// More work is available immediately.
    More,
    /// More work is available, but this step was long, so yield first.
    Yield,
    /// There is no work until the stream is woken.
    Wait,
    End,
}

/// Leaves the history queue when a call to `next` returns or is canceled, because the stream's owner may then block on
/// a slow client.
struct NextGuard<'a>(&'a mut WatchStream);

impl Drop for NextGuard<'_> {
    fn drop(&mut self) {
        self.0.ticket.leave(&self.0.hub.scheduler);
    }
}

/// A chunk of history up to `end`, grouped by watcher.
struct Chunk {
    end: Revision,
    found: BTreeMap<i64, Records>,
    kept_bytes: usize,
    /// The watchers that get nothing from this chunk, for lack of memory.
    shortages: BTreeMap<i64, Shortage>,
}

impl WatchStream {
    pub(super) fn new(hub: Arc<Shared>, inbox: Arc<Inbox>, id: Token) -> Self {
        let _counted = Counted::stream(&hub.metrics);
        let backlog = hub.options.budget.empty(Use::WatchBacklog);
        Self {
            hub,
            inbox,
            id,
            watchers: BTreeMap::new(),
            catching_up: Index::new(),
            behind: BTreeSet::new(),
            compacted: BTreeSet::new(),
            outbox: VecDeque::new(),
            next_watch_id: 0,
            progress_due: VecDeque::new(),
            notify_at: None,
            history_is_next: false,
            ticket: Ticket::default(),
            backlog,
            needs_backlog: false,
            history_wait: MemoryWait::default(),
            message_wait: MemoryWait::default(),
            details: MessageDetails::default(),
            failed: false,
            _counted,
        }
    }

    /// Lets a watcher receive a large revision in consecutive messages, so that it is never canceled for the size of
    /// its previous values. Call it on receiving [`WatchMessage::Created`], and check [`details`](Self::details).
    pub fn allow_fragments(&mut self, watch_id: i64) {
        if let Some(watcher) = self.watchers.get_mut(&watch_id) {
            watcher.accepts_fragments = true;
        }
    }

    /// Describes the message that was returned last.
    pub fn details(&self) -> MessageDetails {
        self.details
    }

    /// Makes the stream deliver nothing more.
    pub(crate) fn end(&mut self) {
        self.failed = true;
    }

    /// The progress notifications to send just before the stream is ended. Without one, the client of a quiet watcher
    /// resumes from its last event, and may find that compacted.
    pub fn final_progress(&mut self) -> Vec<WatchMessage> {
        // INVARIANT(watch-bookmark): the outbox may have events from before the notification.
        if self.failed || self.inbox.is_closed() || !self.outbox.is_empty() {
            return Vec::new();
        }
        self.watchers.values_mut().for_each(|watcher| watcher.quiet = true);
        self.notify_progress();
        let ready = self.outbox.drain(..).filter_map(|outgoing| match outgoing {
            Outgoing::Ready(message) => Some(message),
            Outgoing::TooLarge { .. } | Outgoing::Events(_) => None,
        });
        ready.collect()
    }

    /// Whether a watcher is still reading the history.
    pub(crate) fn is_catching_up(&self) -> bool {
        !self.behind.is_empty()
    }

    /// Waits for the next message.
    ///
    /// Returns `None` if the node stops, if history cannot be read (which also stops the node), or if the client has too
    /// many pending requests.
    ///
    /// This method is cancel safe. Once polled, the future must be polled to completion or dropped, because it may
    /// block other streams from reading history.
    pub async fn next(&mut self) -> Option<WatchMessage> {
        let guard = NextGuard(self);
        loop {
            match guard.0.step() {
                Step::Message(message) => return Some(message),
                Step::More => {}
                Step::Yield => tokio::task::yield_now().await,
                Step::Wait => guard.0.changed().await,
                Step::End => return None,
            }
        }
    }

    /// Returns the next message if it is available without waiting or reading history, so that callers can batch
    /// messages. `None` does not mean that the stream has ended; only [`next`](Self::next) reports that.
    pub fn next_ready(&mut self) -> Option<WatchMessage> {
        while !self.outbox.is_empty() || self.behind.is_empty() {
            match self.step() {
                Step::Message(message) => return Some(message),
                Step::More => {}
                Step::Yield | Step::Wait | Step::End => break,
            }
        }
        None
    }

    /// Waits until there may be something to do.
    async fn changed(&self) {
        // A message that waits for memory also holds back progress notifications.
        let notify_at = self.notify_at.into_iter().chain(self.history_wait.retry_at()).min();
        match self.message_wait.retry_at().or(notify_at) {
            // A timeout needs no special handling, because the next step checks the clock.
            Some(at) => drop(tokio::time::timeout_at(at, self.inbox.changed()).await),
            None => self.inbox.changed().await,
        }
    }

    /// Performs one non-blocking step. This determines the order of messages.
    fn step(&mut self) -> Step {
        if self.failed || self.inbox.is_closed() {
            return Step::End;
        }
        if self.message_wait.is_backing_off() {
            return Step::Wait;
        }
        let is_backing_off = self.history_wait.is_backing_off();
        if let Some(outgoing) = self.outbox.pop_front() {
            let step = self.finish(outgoing).unwrap_or_else(|error| self.fail(&error));
            if self.outbox.is_empty() {
                self.backlog.resize(0);
            }
            return step;
        }
        self.backlog.resize(0);
        if let Some(request) = self.inbox.take_request() {
            self.serve(request);
            return Step::More;
        }
        // A periodic notification carries a newer revision than pending progress requests, so it must follow them.
        if self.progress_due.is_empty() && self.notify_at.is_some_and(|at| at <= Instant::now()) {
            self.notify_progress();
            return Step::More;
        }
        if self.behind.is_empty() {
            self.ticket.leave(&self.hub.scheduler);
        } else {
            // Progress requests get no response while any watcher is unsynced.
            self.progress_due.clear();
            let prefer_history = self.history_is_next || !self.inbox.has_delivery();
            if is_backing_off {
                self.ticket.leave(&self.hub.scheduler);
            } else if self.needs_backlog && self.hub.options.budget.is_full(Use::WatchBacklog) {
                // It waits outside the scheduler. There, thousands of such streams would keep taking their turns ahead
                // of a later one that could proceed.
                self.ticket.leave(&self.hub.scheduler);
                self.history_wait.back_off();
            } else if prefer_history && self.ticket.may_read(&self.hub.scheduler, &self.inbox) {
                self.history_is_next = false;
                let outcome = self.catch_up();
                if !self.outbox.is_empty() {
                    // The events are sent first, and other streams may read in the meantime.
                    self.ticket.leave(&self.hub.scheduler);
                }
                // Yield even with events to send. Small messages might never block, letting one client scan all history
                // without a break.
                return outcome.map_or_else(|error| self.fail(&error), |()| Step::Yield);
            }
        }
        self.history_is_next = true;
        let due = self.progress_due.front().copied();
        match self.inbox.take_delivery(due) {
            Some(Delivery::Events { watch_id, records }) => {
                if let Some(revision) = records.last().map(|record| record.rev.main) {
                    let records = Records { list: records, charge: None };
                    let events = Events { watch_id, revision, records, sent: 0, store_revision: None };
                    self.outbox.push_back(Outgoing::Events(events));
                }
                Step::More
            }
            Some(Delivery::Overflow { watch_id, next_revision }) => {
                self.fall_behind(watch_id, next_revision);
                Step::More
            }
            None => match due {
                Some(revision) => {
                    self.report_progress(revision);
                    Step::More
                }
                None => Step::Wait,
            },
        }
    }

    fn fail(&mut self, error: &Error) -> Step {
        tracing::error!(%error, "closing watch stream: failed to read history");
        self.failed = true;
        Step::End
    }

    fn serve(&mut self, request: Request) {
        match request {
            Request::Create(create) => {
                if let Err(reason) = self.create(create) {
                    let revision = self.hub.published();
                    self.emit(WatchMessage::Refused { revision, reason });
                }
            }
            Request::Cancel(watch_id) => {
                if self.remove(watch_id) || self.compacted.remove(&watch_id) {
                    let revision = self.hub.published();
                    self.emit(WatchMessage::Canceled { watch_id, revision, compact_revision: Revision::ZERO });
                }
            }
            Request::Progress => {
                self.progress_due.push_back(self.hub.published());
                self.progress_due.truncate(self.hub.options.stream_requests_max);
            }
        }
    }

    fn emit(&mut self, message: WatchMessage) {
        self.outbox.push_back(Outgoing::Ready(message));
    }

    /// Admits a watcher, or returns the reason for rejecting it.
    fn create(&mut self, create: WatchCreate) -> Result<(), &'static str> {
        create.check()?;
        if self.watchers.contains_key(&create.watch_id) && create.watch_id != 0 {
            return Err("mvcc: duplicate watch ID provided on the WatchStream");
        }
        // etcd has no watcher limits, so use its generic retryable error and append the limit that was reached.
        if self.watchers.len() >= self.hub.options.stream_watchers_max {
            return Err("etcdserver: too many requests: too many watchers on this stream (--max-watchers-per-stream)");
        }
        let watch_id = if create.watch_id == 0 { self.free_watch_id() } else { create.watch_id };
        let create = Arc::new(create);
        let too_many = "etcdserver: too many requests: too many watchers on this member (--max-watchers)";
        let memory = self.hub.options.budget.empty(Use::Watchers);
        if self.watchers.is_empty() && create.range.bytes() <= CALL_BYTES / 4 {
            // The stream has been admitted, perhaps from the reserve, and is useless without a watcher.
            memory.resize(watcher_bytes(&create.range));
        } else {
            let no_memory = "etcdserver: too many requests: no memory for another watcher (--memory-mib)";
            let is_sparing = self.watchers.len() > FEW_WATCHERS;
            memory.try_add_sparing(watcher_bytes(&create.range), is_sparing).map_err(|_| no_memory)?;
        }
        let admission = self.hub.admit(&self.inbox, watch_id, &create).map_err(|HubFull| too_many)?;
        let state = match admission.live {
            Some(token) => WatcherState::Live { token },
            None => self.start_catching_up(watch_id, &create, create.start_revision),
        };
        if create.progress_notify && self.notify_at.is_none() {
            self.notify_at = Some(self.next_notify());
        }
        self.compacted.remove(&watch_id);
        self.watchers.insert(
            watch_id,
            Watcher {
                create,
                state,
                quiet: true,
                accepts_fragments: false,
                _counted: admission.counted,
                _memory: memory,
            },
        );
        self.emit(WatchMessage::Created { watch_id, revision: admission.revision });
        Ok(())
    }

    /// Returns the next id that is not in use.
    fn free_watch_id(&mut self) -> i64 {
        loop {
            let id = self.next_watch_id;
            self.next_watch_id = id.wrapping_add(1);
            if !self.watchers.contains_key(&id) {
                return id;
            }
        }
    }

    /// Removes a watcher. Returns false if the id is unknown.
    fn remove(&mut self, watch_id: i64) -> bool {
        let Some(watcher) = self.watchers.remove(&watch_id) else { return false };
        match watcher.state {
            WatcherState::Live { token } => self.hub.remove_watcher(&self.inbox, watch_id, token),
            WatcherState::CatchingUp { next_revision, .. } => {
                self.behind.remove(&(next_revision, watch_id));
                self.catching_up.remove(&watcher.create.range, watch_id);
            }
        }
        true
    }

    /// Registers a watcher as catching up and returns its new state.
    fn start_catching_up(&mut self, watch_id: i64, create: &WatchCreate, next_revision: Revision) -> WatcherState {
        self.behind.insert((next_revision, watch_id));
        self.catching_up.insert(&create.range, watch_id);
        WatcherState::CatchingUp { next_revision, _slow: Counted::slow_watcher(&self.hub.metrics) }
    }

    /// Starts catching up a watcher that the hub removed after its queue overflowed.
    fn fall_behind(&mut self, watch_id: i64, next_revision: Revision) {
        let Some(create) = self.watchers.get(&watch_id).map(|watcher| watcher.create.clone()) else { return };
        let state = self.start_catching_up(watch_id, &create, next_revision);
        if let Some(watcher) = self.watchers.get_mut(&watch_id) {
            watcher.state = state;
        }
    }

    /// Reads one chunk of history for all lagging watchers, and makes those that have caught up live.
    fn catch_up(&mut self) -> Result<(), Error> {
        self.cancel_compacted();
        self.cancel_skipped();
        let Some((from, _)) = self.behind.first().copied() else { return Ok(()) };
        // A revision that the charge for the call covers is read anyway. Otherwise, thousands of stalled streams would
        // keep a lock's waiter from its one event for minutes.
        let is_full = self.hub.options.budget.is_full(Use::WatchBacklog);
        let chunk = match self.read_chunk(from, self.hub.published(), is_full) {
            // A compaction raced with the read. The next step cancels the watchers that it overtook.
            Err(Error::Rejected(Rejection::Compacted)) if self.hub.history.compacted() > from => return Ok(()),
            chunk => chunk?,
        };
        self.needs_backlog = is_full && chunk.kept_bytes > COVERED_BYTES_MAX;
        if self.needs_backlog {
            return Ok(());
        }
        // A compaction may have deleted part of the chunk during the read. It advances the compacted revision before
        // deleting, so watchers that survive this check have missed nothing.
        self.cancel_compacted();
        let store_revision = Some(self.hub.published());
        self.backlog.resize(chunk.kept_bytes.min(UNCHARGED_BYTES));
        for (watch_id, records) in chunk.found {
            if self.watchers.contains_key(&watch_id) {
                let events = Events { watch_id, revision: chunk.end, records, sent: 0, store_revision };
                self.outbox.push_back(Outgoing::Events(events));
            }
        }
        for (watch_id, shortage) in &chunk.shortages {
            // If other watchers of this stream got the memory, it is free again once they have been served.
            let is_next_in_line = !self.outbox.is_empty() && shortage.error == Error::TooManyAnswerBytes;
            if !is_next_in_line && !self.history_wait.schedule_retry(shortage) {
                self.cancel_too_large(*watch_id, shortage.revision);
            }
        }
        if self.history_wait.retry_at().is_none() {
            self.history_wait = MemoryWait::default();
        }
        let next_revision = chunk.end.next();
        let reached = self.behind.range(..(next_revision, i64::MIN)).copied();
        let served: Vec<_> = reached.filter(|(_, watch_id)| !chunk.shortages.contains_key(watch_id)).collect();
        for (lowest, watch_id) in served {
            self.behind.remove(&(lowest, watch_id));
            self.behind.insert((next_revision, watch_id));
            if let Some(Watcher { state: WatcherState::CatchingUp { next_revision: next, .. }, .. }) =
                self.watchers.get_mut(&watch_id)
            {
                *next = next_revision;
            }
        }
        self.go_live(next_revision);
        Ok(())
    }

    /// Cancels the watchers whose next revision was compacted.
    fn cancel_compacted(&mut self) {
        let compact_revision = self.hub.history.compacted();
        while let Some((_, watch_id)) = self.behind.first().copied().filter(|(next, _)| *next < compact_revision) {
            self.cancel_before(watch_id, compact_revision);
        }
    }

    /// Cancels the watchers that resume after a revision which a recovery has skipped. Their clients have seen writes
    /// that are lost, and must read their keys again.
    fn cancel_skipped(&mut self) {
        for (from, to) in self.hub.history.jumps() {
            let later = self.behind.range((from.next().next(), i64::MIN)..);
            let skipped: Vec<_> = later.take_while(|(next, _)| *next < to).map(|(_, watch_id)| *watch_id).collect();
            skipped.into_iter().for_each(|watch_id| self.cancel_before(watch_id, to));
        }
    }

    fn cancel_before(&mut self, watch_id: i64, compact_revision: Revision) {
        self.remove(watch_id);
        self.await_cancel_request(watch_id);
        self.emit(WatchMessage::Canceled { watch_id, revision: Revision::ZERO, compact_revision });
    }

    /// Cancels a watcher that cannot be sent `revision`.
    fn cancel_too_large(&mut self, watch_id: i64, revision: Revision) {
        if self.remove(watch_id) {
            self.await_cancel_request(watch_id);
            self.outbox.push_back(Outgoing::TooLarge { watch_id, revision });
        }
    }

    fn await_cancel_request(&mut self, watch_id: i64) {
        if self.compacted.len() == self.hub.options.stream_watchers_max {
            self.compacted.pop_first();
        }
        self.compacted.insert(watch_id);
    }

    /// Reads one chunk of history, starting at `from` and ending no later than `to`.
    ///
    /// One that `must_be_small` ends after the first revision that a watcher wants. If it exceeds
    /// [`COVERED_BYTES_MAX`], it may lack part of that revision, and must be dropped.
    fn read_chunk(&self, from: Revision, to: Revision, must_be_small: bool) -> Result<Chunk, Error> {
        // A lagging watcher always needs a published revision. Otherwise it would already have gone live.
        debug_assert!(from <= to, "{from} is not published");
        let mut size = MessageSize::new(&self.hub.options);
        let mut chunk = Chunk { end: to, found: BTreeMap::new(), kept_bytes: 0, shortages: BTreeMap::new() };
        let mut wanted_by = Vec::new();
        let end = self.scan_history(from, to, &mut |record| {
            let has_revision = chunk.kept_bytes > 0 && record.rev.main != size.revision();
            if must_be_small && (has_revision || chunk.kept_bytes > COVERED_BYTES_MAX) || !size.add(&record) {
                chunk.end = size.revision();
                return ControlFlow::Break(());
            }
            self.catching_up.matches(&record.key, &mut |watch_id| {
                if self.needs(watch_id, &record) && !chunk.shortages.contains_key(&watch_id) {
                    wanted_by.push(watch_id);
                }
            });
            if !wanted_by.is_empty() {
                let bytes = event_bytes(&record);
                size.add_bytes((wanted_by.len() - 1) * bytes);
                let record = Arc::new(record);
                for watch_id in wanted_by.drain(..) {
                    let records = chunk.found.entry(watch_id).or_default();
                    records.list.push(record.clone());
                    chunk.kept_bytes += bytes;
                    if chunk.kept_bytes > UNCHARGED_BYTES
                        && let Err(error) = records.charge(&self.hub.options.budget, bytes)
                    {
                        chunk.found.remove(&watch_id);
                        chunk.shortages.insert(watch_id, Shortage { revision: record.rev.main, error });
                    }
                }
            }
            ControlFlow::Continue(())
        })?;
        chunk.end = chunk.end.min(end);
        Ok(chunk)
    }

    /// Visits at least the records that the lagging watchers want, up to the revision that it returns.
    fn scan_history(
        &self,
        from: Revision,
        to: Revision,
        visit: &mut dyn FnMut(Record) -> ControlFlow<()>,
    ) -> Result<Revision, Error> {
        if self.behind.len() > LOOKUPS_MAX {
            return self.hub.history.scan(from, to, visit).map(|()| to);
        }
        let watchers = self.behind.iter().filter_map(|(_, watch_id)| self.watchers.get(watch_id));
        let ranges: Vec<_> = watchers.map(|watcher| &watcher.create.range).collect();
        self.hub.history.scan_ranges(&ranges, from, to, visit)
    }

    /// Whether a lagging watcher wants the record and has not received it. The caller has already matched its key.
    fn needs(&self, watch_id: i64, record: &Record) -> bool {
        self.watchers.get(&watch_id).is_some_and(|watcher| match watcher.state {
            WatcherState::Live { .. } => false,
            WatcherState::CatchingUp { next_revision, .. } => {
                next_revision <= record.rev.main && wants(&watcher.create, record)
            }
        })
    }

    /// Makes watchers live that have received everything before `next_revision`, unless more has been published since.
    fn go_live(&mut self, next_revision: Revision) {
        loop {
            let ready = self.behind.range((next_revision, i64::MIN)..=(next_revision, i64::MAX));
            let watchers: Vec<(i64, Arc<WatchCreate>)> = ready
                .take(WATCHERS_PER_LOCK)
                .filter_map(|(_, watch_id)| Some((*watch_id, self.watchers.get(watch_id)?.create.clone())))
                .collect();
            if watchers.is_empty() {
                return;
            }
            let Some(tokens) = self.hub.go_live(&self.inbox, next_revision, &watchers) else { return };
            for ((watch_id, create), token) in watchers.into_iter().zip(tokens) {
                self.behind.remove(&(next_revision, watch_id));
                self.catching_up.remove(&create.range, watch_id);
                if let Some(watcher) = self.watchers.get_mut(&watch_id) {
                    watcher.state = WatcherState::Live { token };
                }
            }
        }
    }

    /// Responds to the progress requests that arrived at `revision`, whose events have all been delivered.
    ///
    /// INVARIANT(watch-bookmark): progress is reported for a revision only when none of its events are queued or yet to
    /// be queued.
    fn report_progress(&mut self, revision: Revision) {
        debug_assert!(self.behind.is_empty(), "watchers must catch up before progress is reported");
        let starts_later = |watcher: &Watcher| watcher.create.start_revision > revision;
        let skip_response = self.watchers.is_empty() || self.watchers.values().any(starts_later);
        while self.progress_due.front() == Some(&revision) {
            self.progress_due.pop_front();
            if !skip_response {
                self.emit(WatchMessage::Progress { watch_id: -1, revision });
            }
        }
    }

    fn next_notify(&self) -> Instant {
        let interval = self.hub.options.progress_interval;
        Instant::now() + interval + (self.hub.progress_jitter)(interval)
    }

    /// Sends a periodic progress notification to each synced watcher that requested them and was idle for the interval.
    fn notify_progress(&mut self) {
        let (revision, pending) = self.hub.published_and_pending(&self.inbox);
        let pending: BTreeSet<i64> = pending.into_iter().collect();
        let mut subscribers = 0;
        for (watch_id, watcher) in self.watchers.iter_mut().filter(|(_, watcher)| watcher.create.progress_notify) {
            subscribers += 1;
            let was_quiet = std::mem::replace(&mut watcher.quiet, true);
            let synced = match watcher.state {
                WatcherState::Live { .. } => !pending.contains(watch_id) && watcher.create.start_revision <= revision,
                WatcherState::CatchingUp { .. } => false,
            };
            if was_quiet && synced {
                self.outbox.push_back(Outgoing::Ready(WatchMessage::Progress { watch_id: *watch_id, revision }));
            }
        }
        self.notify_at = (subscribers > 0).then(|| self.next_notify());
    }

    fn finish(&mut self, outgoing: Outgoing) -> Result<Step, Error> {
        self.details = MessageDetails::default();
        match outgoing {
            Outgoing::Ready(message) => Ok(Step::Message(message)),
            Outgoing::TooLarge { watch_id, revision } => {
                self.details.is_too_large = true;
                // Clients respond to a compaction by reading the current state, which is what they have to do here.
                // After any other error, they would ask for the same revision again.
                let compact_revision = revision.next();
                Ok(Step::Message(WatchMessage::Canceled { watch_id, revision: Revision::ZERO, compact_revision }))
            }
            // A handoff for each value would start threads faster than they can run, each with its own heap.
            Outgoing::Events(events) if self.needs_disk(&events) => {
                disk_reads::run_in_place(|| self.finish_events(events))
            }
            Outgoing::Events(events) => self.finish_events(events),
        }
    }

    /// Whether a previous value for the next message is not in memory.
    fn needs_disk(&self, pending: &Events) -> bool {
        let unsent = pending.records.list[pending.sent..].iter().take(self.hub.options.queue_events_max);
        self.watchers.get(&pending.watch_id).is_some_and(|watcher| watcher.create.prev_kv)
            && unsent.filter_map(|record| record.replaces).any(|rev| self.hub.history.needs_disk(rev))
    }

    /// Builds a message by looking up `prev_kv`. Events that no longer fit move to the next message.
    fn finish_events(&mut self, mut pending: Events) -> Result<Step, Error> {
        let watch_id = pending.watch_id;
        let Some(watcher) = self.watchers.get_mut(&watch_id) else { return Ok(Step::More) };
        watcher.quiet = false;
        let wants_prev_kv = watcher.create.prev_kv;
        let accepts_fragments = watcher.accepts_fragments;
        // Previous values are only known here and may be larger than the new ones, so the size is checked again.
        let mut size = MessageSize::new(&self.hub.options);
        let unsent = &pending.records.list[pending.sent..];
        let mut events = Vec::with_capacity(unsent.len().min(self.hub.options.queue_events_max));
        let mut charge = None;
        for record in unsent {
            if accepts_fragments && size.bytes() >= UNCHARGED_BYTES || !size.add(record) {
                break;
            }
            let prev_kv = if wants_prev_kv { self.previous(record)? } else { None };
            let prev_bytes = prev_kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len());
            size.add_bytes(prev_bytes);
            if !accepts_fragments
                && size.bytes() > UNCHARGED_BYTES
                && let Err(error) = charge
                    .get_or_insert_with(|| self.hub.options.budget.empty(Use::Reading))
                    .try_add(size_of::<WatchEvent>() + prev_bytes)
            {
                let shortage = Shortage { revision: record.rev.main, error: error.into() };
                return Ok(self.retry_or_cancel(pending, &shortage));
            }
            events.push(WatchEvent { record: Record::clone(record), prev_kv });
        }
        let last = size.revision();
        pending.sent += events.len();
        self.message_wait = MemoryWait::default();
        self.details.store_revision = pending.store_revision;
        let mut revision = pending.revision;
        if let Some(next) = pending.records.list.get(pending.sent) {
            self.details.is_fragment = next.rev.main == last;
            revision = last;
            self.outbox.push_front(Outgoing::Events(pending));
        }
        self.hub.metrics.delivered(events.len());
        Ok(Step::Message(WatchMessage::Events { watch_id, revision, events }))
    }

    fn retry_or_cancel(&mut self, pending: Events, shortage: &Shortage) -> Step {
        if self.message_wait.schedule_retry(shortage) {
            self.outbox.push_front(Outgoing::Events(pending));
        } else {
            self.message_wait = MemoryWait::default();
            self.cancel_too_large(pending.watch_id, shortage.revision);
        }
        // Loading the values has taken a while.
        Step::Yield
    }

    /// Returns the key's value at the revision before the record's, or `None` if that revision has been compacted.
    fn previous(&self, record: &Record) -> Result<Option<KeyValue>, Error> {
        if record.rev.main <= self.hub.history.compacted() {
            return Ok(None);
        }
        let mut replaced = record.replaces;
        while let Some(rev) = replaced {
            let Some(before) = self.hub.history.previous(rev)? else { return Ok(None) };
            if rev.main < record.rev.main {
                return Ok(before.key_value());
            }
            // A transaction may put a key and then delete it.
            replaced = before.replaces;
        }
        Ok(None)
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        let live = self.watchers.values().filter_map(|watcher| match watcher.state {
            WatcherState::Live { token } => Some(token),
            WatcherState::CatchingUp { .. } => None,
        });
        self.hub.end_stream(self.id, &live.collect::<Vec<_>>());
        self.inbox.close();
    }
}
