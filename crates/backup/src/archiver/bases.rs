//! Uploads base snapshots and deletes expired objects. Segments continue to be uploaded meanwhile.

use super::clock::now_ms;
use super::context::Context;
use super::encryption;
use super::log::confirmed_time_ms;
use super::poll::until;
use super::status::Task;
use crate::catalog::Catalog;
use crate::error::{BackupError, Result};
use crate::format::{Base, FrameWriter, Home, TimelineId, encode_records, entry_time_ms};
use crate::{Upload, thinning};
use quorate_endpoint::Backoff;
use quorate_node::archive::{ArchiveSource, BaseExport};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const FRAME_BYTES: usize = 1 << 20;
/// The time between checks, each of which lists the whole timeline.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(500);
const CHECK_INTERVAL_MAX: Duration = Duration::from_hours(1);
/// Each attempt may upload gigabytes.
const BACKOFF_MAX: Duration = Duration::from_mins(5);
/// How long a base waits for the log before it. After that, a base behind a gap is better than none.
const LOG_TIMEOUT: Duration = Duration::from_secs(30);
/// After this many base intervals, even a keyspace without writes gets a new base, and so a new lock in a write-once
/// bucket.
const IDLE_INTERVALS: u32 = 7;

/// Which base a keyspace needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BaseKind {
    /// The archive reaches back to the keyspace's first entry, so its first base is the empty state before that.
    Empty,
    /// The current state, without which the newest segments cannot be restored.
    First,
    /// The current state, in place of an outdated base.
    Periodic,
}

/// The growing delay between failed attempts.
#[derive(Default)]
pub(super) struct Retries(Option<Backoff>);

impl Retries {
    /// The delay before the next attempt, or `None` after a success.
    pub(super) fn after(&mut self, has_succeeded: bool) -> Option<Duration> {
        self.0 = (!has_succeeded).then(|| self.0.take().unwrap_or(Backoff::COSTLY.up_to(BACKOFF_MAX)));
        self.0.as_mut().map(Backoff::advance)
    }
}

/// Checks the timeline periodically, whenever `runs` announces it, and once the log has grown long.
pub(super) async fn run(context: &Context, mut runs: watch::Receiver<Option<TimelineId>>) -> ! {
    let mut backoff = Retries::default();
    loop {
        let timeline = *runs.borrow_and_update();
        let outcome = match timeline {
            Some(timeline) => maintain(context, timeline).await,
            None => Ok(()),
        };
        let can_upload = outcome.is_ok() && timeline.is_some();
        let retry = backoff.after(outcome.is_ok() && !context.status.has_error(Task::Thinning));
        context.status.report(Task::Base, outcome);
        tokio::select! {
            biased;
            // The sender outlives this future, so this is always an announcement.
            _ = runs.changed() => {}
            () = sleep(retry.unwrap_or_else(|| check_interval(context))) => {}
            () = wait_for_long_log(context), if can_upload => {}
        }
    }
}

async fn wait_for_long_log(context: &Context) {
    loop {
        sleep(CHECK_INTERVAL_MIN).await;
        if context.has_long_log() {
            return;
        }
    }
}

pub(super) fn check_interval(context: &Context) -> Duration {
    let options = &context.options;
    let shortest = Some(options.retention).filter(|retention| !retention.is_zero()).unwrap_or(Duration::MAX);
    (options.base_interval.min(shortest) / 4).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX)
}

async fn maintain(context: &Context, timeline: TimelineId) -> Result<()> {
    // A base does not wait for the listing of the whole timeline, which passes over all of its delete markers.
    let uploaded = upload_if_due(context, timeline).await;
    let catalog = Catalog::load(&context.location, timeline).await?;
    let missing = catalog.missing().into_iter().next().map(|missing| {
        BackupError::Missing(format!(
            "{missing}, so some earlier points cannot be restored; find out what deletes objects"
        ))
    });
    context.status.report(Task::History, missing.map_or(Ok(()), Err));
    if catalog.run_without_base().is_none() {
        context.status.set_window_start(catalog.spans().last().map(|span| span.start_time_ms));
    }
    uploaded?;
    // Bases go first, so that an interruption never leaves one without its segments.
    for names in catalog.expired(context.cutoff_ms(), now_ms()) {
        context.location.delete(names).await?;
    }
    context.location.discard(catalog.replaced_heads()).await;
    // Never beside the expiry, or each could delete the base that the other relies on.
    let corrupt =
        thinning::thin(&context.location, context.source.keyring(), &catalog, &context.options, now_ms()).await?;
    context.status.report_corrupt_bases(Task::Thinning, &corrupt);
    Ok(())
}

async fn upload_if_due(context: &Context, timeline: TimelineId) -> Result<()> {
    let end = Catalog::load_end(&context.location, timeline).await?;
    encryption::check_bases(context, end.bases.iter().map(|(base, _)| base))?;
    let newest = end.bases.last().map(|(base, _)| base);
    let expect_base = |next| context.expect(timeline, |expected| expected.base_next = expected.base_next.max(next));
    expect_base(newest.map(|base| base.next));
    context.status.base_taken(newest.map(|base| base.time_ms));
    if let Some(span) = end.spans().last() {
        context.status.open_window(span.start_time_ms);
    }
    if let Some(kind) = due(context, end.run_without_base(), newest) {
        expect_base(upload(context, Home::Own(timeline), kind, || false).await?.map(|base| base.next));
    }
    Ok(())
}

/// `run_without_base` is the first index of the newest consecutive segments, if no base makes them restorable. The
/// status then reports a lag until a base is uploaded.
pub(super) fn due(context: &Context, run_without_base: Option<u64>, newest: Option<&Base>) -> Option<BaseKind> {
    let is_outdated = |base: &Base| {
        // A base from a clock that was ahead must not delay the next one.
        let age = Duration::from_millis(now_ms().abs_diff(base.time_ms));
        let intervals = if base.next < context.source.next_index() { 1 } else { IDLE_INTERVALS };
        age >= context.options.base_interval.saturating_mul(intervals)
            || context.has_long_log()
            // After a rotation, the newest points must not depend on the old key.
            || base.key != key_name(&context.source)
    };
    context.set_newest_base(newest);
    context.status.set_needs_base(run_without_base.is_some());
    match run_without_base {
        Some(0) => Some(BaseKind::Empty),
        Some(_) => Some(BaseKind::First),
        None => newest.is_some_and(is_outdated).then_some(BaseKind::Periodic),
    }
}

fn key_name(source: &ArchiveSource) -> String {
    source.keyring().map_or_else(|| Base::PLAIN.into(), |keyring| keyring.current_id().to_string())
}

/// Returns the state for a base, and its time.
async fn export(context: &Context, kind: BaseKind) -> Result<(BaseExport, u64)> {
    if kind == BaseKind::Empty {
        let entries = context.blocking(|source| Ok(source.read(0..u64::MAX, FRAME_BYTES as u64)?)).await?;
        if let Some(time_ms) = entries.iter().find_map(|entry| entry_time_ms(&entry.commands)) {
            return Ok((context.source.export_empty(), time_ms));
        }
    }
    let has_quorum = confirmed_time_ms(context).await > 0;
    let export = context.blocking(|source| Ok(source.export()?)).await?;
    if has_quorum {
        return Ok((export, now_ms()));
    }
    // Another leader may have taken writes since, so this state is only known to have been current at its last entry.
    let next = export.position().next_index;
    let last = context.blocking(move |source| Ok(source.read(next.saturating_sub(1)..next, 0)?)).await?;
    let time_ms = last.first().and_then(|entry| entry_time_ms(&entry.commands));
    Ok((export, time_ms.ok_or(quorate_node::Error::NoLeader)?))
}

/// Gives up, and returns `None`, as soon as `is_obsolete` returns true.
pub(super) async fn upload(
    context: &Context,
    home: Home,
    kind: BaseKind,
    is_obsolete: impl Fn() -> bool,
) -> Result<Option<Base>> {
    let (export, time_ms) = export(context, kind).await?;
    let position = export.position();
    let last_hash = context.hash_before(position.next_index).await?.unwrap_or(0);
    let key = key_name(&context.source);
    let base = Base { next: position.next_index, time_ms, revision: position.revision, last_hash, key };
    let name = home.path(&base);
    let mut upload = Upload::new(context.location.clone(), name.clone());
    let send = async {
        stream(context, &name, export, &mut upload).await?;
        // While this member was paused or cut off, another leader's retention may have deleted the log after the base.
        if time_ms < context.cutoff_ms() && (confirmed_time_ms(context).await == 0 || !context.node.leads()) {
            return Err(quorate_node::Error::NotLeader.into());
        }
        upload.finish().await
    };
    let is_complete = tokio::select! {
        biased;
        () = until(is_obsolete) => Ok(false),
        outcome = send => outcome.map(|()| true),
    };
    if !matches!(is_complete, Ok(true)) {
        upload.abort().await;
        return is_complete.map(|_| None);
    }
    let keyspace = context.node.keyspace_name();
    tracing::info!(keyspace, object = name, revision = position.revision.get(), "archived a base snapshot");
    context.status.base_taken(Some(time_ms));
    context.status.open_window(time_ms);
    context.set_newest_base(Some(&base));
    context.status.set_needs_base(false);
    Ok(Some(base))
}

/// Writes the whole base, and waits until it may be published.
async fn stream(context: &Context, name: &str, mut export: BaseExport, upload: &mut Upload) -> Result<()> {
    let mut frames = FrameWriter::new(name, context.source.keyring(), context.source.may_compress())?;
    frames.push(&export.header())?;
    let next_index = export.position().next_index;
    let mut has_more = true;
    while has_more {
        let step = move |_: &ArchiveSource| {
            let records = export.next_records(FRAME_BYTES)?;
            if !records.is_empty() {
                frames.push(&encode_records(&records))?;
            }
            Ok((export, frames, !records.is_empty()))
        };
        (export, frames, has_more) = context.blocking(step).await?;
        write(context, upload, &frames.take()).await?;
    }
    drop(export);
    write(context, upload, &frames.finish()?).await?;
    // A base that is ahead of the archived log would split the restorable window until the next segment.
    if timeout(LOG_TIMEOUT, until(|| context.status.archived_index() >= next_index)).await.is_err() {
        tracing::warn!(object = name, "the log before this base snapshot is not archived yet");
    }
    Ok(())
}

async fn write(context: &Context, upload: &mut Upload, bytes: &[u8]) -> Result<()> {
    upload.write(bytes).await?;
    context.status.uploaded(bytes.len());
    Ok(())
}
