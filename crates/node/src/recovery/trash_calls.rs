//! Lists, restores and purges the trash of all members.

use super::Recovery;
use super::rpc::BULK_TIMEOUT;
use crate::Error;
use crate::env::blocking;
use crate::fleet::{KeyspaceError, Relay};
use crate::snapshot::{HashedSnapshot, SnapshotReader};
use futures::future::join_all;
use quorate_proto::fleet_v1::recovery_request::Step;
use quorate_proto::fleet_v1::{Empty, MemberAddress, TrashRestore};
use quorate_proto::quorate_v1::{TrashEntry, TrashListResponse};
use std::time::Duration;

const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// The entries of the members that responded, oldest first.
#[derive(Default)]
struct Listing {
    entries: Vec<(MemberAddress, TrashEntry)>,
    silent: Vec<String>,
}

impl Listing {
    fn find(&self, id: &str) -> Result<&(MemberAddress, TrashEntry), KeyspaceError> {
        self.entries.iter().find(|(_, entry)| entry.id.eq_ignore_ascii_case(id)).ok_or_else(|| {
            let silent = if self.silent.is_empty() {
                String::new()
            } else {
                format!(" (no response from {})", self.silent.join(", "))
            };
            KeyspaceError::Invalid(format!("the trash has no entry {id:?}{silent}; see `quorate trash list`"))
        })
    }
}

impl Recovery {
    async fn listing(&self) -> Result<Listing, Error> {
        let cluster_id = self.identity.cluster_id.get();
        let members = self.members()?;
        let lists = members.iter().map(|member| self.call(cluster_id, member, Step::ListTrash(Empty {}), LIST_TIMEOUT));
        let lists = join_all(lists).await;
        let mut listing = Listing::default();
        for (member, list) in members.into_iter().zip(lists) {
            match list {
                Ok(list) => listing.entries.extend(list.trash.into_iter().map(|entry| (member.clone(), entry))),
                // An earlier version has no trash.
                Err(KeyspaceError::Node(Error::NotCapable)) => {}
                Err(_) => listing.silent.push(member.name),
            }
        }
        listing.entries.sort_by_key(|(_, entry)| (entry.time_millis, entry.id.clone()));
        // A member that has rejoined is listed twice for a while, at the same address.
        listing.entries.dedup_by(|(_, a), (_, b)| a == b);
        listing.silent.sort();
        Ok(listing)
    }

    pub async fn list_trash(&self) -> Result<TrashListResponse, Error> {
        let listing = self.listing().await?;
        let mut response = TrashListResponse::default();
        response.entries = listing.entries.into_iter().map(|(_, entry)| entry).collect();
        response.unreachable_members = listing.silent;
        Ok(response)
    }

    pub async fn restore_from_trash(&self, request: TrashRestore) -> Result<(), KeyspaceError> {
        let listing = self.listing().await?;
        let (member, entry) = listing.find(&request.id)?;
        let step = Step::RestoreTrash(TrashRestore { id: entry.id.clone(), ..request });
        self.call(self.identity.cluster_id.get(), member, step, BULK_TIMEOUT).await.map(drop)
    }

    pub async fn purge_trash(&self, ids: &[String]) -> Result<Vec<TrashEntry>, KeyspaceError> {
        let listing = self.listing().await?;
        ids.iter().try_for_each(|id| listing.find(id).map(drop))?;
        // A member that handed over its trash may have been added again with it.
        let mut found = listing.entries;
        found.retain(|(_, entry)| ids.iter().any(|id| entry.id.eq_ignore_ascii_case(id)));
        for (member, entry) in &found {
            self.call(self.identity.cluster_id.get(), member, Step::PurgeTrash(entry.id.clone()), BULK_TIMEOUT).await?;
        }
        Ok(found.into_iter().map(|(_, entry)| entry).collect())
    }

    /// Restores an entry of this member's trash as it would a snapshot file.
    pub(super) async fn upload_entry(&self, request: TrashRestore) -> Result<(), KeyspaceError> {
        if !self.fleet.trash.has(&request.id) {
            return Err(KeyspaceError::Invalid(format!("entry {:?} has just been purged", request.id)));
        }
        let store = blocking(|| self.fleet.trash.read(&request.id))?;
        let mut reader = HashedSnapshot::new(blocking(|| SnapshotReader::new(store.export(), &|| false))?);
        let mut relay = Relay::begin(self.fleet.clone(), request.upload.unwrap_or_default()).await?;
        while let Some(chunk) = reader.next().await? {
            relay.write(&chunk).await?;
        }
        relay.finish(request.root_password_hash).await.map(drop)
    }
}
