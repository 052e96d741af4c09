//! Groups staged records into batches that fit in a transaction, and runs a limited number of them concurrently.

use quorate_transfer::{Location, Record, Records, Staged};
use tokio::task::JoinSet;

use super::Error;
use super::writer::Existing;
use crate::report::Progress;

/// Batches in flight. With the batch size, this limits the memory of an import and its load on the cluster.
const CONCURRENCY: usize = 16;

/// More than the tags, lengths and lease ID that a transaction adds to a put and its condition.
pub const OP_OVERHEAD_BYTES: usize = 64;

pub type Batch = Vec<(Record, Location)>;

/// What to do with a record that has a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Leases {
    /// Attach the key to its lease, granting that again if needed.
    Restore,
    /// Write the key without a lease, so that it never expires.
    Detach,
    /// Do not write the key.
    Skip,
}

/// The size of a batch. A record that exceeds `bytes` forms a batch of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    pub ops: usize,
    pub bytes: usize,
}

impl Limits {
    /// Within the default limits of Quorate and etcd.
    pub const DEFAULT: Limits = Limits { ops: 128, bytes: 512 << 10 };
}

/// The records to import, in batches.
pub struct Batches<'a> {
    records: Records<'a>,
    record_count: u64,
    /// The record that did not fit in the previous batch.
    next: Option<(Record, Location)>,
    leases: Leases,
    existing: Existing,
    limits: Limits,
}

impl<'a> Batches<'a> {
    pub fn new(staged: &'a Staged, leases: Leases, existing: Existing, limits: Limits) -> Self {
        Batches { records: staged.records(), record_count: staged.record_count(), next: None, leases, existing, limits }
    }

    /// Returns `None` after the last batch.
    pub fn next(&mut self) -> Result<Option<Batch>, Error> {
        let mut batch = Vec::new();
        let mut bytes = 0;
        while batch.len() < self.limits.ops
            && let Some((mut record, location)) =
                self.next.take().map(Ok).or_else(|| self.records.next()).transpose()?
        {
            match self.leases {
                Leases::Skip if record.lease.is_some() => continue,
                Leases::Detach => record.lease = None,
                Leases::Restore | Leases::Skip => {}
            }
            // A condition repeats the key.
            let key_copies = if self.existing == Existing::Overwrite { 1 } else { 2 };
            bytes += OP_OVERHEAD_BYTES + key_copies * record.key.len() + record.value.len();
            if bytes > self.limits.bytes && !batch.is_empty() {
                self.next = Some((record, location));
                break;
            }
            batch.push((record, location));
        }
        Ok((!batch.is_empty()).then_some(batch))
    }
}

/// Runs `work` on every batch, and passes the results to `collect` in any order. Stops at the
/// first failure.
pub async fn for_each_batch<T, F>(
    progress: Box<dyn Progress>,
    mut batches: Batches<'_>,
    work: impl Fn(Batch) -> F,
    mut collect: impl FnMut(T) -> Result<(), Error>,
) -> Result<(), Error>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Error>> + Send + 'static,
{
    let mut done = 0;
    let mut in_flight = JoinSet::new();
    loop {
        while in_flight.len() < CONCURRENCY
            && let Some(batch) = batches.next()?
        {
            let count = batch.len() as u64;
            let task = work(batch);
            in_flight.spawn(async move { (count, task.await) });
        }
        let Some(joined) = in_flight.join_next().await else { break };
        let (count, result) = joined.expect("a task neither panics nor is aborted");
        collect(result?)?;
        done += count;
        progress.update(done, batches.record_count);
    }
    progress.clear();
    Ok(())
}
