//! Keeps the store and the WAL in line with this member's compression setting, and runs training and conversion.

use super::Turns;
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
    turns: Turns,
}

impl Compressor {
    pub(super) fn new(group: &Group, wal: Wal, turns: Turns) -> Self {
        Self {
            store: group.state.store.clone(),
            cluster_store: group.options.cluster_store.clone(),
            setting: group.peers().compression().clone(),
            wal,
            turns,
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

    /// Returns whether it did any work. A training that has to wait for its turn stays due.
    pub(super) fn step(&self) -> Result<bool, StorageError> {
        step(&self.store, &self.turns)
    }
}

fn step(store: &Store, turns: &Turns) -> Result<bool, StorageError> {
    if store.corruption().is_some() {
        return Ok(false);
    }
    let dictionaries_before = store.dictionary_count();
    let outcome = if store.is_training_due() {
        turns.try_train(|| store.compression_step()).unwrap_or(Ok(Progress::Idle))
    } else {
        store.compression_step()
    };
    let dictionaries = store.dictionary_count();
    if dictionaries > dictionaries_before {
        tracing::info!(dictionaries, "trained a compression dictionary");
    }
    match outcome {
        // The store records corruption. If this is the only copy, its other rows must stay readable.
        Err(error) if error.is_corruption() || error.is_disk_full() => Ok(false),
        outcome => Ok(outcome? == Progress::Working),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::maintenance::compactor::tests::put;
    use quorate_core::GroupId;
    use quorate_storage::StoreConfig;
    use quorate_storage::engine::MemoryEngine;

    #[tokio::test(start_paused = true)]
    async fn a_keyspace_trains_only_once_another_has_finished() {
        let config = StoreConfig { tail_bytes_max: 1 << 10, ..StoreConfig::default() };
        let store = Store::open(Arc::new(MemoryEngine::default()), GroupId::DEFAULT, config).unwrap();
        store.set_compression(true).unwrap();
        for _ in 0..100 {
            put(&store, &"value".repeat(100), false);
        }
        store.flush().unwrap();
        let turns = Turns::default();

        assert!(!turns.try_train(|| step(&store, &turns).unwrap()).unwrap());
        assert!(store.is_training_due());
        assert!(step(&store, &turns).unwrap());
        assert!(!store.is_training_due());
    }
}
