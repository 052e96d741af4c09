//! Walks back through the changes to a key or a prefix: first through the history, and then through the backup.

use quorate_client::{Client, Error};
use quorate_proto::quorate_v1::{ArchiveReadRequest, ChangesRequest, ChangesResponse, RevisionChanges};
use quorate_proto::unix_time::{time_from_seconds, time_to_seconds};

use crate::error::CliError;
use crate::moment::Moment;
use crate::past::{self, Past};

/// The start of the period.
#[derive(Clone, Copy)]
pub enum Since {
    Beginning,
    /// The changes after this revision.
    After(i64),
    /// For a time whose revision the history does not know.
    Seconds(u64),
}

impl Since {
    pub async fn of(client: &Client, moment: Option<Moment>) -> Result<Self, CliError> {
        Ok(match moment {
            None => Self::Beginning,
            Some(Moment::Revision(revision)) => Self::After(revision.saturating_sub(1)),
            Some(moment @ Moment::Time(time)) => past::known_revision(client, moment)
                .await?
                .map_or(Self::Seconds(time_to_seconds(Some(time))), Self::After),
        })
    }

    /// Whether a write is known to be before the period. Its time is 0 if that is not known.
    fn is_after(self, revision: i64, time_seconds: u64) -> bool {
        match self {
            Self::Beginning => revision <= 1,
            Self::After(after) => revision <= after.max(1),
            Self::Seconds(since) => revision <= 1 || (1..since).contains(&time_seconds),
        }
    }
}

/// Where the known past begins, if that is within the period.
pub struct Horizon {
    /// The changes after this revision are known.
    pub revision: i64,
    /// The time of the next write, or 0.
    pub time_seconds: u64,
    /// Why the backup has nothing older. `None` if it was not asked.
    pub refusal: Option<String>,
}

impl Horizon {
    pub fn describe(&self) -> String {
        let time = time_from_seconds(self.time_seconds);
        let time = time.map(|time| format!(", at {}", humantime::format_rfc3339_seconds(time))).unwrap_or_default();
        format!("The known past begins after revision {}{time}", self.revision)
    }
}

pub struct Walk<'a> {
    client: &'a Client,
    /// For the next page.
    request: ChangesRequest,
    since: Since,
    may_read_backup: bool,
    is_in_backup: bool,
    is_finished: bool,
    /// Where the pages so far end.
    reached: Option<Horizon>,
    /// The newest revision that was examined.
    pub revision: i64,
    /// Whether any page has come from the backup.
    pub has_read_backup: bool,
    /// Whether the period begins at a time before the first write.
    pub has_reached_creation: bool,
}

impl<'a> Walk<'a> {
    pub fn new(
        client: &'a Client,
        mut request: ChangesRequest,
        since: Since,
        until: &Past,
        may_read_backup: bool,
    ) -> Self {
        request.revision = until.revision.max(0);
        Self {
            client,
            request,
            since,
            may_read_backup,
            is_in_backup: until.is_archived,
            is_finished: false,
            reached: None,
            revision: 0,
            has_read_backup: false,
            has_reached_creation: false,
        }
    }

    /// `None` if the walk has covered the whole period.
    pub fn horizon(self) -> Option<Horizon> {
        self.reached.filter(|_| self.is_finished)
    }

    pub fn is_finished(&self) -> bool {
        self.is_finished
    }

    /// Returns up to `limit` changes. It may return none before the walk has finished.
    pub async fn next_page(&mut self, limit: usize) -> Result<Vec<RevisionChanges>, Error> {
        self.request.limit = u32::try_from(limit).unwrap_or(0);
        let Some(mut page) = self.read().await? else {
            self.is_finished = true;
            return Ok(Vec::new());
        };
        if page.revision < self.request.revision {
            let before = page.revision;
            let after = self.request.revision;
            eprintln!("The backup has a gap: nothing is known of the revisions after {before}, up to {after}.");
        }
        self.revision = self.revision.max(page.revision);
        let end = page.changes.iter().position(|change| self.since.is_after(change.revision, change.time_seconds));
        if let Some(end) = end {
            page.changes.truncate(end);
            self.finish();
        } else if page.next != 0 {
            self.request.revision = page.next;
        } else {
            self.cross(&page);
        }
        Ok(page.changes)
    }

    /// Goes on before the history, or before one replayed part of the backup.
    fn cross(&mut self, page: &ChangesResponse) {
        let revision = page.known_after_revision;
        if self.since.is_after(revision, page.known_since_seconds) {
            self.has_reached_creation = revision <= 1 && matches!(self.since, Since::Seconds(_));
            return self.finish();
        }
        let is_stuck = self.is_in_backup && revision >= self.request.revision;
        self.reached = Some(Horizon { revision, time_seconds: page.known_since_seconds, refusal: None });
        self.is_finished = is_stuck || !self.may_read_backup;
        self.is_in_backup = true;
        self.request.revision = revision;
    }

    fn finish(&mut self) {
        self.is_finished = true;
        self.reached = None;
    }

    /// `None` if the backup has nothing older.
    async fn read(&mut self) -> Result<Option<ChangesResponse>, Error> {
        if !self.is_in_backup {
            match self.client.change_log().changes(self.request.clone()).await {
                // A compaction has overtaken the walk.
                Err(error) if error.is_compacted() && self.may_read_backup => self.is_in_backup = true,
                page => return page.map(Some),
            }
        }
        let mut read = ArchiveReadRequest::default();
        read.revision = self.request.revision;
        read.changes = Some(self.request.clone());
        match past::read_archive(self.client, read).await {
            Ok(response) => {
                self.has_read_backup = true;
                Ok(response.changes)
            }
            Err(error) => {
                let Some(refusal) = error.backup_refusal() else { return Err(error) };
                let reached = self.reached.take().filter(|reached| reached.revision == self.request.revision);
                let time_seconds = reached.map_or(0, |reached| reached.time_seconds);
                self.reached =
                    Some(Horizon { revision: self.request.revision, time_seconds, refusal: Some(refusal.to_owned()) });
                Ok(None)
            }
        }
    }
}
