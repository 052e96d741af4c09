//! Builds the key index of a snapshot that is being installed, and writes its checkpoint.
//!
//! The store keeps its own index meanwhile. If the memory does not hold both, the new one is built in parts, each from
//! a scan of the new records, and is loaded from its checkpoint once the old one is gone.

use crate::Result;
use crate::engine::{stored_name, stored_order};
use crate::index::{Entry, IndexTree};
use crate::partial_rows::fit_row;
use crate::rows::{self, TableDigest};
use crate::store::Generation;
use quorate_core::{KeyMeta, Record, Rev, Revision};
use std::ops::ControlFlow;

/// Each part takes a scan of all records.
const PARTS_MAX: u64 = 8;
/// The most that a record adds to the index besides its key.
const RECORD_BYTES_MAX: u64 = 96;
/// What sorting the rows of an encrypted engine takes for each key.
const SORT_BYTES: usize = size_of::<(u64, Entry<'_>)>();

/// Takes the key and the content of a row, adds the row to the digest, and writes it.
pub(super) type PutRow<'a> = &'a mut dyn FnMut(&[u8], &[u8], &mut TableDigest) -> Result<()>;

pub(super) struct IndexWriter {
    /// `None` once it has outgrown `bytes_max`.
    tree: Option<IndexTree>,
    pub bytes_max: u64,
    /// An upper bound on the size of the whole index.
    total_bytes: u64,
    pub newest: Option<Rev>,
    /// No record above this revision is missing, so the checkpoint may stay here.
    complete_after: Revision,
    row_versions_max: usize,
}

/// What [`IndexWriter::write`] has written.
pub(super) struct WrittenIndex {
    pub digest: TableDigest,
    pub checkpoint: Revision,
    /// `None` if it must be loaded from the engine.
    pub tree: Option<IndexTree>,
}

impl IndexWriter {
    pub fn new(row_versions_max: usize) -> Self {
        Self {
            tree: Some(IndexTree::default()),
            bytes_max: u64::MAX,
            total_bytes: 0,
            newest: None,
            complete_after: Revision::ZERO,
            row_versions_max,
        }
    }

    pub fn bytes(&self) -> u64 {
        self.tree.as_ref().map_or(0, |tree| tree.bytes() + tree.keys() * SORT_BYTES) as u64
    }

    /// Adds a record that is newer than all others. Returns its key's previous metadata, while the index fits.
    pub fn add(&mut self, record: &Record) -> Option<KeyMeta> {
        let follows =
            |last: Rev| [Rev::new(last.main, last.sub + 1), Rev::new(last.main.next(), 0)].contains(&record.rev);
        if !self.newest.replace(record.rev).is_some_and(follows) {
            self.complete_after = record.rev.main;
        }
        self.total_bytes += RECORD_BYTES_MAX + record.key.len() as u64;
        let before = self.tree.as_mut()?.load(record);
        if self.bytes() > self.bytes_max {
            self.tree = None;
        }
        before
    }

    /// Writes the checkpoint of `generation`, all of whose records must be in the engine.
    pub fn write(&mut self, generation: &Generation, put: PutRow<'_>) -> Result<WrittenIndex> {
        let (revision, compacted) = {
            let published = generation.published.lock();
            (published.revision, published.compacted)
        };
        let ends_with_record = self.newest.is_some_and(|newest| newest.main == revision);
        let mut rows = Rows {
            generation,
            put,
            versions_max: self.row_versions_max,
            required: if ends_with_record { self.complete_after.max(compacted) } else { revision },
            digest: TableDigest::default(),
            partial: Vec::new(),
        };
        let mut tree = self.tree.take();
        if let Some(tree) = &tree {
            rows.write(tree)?;
        } else {
            let parts = self.total_bytes.div_ceil(self.bytes_max.max(1)).clamp(2, PARTS_MAX);
            (0..parts).try_for_each(|part| rows.write(&load_part(generation, revision, part, parts)?))?;
        }
        rows.partial.sort_unstable();
        if let Some(tree) = &mut tree {
            rows.partial.iter().for_each(|(complete_through, key)| tree.fall_behind(key, complete_through.next()));
        }
        let checkpoint = rows.partial.first().map_or(revision, |(complete_through, _)| *complete_through);
        Ok(WrittenIndex { digest: rows.digest, checkpoint, tree })
    }
}

/// The index of one in `parts` keys.
fn load_part(generation: &Generation, revision: Revision, part: u64, parts: u64) -> Result<IndexTree> {
    let mut tree = IndexTree::default();
    generation.scan(Revision::ZERO, revision, revision, &mut |record| {
        if u64::from(crc32c::crc32c(&record.key)) % parts == part {
            tree.load(&record);
        }
        ControlFlow::Continue(())
    })?;
    Ok(tree)
}

struct Rows<'a, 'p> {
    generation: &'a Generation,
    put: PutRow<'p>,
    versions_max: usize,
    required: Revision,
    digest: TableDigest,
    /// The keys with [partial rows](crate::partial_rows), each after the revision up to which its row is complete.
    partial: Vec<(Revision, Vec<u8>)>,
}

impl Rows<'_, '_> {
    fn write(&mut self, index: &IndexTree) -> Result<()> {
        let generation = self.generation;
        let engine = generation.engine.as_ref();
        let mut write_row = |entry: Entry<'_>| {
            let key = entry.key();
            let row_key = generation.keys.index(&stored_name(engine, &key));
            let versions = entry.versions();
            let (versions, complete_through) = fit_row(&versions, self.versions_max, self.required);
            self.partial.extend(complete_through.map(|revision| (revision, key)));
            (self.put)(&row_key, &rows::encode_history(versions), &mut self.digest)
        };
        if let Some(cipher) = engine.cipher() {
            let mut keys = Vec::with_capacity(index.keys());
            keys.extend(index.iter().map(|entry| (stored_order(cipher, &entry.key()), entry)));
            keys.sort_unstable_by_key(|(order, _)| *order);
            keys.into_iter().try_for_each(|(_, entry)| write_row(entry))
        } else {
            index.iter().try_for_each(&mut write_row)
        }
    }
}
