//! The steps that read or add an entry of this member's trash.
//!
//! A member that [leaves](crate::recovery::departure) offers one entry at a time, and the receiver reads it before it
//! responds. An encrypted entry never reaches a member without encryption.

use crate::common::error::Error;
use crate::common::rare_path;
use crate::env::blocking;
use crate::fleet::{Fleet, KeyspaceError, Relay, undelete_in_place};
use crate::recovery::rpc::call_peer;
use crate::snapshot::{HashedSnapshot, SnapshotReader};
use crate::trash::error::TrashError;
use bytes::Bytes;
use parking_lot::Mutex;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::{TrashOffer, TrashRestore, UploadBegin};
use quorate_storage::{Exporter, SnapshotMeta};
use std::sync::Arc;
use std::time::Duration;

const CHUNK_BYTES: usize = 512 << 10;
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

pub(in crate::recovery) struct TrashSteps {
    fleet: Arc<Fleet>,
    is_encrypted: bool,
    /// Held while an entry is restored, because its engine can be open only once.
    restoring: tokio::sync::Mutex<()>,
    /// The ID and the remaining records of this member's current offer.
    offered: Mutex<Option<(u64, Exporter)>>,
    receiving: tokio::sync::Mutex<()>,
}

impl TrashSteps {
    pub fn new(fleet: Arc<Fleet>, is_encrypted: bool) -> Self {
        Self {
            fleet,
            is_encrypted,
            restoring: tokio::sync::Mutex::default(),
            offered: Mutex::default(),
            receiving: tokio::sync::Mutex::default(),
        }
    }

    /// Restores an entry of this member's trash as it would a snapshot file, unless an undelete can rename it.
    pub(super) async fn upload_entry(&self, request: TrashRestore) -> Result<(), KeyspaceError> {
        let _turn = self.restoring.lock().await;
        if !self.fleet.trash.has(&request.id) {
            return Err(KeyspaceError::Invalid(format!("entry {:?} has just been purged or undeleted", request.id)));
        }
        if let Some(undelete) = request.upload.as_ref().filter(|upload| upload.undeletes.is_some())
            && undelete_in_place(&self.fleet, &request.id, undelete).await?
        {
            return Ok(());
        }
        let store = blocking(|| self.fleet.trash.read(&request.id))?;
        let export = blocking(|| store.export());
        let upload = UploadBegin { revision_times: export.meta().encode_times(), ..request.upload.unwrap_or_default() };
        let mut reader = HashedSnapshot::new(blocking(|| SnapshotReader::new(export, &|| false))?);
        let mut relay = Relay::begin(self.fleet.clone(), upload).await?;
        while let Some(chunk) = reader.next().await? {
            relay.write(&chunk).await?;
        }
        relay.finish(request.root_password_hash, None).await.map(drop)
    }

    /// Lets the receiver of the offer with this ID read its records, or ends the current offer.
    pub fn set_offer(&self, offer: Option<(u64, Exporter)>) {
        *self.offered.lock() = offer;
    }

    /// Blocks on the disk.
    pub(super) fn read_offer(&self, id: u64) -> Result<Vec<Bytes>, Error> {
        match &mut *self.offered.lock() {
            Some((current, export)) if *current == id => Ok(export.next_encoded(CHUNK_BYTES)?),
            Some(_) | None => Err(TrashError::NotOffered.into()),
        }
    }

    pub(super) async fn accept_offer(&self, offer: TrashOffer) -> Result<(), KeyspaceError> {
        let _receiving = self.receiving.lock().await;
        let trash = &self.fleet.trash;
        let env = self.fleet.env().as_ref();
        let sender = offer.member.unwrap_or_default();
        let mut entry = offer.entry.unwrap_or_default();
        if trash.has(&entry.id) {
            return Ok(());
        }
        if offer.is_encrypted && !self.is_encrypted {
            return Err(Error::from(TrashError::NoKey).into());
        }
        let meta = SnapshotMeta::decode(&offer.meta).map_err(Error::from)?.with_times(&offer.revision_times);
        entry.reason = format!("{}; from {}, which has left", entry.reason, sender.name);
        let needed_bytes = entry.disk_bytes;
        let partial = blocking(|| trash.begin(entry))?;
        let store = blocking(|| partial.create_store(needed_bytes))?;
        let mut installer = blocking(|| store.begin_install()).map_err(Error::from)?;
        loop {
            let records =
                call_peer(env, offer.cluster_id, &sender, Step::ReadOffer(offer.id), CHUNK_TIMEOUT).await?.records;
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
