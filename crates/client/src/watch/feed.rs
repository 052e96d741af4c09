//! The sending side of a [`Watch`] whose events come from an embedded node.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::{Batch, Watch};
use crate::Error;

/// Dropping it ends the watch.
#[doc(hidden)]
#[derive(Debug)]
pub struct WatchFeed {
    batches: mpsc::Sender<Batch>,
    end: Arc<Mutex<Option<Error>>>,
}

impl WatchFeed {
    /// The node has its own queue for each watch, so this holds only one batch.
    pub fn new(created_revision: i64) -> (Self, Watch) {
        let (sender, batches) = mpsc::channel(1);
        let end = Arc::<Mutex<Option<Error>>>::default();
        let watch = Watch { batches, end: end.clone(), created_revision, _alive: oneshot::channel().0 };
        (Self { batches: sender, end }, watch)
    }

    /// Waits until the reader has room, or is gone.
    pub async fn send(&self, batch: Batch) {
        let _ = self.batches.send(batch).await;
    }

    /// Waits until the reader is gone.
    pub async fn closed(&self) {
        self.batches.closed().await;
    }

    /// The reader gets `error` after the batches that were sent.
    pub fn fail(self, error: Error) {
        *self.end.lock() = Some(error);
    }
}
