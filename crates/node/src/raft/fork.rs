//! Begins a new timeline from one replica, which becomes the only voter. Every kind of recovery ends here.
//!
//! The fork is recorded before anything else changes. A replica that crashes halfway has applied entries that were
//! never committed, and that record keeps it from returning to its old group with them.

use super::codec::{self, applied_of};
use super::offline::{apply_whole_log, raise_term, reset_log_after};
use super::standing::{Stored, log_continues, writes};
use super::state_machine::{SmSnapshot, SnapshotHandle, copy_records};
use super::types::{LogId, MemberNode, SnapshotMeta, Vote};
use crate::common::error::Error;
use crate::env::blocking;
use crate::timeline::history;
use bytes::Bytes;
use openraft::Snapshot;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{Fork, History, LogPosition, MemberAddress};
use quorate_storage::{NewCluster, Store, bump_amount};
use quorate_wal::GroupLog;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Gives the changes to the catalog, once the store has applied the whole log.
pub(crate) type CatalogUpdate = Box<dyn FnOnce(&Store) -> Result<Vec<(u32, Bytes)>, Error> + Send>;

pub(crate) struct NewTimeline {
    /// Its ID, cause, time, start and discards. The replica supplies the rest.
    pub fork: Fork,
    /// The only voter.
    pub me: MemberId,
    /// The membership, which includes `me`.
    pub nodes: BTreeMap<MemberId, MemberNode>,
    pub catalog: Option<CatalogUpdate>,
    /// The lost replicas may have been ahead of this one. Clients that saw their revisions must not see the same
    /// numbers again with different content.
    pub revision_bump: u64,
    /// Whether the revisions before the bump stay readable. Those of `archived` never do.
    pub keeps_history: bool,
    /// Replaces the replica's keys, leases, users and roles.
    pub archived: Option<ArchivedData>,
}

/// A keyspace that was replayed from the continuous backup.
pub(crate) struct ArchivedData {
    pub store: Arc<Store>,
    pub provenance: Provenance,
    /// Deletes the store's files when it is dropped, after the store.
    pub _files: Box<dyn Send + Sync>,
}

pub(crate) enum Provenance {
    /// The keyspace's own log up to `end`, on top of a base with this history.
    OwnLog { history: History, end: LogPosition },
    /// Another cluster's, in this timeline of the archive.
    EarlierCluster { timeline: String },
}

/// The members of a stored membership, without their names.
pub(crate) fn addresses_of(membership: &[u8]) -> Result<Vec<MemberAddress>, Error> {
    let address = |member: codec::RaftMember| MemberAddress {
        id: member.id.get(),
        name: String::new(),
        peer_urls: member.node.peer_urls,
    };
    Ok(codec::members_of(membership)?.into_iter().map(address).collect())
}

/// Durably replaces the stored membership, at the same log position. Blocks on the disk.
pub(crate) fn rewrite_membership(store: &Store, membership: Bytes) -> Result<(), Error> {
    let mut writer = store.writer();
    let applied = writer.applied();
    writer.set_membership(membership, applied);
    writer.publish();
    drop(writer);
    // A flush alone would write nothing back, because the log position has not changed.
    while !store.write_back(usize::MAX)?.empty {}
    Ok(store.flush().map(drop)?)
}

/// Leaves the old timeline, and applies all of the replica's entries, because any of them may have been acknowledged.
/// Repeating it is harmless. Blocks on the disk.
pub(crate) fn leave_timeline(me: MemberId, log: &GroupLog, store: &Arc<Store>) -> Result<(), Error> {
    let standing = Stored { cluster_id: 0, member: me, store, log }.brief_standing().map_err(Error::fatal)?;
    if !history::is_forking(&standing) {
        let mut history = history::of(&standing).clone();
        let unfinished = Fork {
            id: me.get() ^ standing.last_log.unwrap_or_default().index,
            parent_end: standing.last_log.filter(|_| !standing.is_catalog_only),
            changes_end: Some(standing.last_log.unwrap_or_default()),
            parent_revision: standing.revision,
            parent_writes: standing.writes,
            start: Some(LogPosition { term: u64::MAX, index: u64::MAX }),
            ..Fork::default()
        };
        history::push_fork(&mut history, unfinished);
        rewrite_membership(store, history::attach(&store.membership(), history).map_err(Error::fatal)?.into())?;
    }
    if log_continues(log, codec::last_of(store.applied())) {
        apply_whole_log(log, store)?;
    }
    Ok(())
}

impl NewTimeline {
    fn start(&self) -> LogId {
        self.fork.start.unwrap_or_default().into()
    }

    fn membership(&self) -> Result<Bytes, Error> {
        Ok(codec::sole_voter_membership(self.me, self.nodes.clone(), self.start())?)
    }

    /// Changes the store. Its last flush is the commit point. Blocks on the disk.
    fn write(mut self, log: &GroupLog, store: &Arc<Store>) -> Result<(), Error> {
        if let Some(archived) = self.archived.take() {
            return self.write_archived(&archived, log, store);
        }
        // Apply first, because a transaction's result depends on the revisions that it sees.
        leave_timeline(self.me, log, store)?;
        let membership = self.membership()?;
        let applied = applied_of(self.start());
        let mut history = history::read(&store.membership()).map_err(Error::fatal)?;
        let mut fork = self.fork;
        let unfinished = history.forks.pop().unwrap_or_default();
        fork.parent_end = unfinished.parent_end;
        fork.changes_end = unfinished.changes_end;
        fork.parent_members = addresses_of(&store.membership())?;
        (fork.parent_revision, fork.parent_writes) = if unfinished.start_revision == 0 {
            (store.revision().get(), writes(store.revision(), &store.auth()))
        } else {
            (unfinished.parent_revision, unfinished.parent_writes)
        };
        if self.revision_bump > 0 {
            // After a crash, the bumped revision must not pass for what was taken from the parent.
            let mut before_bump = history.clone();
            let Fork { parent_revision, parent_writes, .. } = fork;
            before_bump.forks.push(Fork {
                parent_revision,
                parent_writes,
                start_revision: parent_revision,
                ..unfinished
            });
            rewrite_membership(store, history::attach(&store.membership(), before_bump).map_err(Error::fatal)?.into())?;
            if self.keeps_history {
                store.skip_revisions(self.revision_bump)?;
            } else {
                let revision = store.bump_revision(self.revision_bump)?;
                tracing::warn!(revision = revision.get(), "bumped the revision; all earlier revisions are compacted");
            }
        }
        fork.start_revision = store.revision().get();
        history::record_automatic_writes(&mut history, fork.parent_writes, writes(store.revision(), &store.auth()));
        tracing::warn!(timeline = format!("{:x}", fork.id), revision = fork.start_revision, "beginning a new timeline");
        history::push_fork(&mut history, fork);
        let membership = history::attach(&membership, history).map_err(Error::fatal)?;
        let catalog_rows = self.catalog.map(|update| update(store)).transpose()?.unwrap_or_default();
        let mut writer = store.writer();
        writer.set_catalog_rows(catalog_rows, applied);
        writer.set_membership(membership.into(), applied);
        writer.publish();
        drop(writer);
        Ok(store.flush().map(drop)?)
    }

    /// Installs the data, the bump and the fork in one atomic step.
    fn write_archived(self, archived: &ArchivedData, log: &GroupLog, store: &Arc<Store>) -> Result<(), Error> {
        let (installer, meta) = copy_records(&archived.store, store)?;
        // The archive's log has no changes to the catalog, so those come from the replica's.
        if self.catalog.is_some() {
            leave_timeline(self.me, log, store)?;
        }
        let own = Stored { cluster_id: 0, member: self.me, store, log }.brief_standing().map_err(Error::fatal)?;
        let mut history = history::of(&own).clone();
        if history::is_forking(&own) {
            history.forks.pop();
        }
        let membership = self.membership()?;
        let applied = applied_of(self.start());
        let mut fork = Fork { parent_members: addresses_of(&store.membership())?, ..self.fork };
        if self.catalog.is_some() {
            fork.changes_end = history::of(&own).forks.last().and_then(|unfinished| unfinished.changes_end);
        }
        match &archived.provenance {
            Provenance::OwnLog { history: of_base, end } => {
                // After an interrupted fork, the replica may have applied terms that the archived log has overwritten.
                let last_term =
                    |history: &History| history::recency(history.terms.last().and_then(|mark| mark.position));
                let knows_more = !history::is_forking(&own) && last_term(&history) > last_term(of_base);
                if history::timeline_id(of_base) != 0 && !knows_more {
                    history = History { changes: history.changes, ..of_base.clone() };
                }
                fork.parent_end = Some(*end);
                fork.parent_revision = meta.revision.get();
                fork.parent_writes = writes(meta.revision, meta.auth());
            }
            Provenance::EarlierCluster { timeline } => {
                if own.applied.is_none() {
                    history.root = fork.id;
                }
                fork.restored_timeline.clone_from(timeline);
                fork.parent_revision = own.revision;
                fork.parent_writes = own.writes;
            }
        }
        fork.start_revision =
            meta.revision.get().saturating_add_unsigned(bump_amount(meta.revision, self.revision_bump));
        tracing::warn!(
            timeline = format!("{:x}", fork.id),
            revision = fork.start_revision,
            "beginning a new timeline from the backup"
        );
        history::push_fork(&mut history, fork);
        let membership = history::attach(&membership, history).map_err(Error::fatal)?.into();
        let catalog_rows = self.catalog.map(|update| update(store)).transpose()?.unwrap_or_default();
        let new = NewCluster { applied, membership, revision_bump: self.revision_bump };
        Ok(installer.finish_as_data(&meta, new, catalog_rows).map(drop)?)
    }

    /// Begins the timeline on a replica whose Raft is not running. After a crash past the commit point, the next start
    /// aligns the log with the engine.
    pub async fn begin_offline(self, log: &GroupLog, store: &Arc<Store>) -> Result<(), Error> {
        let start = self.start();
        raise_term(log, start.term).await?;
        blocking(|| self.write(log, store))?;
        Ok(reset_log_after(log, start).await?)
    }

    /// What makes a running Raft begin the timeline: a snapshot from a leader that it never hears from again. Raft
    /// purges the log only after the state machine has installed that.
    pub(super) fn into_snapshot(self, log: GroupLog) -> Result<(Vote, SmSnapshot), Error> {
        let start = self.start();
        let meta = SnapshotMeta {
            last_log_id: Some(codec::log_id(start.term.get(), start.index)),
            last_membership: codec::decode_membership(&self.membership()?).map_err(Error::fatal)?,
        };
        let snapshot = SnapshotHandle::Fork(Box::new(move |store| self.write(&log, store)));
        // No member has the ID 0.
        Ok((Vote::new_committed(start.term.get(), MemberId::new(0)), Snapshot { meta, snapshot }))
    }
}
