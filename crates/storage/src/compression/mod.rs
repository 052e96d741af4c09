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

pub(crate) use dictionaries::{Dictionaries, LEVEL, RawRecord};
pub(crate) use ledger::Ledger;
pub(crate) use trainer::Trainer;

use crate::engine::bulk::in_parallel;
use crate::keys::Keys;
use crate::{Batch, rows};
use quorate_compression::looks_random;
use quorate_core::{Record, Rev};

/// A smaller record would save too little for the time that it takes.
const CONTENT_BYTES_MIN: usize = 400;

/// Fewer bytes to compress are not worth starting threads for.
const PARALLEL_BYTES_MIN: usize = 256 << 10;

/// Turns records into rows, and accounts for them.
pub(crate) struct RecordWriter<'a> {
    pub keys: Keys,
    pub dictionaries: &'a Dictionaries,
    pub ledger: &'a mut Ledger,
    pub trainer: &'a mut Trainer,
}

impl RecordWriter<'_> {
    /// Adds the rows of `records` to `batch`. Each comes with whether it is the last of its revision. Calls `on_row`
    /// with each record, and the size of its key and row.
    pub fn put_all<'r>(
        &mut self,
        records: impl Iterator<Item = (&'r Record, bool)> + Clone,
        threads: usize,
        batch: &mut Batch,
        mut on_row: impl FnMut(&Record, usize),
    ) {
        let mut ahead = self.compress_ahead(records.clone(), threads).into_iter();
        let mut buffer = Vec::new();
        for (record, last) in records {
            let key = self.keys.record(record.rev);
            let row = if let Some((plain_bytes, compressed)) = ahead.next().flatten() {
                self.account(record.rev, plain_bytes, &compressed);
                rows::put(batch, &key, &compressed)
            } else {
                let content = rows::encode_record(record, last, &mut buffer);
                rows::put(batch, &key, self.compress(record.rev, content).as_deref().unwrap_or(content))
            };
            on_row(record, key.len() + row.len());
        }
    }

    /// Compresses the promising records on several threads, if that is worth it. Returns the plain size and the
    /// compressed content of those, by position.
    fn compress_ahead<'r>(
        &self,
        records: impl Iterator<Item = (&'r Record, bool)> + Clone,
        threads: usize,
    ) -> Vec<Option<(usize, Vec<u8>)>> {
        let sizes = records.clone().map(|(record, _)| record.payload_bytes());
        let large_bytes = || sizes.filter(|bytes| *bytes >= CONTENT_BYTES_MIN).sum::<usize>();
        if threads == 1 || !self.ledger.is_enabled || large_bytes() < PARALLEL_BYTES_MIN {
            return Vec::new();
        }
        let records: Vec<_> = records.collect();
        let mut results = vec![None; records.len()];
        let large =
            records.iter().zip(&mut results).filter(|((record, _), _)| record.payload_bytes() >= CONTENT_BYTES_MIN);
        let dictionaries = self.dictionaries;
        in_parallel(threads, large, |((record, last), result)| {
            let mut buffer = Vec::new();
            let content = rows::encode_record(record, *last, &mut buffer);
            if !looks_random(content) {
                *result = dictionaries.compress(content).map(|compressed| (content.len(), compressed));
            }
        });
        results
    }

    /// Returns the content to store instead, if it is worth it.
    fn compress(&mut self, rev: Rev, content: &[u8]) -> Option<Vec<u8>> {
        if !self.ledger.is_enabled || content.len() < CONTENT_BYTES_MIN {
            return None;
        }
        let compressed = self.trainer.filter.attempt(content, || self.dictionaries.compress(content));
        self.account(rev, content.len(), compressed.as_deref().unwrap_or(content));
        compressed
    }

    fn account(&mut self, rev: Rev, plain_bytes: usize, stored: &[u8]) {
        self.trainer.observe(rev, plain_bytes, stored.len());
        self.ledger.add_row(stored);
    }
}
