//! Turns compression on and off, and does its background work: training, and converting existing records.

use super::ledger::Conversion;
use super::trainer::Training;
use super::{Ledger, RecordWriter};
use crate::engine::bulk::useful_threads;
use crate::engine::get_each;
use crate::keys::Keys;
use crate::maintenance::Persistence;
use crate::rows::{self, Compressed, GroupState};
use crate::store::Generation;
use crate::{Batch, Progress, Result, Store};
use bytes::Bytes;
use quorate_core::Rev;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

/// Uncompressed bytes of records that one step of a conversion reads.
const CONVERSION_BYTES: usize = 1 << 20;

impl Store {
    /// Durably sets whether records are compressed. [`Store::compression_step`] then converts the existing ones.
    /// Blocks on disk I/O if the setting changes.
    ///
    /// Turning it on moves the engine to a format that versions without compression reject, and that is permanent.
    pub fn set_compression(&self, is_enabled: bool) -> Result<()> {
        if self.is_compressing() == is_enabled {
            return Ok(());
        }
        let mut persistence = self.persistence.lock();
        let mut state = persistence.state.clone();
        state.compression.set_enabled(is_enabled, state.revision);
        self.write(&mut persistence, Batch::default(), state)?;
        self.engine.flush()?;
        self.is_compressing.store(is_enabled, Ordering::Release);
        Ok(())
    }

    /// The last setting of [`Store::set_compression`], which is false for a new store. Never blocks.
    pub fn is_compressing(&self) -> bool {
        self.is_compressing.load(Ordering::Acquire)
    }

    /// Lets write-back and installs compress on all cores, for a store that serves nothing yet.
    #[doc(hidden)]
    pub fn compress_on_all_cores(&self) {
        self.persistence.lock().compression_threads = useful_threads(self.engine.as_ref());
    }

    /// The number of compression dictionaries. Waits for the running maintenance step.
    pub fn dictionary_count(&self) -> usize {
        self.persistence.lock().state.compression.dictionary_ids().count()
    }

    /// Whether the next [`Store::compression_step`] trains a dictionary. Waits for the running maintenance step.
    pub fn is_training_due(&self) -> bool {
        self.persistence.lock().trainer.is_due()
    }

    /// Trains a dictionary if one is due, or else converts about a megabyte of records. Blocks on disk I/O.
    pub fn compression_step(&self) -> Result<Progress> {
        let mut persistence = self.persistence.lock();
        let generation = self.generation();
        let outcome = if let Some(training) = persistence.trainer.take_due() {
            drop(persistence);
            self.train(&generation, training)
        } else if let Some(conversion) = persistence.state.compression.conversion {
            self.convert(&mut persistence, &generation, conversion)
        } else {
            return Ok(Progress::Idle);
        };
        generation.track_corruption(outcome).map(|()| Progress::Working)
    }

    fn train(&self, generation: &Generation, training: Training) -> Result<()> {
        let trained = training.run(self.engine.as_ref(), generation.keys, &generation.dictionaries.read())?;
        let Some(dictionary) = trained else { return Ok(()) };
        let mut persistence = self.persistence.lock();
        let mut state = persistence.state.clone();
        if state.generation != generation.keys.generation || !state.compression.is_enabled {
            return Ok(());
        }
        let mut batch = Batch::default();
        if let Some(id) = state.compression.put_dictionary(&dictionary, generation.keys, state.revision, &mut batch) {
            self.write(&mut persistence, batch, state)?;
            generation.dictionaries.write().insert(id, dictionary);
        }
        Ok(())
    }

    fn convert(&self, persistence: &mut Persistence, generation: &Generation, conversion: Conversion) -> Result<()> {
        let found = generation.rows_to_convert(conversion)?;
        let mut state = persistence.state.clone();
        state.compression.conversion =
            found.last().map(|(rev, _)| Conversion { next: Rev::new(rev.main, rev.sub + 1), ..conversion });
        let dictionaries = generation.dictionaries.read();
        let mut writer = RecordWriter {
            keys: generation.keys,
            dictionaries: &dictionaries,
            ledger: &mut state.compression,
            trainer: &mut persistence.trainer,
        };
        let mut converted = Vec::new();
        for (rev, row) in found {
            let key = generation.keys.record(rev);
            // A corrupt record stays as it is. It is reported, but must not stop a member that has the only copy.
            if let Ok(Some(row)) = generation.track_corruption(writer.convert(&key, rev, &row)) {
                converted.push((key, row));
            }
        }
        drop(dictionaries);
        // With the deletes first, the engine gets a run of new rows, which it packs more tightly than overwrites.
        let mut batch = Batch::default();
        converted.iter().for_each(|(key, _)| batch.delete(key.clone()));
        converted.into_iter().for_each(|(key, row)| batch.put(key, row));
        self.write_and_drop_dictionaries(persistence, generation, batch, state)
    }

    /// As [`Store::write`], for a batch that removes records. Also deletes the dictionaries that only those needed.
    pub(crate) fn write_and_drop_dictionaries(
        &self,
        persistence: &mut Persistence,
        generation: &Generation,
        mut batch: Batch,
        mut state: GroupState,
    ) -> Result<()> {
        let unused = state.compression.remove_unused_dictionaries();
        unused.iter().for_each(|id| batch.delete(generation.keys.dictionary(*id)));
        self.write(persistence, batch, state)?;
        unused.into_iter().for_each(|id| generation.dictionaries.write().remove(id));
        Ok(())
    }
}

impl RecordWriter<'_> {
    /// Returns the row that should replace `row`, if any.
    fn convert(&mut self, key: &[u8], rev: Rev, row: &Bytes) -> Result<Option<Vec<u8>>> {
        let stored = rows::open(key, row)?;
        let Some(compressed) = Compressed::parse(stored) else {
            return Ok(self.compress(rev, stored).map(|content| rows::seal(key, &content)));
        };
        if self.ledger.is_current(compressed.dictionary) {
            return Ok(None);
        }
        let plain = self.dictionaries.open(key, row)?;
        self.ledger.remove_row(stored);
        Ok(Some(rows::seal(key, self.compress(rev, &plain).as_deref().unwrap_or(&plain))))
    }
}

impl Generation {
    fn rows_to_convert(&self, Conversion { next, last }: Conversion) -> Result<Vec<(Rev, Bytes)>> {
        let mut found = Vec::new();
        let mut bytes = 0;
        self.engine.scan(&self.keys.record(next), &self.keys.record(Rev::new(last.next(), 0)), &mut |key, row| {
            // The key of a corrupt row may be corrupt too, and must not move the cursor.
            if let (Some(rev), Ok(content)) = (Keys::rev_of(key), self.track_corruption(rows::open(key, row))) {
                found.push((rev, Bytes::copy_from_slice(row)));
                bytes += key.len() + Compressed::parse(content).map_or(content.len(), |it| it.plain_bytes);
            }
            if bytes < CONVERSION_BYTES { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        Ok(found)
    }

    /// Subtracts records that are about to be deleted from `ledger`. A corrupt one stays counted, which is harmless.
    pub(crate) fn remove_from_ledger(&self, keys: &[Vec<u8>], ledger: &mut Ledger) -> Result<()> {
        if ledger.saved_bytes == 0 {
            return Ok(());
        }
        Ok(get_each(self.engine.as_ref(), keys, &mut |key, row| {
            if let Some(Ok(content)) = row.map(|row| rows::open(key, row)) {
                ledger.remove_row(content);
            }
        })?)
    }
}
