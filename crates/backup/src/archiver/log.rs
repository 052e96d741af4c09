//! Uploads applied entries as segments.

use super::clock::now_ms;
use super::context::Context;
use super::expected::Verdict;
use super::resume::{Tail, find_tail, record_gap, was_recovered_since};
use super::status::Task;
use super::tip;
use crate::catalog::members;
use crate::error::Result;
use crate::format::{
    Cause, FrameWriter, Head, Home, Member, Name, Segment, TimelineId, encode_entries, entry_hash, entry_time_ms,
};
use crate::placement;
use crate::times::SKEW_MS;
use bytes::Bytes;
use quorate_core::Revision;
use quorate_node::KeyspaceSettings;
use quorate_node::archive::{ArchiveSource, CommittedEntry};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, timeout};

pub(super) const UPLOAD_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time between two heads, in uploads.
const UPLOADS_PER_HEAD: u32 = 4;
/// The same once nothing has been written for [`QUIET_MS`]. Every head is a request, and a version in some buckets.
const UPLOADS_PER_QUIET_HEAD: u32 = 30;
pub(super) const QUIET_MS: u64 = 120_000;
const SEGMENT_BYTES: u64 = 8 << 20;

pub(super) struct LogWriter<'a> {
    context: &'a Context,
    /// `None` until the archive has been listed.
    tail: Option<Tail>,
    /// `None` until this leader has written a head.
    uploads_since_head: Option<u32>,
    /// Announces the timeline after a leader change and after a gap, when it may need a base.
    started: watch::Sender<Option<TimelineId>>,
    /// The keyspace's placement, once the timeline is known to have it.
    placement: Option<KeyspaceSettings>,
}

/// What one upload has to do.
struct Round {
    /// From [`confirmed_time_ms`].
    time_ms: u64,
    is_idle: bool,
    is_head_due: bool,
    is_last: bool,
}

/// A segment that is ready to upload.
pub(super) struct Encoded {
    pub segment: Segment,
    pub bytes: Bytes,
    /// Whether it ends at the last applied entry.
    pub is_newest: bool,
}

impl<'a> LogWriter<'a> {
    pub(super) fn new(context: &'a Context, started: watch::Sender<Option<TimelineId>>) -> Self {
        Self { context, tail: None, uploads_since_head: None, started, placement: None }
    }

    pub(super) async fn run(&mut self) -> ! {
        let mut ticks = interval(UPLOAD_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            if self.tail.as_ref().is_some_and(|tail| was_recovered_since(&self.context.source, tail.segment)) {
                self.set_tail(None);
            }
            let outcome = match self.obey_audit().await {
                Ok(()) => self.upload(false).await,
                failed => failed,
            };
            self.context.status.report(Task::Log, outcome);
        }
    }

    /// Leaves the timeline if the audit has found that it must not be continued.
    async fn obey_audit(&mut self) -> Result<()> {
        let verdict = self.context.expected.lock().as_ref().and_then(|expected| expected.verdict.clone());
        match verdict {
            None => {}
            // The search for the tail then fails with the reason.
            Some(Verdict::Encrypted) => self.set_tail(None),
            Some(Verdict::Replace { cause, reason }) => self.replace_timeline(cause, &reason).await?,
        }
        Ok(())
    }

    fn set_tail(&mut self, tail: Option<Tail>) {
        *self.context.expected.lock() = tail.as_ref().map(Tail::expected);
        self.started.send_replace(tail.as_ref().and_then(|tail| tail.segment.map(|_| tail.timeline)));
        self.uploads_since_head = None;
        self.placement = None;
        self.tail = tail;
    }

    async fn replace_timeline(&mut self, cause: Cause, reason: &str) -> Result<()> {
        let context = self.context;
        let Some(old) = &self.tail else { return Ok(()) };
        if !context.node.leads() {
            return Err(quorate_node::Error::NotLeader.into());
        }
        context.location.create_private_directory().await?;
        // A restore needs these to tell that the new timeline succeeds what remains of the old one.
        for id in &old.members {
            context.location.put(&Member(*id).path(old.timeline), Bytes::new()).await?;
        }
        let new = Tail::begin(context, cause, Some(old)).await?;
        let timeline = old.timeline.to_string();
        tracing::error!(timeline, reason, "the backup cannot be trusted; starting a new timeline");
        // A divergence has a warning of its own, which lasts until an operator has looked at it.
        if cause != Cause::Diverged {
            context.status.gap();
        }
        context.status.record(Task::History, None);
        self.set_tail(Some(new));
        Ok(())
    }

    /// Forks if the timeline no longer ends in this cluster's history.
    async fn check_tip(&mut self, is_head_due: bool) -> Result<()> {
        let Some(tail) = &mut self.tail else { return Ok(()) };
        let reason = match tip::find_mismatch(self.context, tail).await? {
            None if is_head_due => tip::find_fork_request(self.context, tail).await?,
            reason => reason,
        };
        let Some(reason) = reason else { return Ok(()) };
        self.replace_timeline(Cause::Diverged, &reason).await
    }

    /// Uploads what is left, and a head.
    pub(super) async fn flush(&mut self) -> Result<()> {
        if self.tail.is_none() && !self.context.node.leads() {
            return Ok(());
        }
        self.upload(true).await
    }

    async fn upload(&mut self, is_last: bool) -> Result<()> {
        let context = self.context;
        if self.tail.is_none() {
            let tail = find_tail(context).await?;
            let url = context.options.url.to_string();
            let timeline = tail.timeline.to_string();
            tracing::info!(url, timeline, "archiving writes");
            self.set_tail(Some(tail));
        }
        let Some(tail) = &mut self.tail else { return Ok(()) };
        record_gap(context, &mut tail.segment);
        // Read before `is_idle`, so that every write which was acknowledged by this time counts there.
        let time_ms = confirmed_time_ms(context).await;
        let is_idle = is_archived(context, tail);
        let is_head_due = is_last || is_head_due(tail, is_idle, time_ms, self.uploads_since_head);
        if !is_idle || is_head_due {
            self.check_tip(is_head_due).await?;
        }
        self.record_placement().await?;
        self.append(Round { time_ms, is_idle, is_head_due, is_last }).await
    }

    /// Precedes the segments, so that no data can be restored without its zones.
    async fn record_placement(&mut self) -> Result<()> {
        let context = self.context;
        let Some(tail) = self.tail.as_ref().filter(|_| !context.is_cluster()) else { return Ok(()) };
        let current = placement::of(context.node.keyspace_settings());
        if self.placement.as_ref() != Some(&current) {
            placement::record(&context.location, tail.timeline, &current, now_ms()).await?;
            self.placement = Some(current);
        }
        Ok(())
    }

    async fn append(&mut self, Round { time_ms, is_idle, is_head_due, is_last }: Round) -> Result<()> {
        let context = self.context;
        let Some(tail) = &mut self.tail else { return Ok(()) };
        for id in &context.source.data_dir_ids() - &tail.members {
            context.location.put(&Member(id).path(tail.timeline), Bytes::new()).await?;
            tail.members.insert(id);
        }
        // A timeline that has just been forked needs its first segment.
        let mut is_complete = is_idle && tail.segment.is_some();
        while !is_complete {
            let timeline = tail.timeline;
            let encoded = next_segment(context, Home::Own(timeline), &mut tail.segment, time_ms).await?;
            let Some(Encoded { segment, bytes, is_newest }) = encoded else { return Ok(()) };
            let length = bytes.len();
            context.location.put(&segment.path(timeline), bytes).await?;
            context.status.uploaded(length);
            context.status.archived(segment.next, segment.time_ms);
            context.source.release_before(segment.next - 1);
            is_complete = is_newest;
            if tail.segment.replace(segment).is_none() {
                self.started.send_replace(Some(timeline));
            }
            // Followers release their logs only when the head advances.
            if !is_newest {
                write_head(context, tail, 0).await?;
            }
        }
        let Some(segment) = tail.segment else { return Ok(()) };
        context.status.archived(segment.next, time_ms);
        context.expect(tail.timeline, |expected| {
            expected.segment = Some(segment);
            expected.members.clone_from(&tail.members);
        });
        self.uploads_since_head = self.uploads_since_head.map(|uploads| uploads + 1);
        if is_head_due || tail.head.is_none() {
            write_head(context, tail, time_ms).await?;
            self.uploads_since_head = Some(0);
            // One request notices within seconds that the whole timeline has gone.
            if !is_last && !members(&context.location, tail.timeline).await?.is_superset(&tail.members) {
                context.suspicion.notify_one();
            }
        }
        if is_idle && !is_last { correct_time(context, &segment, time_ms).await } else { Ok(()) }
    }
}

/// Commits an entry if an idle keyspace's last segment is from a clock that was ahead. Only a later segment can show a
/// restore that this time was wrong.
pub(super) async fn correct_time(context: &Context, last: &Segment, confirmed_ms: u64) -> Result<()> {
    if confirmed_ms > 0 && is_ahead(last, confirmed_ms) && context.node.leads() {
        write_no_op(context).await?;
    }
    Ok(())
}

pub(super) fn is_ahead(segment: &Segment, now_ms: u64) -> bool {
    segment.time_ms > now_ms + SKEW_MS
}

async fn write_no_op(context: &Context) -> Result<()> {
    Ok(timeout(UPLOAD_INTERVAL, context.source.write_no_op()).await.map_err(|_| quorate_node::Error::Timeout)??)
}

/// A new leader writes a head at once, because that is how another writer of the timeline notices it.
fn is_head_due(tail: &Tail, is_idle: bool, time_ms: u64, uploads_since_head: Option<u32>) -> bool {
    let (Some(segment), Some(head), Some(uploads)) = (tail.segment, tail.head, uploads_since_head) else { return true };
    let is_behind = is_idle && head.next != segment.next;
    let is_quiet = is_idle && time_ms > segment.time_ms + QUIET_MS;
    is_behind || uploads + 1 >= if is_quiet { UPLOADS_PER_QUIET_HEAD } else { UPLOADS_PER_HEAD }
}

fn is_archived(context: &Context, tail: &Tail) -> bool {
    tail.segment.is_some_and(|segment| segment.next >= context.source.next_index())
}

/// A time such that this member has applied every write acknowledged before it. 0 without a quorum, in which case the
/// applied entries must still be archived.
pub(super) async fn confirmed_time_ms(context: &Context) -> u64 {
    let time_ms = now_ms();
    if matches!(timeout(UPLOAD_INTERVAL, context.catch_up()).await, Ok(Ok(()))) { time_ms } else { 0 }
}

async fn write_head(context: &Context, tail: &mut Tail, confirmed_ms: u64) -> Result<()> {
    let Some(Segment { first, next, time_ms, .. }) = tail.segment else { return Ok(()) };
    let head = Head { first, next, time_ms: time_ms.max(confirmed_ms) };
    let was_ahead = |old: Head| confirmed_ms > 0 && old.time_ms > head.time_ms + SKEW_MS;
    if tail.head.is_some_and(|old| old.next == next && old.time_ms >= head.time_ms && !was_ahead(old)) {
        return Ok(());
    }
    context.location.put(&head.path(tail.timeline), Bytes::new()).await?;
    let Some(old) = tail.head.replace(head) else { return Ok(()) };
    context.location.discard(vec![old.path(tail.timeline)]).await;
    Ok(())
}

/// Encodes the segment after `tail`, which is cleared if a gap follows it. Returns `None` if a purge came first.
pub(super) async fn next_segment(
    context: &Context,
    home: Home,
    tail: &mut Option<Segment>,
    confirmed_ms: u64,
) -> Result<Option<Encoded>> {
    record_gap(context, tail);
    let source = &context.source;
    // A base needs a segment to belong to, and an idle keyspace may have purged its whole log.
    if tail.is_none() && source.first_index() >= source.next_index() && context.node.leads() {
        write_no_op(context).await?;
    }
    let previous = *tail;
    context.blocking(move |source| encode(source, home, previous, confirmed_ms)).await
}

/// Encodes the entries after `previous`. Without one, starts at the cluster's first entry if the log still has it,
/// which makes the whole history restorable, and otherwise at the newest.
fn encode(source: &ArchiveSource, home: Home, previous: Option<Segment>, confirmed_ms: u64) -> Result<Option<Encoded>> {
    let position = source.position();
    let first = match previous {
        Some(previous) => previous.next,
        None if source.first_index() == 0 => 0,
        None => position.next_index.saturating_sub(1),
    };
    let entries = source.read(first..position.next_index, SEGMENT_BYTES)?;
    let Some(CommittedEntry { term, index, commands, .. }) = entries.last() else { return Ok(None) };
    let is_newest = index + 1 == position.next_index;
    let times = entries.iter().filter_map(|entry| entry_time_ms(&entry.commands));
    let segment = Segment {
        first,
        next: index + 1,
        time_ms: times.fold(if is_newest { confirmed_ms } else { 0 }, u64::max),
        revision: if is_newest { position.revision } else { Revision::ZERO },
        previous_hash: previous.map_or(0, |previous| previous.last_hash),
        last_hash: entry_hash(*term, *index, commands),
    };
    let mut frames = FrameWriter::new(&home.path(&segment), source.keyring(), source.may_compress())?;
    frames.push(&encode_entries(&entries))?;
    Ok(Some(Encoded { segment, bytes: frames.finish()?.into(), is_newest }))
}
