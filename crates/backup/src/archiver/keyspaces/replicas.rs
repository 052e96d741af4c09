//! Tracks this member's replicas of named keyspaces, publishes their status and uploads their bases.

use super::super::bases::{self, BaseKind};
use super::super::context::Context;
use super::super::status::{StatusReader, Task};
use super::stream::Stream;
use crate::error::Result;
use crate::format::{Home, Mark, TimelineId};
use futures::StreamExt;
use parking_lot::Mutex;
use quorate_core::GroupId;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

/// The most bases that a member uploads at once. Each buffers one part of its upload.
const BASES_MAX: usize = 4;

/// What the archiver's loops share.
pub(super) struct Replicas<'a> {
    /// The default keyspace's.
    pub context: &'a Context,
    /// By replica ID.
    pub streams: Mutex<BTreeMap<u32, Arc<Stream>>>,
    pub ledger: Mutex<Ledger>,
    /// Logs the failures of all keyspaces, which mostly have one cause.
    pub log: StatusReader,
}

/// The content of this member's next head.
#[derive(Default)]
pub(super) struct Ledger {
    /// `None` until the default keyspace has begun one.
    pub timeline: Option<TimelineId>,
    pub marks: BTreeMap<GroupId, Mark>,
    /// Whether the head must not wait for its interval, because another leader could not continue from the last one.
    pub is_urgent: bool,
    /// False while this member lacks the archive's key, or cannot find out whether the archive has one.
    pub may_upload: bool,
}

impl Replicas<'_> {
    pub(super) fn streams(&self) -> Vec<Arc<Stream>> {
        self.streams.lock().values().cloned().collect()
    }

    pub(super) fn active_streams(&self) -> Vec<Arc<Stream>> {
        self.streams.lock().values().filter(|stream| !stream.rests()).cloned().collect()
    }

    /// Follows the replicas that start and stop, and publishes the status of each.
    pub(super) fn observe_all(&self) {
        let sources = match self.context.source.named_keyspaces() {
            Ok(sources) => sources,
            Err(error) => return self.log.log_failure(&error.into()),
        };
        let mut streams = self.streams.lock();
        let mut before = std::mem::take(&mut *streams);
        for (id, source) in sources {
            // A replica that has restarted keeps its ID, but may have been recovered meanwhile.
            let same = before.extract_if(id..=id, |_, stream| stream.context.source.reads_same_replica(&source)).next();
            let stream =
                same.map_or_else(|| Arc::new(Stream::new(self.context.for_keyspace(source))), |(_, stream)| stream);
            self.observe(&stream);
            streams.insert(id, stream);
        }
        before.values().for_each(|stream| stream.has_ended.store(true, Ordering::Relaxed));
        let statuses =
            streams.values().map(|it| (it.context.node.keyspace_name().to_owned(), it.context.status.clone()));
        self.context.status.set_keyspaces(statuses.collect());
    }

    /// Publishes the status of one replica, and decides whether it may rest.
    pub(super) fn observe(&self, stream: &Arc<Stream>) {
        let Context { source, status, .. } = &stream.context;
        if !stream.leads() && stream.tail().is_none() {
            stream.has_work.store(false, Ordering::Relaxed);
            return status.end();
        }
        status.begin();
        status.applied(source.next_index());
        let is_base_due = self.base_due(stream.clone()).is_some();
        let current = status.get();
        let is_behind = status.archived_index() < source.next_index() || !current.lag.is_zero();
        stream.has_work.store(is_base_due || is_behind || current.error.is_some(), Ordering::Relaxed);
        source.report(current.lag, current.last_gap, current.error);
        source.report_restorable(status.restorable_index());
    }

    /// Uploads the bases that are due among `streams`, and returns whether there were any.
    pub(super) async fn upload_bases(&self, streams: Vec<Arc<Stream>>) -> bool {
        let mut due: Vec<_> = streams.into_iter().filter_map(|stream| self.base_due(stream)).collect();
        // A keyspace that cannot be restored at all comes first. The periodic bases of the others take turns with it.
        due.sort_by_key(|(_, _, kind)| *kind == BaseKind::Periodic);
        let urgent = due.iter().filter(|(_, _, kind)| *kind != BaseKind::Periodic).count();
        due.truncate(urgent.max(BASES_MAX));
        let is_any_due = !due.is_empty();
        let upload = |(stream, home, kind): (Arc<Stream>, Home, BaseKind)| async move {
            let outcome = self.upload_base(&stream, home, kind).await;
            let mut attempts = stream.base_attempts.lock();
            attempts.retry_at = attempts.backoff.after(outcome.is_ok()).map(|delay| Instant::now() + delay);
            stream.context.status.record(Task::Base, outcome.as_ref().err());
            outcome.map_err(|error| error.in_keyspace(stream.name())).unwrap_or_else(|it| self.log.log_failure(&it));
        };
        futures::stream::iter(due).for_each_concurrent(BASES_MAX, upload).await;
        is_any_due
    }

    fn base_due(&self, stream: Arc<Stream>) -> Option<(Arc<Stream>, Home, BaseKind)> {
        let track = stream.tail()?.track;
        let ledger = self.ledger.lock();
        let mark = ledger.marks.get(&stream.keyspace).filter(|mark| mark.track == track && ledger.may_upload)?;
        stream.context.status.base_taken(mark.base.as_ref().map(|base| base.time_ms));
        if let Some(base) = &mark.base {
            // A mark names only the newest base. A log that is complete from index 0 has had one since its track began.
            let track_start_ms = track.timeline.created_ms().min(base.time_ms);
            stream.context.status.open_window(if mark.run_first == 0 { track_start_ms } else { base.time_ms });
        }
        let run_without_base = mark.base.is_none().then_some(mark.run_first);
        let kind = bases::due(&stream.context, run_without_base, mark.base.as_ref());
        let is_waiting = stream.base_attempts.lock().retry_at.is_some_and(|at| at > Instant::now());
        Some((stream, Home::Shared(ledger.timeline?, track), kind.filter(|_| !is_waiting)?))
    }

    async fn upload_base(&self, stream: &Stream, home: Home, kind: BaseKind) -> Result<()> {
        // The upload would wait for a log that this member no longer archives. Meanwhile it would delay the other
        // keyspaces' bases, and keep a failed replica from opening its engine again.
        let is_obsolete = || {
            stream.has_ended.load(Ordering::Relaxed)
                || stream.tail().is_none_or(|tail| home != Home::Shared(home.timeline(), tail.track))
        };
        let Some(base) = bases::upload(&stream.context, home, kind, is_obsolete).await? else { return Ok(()) };
        let ledger = &mut *self.ledger.lock();
        // There may have been a gap or a new timeline during the upload.
        if let Some(mark) = ledger.marks.get_mut(&stream.keyspace)
            && ledger.timeline.is_some_and(|timeline| home == Home::Shared(timeline, mark.track))
            && base.next >= mark.run_first
        {
            mark.base = Some(base);
            ledger.is_urgent = true;
        }
        Ok(())
    }
}
