//! What a continuous backup needs from a node: its committed log, copies of its state, and a way to replay both into a
//! new data directory. The `quorate-backup` crate is built on this module.

use crate::api::Node;
use crate::cluster::catalog::Catalog;
use crate::common::error::Error;
use crate::fleet::is_in_cluster_backup;
use crate::keyspace::{Backup, Group};
use crate::raft;
use crate::snapshot::error::SnapshotError;
use crate::timeline::history;
use bytes::Bytes;
use prost::Message;
use quorate_core::{GroupId, Record, Revision, Term};
use quorate_crypto::Keyring;
use quorate_proto::fleet_v1::{Fork, ForkCause, KeyspaceRecord};
use quorate_proto::quorate_v1::{BackupReport, KeyspaceSettings};
use quorate_storage::{Exporter, SnapshotMeta, with_low_priority};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub use crate::fleet::ClusterReplay;
#[doc(hidden)]
pub use crate::snapshot::archive_reader::{
    ArchiveError, ArchiveReader, ArchiveRefusal, ArchivedHistory, ArchivedKeyspace, ArchivedLog, BeginBase,
    EarlierCluster, EntryObserver, Incarnation, Moment, PointError,
};
pub use crate::snapshot::replay::{BaseComparison, BaseInstall, Replay};

/// Read access to a node's log and state. Get one from [`Node::archive_source`].
#[derive(Clone)]
pub struct ArchiveSource {
    node: Node,
    backup: Backup,
}

/// A named keyspace, as the catalog lists it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CatalogEntry {
    /// Unlike the name, it is never used again in the same cluster.
    pub id: GroupId,
    /// Its name.
    pub name: String,
    /// Whether the cluster's backup covers it. It leaves out a keyspace that is limited to some zones.
    pub is_covered: bool,
    /// The input of [`decode_settings`] and [`ClusterReplay::begin_keyspace`].
    pub settings: Bytes,
}

/// The names of the keyspaces that existed when a base of the default keyspace was taken, from its
/// [header](BaseExport::header).
///
/// # Errors
/// [`Error::Fatal`] if the header is invalid.
pub fn keyspaces_in_base(header: &[u8]) -> Result<Vec<String>, Error> {
    let catalog = Catalog::decode(SnapshotMeta::decode(header)?.catalog())?;
    Ok(catalog.keyspaces().map(|record| record.name.clone()).collect())
}

/// Decodes [`CatalogEntry::settings`].
pub fn decode_settings(settings: &[u8]) -> Option<KeyspaceSettings> {
    KeyspaceSettings::decode(settings).ok()
}

/// The opposite of [`decode_settings`].
#[doc(hidden)]
pub fn encode_settings(settings: &KeyspaceSettings) -> Vec<u8> {
    settings.encode_to_vec()
}

/// How much of the log is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Position {
    /// The index of the first entry that is not applied.
    pub next_index: u64,
    /// The revision after the entries before it.
    pub revision: Revision,
}

/// An amount of data.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Volume {
    /// Puts and deletes.
    pub records: u64,
    /// Their size without compression.
    pub bytes: u64,
}

/// Where a keyspace's data came from, according to its replica. All of it is empty if that is not known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Ancestry {
    /// How the data came into this cluster.
    pub beginning: Beginning,
    /// The ID of the latest recovery or restore, or 0 if there was none.
    pub fork: u64,
    /// The index of the entry after which the log continued then.
    pub fork_index: u64,
    /// The IDs of the recoveries and restores that led here, and of the rivals that an operator gave up on the way.
    pub forks: BTreeSet<u64>,
    /// The last revision that a recovery kept of each timeline, by the ID of its fork or 0. Leaves out the timelines of
    /// a split brain that an operator has ended.
    pub kept_revisions: BTreeMap<u64, Revision>,
}

/// How a keyspace's data came into its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Beginning {
    /// It predates the record of this.
    #[default]
    Unknown,
    /// The keyspace started empty.
    Created,
    /// From a backup or a snapshot.
    Restored,
    /// The same, and the operator declared it a [copy](crate::RestorePurpose::Copy).
    Copied,
}

/// A committed log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommittedEntry {
    /// Its term.
    pub term: Term,
    /// Its index.
    pub index: u64,
    /// The input of [`quorate_core::codec::decode_entry`]. Empty for Raft's own entries, which change no data.
    pub commands: Bytes,
}

impl Node {
    /// Whether this member encrypts its data at rest.
    pub fn is_encrypted(&self) -> bool {
        self.running().config.options.encryption.is_some()
    }

    /// Returns the handle that a continuous backup reads from. See [`NodeOptions::archive_log_bytes`].
    ///
    /// # Errors
    /// The caller lacks the root role.
    ///
    /// [`NodeOptions::archive_log_bytes`]: crate::NodeOptions::archive_log_bytes
    pub fn archive_source(&self) -> Result<ArchiveSource, Error> {
        self.default.check_root()?;
        Ok(ArchiveSource { node: self.clone(), backup: Backup::Own })
    }
}

impl ArchiveSource {
    fn group(&self) -> &Group {
        self.node.group()
    }

    /// The handle of the keyspace that this source reads.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Lets recoveries and reverts read this keyspace's archive, until the caller drops `reader`.
    #[doc(hidden)]
    pub fn set_reader(&self, reader: &Arc<dyn ArchiveReader>) {
        self.node.running().fleet.archive.set_reader(self.group().state.keyspace_id, reader);
    }

    /// Whether this member has compression on, and every member runs a version that can read compressed objects.
    pub fn may_compress(&self) -> bool {
        self.group().peers().compression().is_wanted()
    }

    /// Whether the keyspace has been idle for some seconds. A write or an election ends that.
    pub fn is_quiescent(&self) -> bool {
        self.group().raft.is_quiescent()
    }

    /// The ID of that keyspace.
    pub fn keyspace_id(&self) -> GroupId {
        self.group().state.keyspace_id.into()
    }

    /// Whether both read the same run of the same replica. One that has restarted may have another history.
    pub fn reads_same_replica(&self, other: &Self) -> bool {
        std::ptr::eq(self.group(), other.group())
    }

    /// The named keyspaces that have been set up, oldest first, according to this member's copy of the catalog.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the catalog cannot be decoded.
    pub fn catalog(&self) -> Result<Vec<CatalogEntry>, Error> {
        let catalog = self.node.running().fleet.catalog()?;
        let entries = catalog.keyspaces().filter(|record| record.is_ready).map(|record| CatalogEntry {
            id: GroupId::new(record.id),
            name: record.name.clone(),
            is_covered: is_in_cluster_backup(record),
            settings: record.settings.as_ref().map(Message::encode_to_vec).unwrap_or_default().into(),
        });
        Ok(entries.collect())
    }

    /// Whether a recovery continued from a catalog that had not heard of this keyspace, and it is still not listed.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the catalog cannot be decoded.
    pub fn has_left_out(&self, keyspace: GroupId) -> Result<bool, Error> {
        let catalog = self.node.running().fleet.catalog()?;
        Ok(!catalog.has_allocated(keyspace.get()) && catalog.get(keyspace.get()).is_none())
    }

    /// A source for each local replica of a named keyspace that the cluster's backup covers, with the replica's unique
    /// ID. Drop a source once it is no longer returned, because it keeps the replica's engine open.
    ///
    /// # Errors
    /// As [`ArchiveSource::catalog`].
    pub fn named_keyspaces(&self) -> Result<Vec<(u32, Self)>, Error> {
        let catalog = self.node.running().fleet.catalog()?;
        let is_covered = |record: &KeyspaceRecord| record.is_ready && is_in_cluster_backup(record);
        let replicas = self.node.local_replicas().into_iter();
        let sources = replicas.map(|(id, node)| (id, Self { node, backup: Backup::Cluster }));
        Ok(sources.filter(|(_, it)| catalog.get(it.keyspace_id().get()).is_some_and(|it| is_covered(it))).collect())
    }

    /// Sets what the keyspace's [status](crate::KeyspaceStatus::backups) says about this backup while this member
    /// leads.
    pub fn report(&self, lag: Duration, last_gap: Option<SystemTime>, error: Option<String>) {
        let mut report = BackupReport::default();
        report.lag_millis = lag.as_millis() as u64;
        let last_gap = last_gap.and_then(|time| time.duration_since(UNIX_EPOCH).ok()).unwrap_or_default();
        report.last_gap = last_gap.as_secs().cast_signed();
        report.error = error.unwrap_or_default();
        report.key_id = self.node.running().identity.data_key.map(|key| key.key_id().to_string()).unwrap_or_default();
        self.group().archive_hold.set_report(self.backup, report);
    }

    /// Reports that a restore would have the entries before `next_index`. A deletion of the keyspace waits for that.
    pub fn report_restorable(&self, next_index: u64) {
        self.group().archive_hold.set_restorable_before(self.backup, next_index);
    }

    /// The revisions that are not compacted. Does not block.
    pub fn revisions(&self) -> RangeInclusive<Revision> {
        let store = &self.group().state.store;
        store.compacted()..=store.revision()
    }

    /// What a base would hold now. Does not block.
    #[doc(hidden)]
    pub fn stored(&self) -> Volume {
        let store = &self.group().state.store;
        Volume { records: store.metrics().versions, bytes: store.last_uncompressed_bytes() }
    }

    /// The revisions that this run of the replica has applied, and what they wrote.
    #[doc(hidden)]
    pub fn written(&self) -> (u64, Volume) {
        let metrics = &self.group().state.metrics;
        let records = metrics.puts.load(Relaxed) + metrics.deletes.load(Relaxed);
        (metrics.revisions.load(Relaxed), Volume { records, bytes: metrics.put_bytes.load(Relaxed) })
    }

    /// The node's master keys, if it encrypts its data.
    pub fn keyring(&self) -> Option<&Keyring> {
        self.node.running().config.options.encryption.as_ref()
    }

    /// The applied position. Blocks while an entry is being applied.
    pub fn position(&self) -> Position {
        let writer = self.group().state.store.writer();
        Position { next_index: writer.applied().index, revision: quorate_core::View::revision(&writer) }
    }

    /// As [`Position::next_index`], without blocking.
    pub fn next_index(&self) -> u64 {
        self.group().state.store.applied().index
    }

    /// The index of the oldest entry that is not purged.
    pub fn first_index(&self) -> u64 {
        self.group().log.state().purged.map_or(0, |(_, index)| index + 1)
    }

    /// Reads about `bytes_max` bytes of applied entries from the start of `range`, and at least one. Returns nothing if
    /// the first is purged or not applied. Blocks on disk I/O.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the log cannot be read.
    pub fn read(&self, range: Range<u64>, bytes_max: u64) -> Result<Vec<CommittedEntry>, Error> {
        let end = range.end.min(self.next_index());
        if range.start >= end {
            return Ok(Vec::new());
        }
        let entries = self.group().log.read(range.start..end, bytes_max)?.into_iter().zip(range);
        let entries = entries.take_while(|(entry, index)| entry.index == *index).map(|(entry, index)| CommittedEntry {
            term: Term::new(entry.term),
            index,
            commands: raft::commands_of(&entry.body),
        });
        Ok(entries.collect())
    }

    /// Commits and applies an entry that changes nothing.
    ///
    /// # Errors
    /// There is no quorum, or the node has stopped.
    pub async fn write_no_op(&self) -> Result<(), Error> {
        self.group().write_no_op().await.map(drop)
    }

    /// Lets the node purge the entries before `index`.
    pub fn release_before(&self, index: u64) {
        self.group().archive_hold.release_before(self.backup, index);
    }

    /// Whether the log is larger than the node would keep it without a backup.
    pub fn delays_purging(&self) -> bool {
        self.group().log.bytes_after_purge() > self.group().log_keep_bytes()
    }

    /// The random ids of the members' data directories. Unlike the cluster id, which follows from the configuration,
    /// they distinguish this cluster from every other.
    pub fn data_dir_ids(&self) -> BTreeSet<u64> {
        // A named keyspace has no member table, and must keep its timeline when all of its replicas move.
        let members = self.node.running().group.state.store.members().into_iter();
        members.map(|(_, attributes)| attributes.data_dir_id).filter(|id| *id != 0).collect()
    }

    /// The replica's recorded history.
    ///
    /// # Errors
    /// [`Error::Fatal`] if it cannot be decoded.
    pub fn ancestry(&self) -> Result<Ancestry, Error> {
        let history = history::read(&self.group().state.store.membership()).map_err(Error::fatal)?;
        let is_restore = |fork: &&Fork| matches!(fork.cause(), ForkCause::Restored | ForkCause::Copied);
        let restore = history.forks.iter().rfind(is_restore);
        let beginning = if restore.is_some_and(|fork| fork.is_declared && fork.cause() == ForkCause::Copied) {
            Beginning::Copied
        } else if restore.is_some() {
            Beginning::Restored
        } else if history.root != 0 {
            Beginning::Created
        } else {
            Beginning::Unknown
        };
        let discarded = history.forks.iter().flat_map(|fork| &fork.discards).map(|discard| discard.fork_id);
        let unopposed = history.forks.iter().filter(|fork| !discarded.clone().any(|id| id == fork.parent));
        Ok(Ancestry {
            kept_revisions: unopposed.map(|fork| (fork.parent, Revision::new(fork.parent_revision))).collect(),
            beginning,
            fork: history::fork_id(&history),
            fork_index: history.forks.last().and_then(|fork| fork.start).map_or(0, |start| start.index),
            forks: history.forks.iter().map(|fork| fork.id).chain(discarded).filter(|id| *id != 0).collect(),
        })
    }

    /// The IDs of the restores that made this cluster a [copy](crate::RestorePurpose::Copy), declared or not. The named
    /// keyspaces share them, because a copy also writes to their own backup URLs.
    ///
    /// # Errors
    /// As [`ArchiveSource::ancestry`].
    #[doc(hidden)]
    pub fn copies(&self) -> Result<BTreeSet<u64>, Error> {
        let history = history::read(&self.node.running().group.state.store.membership()).map_err(Error::fatal)?;
        Ok(history.forks.iter().filter(|fork| fork.cause() == ForkCause::Copied).map(|fork| fork.id).collect())
    }

    /// Whether the cluster started empty, and no client has written to it. Setting up `root` does not count.
    #[doc(hidden)]
    pub fn is_cluster_unused(&self) -> bool {
        self.node.default.is_cluster_unused()
    }

    /// Decides whether this member serves clients for as long as the cluster is [unused](Self::is_cluster_unused).
    #[doc(hidden)]
    pub fn set_earlier_cluster(&self, earlier: EarlierCluster) {
        self.node.running().earlier_cluster.send_replace(earlier);
    }

    /// As [`BaseExport::empty`], with the current members and history. The archived log has neither, and a restored
    /// cluster needs them to recognize the members that it replaces.
    pub fn export_empty(&self) -> BaseExport {
        let mut export = BaseExport::empty();
        export.meta.membership = self.group().state.store.membership();
        export
    }

    /// Starts a copy of the applied state. Blocks while it counts the records.
    ///
    /// # Errors
    /// The node has stopped, or is quarantined.
    pub fn export(&self) -> Result<BaseExport, Error> {
        self.node.default.check_running()?;
        let exporter = self.group().state.export_data()?;
        Ok(BaseExport { meta: exporter.meta().clone(), records: Some((exporter, self.clone())) })
    }
}

/// The state at one log position: a header, then records. It delays physical compaction until it is dropped.
pub struct BaseExport {
    meta: SnapshotMeta,
    records: Option<(Exporter, ArchiveSource)>,
}

impl BaseExport {
    /// The state of a new cluster before its first entry.
    pub fn empty() -> Self {
        Self { meta: SnapshotMeta::foreign(Revision::INITIAL, Revision::ZERO, false, 0, &[]), records: None }
    }

    /// The position that the state reflects.
    pub fn position(&self) -> Position {
        Position { next_index: self.meta.applied.index, revision: self.meta.revision }
    }

    /// Everything but the records: leases, users, roles and alarms.
    pub fn header(&self) -> Bytes {
        self.meta.encode()
    }

    /// Returns about `bytes_max` bytes of the next records, or none at the end. Blocks on disk I/O.
    ///
    /// # Errors
    /// The disk fails, the node has stopped or is quarantined, or the disk is low and this copy prevents a compaction
    /// from freeing space.
    pub fn next_records(&mut self, bytes_max: usize) -> Result<Vec<Record>, Error> {
        let Some((exporter, source)) = &mut self.records else { return Ok(Vec::new()) };
        source.node.default.check_running()?;
        let group = source.group();
        if group.archive_hold.disk_is_low() && group.state.store.compacted() > self.meta.compacted {
            return Err(SnapshotError::DiskLow.into());
        }
        Ok(with_low_priority(|| exporter.next(bytes_max))?)
    }
}
