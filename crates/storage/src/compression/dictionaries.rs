//! The dictionaries of one generation, and the records that they compress.

use super::Ledger;
use crate::keys::Keys;
use crate::rows::{self, Compressed, NO_DICTIONARY};
use crate::{Engine, Result};
use bytes::Bytes;
use quorate_compression::Dictionary;
use quorate_core::{Record, Rev};
use std::collections::BTreeMap;

pub(super) const LEVEL: i32 = 3;

#[derive(Default)]
pub(crate) struct Dictionaries(BTreeMap<u32, Dictionary>);

impl Dictionaries {
    /// Reads those that `ledger` lists. Fails if one is missing or corrupt.
    pub fn load(engine: &dyn Engine, keys: Keys, ledger: &Ledger) -> Result<Self> {
        let mut dictionaries = Self::default();
        ledger.dictionary_ids().try_for_each(|id| dictionaries.load_one(engine, keys, id))?;
        Ok(dictionaries)
    }

    pub fn load_one(&mut self, engine: &dyn Engine, keys: Keys, id: u32) -> Result<()> {
        let key = keys.dictionary(id);
        let damaged = |what: &str| rows::corrupt(&key, &format!("compression dictionary {id} {what}"));
        let row = engine.get(&key)?.ok_or_else(|| damaged("is missing"))?;
        let content = rows::open(&key, &row).map_err(|_| damaged("does not match its checksum"))?;
        self.insert(id, Dictionary::new(content.to_vec(), LEVEL).ok_or_else(|| damaged("cannot be decoded"))?);
        Ok(())
    }

    pub fn insert(&mut self, id: u32, dictionary: Dictionary) {
        self.0.values_mut().for_each(Dictionary::shrink);
        self.0.insert(id, dictionary);
    }

    pub fn remove(&mut self, id: u32) {
        self.0.remove(&id);
    }

    /// The compressed form of a record row's content, unless it saves too little.
    pub fn compress(&self, content: &[u8]) -> Option<Vec<u8>> {
        match self.0.last_key_value() {
            Some((id, newest)) => newest.compress(&Compressed::header(*id, content.len()), content),
            None => quorate_compression::compress(&Compressed::header(NO_DICTIONARY, content.len()), content, LEVEL),
        }
    }

    /// Verifies a record row, and returns its uncompressed content.
    pub fn open(&self, key: &[u8], row: &Bytes) -> Result<Bytes> {
        let content = rows::open(key, row)?;
        let Some(Compressed { dictionary: id, plain_bytes, frame }) = Compressed::parse(content) else {
            return Ok(row.slice_ref(content));
        };
        let bad = |what: &str| rows::corrupt(key, &format!("the record cannot be decompressed: {what}"));
        let dictionary = self.0.get(&id);
        if dictionary.is_none() && id != NO_DICTIONARY {
            return Err(bad(&format!("dictionary {id} is missing or corrupt")));
        }
        let plain = quorate_compression::decompress(frame, plain_bytes, dictionary);
        Ok(plain.map_err(|error| bad(&error.to_string()))?.into())
    }

    /// Returns a row's record, and whether it is the last of its revision.
    pub fn decode_record(&self, key: &[u8], rev: Rev, row: &Bytes) -> Result<(Record, bool)> {
        rows::decode_record(key, rev, &self.open(key, row)?)
    }
}
