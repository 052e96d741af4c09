//! Why a keyspace cannot be restored. The API reports it as [`Error::Fatal`].

use crate::common::error::Error;
use crate::snapshot::archive_reader::ArchiveError;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error("its recovery from the backup was interrupted; run that `quorate recover` command again")]
    RecoveryInterrupted,
    #[error("it has no --backup-url")]
    NoBackupUrl,
    #[error("the backup no longer has this keyspace")]
    NotInBackup,
    #[error("the backup ends while the keyspace was being created")]
    BackupEndsEarly,
    #[error("the restore was interrupted; delete the keyspace and restore it again")]
    Interrupted,
    #[error("no keyspace is being restored")]
    NotBegun,
    #[error(transparent)]
    Archive(ArchiveError),
    #[error("its log does not continue the survivor's, so a copy of this cluster may have written it")]
    OtherLog,
    #[error("the survivor's log is more recent")]
    BehindSurvivor,
}

impl From<RestoreError> for Error {
    fn from(error: RestoreError) -> Self {
        Self::fatal(error)
    }
}
