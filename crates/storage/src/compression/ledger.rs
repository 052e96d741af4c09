//! The part of the state row that describes compression.

use crate::codec::{Decoder, Encoder};
use crate::rows::{Compressed, NO_DICTIONARY};
use quorate_core::{Rev, Revision};
use std::collections::BTreeMap;

/// With this many dictionaries, no more are trained until conversion has freed the older half.
const DICTIONARIES_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ledger {
    /// Whether new records are compressed.
    pub is_enabled: bool,
    /// The records that may not be in the form that a new one would get.
    pub conversion: Option<Conversion>,
    /// How much larger the records would be without compression.
    pub saved_bytes: u64,
    /// By ID. The last one compresses new records.
    dictionaries: BTreeMap<u32, DictionaryUse>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Conversion {
    pub next: Rev,
    pub last: Revision,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DictionaryUse {
    /// The records that need the dictionary. Too high if one was already corrupt when it was deleted.
    records: u64,
    /// The size of the dictionary's row.
    bytes: u64,
}

impl Ledger {
    /// Changes the setting, and schedules the conversion of the records up to `revision`.
    pub fn set_enabled(&mut self, is_enabled: bool, revision: Revision) {
        if self.is_enabled != is_enabled {
            self.is_enabled = is_enabled;
            self.convert_up_to(revision);
        }
    }

    fn convert_up_to(&mut self, last: Revision) {
        self.conversion = Some(Conversion { next: Rev::default(), last });
    }

    /// Accounts for a record row with this content.
    pub fn add_row(&mut self, content: &[u8]) {
        let Some(compressed) = Compressed::parse(content) else { return };
        self.saved_bytes += compressed.plain_bytes.saturating_sub(content.len()) as u64;
        if let Some(dictionary) = self.dictionaries.get_mut(&compressed.dictionary) {
            dictionary.records += 1;
        }
    }

    /// The inverse of [`Self::add_row`].
    pub fn remove_row(&mut self, content: &[u8]) {
        let Some(compressed) = Compressed::parse(content) else { return };
        let saved_bytes = compressed.plain_bytes.saturating_sub(content.len()) as u64;
        self.saved_bytes = self.saved_bytes.saturating_sub(saved_bytes);
        if let Some(dictionary) = self.dictionaries.get_mut(&compressed.dictionary) {
            dictionary.records = dictionary.records.saturating_sub(1);
        }
    }

    /// What to add to the size of the engine's rows to get their size without compression.
    pub fn net_saved_bytes(&self) -> i64 {
        let dictionary_bytes = self.dictionaries.values().map(|it| it.bytes).fold(0, u64::wrapping_add);
        self.saved_bytes.wrapping_sub(dictionary_bytes).cast_signed()
    }

    pub fn dictionary_ids(&self) -> impl DoubleEndedIterator<Item = u32> {
        self.dictionaries.keys().copied()
    }

    /// The ID for another dictionary, unless there are too many.
    pub fn next_dictionary_id(&self) -> Option<u32> {
        let newest = self.dictionary_ids().next_back().unwrap_or(NO_DICTIONARY);
        newest.checked_add(1).filter(|_| self.dictionaries.len() < DICTIONARIES_MAX)
    }

    /// Records a dictionary that was trained when the newest record had `revision`.
    pub fn add_dictionary(&mut self, id: u32, row_bytes: usize, revision: Revision) {
        self.dictionaries.insert(id, DictionaryUse { records: 0, bytes: row_bytes as u64 });
        if [1, DICTIONARIES_MAX].contains(&self.dictionaries.len()) {
            self.convert_up_to(revision);
        }
    }

    /// Forgets the dictionaries that no record needs, and returns their IDs. The newest may not have been used yet, so
    /// it stays for as long as any record is compressed.
    pub fn remove_unused_dictionaries(&mut self) -> Vec<u32> {
        let newest = self.dictionary_ids().next_back().filter(|_| self.saved_bytes > 0);
        let unused = self.dictionaries.extract_if(.., |id, it| it.records == 0 && Some(*id) != newest);
        unused.map(|(id, _)| id).collect()
    }

    /// Whether conversion should leave a record that was compressed with this dictionary as it is.
    pub fn is_current(&self, dictionary: u32) -> bool {
        let mut recent = self.dictionary_ids().rev().take(DICTIONARIES_MAX / 2);
        self.is_enabled && (self.dictionaries.is_empty() || recent.any(|id| id == dictionary))
    }

    pub fn encode(&self, row: &mut Encoder) {
        row.u8(self.is_enabled.into());
        row.u8(self.conversion.is_some().into());
        if let Some(Conversion { next, last }) = self.conversion {
            row.i64(next.main.get());
            row.u32(next.sub);
            row.i64(last.get());
        }
        row.u64(self.saved_bytes);
        row.u32(self.dictionaries.len() as u32);
        for (id, dictionary) in &self.dictionaries {
            row.u32(*id);
            row.u64(dictionary.records);
            row.u64(dictionary.bytes);
        }
    }

    pub fn parse(row: &mut Decoder) -> Option<Self> {
        let mut ledger = Self { is_enabled: row.u8()? != 0, ..Self::default() };
        if row.u8()? != 0 {
            let next = Rev::new(Revision::new(row.i64()?), row.u32()?);
            ledger.conversion = Some(Conversion { next, last: Revision::new(row.i64()?) });
        }
        ledger.saved_bytes = row.u64()?;
        for _ in 0..row.u32()? {
            ledger.dictionaries.insert(row.u32()?, DictionaryUse { records: row.u64()?, bytes: row.u64()? });
        }
        Some(ledger)
    }
}
