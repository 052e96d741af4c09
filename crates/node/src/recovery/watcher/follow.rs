//! Moves a member to the timeline that has replaced its own, or out of the cluster if that has no place for it.
//!
//! The new timeline's snapshot replaces the member's catalog. So the new leader first adopts the keyspaces that only
//! the old catalog lists, and the member waits for that.

use crate::cluster::expulsion::{Expulsion, removed_message};
use crate::common::error::Error;
use crate::common::keyspace_kind::DEFAULT_KEYSPACE;
use crate::env::blocking;
use crate::fleet::local_catalog::LocalCatalog;
use crate::fleet::retire::{Heirs, Retirement};
use crate::keyspace::Group;
use crate::raft::Hold;
use crate::recovery::picture::{Kin, Picture, View, is_free_in};
use crate::timeline::history::{self, timeline_id};
use crate::timeline::relation::{Relation, has_discarded};
use crate::trash::Trash;
use std::collections::BTreeMap;
use std::sync::Arc;

const DISCARDED: &str = "`quorate recover --keep` chose another timeline";

pub(in crate::recovery) struct Follower {
    pub cluster: Arc<Group>,
    pub catalog: Arc<LocalCatalog>,
    pub retirement: Arc<Retirement>,
    pub trash: Arc<Trash>,
    pub expulsion: Expulsion,
    /// Held while this member coordinates a recovery.
    pub coordinating: Arc<tokio::sync::Mutex<()>>,
}

impl Follower {
    /// Lets the held replica of the default keyspace take the snapshot of `later`, once that loses nothing.
    pub(super) async fn follow(&self, own: &View, later: &View, needs_trash: bool) -> Result<(), Error> {
        let lineage = &self.cluster.raft.lineage;
        let admitting = Some(Hold::Following { fork_id: Some(later.fork_id()) });
        let is_same_cluster = later.standing.cluster_id == own.standing.cluster_id;
        let awaits_adoption = is_same_cluster && own.keyspaces_unknown_to(later).any(|record| later.can_adopt(record));
        if awaits_adoption || lineage.fork_id() != own.fork_id() {
            return Ok(());
        }
        if needs_trash && lineage.hold() != admitting {
            blocking(|| self.trash.keep(DEFAULT_KEYSPACE, lineage.stored(), DISCARDED))?;
        }
        let mut removal = None;
        if !later.includes(own) {
            // The operator's command may be running here.
            let Ok(_idle) = self.coordinating.try_lock() else { return Ok(()) };
            if has_discarded(&later.standing, &own.standing) {
                for replica in self.retirement.stored_named_replicas()? {
                    self.retirement.retire(&replica, &Heirs::None(DISCARDED)).await?;
                }
            }
            removal = Some(removed_message(self.cluster.state.member));
        }
        // This comes last, because the member then accepts its removal from any peer.
        if lineage.hold() != admitting {
            let timeline = format!("{:x}", timeline_id(history::of(&later.standing)));
            tracing::warn!(timeline, member = later.member.name, "following the timeline of a recovery");
            lineage.set_hold(own.fork_id(), admitting);
        }
        if let Some(message) = removal {
            self.expulsion.report(message);
        }
        Ok(())
    }

    /// On the leader, lists the keyspaces of the members that are about to follow it.
    pub(super) async fn adopt_keyspaces(&self, picture: &Picture, default: &Kin<'_>) -> Result<(), Error> {
        let own = picture.own();
        let mut records = BTreeMap::new();
        for (position, view) in picture.views.iter().enumerate() {
            if default.family.relation(0, position) == Relation::Superseded
                && view.standing.cluster_id == own.standing.cluster_id
            {
                let adoptable = view.keyspaces_unknown_to(own).filter(|record| own.can_adopt(record));
                records.extend(adoptable.map(|record| (&record.name, record)));
            }
        }
        if records.is_empty() || !own.leads() {
            return Ok(());
        }
        let adopted = self.catalog.edit(|edit| {
            let base = edit.base;
            for record in records.values().filter(|record| is_free_in(base, record)) {
                tracing::warn!(keyspace = record.name, "listing a keyspace that the catalog had lost");
                edit.adopt(record);
            }
            Ok(())
        });
        let outcome = tokio::time::timeout(self.cluster.options.write_timeout, adopted).await;
        outcome.map_err(|_elapsed| Error::Timeout)?.map(drop).map_err(Error::fatal)
    }
}
