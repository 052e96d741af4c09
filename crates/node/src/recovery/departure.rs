//! Keeps the data of a removed member from being lost with it.
//!
//! A member that rejoins first puts into its trash what its keyspaces went on without. One that leaves for good copies
//! its trash to a member that stays, so that the cluster still reports and restores it. An entry never reaches a zone
//! that its keyspace excludes.

use super::picture::View;
use super::rpc::BULK_TIMEOUT;
use super::steps::Steps;
use super::steps::trash::TrashSteps;
use super::views::own::OwnView;
use super::views::scout::Scout;
use super::watcher::Watcher;
use crate::common::error::Error;
use crate::common::keyspace_kind::KeyspaceKind;
use crate::data_dir::identity::DataIdentity;
use crate::env::blocking;
use crate::fleet::KeyspaceError;
use crate::fleet::replicas::Replicas;
use crate::fleet::retire::{Heirs, Retirement};
use crate::fleet::settings::allows_zone;
use crate::keyspace::Group;
use crate::raft::Hold;
use crate::timeline::relation::{Relation, relation};
use crate::trash::Trash;
use quorate_proto::fleet_v1::TrashOffer;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::quorate_v1::TrashEntry;
use std::sync::Arc;

pub(crate) struct Departure {
    pub(super) cluster: Arc<Group>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) retirement: Arc<Retirement>,
    pub(super) trash: Arc<Trash>,
    pub(super) identity: DataIdentity,
    pub(super) own: Arc<OwnView>,
    pub(super) scout: Arc<Scout>,
    pub(super) watcher: Arc<Watcher>,
    pub(super) steps: Arc<Steps>,
    pub(super) trash_steps: Arc<TrashSteps>,
}

impl Departure {
    /// Whether this member may act on a report of its removal. A rival's membership does not bind it.
    pub async fn accepts_removal(&self) -> bool {
        let lineage = &self.cluster.raft.lineage;
        if !lineage.is_held()
            && let Err(error) = self.watcher.compare().await
        {
            tracing::warn!(%error, "cannot compare timelines before leaving the cluster");
        }
        lineage.split_brain().is_none() && lineage.hold() != Some(Hold::Following { fork_id: None })
    }

    /// Before a removed member starts again empty, puts into the trash what its keyspaces went on without.
    pub async fn secure_replicas(&self) -> Result<(), Error> {
        let replicas = self.retirement.stored_named_replicas()?;
        if replicas.is_empty() {
            return Ok(());
        }
        let views = self.scout.ask_everyone().await?;
        for replica in replicas {
            let id = replica.id.get();
            let is_current = |view: &&View| {
                view.standing.cluster_id == self.identity.cluster_id.get() && view.catalog.has_released(id)
            };
            let heirs = views.iter().filter(is_current).filter_map(|view| view.named.get(&replica.keyspace));
            let standings =
                heirs.filter(|heir| heir.keyspace_id < id).filter_map(|heir| heir.standing.clone()).collect();
            if let Some(deleted) = views.iter().filter(is_current).find_map(|view| view.catalog.deleted_with(id)) {
                let heirs = Heirs::Deleted(Box::new(deleted.record.clone()));
                // Each attempt waits for the engine to close, and the last one copies it if it stays open.
                while !self.retirement.retire(&replica, &heirs).await? {}
                continue;
            }
            let open = self.replicas.get(replica.id).map(|running| running.group.state.store.clone());
            self.retirement.secure(&replica, open, &Heirs::Replicas { standings, predates_recovery: false }).await?;
        }
        Ok(())
    }

    /// Returns whether the members that stay have every entry now. This member keeps its own copies.
    pub async fn hand_over_trash(&self) -> Result<bool, Error> {
        let mut entries = self.trash.entries();
        if entries.is_empty() {
            return Ok(true);
        }
        let picture = self.own.picture(self.scout.ask_everyone().await?, true)?;
        let own = picture.own();
        for receiver in picture.views[1..].iter().filter(|view| continues_without(view, own)) {
            for entry in std::mem::take(&mut entries) {
                if let Err(error) = self.offer(&entry, own, receiver).await {
                    let member = &receiver.member.name;
                    tracing::warn!(entry = entry.id, member, %error, "cannot hand over an entry of the trash");
                    entries.push(entry);
                }
            }
        }
        Ok(entries.is_empty())
    }

    async fn offer(&self, entry: &TrashEntry, own: &View, receiver: &View) -> Result<(), KeyspaceError> {
        if !may_hold(receiver, entry, own) {
            return Err(KeyspaceError::Placement("its keyspace may not be stored in that member's zone".into()));
        }
        let store = blocking(|| self.trash.read(&entry.id))?;
        let export = blocking(|| store.export());
        let offer = TrashOffer {
            id: self.cluster.state.env.random_u64(),
            cluster_id: own.standing.cluster_id,
            member: Some(own.member.clone()),
            entry: Some(entry.clone()),
            meta: export.meta().encode(),
            revision_times: export.meta().encode_times(),
            is_encrypted: self.identity.data_key.is_some(),
        };
        self.trash_steps.set_offer(Some((offer.id, export)));
        let step = Step::OfferTrash(Box::new(offer));
        let outcome = self.steps.call(receiver.standing.cluster_id, &receiver.member, step, BULK_TIMEOUT).await;
        self.trash_steps.set_offer(None);
        outcome.map(drop)
    }
}

/// Whether `view` belongs to the cluster that `leaving` is no longer a member of.
fn continues_without(view: &View, leaving: &View) -> bool {
    let relation = relation(&leaving.standing, &view.standing);
    matches!(relation, Relation::Same | Relation::Successor | Relation::Winner)
        && view.has_answered
        && !view.default.is_held
        && !view.includes(leaving)
}

fn may_hold(receiver: &View, entry: &TrashEntry, sender: &View) -> bool {
    let [zone, own_zone] = [receiver, sender].map(|view| view.report.as_ref().map_or("", |report| &report.zone));
    let record = match entry.deleted_replica {
        Some(origin) => sender.catalog.get_deleted(origin.keyspace_id).map(|deleted| deleted.record),
        None => sender.catalog.find(&entry.keyspace).map(AsRef::as_ref),
    };
    let has_zones = KeyspaceKind::of_name(&entry.keyspace).is_in_catalog();
    !has_zones || zone == own_zone || record.is_some_and(|record| allows_zone(record, zone))
}
