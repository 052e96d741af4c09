//! Why a member refuses to start with its files and flags. The API reports it as [`Error::Fatal`].

use crate::common::error::Error;
use crate::data_dir::identity::IDENTITY_FILE;
use quorate_core::MemberId;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub(crate) enum StartError {
    #[error(
        "{dir}: the write-ahead log is missing, and entries stored only there are lost: check --wal-dir, restore the \
         directory, or remove the member (`quorate member remove`), add it again (`quorate member add`), and start it \
         with an empty data directory and --initial-cluster-state existing"
    )]
    WalMissing { dir: PathBuf },
    #[error(
        "{dir}: the write-ahead log belongs to a member that has run before, but the data directory is new: to \
         start a new member, empty this directory, too (--wal-dir); to start the old one, restore its data \
         directory"
    )]
    WalOfAnotherMember { dir: PathBuf },
    #[error(
        "{dir}: found {path} but no {IDENTITY_FILE}: a `snapshot restore` was interrupted, or a `backup restore` \
         (remove the directory and restore again), or the file was lost (restore it, or remove the member and add it \
         again with an empty data directory)"
    )]
    DataWithoutIdentity { dir: PathBuf, path: PathBuf },
    #[error(
        "{dir}: this is a data directory of etcd; run `quorate server` on it, which imports it or prints the \
         migration command"
    )]
    EtcdDirectory { dir: PathBuf },
    #[error(
        "the cluster has no member with the peer URLs {urls}: add it first (`quorate member add {name} \
         --peer-urls={urls}`)"
    )]
    NotAdded { name: String, urls: String },
    #[error("cannot fetch cluster info from peer urls: {reason}")]
    PeersUnreachable { reason: String },
    #[error(
        "member {me:x} has already been bootstrapped with a different data directory: restore that directory, or \
         remove the member (`quorate member remove {me:x}`), add it again (`quorate member add`), and start with \
         --initial-cluster-state existing and an empty data directory"
    )]
    AlreadyBootstrapped { me: MemberId },
    #[error(
        "{dir}: cannot encrypt the data directory, which needs space for a second copy; it is still unencrypted \
         and opens without a key: {cause}"
    )]
    EncryptionFailed { dir: PathBuf, cause: Error },
    #[cfg(feature = "encryption")]
    #[error("{dir} has no {IDENTITY_FILE}")]
    NoIdentity { dir: PathBuf },
    #[cfg(feature = "encryption")]
    #[error("the replica of keyspace {keyspace} is unreadable")]
    ReplicaUnreadable { keyspace: String },
}

impl From<StartError> for Error {
    fn from(error: StartError) -> Self {
        Self::fatal(error)
    }
}
