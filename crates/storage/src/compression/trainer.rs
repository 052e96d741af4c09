//! Decides when to train a dictionary, and trains it.
//!
//! The records that are written form consecutive windows. A window ends with a training if its records compress
//! differently from those of the previous training. Only the revisions of the samples are kept until then, so a
//! keyspace needs no memory for their contents.

use super::dictionaries::LEVEL;
use super::entropy::EntropyFilter;
use super::{Dictionaries, Ledger};
use crate::keys::Keys;
use crate::{Batch, Engine, Result, StoreConfig, rows};
use bytes::Bytes;
use quorate_compression::Dictionary;
use quorate_core::{Rev, Revision};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// The total size of one training's samples. Within this range, it is half of the write buffer.
const SAMPLE_BYTES_MIN: usize = 16 << 10;
const SAMPLE_BYTES_MAX: usize = 4 << 20;
/// Only the start of a larger record is a sample. The rest mostly repeats the record itself.
const ONE_SAMPLE_BYTES_MAX: usize = 32 << 10;
/// A window of large records is extended until it has this many samples.
const SAMPLES_MIN: usize = 16;
/// The samples are this many times the size of the dictionary.
const SAMPLES_TO_DICTIONARY: usize = 32;
/// A window is this many times the size of the samples. The first one is only as large as they are.
const WINDOW_TO_SAMPLES: usize = 8;
/// Data can change without changing its ratio, so a training is due after this many windows in any case.
const WINDOWS_PER_TRAINING_MAX: u32 = 64;
/// A ratio that differs by this factor counts as a change, and a dictionary must gain as much to be adopted.
const SIGNIFICANT_FACTOR: f64 = 1.15;
/// One sample in this many is left out of the training, to judge its result.
const HELD_OUT_INTERVAL: usize = 8;

pub(crate) struct Trainer {
    pub filter: EntropyFilter,
    sample_bytes: usize,
    window: Window,
    /// `None` before the first training since the store was opened.
    windows_since_training: Option<u32>,
    /// The compression ratio of the window that the last training used.
    trained_ratio: f64,
    due: Option<Training>,
}

#[derive(Default)]
struct Window {
    plain_bytes: usize,
    stored_bytes: usize,
    /// With the size of each.
    samples: Vec<(Rev, usize)>,
    sampled_bytes: usize,
    /// About one record is sampled for every 2 to the power of this many bytes.
    sparseness: u32,
}

/// Samples records in proportion to their size. A hash cannot fall into step with a periodic workload.
fn is_sampled(rev: Rev, bytes: usize, sparseness: u32) -> bool {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(rev) % (1 << sparseness) < bytes as u64
}

impl Trainer {
    pub fn new(config: StoreConfig) -> Self {
        Self {
            filter: EntropyFilter::default(),
            sample_bytes: (config.tail_bytes_max / 2).clamp(SAMPLE_BYTES_MIN, SAMPLE_BYTES_MAX),
            window: Window::default(),
            windows_since_training: None,
            trained_ratio: 1.0,
            due: None,
        }
    }

    /// Takes note of a record that is about to be written.
    pub fn observe(&mut self, rev: Rev, plain_bytes: usize, stored_bytes: usize) {
        let window = &mut self.window;
        window.plain_bytes += plain_bytes;
        window.stored_bytes += stored_bytes;
        let bytes = plain_bytes.min(ONE_SAMPLE_BYTES_MAX).min(self.sample_bytes / SAMPLES_TO_DICTIONARY);
        if is_sampled(rev, bytes, window.sparseness) {
            window.samples.push((rev, bytes));
            window.sampled_bytes += bytes;
        }
        let factor = if self.windows_since_training.is_some() { WINDOW_TO_SAMPLES } else { 1 };
        if window.plain_bytes >= self.sample_bytes * factor && window.samples.len() >= SAMPLES_MIN {
            return self.end_window();
        }
        while window.sampled_bytes > self.sample_bytes {
            window.sparseness += 1;
            window.samples.retain(|(rev, bytes)| is_sampled(*rev, *bytes, window.sparseness));
            window.sampled_bytes = window.samples.iter().map(|(_, bytes)| bytes).sum();
        }
    }

    fn end_window(&mut self) {
        let window = std::mem::take(&mut self.window);
        let ratio = window.plain_bytes as f64 / window.stored_bytes as f64;
        let has_changed = ratio.max(self.trained_ratio) / ratio.min(self.trained_ratio) > SIGNIFICANT_FACTOR;
        self.windows_since_training = self.windows_since_training.map(|windows| windows.saturating_add(1));
        let is_overdue = self.windows_since_training.is_none_or(|windows| windows >= WINDOWS_PER_TRAINING_MAX);
        // If nothing compresses, the data is probably encrypted.
        if (has_changed || is_overdue) && window.stored_bytes < window.plain_bytes {
            self.trained_ratio = ratio;
            let samples = window.samples;
            self.due = Some(Training { samples, dictionary_bytes: self.sample_bytes / SAMPLES_TO_DICTIONARY });
        }
    }

    pub fn is_due(&self) -> bool {
        self.due.is_some()
    }

    /// Returns the training that is due, and starts a window to measure its result.
    pub fn take_due(&mut self) -> Option<Training> {
        let training = self.due.take()?;
        self.window = Window::default();
        self.windows_since_training = Some(0);
        Some(training)
    }
}

pub(crate) struct Training {
    samples: Vec<(Rev, usize)>,
    dictionary_bytes: usize,
}

impl Training {
    /// Returns a dictionary that is significantly better than the newest of `current`.
    pub fn run(self, engine: &dyn Engine, keys: Keys, current: &Dictionaries) -> Result<Option<Dictionary>> {
        let mut contents = Vec::new();
        let mut sizes = Vec::new();
        let mut held_out = Vec::new();
        for (position, (rev, bytes)) in self.samples.into_iter().enumerate() {
            let key = keys.record(rev);
            // Compaction may have removed it.
            let Some(row) = engine.get(&key)? else { continue };
            let content = current.open(&key, &row)?;
            let sample = &content[..content.len().min(bytes)];
            if position % HELD_OUT_INTERVAL == 0 {
                held_out.push(Bytes::copy_from_slice(sample));
            } else {
                contents.extend_from_slice(sample);
                sizes.push(sample.len());
            }
        }
        let Some(candidate) = Dictionary::train(&contents, &sizes, self.dictionary_bytes, LEVEL) else {
            return Ok(None);
        };
        let mut bytes_before = 0;
        let mut bytes_after = 0;
        for sample in held_out {
            bytes_before += current.compress(&sample).map_or(sample.len(), |it| it.len());
            bytes_after += candidate
                .compress(&rows::Compressed::header(0, sample.len()), &sample)
                .map_or(sample.len(), |it| it.len());
        }
        Ok((bytes_after as f64 * SIGNIFICANT_FACTOR < bytes_before as f64).then_some(candidate))
    }
}

impl Ledger {
    /// Records a dictionary and adds its row to `batch`. Returns its ID, or `None` if there are too many dictionaries.
    pub fn put_dictionary(
        &mut self,
        dictionary: &Dictionary,
        keys: Keys,
        revision: Revision,
        batch: &mut Batch,
    ) -> Option<u32> {
        let id = self.next_dictionary_id()?;
        let key = keys.dictionary(id);
        let row = rows::seal(&key, dictionary.content());
        self.add_dictionary(id, key.len() + row.len(), revision);
        batch.put(key, row);
        Some(id)
    }
}
