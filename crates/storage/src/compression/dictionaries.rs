//! The dictionaries of one generation, and the records that they compress.

use super::Ledger;
use crate::keys::Keys;
use crate::rows::{self, Compressed, NO_DICTIONARY};
use crate::write_buffer::StoredRecord;
use crate::{Engine, Result, StorageError};
use bytes::{Buf, Bytes};
use quorate_compression::Dictionary;
use quorate_core::Rev;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(crate) const LEVEL: i32 = 3;

#[derive(Default)]
pub(crate) struct Dictionaries(BTreeMap<u32, Arc<Dictionary>>);

/// The verified content of a record's row, with all that is needed to decode it later.
pub(crate) struct RawRecord {
    pub rev: Rev,
    /// May be [`Compressed`].
    pub content: Bytes,
    pub dictionary: Option<Arc<Dictionary>>,
}

impl RawRecord {
    /// The size of the content without compression.
    pub fn plain_bytes(&self) -> usize {
        Compressed::parse(&self.content).map_or(self.content.len(), |compressed| compressed.plain_bytes)
    }

    /// `key` is that of the row, for errors.
    pub fn decode(self, key: &[u8]) -> Result<StoredRecord> {
        let content = decompress(key, self.content, self.dictionary.as_deref())?;
        let (record, last) = rows::decode_record(key, self.rev, content)?;
        Ok(StoredRecord { record, last })
    }
}

impl From<StoredRecord> for RawRecord {
    fn from(StoredRecord { record, last }: StoredRecord) -> Self {
        let mut content = Vec::new();
        rows::encode_record(&record, last, &mut content);
        Self { rev: record.rev, content: content.into(), dictionary: None }
    }
}

fn decompress(key: &[u8], content: Bytes, dictionary: Option<&Dictionary>) -> Result<Bytes> {
    let Some(Compressed { plain_bytes, frame, .. }) = Compressed::parse(&content) else { return Ok(content) };
    quorate_compression::decompress(frame, plain_bytes, dictionary)
        .map(Bytes::from)
        .map_err(|error| unreadable(key, error))
}

fn unreadable(key: &[u8], reason: impl std::fmt::Display) -> StorageError {
    rows::corrupt(key, &format!("the record cannot be decompressed: {reason}"))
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
        let content = rows::open(key, row)?;
        decompress(key, row.slice_ref(content), self.needed_by(key, content)?.map(Arc::as_ref))
    }

    /// Verifies a record row, and copies its content.
    pub fn raw_record(&self, key: &[u8], rev: Rev, row: &[u8]) -> Result<RawRecord> {
        let content = rows::open(key, row)?;
        Ok(RawRecord {
            rev,
            dictionary: self.needed_by(key, content)?.cloned(),
            content: Bytes::copy_from_slice(content),
        })
    }

    /// Verifies and decodes a record row.
    pub fn decode_record(&self, key: &[u8], rev: Rev, mut row: Bytes) -> Result<StoredRecord> {
        // Drops the checksum. A slice would cost two atomic operations.
        row.advance(row.len() - rows::open(key, &row)?.len());
        RawRecord { rev, dictionary: self.needed_by(key, &row)?.cloned(), content: row }.decode(key)
    }

    fn needed_by(&self, key: &[u8], content: &[u8]) -> Result<Option<&Arc<Dictionary>>> {
        let id = Compressed::parse(content).map(|compressed| compressed.dictionary).filter(|id| *id != NO_DICTIONARY);
        let find =
            |id| self.0.get(&id).ok_or_else(|| unreadable(key, format!("dictionary {id} is missing or corrupt")));
        id.map(find).transpose()
    }
}
