//! How recoveries and reverts read the continuous backup. `quorate-backup` implements these traits.
//!
//! The messages of errors are for the operator. Every call fails by itself if the store does not respond.

use super::replay::{BaseInstall, Replay};
use crate::common::error::Error;
use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_core::{ClusterId, GroupId, Revision, Term};
use std::collections::BTreeMap;

pub(crate) const NO_BACKUP: &str = "the keyspace has no continuous backup";

/// A failure of the archive. Its type belongs to `quorate-backup`, which depends on this crate.
pub type ArchiveError = Box<dyn std::error::Error + Send + Sync>;

/// Why a read of the past has no result. A tenant may see this reason.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ArchiveRefusal(pub(crate) String);

/// The archive that a member was configured with.
pub trait ArchiveReader: Send + Sync {
    /// Fails unless `url` is this archive's.
    fn check_url(&self, url: &str) -> Result<(), ArchiveError>;

    /// The history that this member's cluster has been writing.
    fn own_history(&self) -> BoxFuture<'_, Result<ArchivedHistory, ArchiveError>>;

    /// The history of another cluster, whose timeline starts with `prefix`. Fails if several could be meant.
    fn earlier_history<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<ArchivedHistory, ArchiveError>>;

    /// The history that ends with exactly this timeline.
    fn history<'a>(&'a self, timeline: &'a str) -> BoxFuture<'a, Result<ArchivedHistory, ArchiveError>>;

    /// The log of one of this cluster's keyspaces, up to `moment`.
    fn log_until<'a>(
        &'a self,
        keyspace: &'a Incarnation,
        moment: Moment,
    ) -> BoxFuture<'a, Result<Box<dyn ArchivedLog>, PointError>>;

    /// Sets aside a timeline that has been restored, and its predecessors.
    fn retire<'a>(&'a self, timeline: &'a str) -> BoxFuture<'a, Result<(), ArchiveError>>;
}

/// Whether the archive holds an earlier cluster with this one's members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum EarlierCluster {
    /// It does not, or it cannot be read, or there is no archive.
    #[default]
    NotFound,
    /// That will be known in a moment.
    Searching,
    /// It does, in these timelines.
    Found(Vec<String>),
}

/// A keyspace between its creation or undelete and its deletion.
#[derive(Clone, Debug)]
pub struct Incarnation {
    /// Its ID in the catalog.
    pub id: GroupId,
    /// Its last name.
    pub name: String,
    /// The ID in the headers of its responses.
    pub cluster_id: ClusterId,
}

/// A point in a keyspace's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The keyspace was at this revision.
    Revision(Revision),
    /// Since the Unix epoch.
    TimeMillis(u64),
    /// The newest write that the archive has at or before this revision. The log includes that write, and does not begin
    /// with its result.
    WriteUntil(Revision),
}

/// Why an archive cannot provide a [`Moment`].
#[derive(Debug)]
pub enum PointError {
    /// A tenant may see this reason.
    Refused(String),
    /// This reason may name the store, so it is only for the log.
    Unreadable(ArchiveError),
}

/// The latest state of one cluster in an archive.
#[derive(Default)]
#[non_exhaustive]
pub struct ArchivedHistory {
    /// Its last timeline.
    pub timeline: String,
    /// Whether that has been set aside.
    pub is_retired: bool,
    /// The keyspaces that can be replayed, including the default one.
    pub keyspaces: Vec<ArchivedKeyspace>,
    /// The ID of each named keyspace that exists, including those that cannot be replayed.
    pub existing: BTreeMap<String, GroupId>,
    /// The ID of each that was deleted, unless another has taken its name. A recovery from a survivor that had missed
    /// the deletion does not change that, until the keyspace is backed up again.
    pub deleted: BTreeMap<String, GroupId>,
    /// Why a keyspace is missing or incomplete, by its name.
    pub problems: BTreeMap<String, String>,
    /// About the history as a whole.
    pub warnings: Vec<String>,
    /// The highest revision for each name, in any timeline that clients may have seen.
    pub highest_revisions: BTreeMap<String, Revision>,
}

/// The latest state of one keyspace in an archive.
#[non_exhaustive]
pub struct ArchivedKeyspace {
    /// The timeline that has its objects. That is an earlier one if it has had no leader since the latest began.
    pub timeline: String,
    /// Its ID in the cluster that wrote it.
    pub id: GroupId,
    /// Its name.
    pub name: String,
    /// As [`CatalogEntry::settings`](crate::archive::CatalogEntry::settings).
    pub settings: Bytes,
    /// The last revision.
    pub revision: Revision,
    /// Its objects.
    pub log: Box<dyn ArchivedLog>,
}

impl ArchivedKeyspace {
    /// Takes the fields.
    pub fn new(
        timeline: String,
        id: GroupId,
        name: String,
        settings: Bytes,
        revision: Revision,
        log: Box<dyn ArchivedLog>,
    ) -> Self {
        Self { timeline, id, name, settings, revision, log }
    }
}

/// Creates the store for a base with this header.
pub type BeginBase<'a> = dyn FnMut(&[u8]) -> Result<BaseInstall, Error> + Send + 'a;

/// Receives the term, the index and the commands of each entry that a replay reads.
pub type EntryObserver<'a> = dyn FnMut(Term, u64, &Bytes) + Send + 'a;

/// A base and the entries after it.
pub trait ArchivedLog: Send + Sync {
    /// The term and the index of the last entry. The term is not known if there is only a base.
    fn end(&self) -> BoxFuture<'_, Result<(Option<Term>, u64), ArchiveError>>;

    /// The bytes that a replay has read so far, and those that it needs in all.
    fn progress(&self) -> (u64, u64);

    /// Replays all of it. Blocks on disk I/O.
    fn replay<'a>(
        &'a self,
        begin: Box<BeginBase<'a>>,
        observe: Box<EntryObserver<'a>>,
    ) -> BoxFuture<'a, Result<Replay, ArchiveError>>;
}
