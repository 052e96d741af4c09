//! Why a snapshot cannot be read, saved or restored. The API reports it as [`Error::Fatal`].

use super::replica::NO_WAL;
use crate::common::error::Error;
use quorate_core::MemberId;
use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("{path}: at offset {offset}: {reason}")]
    Corrupt { path: PathBuf, offset: u64, reason: String },
    #[error("{dir}: there is no replica of keyspace {keyspace:?} here; the directory holds: {present}")]
    NoReplica { dir: PathBuf, present: String, keyspace: String },
    #[error(
        "{dir}: the write-ahead log of this data directory is not here; pass its directory with --wal-dir. If it is \
         lost, --wal-dir {NO_WAL} saves what the storage engine has, which may lack the latest writes"
    )]
    WalMissing { dir: PathBuf },
    #[error(
        "the log begins after entry {purged}, which the storage engine lacks: its files were lost or replaced by \
         older ones"
    )]
    EngineBehindLog { purged: u64 },
    #[error(
        "{database} lacks writes that are only in etcd's WAL in {wal_dir}, as after a crash. Start etcd on this \
         directory again, with --force-new-cluster if the other members are gone, and restore a snapshot from \
         `quorate snapshot save`. To give up those writes instead, restore a copy of the file from another directory"
    )]
    EtcdBehindLog { database: PathBuf, wal_dir: PathBuf },
    #[error("member {member:x} is not in the restored cluster")]
    NotAMember { member: MemberId },
    #[error("cannot import into the {engine} engine; use redb or sled")]
    UnsuitableEngine { engine: &'static str },
    #[error("the disk is low, and the base snapshot would delay a compaction")]
    DiskLow,
    #[error("the snapshot's contents differ from its planned layout: {error}")]
    LayoutChanged { error: String },
    #[error("a log entry cannot be decoded: {error}; use the version that wrote it")]
    UndecodableEntry { error: quorate_core::codec::CodecError },
    #[error(
        "this member is catalog-only and has none of the keys; use the data directory of a voter, or select a \
         named keyspace with --keyspace"
    )]
    CatalogOnly,
}

impl From<SnapshotError> for Error {
    fn from(error: SnapshotError) -> Self {
        Self::fatal(error)
    }
}
