//! Why a member cannot rebuild itself, or cannot help another to. The API reports it as [`Error::Fatal`].

use crate::common::error::Error;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub(crate) enum RebuildError {
    #[error(
        "{dir}: {reason}. The member has rebuilt itself {attempts} times already and will not retry. Check the \
         disk, then remove the member (`quorate member remove`), add it again (`quorate member add`), and start it \
         with an empty data directory and --initial-cluster-state existing"
    )]
    TooManyAttempts { dir: PathBuf, reason: String, attempts: u32 },
    #[error("no other member is known")]
    NoSource,
    #[error("{}", .0.join("; "))]
    SourcesFailed(Vec<String>),
    #[error("{0}")]
    SourceHeld(String),
    #[error("not the leader; pull from the leader")]
    SourceNotLeader,
    #[error("this member's own data may be corrupt")]
    SourceCorrupt,
    #[error("this member does not store the default keyspace")]
    SourceCatalogOnly,
    #[error("another member is rebuilding; only one may rebuild at a time")]
    SourceBusy,
    #[error("this member's state is older than the start of the requester's log")]
    SourceBehind,
}

impl From<RebuildError> for Error {
    fn from(error: RebuildError) -> Self {
        Self::fatal(error)
    }
}
