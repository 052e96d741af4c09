//! Uploads base snapshots and deletes expired objects. Segments continue to be uploaded meanwhile.

use super::context::{Context, now_ms};
use super::status::Task;
use super::until;
use crate::Upload;
use crate::catalog::Catalog;
use crate::error::Result;
use crate::format::{Base, FrameWriter, Name, TimelineId, encode_records, entry_time_ms};
use quorate_node::archive::{ArchiveSource, BaseExport};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

const FRAME_BYTES: usize = 1 << 20;
/// The time between checks, each of which lists the whole timeline.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(500);
const CHECK_INTERVAL_MAX: Duration = Duration::from_hours(1);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_mins(5);
/// How long a base waits for the log before it. After that, a base behind a gap is better than none.
const LOG_TIMEOUT: Duration = Duration::from_secs(30);

/// Checks the timeline periodically, and whenever `runs` announces it.
pub(super) async fn run(context: &Context, mut runs: watch::Receiver<Option<TimelineId>>) -> Infallible {
    let options = &context.options;
    let shortest = Some(options.retention).filter(|retention| !retention.is_zero()).unwrap_or(Duration::MAX);
    let check_interval = (options.base_interval.min(shortest) / 4).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL_MAX);
    let mut backoff = BACKOFF_MIN;
    loop {
        let timeline = *runs.borrow_and_update();
        let outcome = match timeline {
            Some(timeline) => maintain(context, timeline).await,
            None => Ok(()),
        };
        let delay = if outcome.is_ok() { check_interval } else { backoff };
        backoff = if outcome.is_ok() { BACKOFF_MIN } else { (backoff * 2).min(BACKOFF_MAX) };
        context.status.report(Task::Base, outcome);
        // The sender outlives this future, so an early return is always an announcement.
        let _ = timeout(delay, runs.changed()).await;
    }
}

async fn maintain(context: &Context, timeline: TimelineId) -> Result<()> {
    let catalog = Catalog::load(&context.location, timeline).await?;
    let newest = catalog.bases.last().map(|(base, _)| base);
    context.status.base_taken(newest.map(|base| base.time_ms));
    let is_outdated = |base: &Base| {
        let age = Duration::from_millis(now_ms().saturating_sub(base.time_ms));
        age >= context.options.base_interval && base.next < context.source.next_index()
            // After a rotation, the newest points must not depend on the old key.
            || base.key != key_name(&context.source)
    };
    match catalog.run_without_base() {
        Some(0) => upload_first_base(context, timeline).await?,
        Some(_) => upload_current_base(context, timeline).await?,
        None if newest.is_some_and(is_outdated) => upload_current_base(context, timeline).await?,
        None => {}
    }
    let retention_ms = u64::try_from(context.options.retention.as_millis()).unwrap_or(u64::MAX);
    let cutoff_ms = if retention_ms == 0 { 0 } else { now_ms().saturating_sub(retention_ms) };
    // Bases go first, so that an interruption never leaves one without its segments.
    for names in catalog.expired(cutoff_ms) {
        context.location.delete(names).await?;
    }
    Ok(())
}

fn key_name(source: &ArchiveSource) -> String {
    source.keyring().map_or_else(|| "plain".into(), |keyring| keyring.current_id().to_string())
}

/// The archive reaches back to the cluster's first entry, so its first base is the empty state before that.
async fn upload_first_base(context: &Context, timeline: TimelineId) -> Result<()> {
    let entries = context.blocking(|source| Ok(source.read(0..u64::MAX, FRAME_BYTES as u64)?)).await?;
    match entries.iter().find_map(|entry| entry_time_ms(&entry.commands)) {
        Some(time_ms) => upload(context, timeline, BaseExport::empty(), time_ms).await,
        None => upload_current_base(context, timeline).await,
    }
}

async fn upload_current_base(context: &Context, timeline: TimelineId) -> Result<()> {
    let export = context.blocking(|source| Ok(source.export()?)).await?;
    upload(context, timeline, export, now_ms()).await
}

async fn upload(context: &Context, timeline: TimelineId, export: BaseExport, time_ms: u64) -> Result<()> {
    let position = export.position();
    let last_hash = context.hash_before(position.next_index).await?.unwrap_or(0);
    let key = key_name(&context.source);
    let name = Base { next: position.next_index, time_ms, revision: position.revision, last_hash, key }.path(timeline);
    let mut upload = Upload::new(context.location.clone(), name.clone());
    if let Err(error) = stream(context, &name, export, &mut upload).await {
        upload.abort().await;
        return Err(error);
    }
    tracing::info!(object = name, revision = position.revision.get(), "archived a base snapshot");
    context.status.base_taken(Some(time_ms));
    Ok(())
}

async fn stream(context: &Context, name: &str, mut export: BaseExport, upload: &mut Upload) -> Result<()> {
    let mut frames = FrameWriter::new(name, context.source.keyring())?;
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
    upload.finish().await
}

async fn write(context: &Context, upload: &mut Upload, bytes: &[u8]) -> Result<()> {
    upload.write(bytes).await?;
    context.status.uploaded(bytes.len());
    Ok(())
}
