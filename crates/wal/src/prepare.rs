//! Keeps a zero-filled file ready for the next segment, and recycles or removes freed segments. Without the preparer
//! the log still works, but the writer allocates its own files and freed segments stay on disk.
//!
//! The preparer never touches the active segment. The kernel reports a write-back error to only one fsync, and that
//! must be the writer's.

use crate::error::WalError;
use crate::segment::{Job, Segment, Spare, zero_step};
use crate::shared::Shared;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;

/// The background task that preallocates and recycles segments, returned by [`Wal::open`](crate::Wal::open). It does
/// blocking IO inline in small steps, spawns no tasks and needs no timer.
pub struct Preparer {
    shared: Arc<Shared>,
}

impl Preparer {
    pub(crate) fn new(shared: Arc<Shared>) -> Preparer {
        Preparer { shared }
    }

    /// Runs until the log is closed or stopped.
    pub async fn run(self) {
        loop {
            let done = match self.shared.pool.next_job() {
                Job::Stop => return,
                Job::Wait => {
                    self.shared.pool.changed().await;
                    Ok(())
                }
                Job::Free(segment) => self.free(segment),
                Job::Spare(spare) => self.make_spare(spare).await,
            };
            match done {
                Ok(()) => {}
                // Not fatal. The flag warns the node before the writer itself runs out of space.
                Err(WalError::NoSpace { .. }) => self.shared.metrics.set_short_of_space(true),
                Err(error) => {
                    self.shared.stop(error);
                    return;
                }
            }
        }
    }

    /// Recycles the segment's file if the pool has capacity, and removes it otherwise. The directory is synced after
    /// each segment, so a power loss cannot leave a gap. If a full disk fails the rename or removal, the segment stays
    /// first in the queue.
    fn free(&self, segment: Arc<Segment>) -> Result<(), WalError> {
        let Shared { options, disk, pool, .. } = &*self.shared;
        let allocated_to =
            segment.file.len().map_err(|error| WalError::io("read the length of", &segment.path, error))?;
        let spares_max = pool.spares_max(options.recycled_segments_max);
        let wanted = pool.spares() < spares_max && allocated_to <= options.segment_bytes;
        // A file that a reader still holds must not be overwritten, so it is removed instead of recycled.
        match Arc::try_unwrap(segment) {
            Ok(segment) if wanted => {
                let path = pool.next_spare_path(&options.dir);
                if let Err(error) = disk.rename(&segment.path, &path) {
                    let error = WalError::io("rename", &segment.path, error);
                    pool.requeue(Arc::new(segment));
                    return Err(error);
                }
                self.shared.sync_dir()?;
                pool.put_spare(Spare { path, file: segment.file, allocated_to });
                Ok(())
            }
            Ok(segment) => self.remove(Arc::new(segment)),
            Err(shared) => self.remove(shared),
        }
    }

    fn remove(&self, segment: Arc<Segment>) -> Result<(), WalError> {
        if let Err(error) = self.shared.disk.remove(&segment.path) {
            let error = WalError::io("remove", &segment.path, error);
            self.shared.pool.requeue(segment);
            return Err(error);
        }
        self.shared.sync_dir()
    }

    /// Durably zero-fills a spare to the next segment's size, one step at a time.
    async fn make_spare(&self, spare: Option<Spare>) -> Result<(), WalError> {
        let mut spare = match spare {
            Some(spare) => spare,
            None => self.shared.create_spare()?,
        };
        let mut outcome = Ok(());
        let Shared { options, pool, .. } = &*self.shared;
        let newest = self.shared.segments.lock().last_key_value().map_or(0, |(&sequence, _)| sequence);
        let bytes = options.bytes_of_segment(newest + 1);
        while outcome.is_ok() && spare.allocated_to < bytes && !pool.is_closed() {
            outcome = zero_step(&spare.path, &*spare.file, spare.allocated_to, bytes).and_then(|to| {
                spare.allocated_to = to;
                let synced = if options.no_fsync { Ok(()) } else { spare.file.sync_data() };
                synced.map_err(|error| WalError::sync(&spare.path, error))
            });
            yield_once().await;
        }
        pool.put_spare(spare);
        if outcome.is_ok() {
            self.shared.metrics.set_short_of_space(false);
        }
        outcome
    }
}

/// Yields once to the other tasks on this thread.
async fn yield_once() {
    let mut yielded = false;
    let mut once = pin!(std::future::poll_fn(move |context| {
        if std::mem::replace(&mut yielded, true) {
            Poll::Ready(())
        } else {
            context.waker().wake_by_ref();
            Poll::Pending
        }
    }));
    once.as_mut().await;
}
