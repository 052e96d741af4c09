//! Streams a snapshot as an etcd-compatible bbolt database, without holding its values in memory.
//!
//! The file's first pages describe its whole layout, so the records are read twice from the same view: first for their
//! sizes, which needs no decompression, and then for their contents.
//! [`super::hashed`] appends the SHA-256.

use super::etcd::{self, Elements};
use super::{RegionSums, database};
use crate::common::budget::Charge;
use crate::common::error::Error;
use crate::snapshot::error::SnapshotError;
use bytes::Bytes;
use prost::Message;
use quorate_bolt::{BucketPlan, Plan, Writer};
use quorate_core::{Rev, Revision};
use quorate_sabotage::rarely;
use quorate_storage::{Exporter, Store};
use std::collections::BTreeMap;

/// Record bytes per read.
const CHUNK_BYTES: usize = 256 << 10;
/// The page of a large value or role is returned in parts, because callers copy what they get.
const RETURNED_BYTES_MAX: usize = 2 * CHUNK_BYTES;

/// Streams a snapshot file of the keyspace in bounded chunks. Keeps compaction from removing the records that it needs.
pub struct SnapshotReader {
    exporter: Exporter,
    writer: Writer,
    /// What is left to write of etcd's buckets except `key`, in order.
    buckets: BTreeMap<&'static [u8], Elements>,
    /// The current revision, if no remaining record has it.
    mark: Option<Revision>,
    stage: Stage,
    /// The output of the current step.
    out: Vec<u8>,
    /// What has not been returned of the previous step's.
    unsent: Bytes,
    sums: RegionSums,
    sent_bytes: u64,
    file_bytes: u64,
    _memory: Option<Charge>,
}

enum Stage {
    BeforeKeys,
    Keys,
    AfterKeys,
    End,
}

impl SnapshotReader {
    /// Reads all records to plan the file. Blocks on disk I/O. Returns [`Error::Stopped`] if the caller cancels.
    pub(crate) fn new(mut exporter: Exporter, is_canceled: &dyn Fn() -> bool) -> Result<Self, Error> {
        let meta = exporter.meta().clone();
        let buckets = etcd::system_buckets(&meta)?;
        let (keys, mark) = plan_keys(&mut exporter, meta.revision, is_canceled)?;
        exporter.rewind();
        let mut plan = Plan::default();
        for (name, elements) in buckets.range(..etcd::KEY) {
            plan.add(name, plan_bucket(elements));
        }
        plan.add(etcd::KEY, keys);
        for (name, elements) in buckets.range(etcd::KEY..) {
            plan.add(name, plan_bucket(elements));
        }
        // Reserve space for the checksums. They cover the preceding bytes, so their values are known only later.
        let before = plan.next_offset();
        plan.add(database::OWN, plan_bucket(&database::own_elements(&meta, before, &RegionSums::planned(before))));
        let file_bytes = plan.file_bytes();
        let mut out = Vec::new();
        let writer = Writer::new(plan, &mut out);
        let sums = RegionSums::default();
        Ok(Self {
            exporter,
            writer,
            buckets,
            mark,
            stage: Stage::BeforeKeys,
            out,
            unsent: Bytes::new(),
            sums,
            sent_bytes: 0,
            file_bytes,
            _memory: None,
        })
    }

    /// The memory that a reader of `store` holds: its chunks, the plan of the file, a number for each key, the leases,
    /// the users and the roles.
    pub(crate) fn memory_bytes(store: &Store) -> usize {
        const LEASE_BYTES: usize = 256;
        /// In the buckets, in the writer and in the output.
        const AUTH_COPIES: usize = 3;
        const FILE_BYTES_PER_PLANNED_BYTE: u64 = 512;
        let metrics = store.metrics();
        let plan_bytes = (store.last_uncompressed_bytes() / FILE_BYTES_PER_PLANNED_BYTE) as usize;
        4 * CHUNK_BYTES
            + plan_bytes
            + metrics.keys as usize * size_of::<Rev>()
            + metrics.leases as usize * LEASE_BYTES
            + AUTH_COPIES * crate::keyspace::auth_text_bytes(&store.auth())
    }

    /// Keeps `memory` until the reader is dropped.
    pub(crate) fn charged_to(self, memory: Charge) -> Self {
        Self { _memory: Some(memory), ..self }
    }

    /// Bytes not yet returned.
    pub fn remaining_bytes(&self) -> u64 {
        self.file_bytes - self.sent_bytes
    }

    /// The next chunk; `None` at the end. Yields to other tasks between chunks.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the disk fails.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        // The writer emits a leaf only once it is complete.
        while self.unsent.is_empty() {
            tokio::task::yield_now().await;
            match self.stage {
                Stage::BeforeKeys => self.put_buckets_before_keys()?,
                Stage::Keys => self.put_records()?,
                Stage::AfterKeys => self.put_buckets_after_keys()?,
                Stage::End => return Ok(None),
            }
            self.unsent = std::mem::take(&mut self.out).into();
        }
        let chunk = if self.unsent.len() > RETURNED_BYTES_MAX {
            self.unsent.split_to(RETURNED_BYTES_MAX)
        } else {
            std::mem::take(&mut self.unsent)
        };
        self.sent_bytes += chunk.len() as u64;
        Ok(Some(chunk))
    }

    fn put_buckets_before_keys(&mut self) -> Result<(), Error> {
        if self.put_buckets_while(|name| name < etcd::KEY)? {
            self.stage = Stage::Keys;
        }
        Ok(())
    }

    /// Writes about one chunk of the next buckets, and frees it. Returns whether all that are due have been written.
    fn put_buckets_while(&mut self, is_due: fn(&[u8]) -> bool) -> Result<bool, Error> {
        while self.out.len() < CHUNK_BYTES
            && let Some(mut bucket) = self.buckets.first_entry().filter(|bucket| is_due(bucket.key()))
        {
            if let Some((key, value)) = bucket.get_mut().pop_first() {
                self.writer.add(&key, &value, &mut self.out).map_err(plan_mismatch)?;
            } else {
                bucket.remove();
                self.writer.end_bucket(&mut self.out).map_err(plan_mismatch)?;
            }
        }
        self.sums.update(&self.out);
        Ok(!self.buckets.keys().any(|name| is_due(name)))
    }

    fn put_records(&mut self) -> Result<(), Error> {
        let bytes_max = if rarely!(SmallCopyBlock) { 1 } else { CHUNK_BYTES };
        let records = self.exporter.next(bytes_max).map_err(Error::fatal)?;
        let has_ended = records.is_empty();
        self.out.reserve(bytes_max * 3 / 2);
        let mut encoded = Vec::new();
        for record in records {
            let (key, value) = etcd::encode_record(record);
            encoded.clear();
            value.encode(&mut encoded).expect("a vector grows as needed");
            self.writer.add(&key, &encoded, &mut self.out).map_err(plan_mismatch)?;
        }
        if has_ended {
            if let Some((key, value)) = self.mark.map(etcd::revision_mark) {
                self.writer.add(&key, &value, &mut self.out).map_err(plan_mismatch)?;
            }
            self.writer.end_bucket(&mut self.out).map_err(plan_mismatch)?;
            self.stage = Stage::AfterKeys;
        }
        self.sums.update(&self.out);
        Ok(())
    }

    fn put_buckets_after_keys(&mut self) -> Result<(), Error> {
        if !self.put_buckets_while(|_| true)? {
            return Ok(());
        }
        let before = self.sent_bytes + self.out.len() as u64;
        let own = database::own_elements(self.exporter.meta(), before, &self.sums);
        put_bucket(&mut self.writer, &own, &mut self.out)?;
        self.writer.finish(&mut self.out).map_err(plan_mismatch)?;
        self.stage = Stage::End;
        Ok(())
    }
}

fn plan_keys(
    exporter: &mut Exporter,
    revision: Revision,
    is_canceled: &dyn Fn() -> bool,
) -> Result<(BucketPlan, Option<Revision>), Error> {
    let mut plan = BucketPlan::default();
    let mut newest = Revision::INITIAL;
    while let Some((rev, bytes)) = exporter.next_size().map_err(Error::fatal)? {
        if is_canceled() {
            return Err(Error::Stopped);
        }
        newest = rev.main;
        // A put's key is a prefix of a tombstone's.
        plan.add_at_most(&etcd::rev_key(rev, true), bytes + etcd::RECORD_GROWTH_BYTES_MAX);
    }
    let mark = Some(revision).filter(|revision| newest < *revision);
    if let Some((key, value)) = mark.map(etcd::revision_mark) {
        plan.add(&key, value.len());
    }
    Ok((plan, mark))
}

fn plan_bucket(elements: &Elements) -> BucketPlan {
    let mut plan = BucketPlan::default();
    elements.iter().for_each(|(key, value)| plan.add(key, value.len()));
    plan
}

fn put_bucket(writer: &mut Writer, elements: &Elements, out: &mut Vec<u8>) -> Result<(), Error> {
    for (key, value) in elements {
        writer.add(key, value, out).map_err(plan_mismatch)?;
    }
    writer.end_bucket(out).map_err(plan_mismatch)
}

fn plan_mismatch(error: quorate_bolt::PlanMismatch) -> Error {
    SnapshotError::LayoutChanged { error: error.to_string() }.into()
}
