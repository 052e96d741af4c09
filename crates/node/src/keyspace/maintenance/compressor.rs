//! Keeps the store and the WAL in line with this member's compression setting, and runs training and conversion.

use crate::keyspace::Group;
use crate::peer::Compression;
use quorate_storage::{Progress, StorageError, Store};
use quorate_wal::Wal;
use std::sync::Arc;

pub(super) struct Compressor {
    store: Arc<Store>,
    /// The default keyspace's store, unless that is `store`.
    cluster_store: Option<Arc<Store>>,
    setting: Arc<Compression>,
    wal: Wal,
}

impl Compressor {
    pub(super) fn new(group: &Group, wal: Wal) -> Self {
        Self {
            store: group.state.store.clone(),
            cluster_store: group.options.cluster_store.clone(),
            setting: group.peers().compression().clone(),
            wal,
        }
    }

    pub(super) fn apply_setting(&self) -> Result<(), StorageError> {
        let enabled = self.setting.is_wanted();
        self.wal.set_compression(enabled);
        // The default keyspace changes its format first. An earlier version then refuses to start, instead of taking
        // the replicas of named keyspaces for failed ones.
        let may_enable = self.cluster_store.as_ref().is_none_or(|default| default.is_compressing());
        if self.store.is_compressing() == enabled || enabled && !may_enable {
            return Ok(());
        }
        match self.store.set_compression(enabled) {
            // The write-back that follows may free space.
            Err(error) if error.is_disk_full() => Ok(()),
            outcome => outcome.inspect(|()| tracing::info!(enabled, "compression has changed; converting records")),
        }
    }

    /// Returns whether there was any work.
    pub(super) fn step(&self) -> Result<bool, StorageError> {
        if self.store.corruption().is_some() {
            return Ok(false);
        }
        let dictionaries_before = self.store.dictionary_count();
        let outcome = self.store.compression_step();
        let dictionaries = self.store.dictionary_count();
        if dictionaries > dictionaries_before {
            tracing::info!(dictionaries, "trained a compression dictionary");
        }
        match outcome {
            // The store records corruption. If this is the only copy, its other rows must stay readable.
            Err(error) if error.is_corruption() || error.is_disk_full() => Ok(false),
            outcome => Ok(outcome? == Progress::Working),
        }
    }
}
