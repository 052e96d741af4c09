//! The dictionaries of one generation, and the calls into zstd.

use super::Ledger;
use crate::keys::Keys;
use crate::rows::{self, Compressed, NO_DICTIONARY};
use crate::{Engine, Result};
use bytes::Bytes;
use quorate_core::{Record, Rev};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::Cursor;
use std::sync::OnceLock;
use zstd::zstd_safe::{self, CCtx, CDict, DCtx, DDict};

const LEVEL: i32 = 3;

/// A record stays uncompressed unless that saves this fraction of it.
const SAVED_FRACTION_MIN: usize = 8;

thread_local! {
    // A context costs more to create than a record costs to compress, and is too large to keep for each keyspace.
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

pub(crate) struct Dictionary {
    pub content: Vec<u8>,
    for_reading: DDict<'static>,
    /// Several times the size of the content, so only a dictionary that is used for writing has it.
    for_writing: OnceLock<Option<CDict<'static>>>,
}

impl Dictionary {
    /// Returns `None` if zstd rejects the content.
    pub fn new(content: Vec<u8>) -> Option<Self> {
        Some(Self { for_reading: DDict::try_create(&content)?, content, for_writing: OnceLock::new() })
    }

    /// As [`Dictionaries::compress`].
    pub fn compress(&self, id: u32, content: &[u8]) -> Option<Vec<u8>> {
        let prepared = self.for_writing.get_or_init(|| CDict::try_create(&self.content, LEVEL));
        compress(id, Some(prepared.as_ref()?), content)
    }
}

fn compress(id: u32, dictionary: Option<&CDict>, content: &[u8]) -> Option<Vec<u8>> {
    let mut header = Compressed::header(id, content.len());
    header.reserve_exact(zstd_safe::compress_bound(content.len()));
    let mut out = Cursor::new(header);
    out.set_position(out.get_ref().len() as u64);
    let written = COMPRESSOR.with_borrow_mut(|context| match dictionary {
        Some(dictionary) => context.compress_using_cdict(&mut out, content, dictionary),
        None => context.compress(&mut out, content, LEVEL),
    });
    let stored = written.ok().map(|_| out.into_inner())?;
    (stored.len() <= content.len() - content.len() / SAVED_FRACTION_MIN).then_some(stored)
}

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
        self.insert(id, Dictionary::new(content.to_vec()).ok_or_else(|| damaged("cannot be decoded"))?);
        Ok(())
    }

    pub fn insert(&mut self, id: u32, dictionary: Dictionary) {
        self.0.values_mut().for_each(|older| drop(older.for_writing.take()));
        self.0.insert(id, dictionary);
    }

    pub fn remove(&mut self, id: u32) {
        self.0.remove(&id);
    }

    /// The compressed form of a record row's content, unless it saves too little.
    pub fn compress(&self, content: &[u8]) -> Option<Vec<u8>> {
        match self.0.last_key_value() {
            Some((id, newest)) => newest.compress(*id, content),
            None => compress(NO_DICTIONARY, None, content),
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
        if zstd_safe::get_frame_content_size(frame).ok().flatten() != Some(plain_bytes as u64) {
            return Err(bad("its length is wrong"));
        }
        let mut plain = Vec::with_capacity(plain_bytes);
        let read = DECOMPRESSOR.with_borrow_mut(|context| match dictionary {
            Some(dictionary) => context.decompress_using_ddict(&mut plain, frame, &dictionary.for_reading),
            None => context.decompress(&mut plain, frame),
        });
        read.map_err(|code| bad(zstd_safe::get_error_name(code)))?;
        Ok(plain.into())
    }

    /// Returns a row's record, and whether it is the last of its revision.
    pub fn decode_record(&self, key: &[u8], rev: Rev, row: &Bytes) -> Result<(Record, bool)> {
        rows::decode_record(key, rev, &self.open(key, row)?)
    }
}
