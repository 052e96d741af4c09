//! Reads a keyspace at an earlier revision: from its history or, if the user has asked for that, from its backup.
//!
//! A time asks for the backup, and so does `--from-backup`. A revision alone fails once it is compacted, as in etcd.

use std::time::SystemTime;

use clap::Args;
use quorate_client::{BrowseOptions, Client, Error};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::quorate_v1::{ArchiveReadRequest, ArchiveReadResponse, RevisionAtRequest, RevisionAtResponse};
use quorate_proto::unix_time::time_to_millis;

use crate::commands::browse::failure;
use crate::error::{CliError, describe};
use crate::moment::Moment;
use crate::output::progress::{Progress, Unit};

/// The option that lets a command read the backup.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct BackupArg {
    /// Read what has been compacted from the continuous backup, as a time does; needs the root role
    #[arg(long)]
    pub from_backup: bool,
}

/// A revision to read at, where 0 is the latest.
#[derive(Clone)]
pub struct Past {
    client: Client,
    pub revision: i64,
    /// Whether only the backup has it. A member has then replayed that.
    pub is_archived: bool,
}

impl Past {
    pub async fn open(client: &Client, moment: Moment, backup: BackupArg) -> Result<Self, CliError> {
        let in_history = |revision| Ok(Self { client: client.clone(), revision, is_archived: false });
        let mut request = ArchiveReadRequest::default();
        let compacted = match moment {
            Moment::Revision(revision) if revision <= 0 || !backup.from_backup => return in_history(revision),
            Moment::Revision(revision) => {
                request.revision = revision;
                extent(client).await.map_err(failure)?.compact_revision
            }
            Moment::Time(time) => {
                request.time_millis = time_to_millis(time);
                let found = revision_at(client, request.time_millis).await.map_err(failure)?;
                request.revision = found.revision;
                found.compact_revision
            }
        };
        let is_skipped = async || backup.from_backup && is_skipped(client, request.revision).await;
        if request.revision > 0 && request.revision >= compacted && !is_skipped().await {
            return in_history(request.revision);
        }
        match read_archive(client, request.clone()).await {
            Ok(response) => Ok(Self { client: client.clone(), revision: response.revision, is_archived: true }),
            Err(error) => Err(explain(&error, moment, request.revision)),
        }
    }

    /// `options` at this revision.
    pub fn options(&self, options: BrowseOptions) -> BrowseOptions {
        let options = options.revision(self.revision);
        if self.is_archived { options.read_backup() } else { options }
    }

    /// Ignores the request's own revision if this one is archived.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        if !self.is_archived {
            return self.client.kv().range(request).await;
        }
        let mut read = ArchiveReadRequest::default();
        read.revision = self.revision;
        read.range = Some(request);
        Ok(read_archive(&self.client, read).await?.range.unwrap_or_default())
    }

    /// As [`failure`]. For a compacted revision, it adds a hint if the backup may have that.
    pub async fn failure(&self, error: Error) -> CliError {
        if !error.is_compacted() || !extent(&self.client).await.is_ok_and(|extent| extent.has_backup) {
            return failure(error);
        }
        CliError::failed(format!("{}\nHint: add --from-backup to read the keyspace's backup.", describe(&error)))
    }
}

/// Whether a forced recovery has jumped over `revision`, which is above the compacted one.
async fn is_skipped(client: &Client, revision: i64) -> bool {
    let probe = RangeRequest { key: vec![0].into(), revision, count_only: true, ..RangeRequest::default() };
    client.kv().range(probe).await.is_err_and(|error| error.is_compacted())
}

/// The revision at `moment`, which may be compacted. Reads the backup only if the history does not know the time.
pub async fn revision(client: &Client, moment: Moment) -> Result<i64, CliError> {
    match known_revision(client, moment).await? {
        Some(revision) => Ok(revision),
        None => Ok(Past::open(client, moment, BackupArg::default()).await?.revision),
    }
}

/// The revision at `moment`, if the members know it without their backup.
pub async fn known_revision(client: &Client, moment: Moment) -> Result<Option<i64>, CliError> {
    match moment {
        Moment::Revision(revision) => Ok(Some(revision)),
        Moment::Time(time) => client.db().revision_at(time).await.map_err(failure),
    }
}

/// The revision at `time`, for a command to which the backup is of no use.
pub async fn recorded_revision(client: &Client, time: SystemTime) -> Result<i64, CliError> {
    known_revision(client, Moment::Time(time)).await?.ok_or_else(|| {
        CliError::failed(format!(
            "the keyspace has no record of its revision at {}; give a later time, or a revision",
            humantime::format_rfc3339_millis(time)
        ))
    })
}

/// Where the history begins, and whether there is a backup.
pub async fn extent(client: &Client) -> Result<RevisionAtResponse, Error> {
    revision_at(client, 0).await
}

async fn revision_at(client: &Client, time_millis: u64) -> Result<RevisionAtResponse, Error> {
    let mut request = RevisionAtRequest::default();
    request.time_millis = time_millis;
    client.past().revision_at(request).await
}

/// Shows the progress of the replay, if it takes a while.
pub async fn read_archive(client: &Client, request: ArchiveReadRequest) -> Result<ArchiveReadResponse, Error> {
    let mut progress = None;
    let response = client
        .archive_read(request, |replay| {
            let start = || Progress::new("reading the backup", Unit::Bytes);
            progress.get_or_insert_with(start).update(replay.done_bytes, replay.total_bytes);
        })
        .await;
    progress.into_iter().for_each(Progress::clear);
    response
}

/// `revision` is 0 if the history does not know the time.
fn explain(error: &Error, moment: Moment, revision: i64) -> CliError {
    let Some(reason) = error.backup_refusal() else { return CliError::failed(describe(error)) };
    CliError::failed(match moment {
        Moment::Time(time) if revision == 0 => {
            let time = humantime::format_rfc3339_millis(time);
            format!("the keyspace has no record of its revision at {time}, and {reason}")
        }
        Moment::Time(_) | Moment::Revision(_) => {
            format!("etcdserver: mvcc: required revision has been compacted (revision {revision}), and {reason}")
        }
    })
}
