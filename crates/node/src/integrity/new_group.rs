//! Starts a new Raft group from one replica of a group that has lost its quorum.
//!
//! `--force-new-cluster` does this to the default keyspace, and `keyspace recover` to a named one.

use super::rebuild::reset_log_after;
use crate::Error;
use crate::env::blocking;
use crate::raft::{self, LogId, MemberNode};
use bytes::Bytes;
use quorate_core::MemberId;
use quorate_storage::Store;
use quorate_wal::GroupLog;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) struct NewGroup {
    /// From [`raft::new_group_start`].
    pub start: LogId,
    /// The only voter.
    pub me: MemberId,
    /// The membership, which includes `me`.
    pub nodes: BTreeMap<MemberId, MemberNode>,
    /// Changes to the catalog.
    pub catalog_rows: Vec<(u32, Bytes)>,
    /// The lost replicas may have been ahead of this one. Clients that saw their revisions must not see the same
    /// numbers again with different content.
    pub revision_bump: u64,
}

impl NewGroup {
    /// Keeps all of the replica's entries, because any of them may have been acknowledged. Raft must not be running.
    ///
    /// The engine's last flush is the commit point. After an earlier crash, the caller repeats the call. After a later
    /// one, the next start aligns the log with the engine.
    pub async fn start(self, log: &GroupLog, store: &Arc<Store>) -> Result<(), Error> {
        // Apply first, because a transaction's result depends on the revisions that it sees.
        blocking(|| raft::apply_whole_log(log, store))?;
        if self.revision_bump > 0 {
            let revision = blocking(|| store.bump_revision(self.revision_bump))?;
            tracing::warn!(revision = revision.get(), "bumped the revision; all earlier revisions are compacted");
        }
        raft::raise_term(log, self.start.term).await?;
        let membership = raft::sole_voter_membership(self.me, self.nodes, self.start)?;
        blocking(|| {
            let applied = raft::applied_of(self.start);
            let mut writer = store.writer();
            writer.set_catalog_rows(self.catalog_rows, applied);
            writer.set_membership(membership, applied);
            writer.publish();
            drop(writer);
            store.flush()
        })?;
        Ok(reset_log_after(log, self.start).await?)
    }
}
