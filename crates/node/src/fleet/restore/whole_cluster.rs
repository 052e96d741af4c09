//! Restores the named keyspaces into the data directory of a stopped member, beside the default keyspace.
//!
//! Every member of the new cluster replays the same keyspaces in the same order. They therefore write the same catalog
//! without talking to each other, and each keeps the replicas that this catalog gives it. The cluster ID is derived
//! from the state of all keyspaces, so members that restored different data reject each other.

use crate::cluster::catalog::{Catalog, CatalogEdit};
use crate::common::error::{Context, Error};
use crate::data_dir::identity::configured_members;
use crate::fleet::restore::error::RestoreError;
use crate::fleet::settings;
use crate::raft::{self, MemberNode};
use crate::replica::ReplicaFiles;
use crate::snapshot::replay::{BaseInstall, Replay};
use crate::snapshot::restore::{RESTORED_LOG_ID, Restored};
use prost::Message;
use quorate_core::MemberId;
use quorate_proto::fleet_v1::{KeyspaceRecord, Replica};
use quorate_proto::quorate_v1::KeyspaceSettings;
use std::path::PathBuf;

/// Adds named keyspaces to a replayed default keyspace. All methods block on disk I/O.
///
/// If it is dropped before [`ClusterReplay::finish`], it leaves files without an identity, which the caller should
/// remove.
pub struct ClusterReplay {
    default: Replay,
    /// The IDs of the new cluster's members, in order.
    members: Vec<u64>,
    catalog: Catalog,
    /// The keyspace between [`ClusterReplay::begin_keyspace`] and [`ClusterReplay::finish_keyspace`].
    current: Option<(KeyspaceRecord, PathBuf)>,
    /// The replicas that this member keeps.
    local_replicas: Vec<u32>,
    /// Identifies the state of the keyspaces that were added.
    digests: Vec<u8>,
    revision_bump: u64,
}

impl ClusterReplay {
    /// `revision_bump` applies to every keyspace; see [`Restore`](crate::Restore).
    ///
    /// # Errors
    /// [`Error::InvalidConfig`] if the configuration is invalid.
    pub fn new(default: Replay, revision_bump: u64) -> Result<Self, Error> {
        Ok(Self {
            members: configured_members(default.config())?.into_keys().map(MemberId::get).collect(),
            default,
            catalog: Catalog::default(),
            current: None,
            local_replicas: Vec::new(),
            digests: Vec::new(),
            revision_bump,
        })
    }

    /// The number of members of the new cluster. No keyspace starts with more replicas than this.
    pub fn members(&self) -> usize {
        self.members.len()
    }

    fn files(&self) -> ReplicaFiles<'_> {
        ReplicaFiles::new(self.default.config(), self.default.env())
    }

    fn edit(&mut self, change: impl FnOnce(&mut CatalogEdit) -> Result<(), Error>) -> Result<(), Error> {
        let mut edit = CatalogEdit::new(&self.catalog);
        change(&mut edit)?;
        let rows = edit.finish().into_iter().flat_map(|change| change.rows).map(|row| (row.id, row.value));
        self.catalog = Catalog::decode(self.default.set_catalog_rows(rows.collect()))?;
        Ok(())
    }

    /// Starts a keyspace with its [settings](crate::archive::CatalogEntry::settings) and the header of its base.
    ///
    /// # Errors
    /// [`Error::Fatal`]: the name, the settings or the header is invalid, or the disk fails.
    pub fn begin_keyspace(&mut self, name: &str, settings: &[u8], header: &[u8]) -> Result<BaseInstall, Error> {
        settings::check_name(name).map_err(Error::fatal)?;
        let settings = KeyspaceSettings::decode(settings).context("cannot decode the keyspace's settings")?;
        let count = (settings.replicas() as usize).clamp(1, self.members.len());
        let mut record = KeyspaceRecord {
            name: name.to_owned(),
            settings: Some(settings),
            is_ready: true,
            ..KeyspaceRecord::default()
        };
        // Zones are unknown until the members start. The reconciler then spreads the replicas over them.
        let first = self.catalog.keyspaces().map(|record| record.replicas.len()).sum::<usize>() % self.members.len();
        let holders: Vec<u64> = self.members.iter().copied().cycle().skip(first).take(count).collect();
        self.edit(|edit| {
            record.id = edit.allocate()?;
            for member_id in holders {
                record.replicas.push(Replica { id: edit.allocate()?, member_id, ..Replica::default() });
            }
            Ok(())
        })?;
        let node = |replica: &Replica| {
            (MemberId::new(replica.member_id), MemberNode { replica: replica.id, ..MemberNode::default() })
        };
        let membership = raft::first_membership(record.replicas.iter().map(node).collect(), RESTORED_LOG_ID)?;
        // A keyspace without a replica here is replayed under its own ID, which no replica has.
        let dir = self.files().engine_dir(self.local_replica(&record).unwrap_or(record.id));
        self.default.env().disk().create_dir_all(&dir).context(dir.display())?;
        self.current = Some((record, dir.clone()));
        self.default.begin_beside(dir, membership, header)
    }

    fn local_replica(&self, record: &KeyspaceRecord) -> Option<u32> {
        record.replicas.iter().find(|replica| replica.member_id == self.default.member()).map(|replica| replica.id)
    }

    /// Adds the keyspace that was begun last. Returns `false`, and leaves it out, if the replay ended before the
    /// keyspace's setup did, because its authentication may not be on yet.
    ///
    /// # Errors
    /// [`Error::Fatal`] if no keyspace was begun, or the disk fails.
    pub fn finish_keyspace(&mut self, replay: Replay) -> Result<bool, Error> {
        let (record, dir) = self.current.take().ok_or(RestoreError::NotBegun)?;
        let is_set_up = replay.has_version();
        if is_set_up {
            replay.clear_alarms();
            self.digests.extend(replay.complete(b"", self.revision_bump)?);
            replay.defer_bump(self.revision_bump)?;
            self.edit(|edit| {
                edit.put(&record);
                Ok(())
            })?;
        }
        drop(replay);
        let env = self.default.env();
        match self.local_replica(&record).filter(|_| is_set_up) {
            Some(id) => {
                env.disk().sync_dir(&dir).context(dir.display())?;
                self.files().create(id, &record.name)?;
                self.local_replicas.push(id);
            }
            None => env.remove_engine_dir(&dir).context(dir.display())?,
        }
        Ok(is_set_up)
    }

    /// As [`Replay::finish`].
    ///
    /// # Errors
    /// [`Error::Fatal`] if the disk fails.
    pub async fn finish(self, origin: &str) -> Result<Restored, Error> {
        let origin = [origin.as_bytes(), &self.digests].concat();
        self.default.finish_with_replicas(&origin, self.revision_bump, &self.local_replicas).await
    }
}
