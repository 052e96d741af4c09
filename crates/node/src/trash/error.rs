//! Why the trash cannot take or give a replica. The API reports it as [`Error::Fatal`].

use crate::common::error::Error;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub(crate) enum TrashError {
    #[error("it no longer offers that entry of its trash")]
    NotOffered,
    #[error("it has no encryption key")]
    NoKey,
    #[error("{id:?} is not the ID of an entry of the trash")]
    InvalidId { id: String },
    #[error("the memory engine has no trash")]
    MemoryEngine,
    #[error("the trash needs {needed_bytes} bytes of free disk space for a copy")]
    NoSpace { needed_bytes: u64 },
    #[error("another command is reading that entry of the trash")]
    InUse,
    #[error("{dir}: the engine's files are missing")]
    FilesMissing { dir: PathBuf },
}

impl From<TrashError> for Error {
    fn from(error: TrashError) -> Self {
        Self::fatal(error)
    }
}
