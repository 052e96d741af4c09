//! Copies the trash of a member that leaves for good to one that stays, so that the cluster still reports and restores it.
//!
//! The leaving member offers one entry at a time, and the receiver reads it before it responds. An entry never reaches a
//! zone that its keyspace excludes, and an encrypted one never reaches a member without encryption.

use super::Recovery;
use super::picture::View;
use super::rpc::BULK_TIMEOUT;
use crate::common::error::Error;
use crate::common::rare_path;
use crate::env::blocking;
use crate::fleet::settings::allows_zone;
use crate::fleet::{DEFAULT_KEYSPACE, KeyspaceError};
use crate::timeline::relation::{Relation, relation};
use crate::trash::error::TrashError;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_proto::fleet_v1::TrashOffer;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::quorate_v1::TrashEntry;
use quorate_storage::{Exporter, SnapshotMeta};
use std::time::Duration;

const CHUNK_BYTES: usize = 512 << 10;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Transfers {
    /// The ID and the remaining records of this member's current offer.
    offered: Mutex<Option<(u64, Exporter)>>,
    receiving: tokio::sync::Mutex<()>,
}

impl Recovery {
    /// Returns whether the members that stay have every entry now. This member keeps its own copies.
    pub async fn hand_over_trash(&self) -> Result<bool, Error> {
        let mut entries = self.fleet.trash.entries();
        if entries.is_empty() {
            return Ok(true);
        }
        let picture = self.picture(self.ask_everyone().await?.views, true)?;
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
        let store = blocking(|| self.fleet.trash.read(&entry.id))?;
        let export = blocking(|| store.export());
        let offer = TrashOffer {
            id: self.fleet.env().random_u64(),
            cluster_id: own.standing.cluster_id,
            member: Some(own.member.clone()),
            entry: Some(entry.clone()),
            meta: export.meta().encode(),
            revision_times: export.meta().encode_times(),
            is_encrypted: self.identity.data_key.is_some(),
        };
        *self.transfers.offered.lock() = Some((offer.id, export));
        let step = Step::OfferTrash(Box::new(offer));
        let outcome = self.call(receiver.standing.cluster_id, &receiver.member, step, BULK_TIMEOUT).await;
        *self.transfers.offered.lock() = None;
        outcome.map(drop)
    }

    /// Blocks on the disk.
    pub(super) fn read_offer(&self, id: u64) -> Result<Vec<Bytes>, Error> {
        match &mut *self.transfers.offered.lock() {
            Some((current, export)) if *current == id => Ok(export.next_encoded(CHUNK_BYTES, true)?),
            Some(_) | None => Err(TrashError::NotOffered.into()),
        }
    }

    pub(super) async fn accept_offer(&self, offer: TrashOffer) -> Result<(), KeyspaceError> {
        let _receiving = self.transfers.receiving.lock().await;
        let trash = &self.fleet.trash;
        let sender = offer.member.unwrap_or_default();
        let mut entry = offer.entry.unwrap_or_default();
        if trash.has(&entry.id) {
            return Ok(());
        }
        if offer.is_encrypted && self.identity.data_key.is_none() {
            return Err(Error::from(TrashError::NoKey).into());
        }
        let meta = SnapshotMeta::decode(&offer.meta).map_err(Error::from)?.with_times(&offer.revision_times);
        entry.reason = format!("{}; from {}, which has left", entry.reason, sender.name);
        let needed_bytes = entry.disk_bytes;
        let partial = blocking(|| trash.begin(entry, needed_bytes, &self.fleet.cluster().state.store))?;
        let store = blocking(|| partial.create_store())?;
        let mut installer = blocking(|| store.begin_install()).map_err(Error::from)?;
        loop {
            let records =
                self.call_peer(offer.cluster_id, &sender, Step::ReadOffer(offer.id), CHUNK_TIMEOUT).await?.records;
            if records.is_empty() {
                break;
            }
            blocking(|| records.iter().try_for_each(|item| installer.push_encoded(item))).map_err(Error::from)?;
        }
        blocking(move || installer.finish(&meta)).map_err(Error::from)?;
        rare_path::reached("trash transfer");
        Ok(blocking(|| partial.finish(store))?)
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
    entry.keyspace == DEFAULT_KEYSPACE || zone == own_zone || record.is_some_and(|record| allows_zone(record, zone))
}
