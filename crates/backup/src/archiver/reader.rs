//! Lets the node's recoveries and reads of the past use the archive that this member writes to, and no other.

use super::context::Context;
use super::resume::own_timeline;
use crate::archive::{Missed, Place};
use crate::error::{BackupError, Result};
use crate::{Archive, BackupUrl, Target};
use futures::future::BoxFuture;
use quorate_core::GroupId;
use quorate_endpoint::Backoff;
use quorate_node::archive::{
    ArchiveError, ArchiveReader, ArchivedHistory, ArchivedLog, Incarnation, Moment, PointError,
};
use quorate_node::env::bulkhead;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::{Instant, timeout};

/// How long the store may take to answer a first request, and then to list a large archive.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const LISTING_TIMEOUT: Duration = Duration::from_secs(40);
/// How long a read of the past waits for the latest writes to be archived.
const LAG_TIMEOUT: Duration = Duration::from_secs(10);

type Reply<'a, T> = BoxFuture<'a, std::result::Result<T, ArchiveError>>;

impl Context {
    fn with_timeout<'a, T>(&'a self, work: impl Future<Output = Result<T>> + Send + 'a) -> Reply<'a, T> {
        let timed = async move {
            let silent = |_| format!("{} does not respond", self.location.url());
            timeout(PROBE_TIMEOUT, self.location.directories()).await.map_err(silent)??;
            timeout(LISTING_TIMEOUT, work).await.map_err(silent)?.map_err(ArchiveError::from)
        };
        Box::pin(async { bulkhead::run_async(timed).await? })
    }

    async fn find_log(
        &self,
        keyspace: &Incarnation,
        moment: Moment,
        can_wait: bool,
    ) -> Result<std::result::Result<Box<dyn ArchivedLog>, Missed>> {
        let Some(tail) = own_timeline(self).await? else { return Ok(Err(Missed::no_backup())) };
        let archive = match self.open_archive().await {
            Err(BackupError::Target(_)) => return Ok(Err(Missed::no_backup())),
            archive => archive?,
        };
        let place = match self.source.keyspace_id() {
            owner if owner == keyspace.id => Place::Own,
            GroupId::DEFAULT => Place::Named(keyspace.id, &keyspace.name),
            _ => Place::Predecessor(keyspace.cluster_id),
        };
        let histories = archive.histories(&tail.timeline.to_string(), place);
        let keyring = self.source.keyring();
        Ok(match moment {
            Moment::Revision(revision) => archive.log_until(&histories, Target::Revision(revision), keyring),
            Moment::TimeMillis(millis) => {
                archive.log_until(&histories, Target::Time(UNIX_EPOCH + Duration::from_millis(millis)), keyring)
            }
            Moment::WriteUntil(revision) => archive.log_of_write_until(&histories, revision, can_wait, keyring),
        })
    }

    async fn open_archive(&self) -> Result<Archive> {
        Archive::open_at(self.location.clone(), None).await
    }
}

impl ArchiveReader for Context {
    fn check_url(&self, url: &str) -> std::result::Result<(), ArchiveError> {
        let own = self.location.url();
        if url.parse::<BackupUrl>().map_err(|error| format!("--from: {error}"))? == *own {
            return Ok(());
        }
        Err(format!(
            "members read only from their own --backup-url, which is {own}; to restore another, use `quorate backup restore`"
        ).into())
    }

    fn own_history(&self) -> Reply<'_, ArchivedHistory> {
        self.with_timeout(async move {
            let missing = || BackupError::Target(format!("{} has no backup of this cluster", self.location.url()));
            let timeline = own_timeline(self).await?.ok_or_else(missing)?.timeline.to_string();
            self.open_archive().await?.own_history(&timeline, self.source.keyring()).await
        })
    }

    fn earlier_history<'a>(&'a self, prefix: &'a str) -> Reply<'a, ArchivedHistory> {
        self.with_timeout(async move {
            let mut archive = self.open_archive().await?;
            let timeline = archive.choose_earlier(self.node.cluster_id(), &self.source.data_dir_ids(), prefix)?;
            archive.history(&timeline, self.source.keyring()).await
        })
    }

    fn history<'a>(&'a self, timeline: &'a str) -> Reply<'a, ArchivedHistory> {
        self.with_timeout(async move { self.open_archive().await?.history(timeline, self.source.keyring()).await })
    }

    fn log_until<'a>(
        &'a self,
        keyspace: &'a Incarnation,
        moment: Moment,
    ) -> BoxFuture<'a, std::result::Result<Box<dyn ArchivedLog>, PointError>> {
        Box::pin(async move {
            let deadline = Instant::now() + LAG_TIMEOUT;
            let mut backoff = Backoff::BACKGROUND;
            loop {
                let can_wait = Instant::now() < deadline;
                let found = self.with_timeout(self.find_log(keyspace, moment, can_wait)).await;
                match found.map_err(PointError::Unreadable)? {
                    Err(missed) if missed.may_arrive && can_wait => backoff.wait().await,
                    outcome => return outcome.map_err(|missed| PointError::Refused(missed.reason)),
                }
            }
        })
    }

    fn retire<'a>(&'a self, timeline: &'a str) -> Reply<'a, ()> {
        self.with_timeout(async move { self.open_archive().await?.retire_with_predecessors(timeline).await })
    }
}
