//! The dictionaries of one generation, and the records that they compress.

use super::Ledger;
use crate::keys::Keys;
use crate::rows::{self, Compressed, NO_DICTIONARY};
use crate::write_buffer::StoredRecord;
use crate::{Engine, Result};
use bytes::{Buf, Bytes};
use quorate_compression::Dictionary;
use quorate_core::Rev;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) const LEVEL: i32 = 3;

#[derive(Default)]
pub(crate) struct Dictionaries(BTreeMap<u32, Arc<Dictionary>>);

/// A record as the engine has it, with all that is needed to decompress it.
#[derive(Clone)]
pub(crate) struct CompressedRecord {
    /// See [`Compressed`].
    pub content: Bytes,
    /// With its ID.
    pub dictionary: Option<(u32, Arc<Dictionary>)>,
}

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

    pub fn insert(&mut self, id: u32, dictionary: impl Into<Arc<Dictionary>>) {
        self.0.values_mut().filter_map(Arc::get_mut).for_each(Dictionary::shrink);
        self.0.insert(id, dictionary.into());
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
        Ok(self.open_both(key, row.clone())?.0)
    }

    /// As [`Self::open`], and also returns the compressed form if the row has that.
    fn open_both(&self, key: &[u8], mut content: Bytes) -> Result<(Bytes, Option<CompressedRecord>)> {
        // Drops the checksum. A slice would cost two atomic operations.
        content.advance(content.len() - rows::open(key, &content)?.len());
        let Some(Compressed { dictionary: id, plain_bytes, frame }) = Compressed::parse(&content) else {
            return Ok((content, None));
        };
        let bad = |what: &str| rows::corrupt(key, &format!("the record cannot be decompressed: {what}"));
        let dictionary = self.0.get(&id);
        if dictionary.is_none() && id != NO_DICTIONARY {
            return Err(bad(&format!("dictionary {id} is missing or corrupt")));
        }
        let plain = quorate_compression::decompress(frame, plain_bytes, dictionary.map(Arc::as_ref));
        let plain = plain.map_err(|error| bad(&error.to_string()))?;
        let dictionary = dictionary.map(|dictionary| (id, dictionary.clone()));
        Ok((plain.into(), Some(CompressedRecord { content, dictionary })))
    }

    /// Verifies and decodes a record row.
    pub fn decode_record(&self, key: &[u8], rev: Rev, row: Bytes) -> Result<StoredRecord> {
        let (content, compressed) = self.open_both(key, row)?;
        let (record, last) = rows::decode_record(key, rev, content)?;
        Ok(StoredRecord { record, last, compressed })
    }
}
