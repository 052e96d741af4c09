//! Opens a store by loading the index checkpoint and replaying the records that are newer.

use crate::cache::{RecordCache, SharedCache};
use crate::checkpoint::Lag;
use crate::compression::{Dictionaries, Trainer};
use crate::engine::{Batch, Engine, Visit, plain_name};
use crate::index::{IndexTree, KeyIndex};
use crate::keys::{self, Keys};
use crate::maintenance::Persistence;
use crate::rows::{self, Format, GroupState, TableDigest};
use crate::store::{Generation, Measured, Published, SystemState, WriterState};
use crate::system_tables::{SystemKey, SystemTables};
use crate::times::StoredTimes;
use crate::write_buffer::WriteBuffer;
use crate::{EngineError, Result, StorageError, Store, StoreConfig};
use parking_lot::{FairMutex, Mutex, RwLock};
use quorate_core::GroupId;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};

impl Store {
    /// Opens the group's state in `engine`, or creates an empty one. Blocks on disk I/O for about a second per million
    /// keys.
    pub fn open(engine: Arc<dyn Engine>, group: GroupId, config: StoreConfig) -> Result<Self> {
        let format = load_format(engine.as_ref())?;
        let state_key = keys::state_key(group);
        let mut state = match engine.get(&state_key)? {
            Some(row) => GroupState::decode(&state_key, &row)?,
            None => {
                // Every batch includes the state row, so any other row of the group means that it was lost.
                for tag in keys::GENERATION_TAGS {
                    let start = keys::generation_start(tag, group, 0);
                    require_no_rows(engine.as_ref(), &start, &keys::group_end(tag, group), &state_key)?;
                }
                GroupState::new()
            }
        };
        let keys = Keys { group, generation: state.generation };
        let (tables, system) = load_system(engine.as_ref(), keys)?;
        system.check(state.system, format, &keys.system_start())?;
        let (mut tree, index) = load_rows(engine.as_ref(), keys, &state)?;
        index.check(state.index, format, &keys.index_start())?;
        // This only changes anything for format 1, which computed the digests differently.
        state.system = system;
        state.index = index;
        let cache = SharedCache::new(config.cache_bytes_max);
        let generation = Arc::new(Generation::new(engine.clone(), keys, IndexTree::default(), tables, &state, cache));
        *generation.dictionaries.write() = Dictionaries::load(engine.as_ref(), keys, &state.compression)?;
        let (records, bytes) = generation.replay_since_checkpoint(&state, &mut tree)?;
        let mut lag = Lag::default();
        lag.add(state.revision, records, bytes);
        generation.index.replace(tree);
        generation.rebuild_attachments();
        let (stored_times, times) = StoredTimes::load(engine.as_ref(), group, state.revision)?;
        *generation.times.lock() = times;
        let newest = WriterState {
            revision: state.revision,
            compacted: state.compacted,
            applied: state.applied,
            membership: state.membership.clone(),
        };
        let saved_bytes = state.compression.net_saved_bytes();
        // The next measurement reports an error.
        let measured =
            Measured { usage: engine.usage().unwrap_or_default(), saved_bytes, disk: engine.disk().ok().flatten() };
        Ok(Self {
            measured: Mutex::new(measured),
            engine,
            group,
            config,
            generation: RwLock::new(generation),
            newest: Mutex::new(newest),
            lag_records: AtomicU64::new(records as u64),
            held_records: AtomicU64::default(),
            records_compacted: AtomicU64::default(),
            compaction: Mutex::new(state.compaction),
            is_compressing: AtomicBool::new(state.compression.is_enabled),
            saved_bytes: AtomicI64::new(saved_bytes),
            persistence: FairMutex::new(Persistence::new(state, format, lag, Trainer::new(config), stored_times)),
        })
    }

    /// Caches the records in `cache` from now on, instead of in a cache of the store's own.
    #[doc(hidden)]
    pub fn share_cache(&self, cache: Arc<SharedCache>) {
        self.generation().cache.move_to(cache);
    }
}

/// Returns the engine's row format version, and writes it if the engine is new. Rejects unknown versions.
fn load_format(engine: &dyn Engine) -> Result<Format> {
    let has_cipher = engine.cipher().is_some();
    let Some(row) = engine.get(&keys::FORMAT_KEY)? else {
        require_no_rows(engine, &keys::FORMAT_KEY, &[u8::MAX], &keys::FORMAT_KEY)?;
        let mut batch = Batch::default();
        Format::Plain.put(engine, &mut batch);
        engine.write(&batch)?;
        return Ok(Format::Plain);
    };
    // A mismatch must not count as corruption, or the member would discard its data and rebuild.
    let mismatch = |found: &str| EngineError::Format { path: engine.name().into(), found: found.to_owned() }.into();
    let found = rows::decode_format(&row)?;
    match Format::from_number(found) {
        Some((format, is_encrypted)) if is_encrypted == has_cipher => Ok(format),
        Some((_, false)) => Err(mismatch("plaintext rows in an encrypted data directory")),
        Some((_, true)) => Err(mismatch("encrypted rows in a data directory without a key")),
        None => Err(StorageError::NewerFormat { place: engine.name().to_owned(), found, known: Format::NUMBER_MAX }),
    }
}

/// Fails if any row exists in `from..until`, because then the absent row `missing` must have been lost.
fn require_no_rows(engine: &dyn Engine, from: &[u8], until: &[u8], missing: &[u8]) -> Result<()> {
    try_scan(engine, from, until, &mut |_, _| {
        Err(rows::corrupt(missing, "the row is missing although other rows exist"))
    })
}

fn load_system(engine: &dyn Engine, keys: Keys) -> Result<(SystemTables, TableDigest)> {
    let mut tables = SystemTables::default();
    let mut seen = TableDigest::default();
    try_scan(engine, &keys.system_start(), &keys.system_end(), &mut |key, row| {
        let content = rows::open(key, row)?;
        let bad = || rows::corrupt(key, "the row cannot be decoded");
        let rest = Keys::rest(key).and_then(|rest| plain_name(engine, rest)).ok_or_else(bad)?;
        let name = SystemKey::decode(&rest).ok_or_else(bad)?;
        tables.load(name, content).ok_or_else(bad)?;
        seen.add(row);
        Ok(())
    })?;
    Ok((tables, seen))
}

/// Returns the index as of the checkpoint, and the digest of the rows read.
fn load_rows(engine: &dyn Engine, keys: Keys, state: &GroupState) -> Result<(IndexTree, TableDigest)> {
    let mut tree = IndexTree::default();
    let mut seen = TableDigest::default();
    try_scan(engine, &keys.index_start(), &keys.index_end(), &mut |key, row| {
        let history = rows::decode_history(key, row)?;
        let name = Keys::rest(key).and_then(|rest| plain_name(engine, rest));
        let name = name.ok_or_else(|| rows::corrupt(key, "the row key is not a valid index key"))?;
        seen.add(row);
        if history.is_newer_than(state.revision) {
            return Err(rows::corrupt(key, "the key's history is newer than the state row"));
        }
        tree.load_row(&name, history, state.compacted);
        Ok(())
    })?;
    Ok((tree, seen))
}

/// Like [`Engine::scan`], with a fallible visitor.
fn try_scan(engine: &dyn Engine, from: &[u8], until: &[u8], visit: Visit<'_, Result<()>>) -> Result<()> {
    let mut result = Ok(());
    engine.scan(from, until, &mut |key, row| {
        result = visit(key, row);
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    result
}

impl Generation {
    /// Creates the in-memory state for the rows that `state` describes. The caller must set the dictionaries and
    /// rebuild the lease attachments.
    pub(crate) fn new(
        engine: Arc<dyn Engine>,
        keys: Keys,
        index: IndexTree,
        tables: SystemTables,
        state: &GroupState,
        cache: Arc<SharedCache>,
    ) -> Self {
        Self {
            engine,
            keys,
            index: KeyIndex::new(index),
            write_buffer: RwLock::new(WriteBuffer::default()),
            system: RwLock::new(SystemState { tables, ..SystemState::default() }),
            published: Mutex::new(Published {
                revision: state.revision,
                compacted: state.compacted,
                applied: state.applied,
                membership: state.membership.clone(),
                pins: BTreeMap::new(),
            }),
            cache: RecordCache::new(cache),
            times: Mutex::default(),
            dictionaries: RwLock::default(),
            corruption: Mutex::new(None),
            compaction_digest: Mutex::new(None),
            survivors: Mutex::default(),
        }
    }

    /// Loads the index of the rows that `state` describes, as opening the store would.
    pub(crate) fn load_index(&self, state: &GroupState) -> Result<()> {
        let (mut tree, digest) = load_rows(self.engine.as_ref(), self.keys, state)?;
        digest.check(state.index, Format::Plain, &self.keys.index_start())?;
        self.replay_since_checkpoint(state, &mut tree)?;
        self.index.replace(tree);
        self.rebuild_attachments();
        Ok(())
    }

    /// Adds the records since the checkpoint to `tree`, and returns their number and their size in bytes. Compaction
    /// never passes the checkpoint, so any gap is reported as corruption.
    fn replay_since_checkpoint(&self, state: &GroupState, tree: &mut IndexTree) -> Result<(usize, usize)> {
        let mut records = 0;
        let mut bytes = 0;
        self.scan(state.checkpoint.next(), state.revision, state.checkpoint, &mut |record| {
            records += 1;
            bytes += record.payload_bytes();
            tree.replay(&record, state.compacted);
            ControlFlow::Continue(())
        })?;
        Ok((records, bytes))
    }

    /// Rebuilds the map from leases to their keys by scanning the index.
    pub(crate) fn rebuild_attachments(&self) {
        let attached = self.index.leased_keys();
        let mut system = self.system.write();
        for (lease, key) in attached {
            system.attachments.attach(lease, key);
        }
    }
}
