//! Gives a store to a new Raft group, with the same result as restoring its snapshot, but without copying a record.

use super::{NewCluster, SnapshotMeta};
use crate::engine::{Batch, stored_name};
use crate::maintenance::WRITE_BACK_BYTES;
use crate::rows::GroupState;
use crate::{Result, Store};
use quorate_core::Revision;
use std::collections::BTreeSet;
use std::sync::Arc;

#[doc(hidden)]
impl Store {
    /// Whether the engine would stay open after this handle is dropped, because of another handle or a view.
    pub fn is_shared(self: &Arc<Self>) -> bool {
        Arc::strong_count(self) > 1 || Arc::strong_count(&self.generation.read()) > 1
    }

    /// Atomically starts the log at `new`, and drops the members, alarms, versions and request IDs of the old group.
    /// Returns the revision. Consumes the store, because only the engine changes. Blocks on disk I/O.
    pub fn restore_in_place(self, new: NewCluster) -> Result<Revision> {
        let mut persistence = self.persistence.lock();
        let generation = self.generation();
        while !self.write_back_locked(&mut persistence, &generation, WRITE_BACK_BYTES)?.empty {}
        let is_bumped = new.revision_bump > 0;
        if is_bumped {
            self.checkpoint_before_jump(&mut persistence, &generation)?;
        }
        let old = persistence.state.clone();
        let tables = generation.system.read().tables.clone();
        let before = SnapshotMeta { revision: old.revision, compacted: old.compacted, tables, ..Default::default() };
        let mut after = before.for_new_cluster(new)?;
        after.clear_alarms_and_versions();
        let mut state = GroupState {
            applied: after.applied,
            membership: after.membership.clone(),
            revision: after.revision,
            compacted: after.compacted,
            checkpoint: if is_bumped { after.revision } else { old.checkpoint },
            ..old
        };
        let kept: BTreeSet<_> = after.tables.rows().map(|(name, _)| name).collect();
        let mut batch = Batch::reclaiming();
        for (name, _) in before.tables.rows().filter(|(name, _)| !kept.contains(name)) {
            let key = generation.keys.system(&stored_name(self.engine.as_ref(), &name.encode()));
            generation.remove_from_digest(std::slice::from_ref(&key), &mut state.system)?;
            batch.delete(key);
        }
        self.write(&mut persistence, batch, state)?;
        self.engine.flush()?;
        Ok(after.revision)
    }
}
