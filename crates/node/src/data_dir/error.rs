//! Why a data directory cannot be used. The API reports it as [`Error::Fatal`].

use super::identity::{FORMAT, FORMAT_SUBKEYS, IDENTITY_FILE};
use crate::common::error::Error;
use std::io;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub(crate) enum DataDirError {
    #[error("{dir}: encrypting the data directory was interrupted; start the member with its key to finish")]
    EncryptionInterrupted { dir: PathBuf },
    #[error("{dir}: encrypting keyspace {keyspace} was interrupted; start the member with its key to finish")]
    ReplicaEncryptionInterrupted { dir: PathBuf, keyspace: String },
    #[error(
        "{path}: invalid checksum or format, so it is unknown whether the member's data is current; remove the \
         member and add it again with an empty data directory"
    )]
    CorruptGeneration { path: PathBuf },
    #[error("{path}: the file is corrupt; delete it to join as a new member")]
    CorruptCandidate { path: PathBuf },
    #[error(
        "{path}: invalid checksum or format, so it is unknown whether the member needs a rebuild; remove the member \
         and add it again with an empty data directory"
    )]
    CorruptRebuildMarker { path: PathBuf },
    #[error("{dir}: this is not the data directory of a member: there is no {IDENTITY_FILE}")]
    NoIdentity { dir: PathBuf },
    #[error(
        "{path}: {what}; the member's identity is unreadable; restore the file from a backup, or remove the member \
         and add it again with an empty data directory"
    )]
    CorruptIdentity { path: PathBuf, what: String },
    #[error(
        "{path}: the data directory has format {first:?}, this version knows {FORMAT:?} to {FORMAT_SUBKEYS:?}: \
         start the version of Quorate that wrote it"
    )]
    UnknownFormat { path: PathBuf, first: String },
    #[error("{dir}: the write-ahead log is in use by another process: stop it, or give this member its own --wal-dir")]
    WalInUse { dir: PathBuf },
    #[error("{dir}: cannot use the directory of the write-ahead log: {source} (--wal-dir)")]
    WalInaccessible { dir: PathBuf, source: io::Error },
    #[error(
        "{dir}: the data directory is in use by another process: stop it, or give this member its own --data-dir. An \
         embedded node keeps it until it is shut down and all its handles are dropped"
    )]
    InUse { dir: PathBuf },
    #[error("{dir}: cannot use the data directory: {source}")]
    Inaccessible { dir: PathBuf, source: io::Error },
    #[cfg(not(feature = "encryption"))]
    #[error("this build cannot encrypt; enable the `encryption` feature of quorate-node")]
    CannotEncrypt,
    #[cfg(not(feature = "encryption"))]
    #[error("{dir} is encrypted; enable the `encryption` feature of quorate-node")]
    CannotDecrypt { dir: PathBuf },
    #[error("{dir}: cannot replace the storage engine: {error}")]
    EngineNotReplaced { dir: PathBuf, error: io::Error },
    #[error(
        "{dir}: this member cannot rejoin, because {reason}. Start it with --self-rebuild, or remove it and add it \
         again with an empty data directory"
    )]
    RolledBack { dir: PathBuf, reason: &'static str },
    #[error(
        "{dir} holds a database of one member, and the other members of `initial_cluster` have formed a second \
         one; stop them, save any data that you need from them and empty their directories, and then grow this \
         database with autopilot or `Node::member_add`"
    )]
    SecondDatabase { dir: PathBuf },
    #[error(
        "{path} was deleted or replaced while the member was running, so a restart would lose its writes: put it \
         back, or replace the member (`quorate member replace`). If this is the only member, first save what \
         remains with `quorate snapshot save --data-dir DIR --wal-dir /dev/null`"
    )]
    FileLost { path: PathBuf },
}

impl From<DataDirError> for Error {
    fn from(error: DataDirError) -> Self {
        Self::fatal(error)
    }
}
