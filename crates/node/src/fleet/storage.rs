//! [`ReplicaStorage`]: what it takes to open, create or delete the files of a replica on this member.

use super::local_catalog::LocalCatalog;
use super::shares;
use crate::common::config::Config;
use crate::common::settings::Settings;
use crate::data_dir::encryption::Ciphers;
use crate::env::Env;
use crate::replica::ReplicaFiles;
use crate::trash::Trash;
use quorate_core::MemberId;
use quorate_wal::Wal;
use std::sync::Arc;

pub(super) struct ReplicaStorage {
    pub config: Arc<Settings>,
    pub env: Arc<dyn Env>,
    pub member: MemberId,
    pub catalog: Arc<LocalCatalog>,
    pub wal: Wal,
    pub ciphers: Option<Ciphers>,
    pub trash: Arc<Trash>,
    /// See [`Generation::first_trusted_id`](crate::data_dir::generation::Generation::first_trusted_id).
    pub first_trusted_id: u32,
}

impl ReplicaStorage {
    pub fn files(&self) -> ReplicaFiles<'_> {
        ReplicaFiles::new(&self.config, self.env.as_ref())
    }

    /// The configuration of a replica that is about to start.
    pub fn replica_config(&self, id: u32) -> Config {
        let catalog = self.catalog.current().unwrap_or_default();
        let replicas = catalog.keyspaces().flat_map(|record| &record.replicas);
        let replicas = replicas.filter(|replica| replica.member_id == self.member.get()).count();
        shares::replica_config(&self.config, self.files().engine_dir(id), replicas)
    }
}
