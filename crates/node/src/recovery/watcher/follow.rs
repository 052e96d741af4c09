//! Moves a member to the timeline that has replaced its own, or out of the cluster if that has no place for it.
//!
//! The new timeline's snapshot replaces the member's catalog. So the new leader first adopts the keyspaces that only
//! the old catalog lists, and the member waits for that.

use super::Recovery;
use super::picture::{Kin, Picture, View, is_free_in};
use crate::cluster::expulsion::removed_message;
use crate::common::error::Error;
use crate::common::keyspace_kind::DEFAULT_KEYSPACE;
use crate::data_dir::replicas::{StoredReplica, stored_replicas};
use crate::env::blocking;
use crate::fleet::retire::Heirs;
use crate::raft::Hold;
use crate::timeline::history::{self, timeline_id};
use crate::timeline::relation::{Relation, has_discarded};
use std::collections::BTreeMap;

const DISCARDED: &str = "`quorate recover --keep` chose another timeline";

impl Recovery {
    /// Lets the held replica of the default keyspace take the snapshot of `later`, once that loses nothing.
    pub(super) async fn follow(&self, own: &View, later: &View, needs_trash: bool) -> Result<(), Error> {
        let lineage = &self.fleet.cluster().raft.lineage;
        let admitting = Some(Hold::Following { fork_id: Some(later.fork_id()) });
        let is_same_cluster = later.standing.cluster_id == own.standing.cluster_id;
        let awaits_adoption = is_same_cluster && own.keyspaces_unknown_to(later).any(|record| later.can_adopt(record));
        if awaits_adoption || lineage.fork_id() != own.fork_id() {
            return Ok(());
        }
        if needs_trash && lineage.hold() != admitting {
            blocking(|| self.fleet.trash.keep(DEFAULT_KEYSPACE, lineage.stored(), DISCARDED))?;
        }
        let mut removal = None;
        if !later.includes(own) {
            // The operator's command may be running here.
            let Ok(_idle) = self.coordinating.try_lock() else { return Ok(()) };
            if has_discarded(&later.standing, &own.standing) {
                for replica in self.stored_named_replicas()? {
                    self.fleet.retire(&replica, &Heirs::None(DISCARDED)).await?;
                }
            }
            removal = Some(removed_message(self.identity.member_id));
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

    fn stored_named_replicas(&self) -> Result<Vec<StoredReplica>, Error> {
        let mut replicas = blocking(|| stored_replicas(&self.fleet.config.data_dir, self.fleet.env().as_ref()))?;
        replicas.retain(|replica| replica.id.kind().is_in_catalog());
        Ok(replicas)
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
        let adopted = self.fleet.edit(|edit| {
            let base = edit.base;
            for record in records.values().filter(|record| is_free_in(base, record)) {
                tracing::warn!(keyspace = record.name, "listing a keyspace that the catalog had lost");
                edit.adopt(record);
            }
            Ok(())
        });
        let outcome = tokio::time::timeout(self.fleet.cluster().options.write_timeout, adopted).await;
        outcome.map_err(|_elapsed| Error::Timeout)?.map(drop).map_err(Error::fatal)
    }

    /// Whether this member may act on a report of its removal. A rival's membership does not bind it.
    pub async fn accepts_removal(&self) -> bool {
        let lineage = &self.fleet.cluster().raft.lineage;
        if !lineage.is_held()
            && let Err(error) = self.compare().await
        {
            tracing::warn!(%error, "cannot compare timelines before leaving the cluster");
        }
        lineage.split_brain().is_none() && lineage.hold() != Some(Hold::Following { fork_id: None })
    }

    /// Before a removed member starts again empty, puts into the trash what its keyspaces went on without.
    pub async fn secure_replicas(&self) -> Result<(), Error> {
        let replicas = self.stored_named_replicas()?;
        if replicas.is_empty() {
            return Ok(());
        }
        let views = self.ask_everyone().await?.views;
        for replica in replicas {
            let id = replica.id.get();
            let is_current = |view: &&View| {
                view.standing.cluster_id == self.identity.cluster_id.get() && view.catalog.has_released(id)
            };
            let heirs = views.iter().filter(is_current).filter_map(|view| view.named.get(&replica.keyspace));
            let standings =
                heirs.filter(|heir| heir.keyspace_id < id).filter_map(|heir| heir.standing.clone()).collect();
            let open = self.fleet.replica(replica.id).map(|running| running.group.state.store.clone());
            if let Some(deleted) = views.iter().filter(is_current).find_map(|view| view.catalog.deleted_with(id)) {
                self.fleet.retire(&replica, &Heirs::Deleted(Box::new(deleted.record.clone()))).await?;
                continue;
            }
            self.fleet.secure(&replica, open, &Heirs::Replicas { standings, predates_recovery: false }).await?;
        }
        Ok(())
    }
}
