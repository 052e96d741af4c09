//! Archives the catalog whenever a keyspace is created, updated or deleted, and at each
//! [renewal](crate::archiver::renewal). Runs on the default keyspace's leader.
//!
//! The placement of the replicas is not archived, because a restored cluster has other members.

use super::super::bases::Retries;
use super::super::clock::now_ms;
use super::super::context::Context;
use super::super::encryption;
use super::super::poll::POLL_INTERVAL;
use super::super::status::Task;
use crate::catalog::list;
use crate::error::Result;
use crate::format::{CatalogVersion, IncludesKeyspaces, Listed, Name, TimelineId, encode_rows, seal};
use crate::shared;
use bytes::Bytes;
use quorate_core::GroupId;
use quorate_node::archive::CatalogEntry;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// A keyspace cannot be restored until its name is archived, so retries never wait long.
const RETRY_MAX: Duration = Duration::from_secs(5);

pub(in crate::archiver) struct CatalogWriter<'a> {
    context: &'a Context,
    timeline: watch::Receiver<Option<TimelineId>>,
    /// The timeline that the next three fields describe.
    checked_timeline: Option<TimelineId>,
    /// `None` until the first upload, so that each leader writes a version, under its current key.
    archived: Option<Vec<CatalogEntry>>,
    /// The applied index at which the catalog was last found to be archived.
    checked_index: Option<u64>,
    /// The time of the last version that this leader has uploaded.
    uploaded_ms: Option<u64>,
    /// Whether a renewal is due, or an upload has failed.
    ///
    /// A failed upload's catalog may reach the archive anyway, also from another member, so the next upload is needed
    /// even if the change has been undone.
    is_upload_owed: bool,
}

impl<'a> CatalogWriter<'a> {
    pub(in crate::archiver) fn new(context: &'a Context, timeline: watch::Receiver<Option<TimelineId>>) -> Self {
        Self {
            context,
            timeline,
            checked_timeline: None,
            archived: None,
            checked_index: None,
            uploaded_ms: None,
            is_upload_owed: false,
        }
    }

    pub(in crate::archiver) async fn run(&mut self) -> ! {
        let mut backoff = Retries::default();
        loop {
            let outcome = self.upload().await;
            let delay = backoff.after(outcome.is_ok()).map_or(POLL_INTERVAL, |delay| delay.min(RETRY_MAX));
            self.context.status.report(Task::Catalog, outcome);
            sleep(delay).await;
        }
    }

    /// Uploads the catalog if it has changed.
    pub(in crate::archiver) async fn upload(&mut self) -> Result<()> {
        let context = self.context;
        let Some(timeline) = self.timeline.borrow().filter(|_| context.is_cluster()) else { return Ok(()) };
        if self.checked_timeline.replace(timeline) != Some(timeline) {
            self.archived = None;
            self.checked_index = None;
            self.uploaded_ms = None;
        }
        // A cluster that has never had a named keyspace has no catalog to renew.
        if context.is_catalog_due.swap(false, Ordering::Relaxed) && self.uploaded_ms.is_some() {
            self.is_upload_owed = true;
            self.checked_index = None;
        }
        // Read before the catalog, so that a deposed leader's outdated version sorts before its successor's.
        let next = context.source.next_index();
        if self.checked_index == Some(next) {
            return Ok(());
        }
        let entries = context.source.catalog()?;
        let is_archived = match &self.archived {
            Some(archived) => *archived == entries,
            None => entries.is_empty() && list::<CatalogVersion>(&context.location, timeline, None).await?.is_empty(),
        };
        self.is_upload_owed |= !is_archived;
        if self.is_upload_owed {
            // A copy from a clock that has gone back must not claim to have been current before its original.
            let original_ms = self.uploaded_ms.filter(|_| is_archived);
            let time_ms = now_ms().max(original_ms.map_or(0, |original_ms| original_ms + 1));
            put(context, timeline, next, time_ms, &entries).await?;
            self.uploaded_ms = Some(time_ms);
            self.is_upload_owed = false;
        }
        self.archived = Some(entries);
        self.checked_index = Some(next);
        Ok(())
    }
}

/// Uploads this member's copy of the catalog unless the newest version is as recent, or lists all of `keyspaces`. The
/// default keyspace may have no leader, or one that runs an earlier version and archives no catalog.
///
/// Returns those of `keyspaces` that the archive still does not list. They have been deleted, which this member may not
/// know yet.
pub(super) async fn ensure_listed(
    context: &Context,
    timeline: TimelineId,
    keyspaces: &[GroupId],
) -> Result<Vec<GroupId>> {
    let next = context.source.next_index();
    let entries = context.source.catalog()?;
    let absent_from =
        |listed: BTreeSet<GroupId>| Vec::from_iter(keyspaces.iter().copied().filter(|id| !listed.contains(id)));
    if let Some((version, table)) = shared::newest_catalog_version(&context.location, timeline).await? {
        let unlisted = absent_from(table.iter().map(|listed| listed.id).collect());
        if version.next >= next || unlisted.is_empty() {
            return Ok(unlisted);
        }
    }
    put(context, timeline, next, now_ms(), &entries).await?;
    Ok(absent_from(entries.iter().map(|entry| entry.id).collect()))
}

async fn put(context: &Context, timeline: TimelineId, next: u64, time_ms: u64, entries: &[CatalogEntry]) -> Result<()> {
    encryption::check_timeline(context, timeline).await?;
    let listed = |it: &CatalogEntry| Listed { id: it.id, name: it.name.clone(), is_covered: it.is_covered };
    let table = encode_rows(entries.iter().map(listed));
    let table_bytes = seal("", None, [&table])?.len() as u64;
    let name = CatalogVersion { next, time_ms, table_bytes }.path(timeline);
    let settings = entries.iter().map(|entry| listed(entry).settings_frame(&entry.settings));
    let object = [seal(&name, None, [&table])?, seal(&name, context.source.keyring(), settings)?].concat();
    context.location.put(&name, object.into()).await?;
    context.location.put(&IncludesKeyspaces.path(timeline), Bytes::new()).await
}
