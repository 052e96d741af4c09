//! Compresses records on their way into the engine, each on its own and with a dictionary trained on its neighbours.
//!
//! Everything above the engine sees uncompressed records, so the replicas of a keyspace may differ in their settings
//! and dictionaries. A dictionary is a row of its generation. It is written before the first record that needs it, and
//! deleted in the same batch as the last.

mod dictionaries;
mod entropy;
mod ledger;
mod steps;
mod trainer;

pub(crate) use dictionaries::Dictionaries;
pub(crate) use ledger::Ledger;
pub(crate) use trainer::Trainer;

use crate::keys::Keys;
use crate::{Batch, rows};
use quorate_core::Rev;

/// A smaller record would save too little for the time that it takes.
const CONTENT_BYTES_MIN: usize = 400;

/// Turns the contents of record rows into rows, and accounts for them.
pub(crate) struct RecordWriter<'a> {
    pub keys: Keys,
    pub dictionaries: &'a Dictionaries,
    pub ledger: &'a mut Ledger,
    pub trainer: &'a mut Trainer,
}

impl RecordWriter<'_> {
    /// Adds the row to `batch`. `content` is from [`rows::encode_record`].
    pub fn put(&mut self, rev: Rev, content: &[u8], batch: &mut Batch) {
        let key = self.keys.record(rev);
        let row = rows::seal(&key, self.compress(rev, content).as_deref().unwrap_or(content));
        batch.put(key, row);
    }

    /// Returns the content to store instead, if it is worth it.
    fn compress(&mut self, rev: Rev, content: &[u8]) -> Option<Vec<u8>> {
        if !self.ledger.is_enabled || content.len() < CONTENT_BYTES_MIN {
            return None;
        }
        let compressed = self.trainer.filter.attempt(content, || self.dictionaries.compress(content));
        let stored = compressed.as_deref().unwrap_or(content);
        self.trainer.observe(rev, content.len(), stored.len());
        self.ledger.add_row(stored);
        compressed
    }
}
