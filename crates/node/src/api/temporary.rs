//! [`TemporaryNode`]: a database for one test.

use crate::api::Node;
use crate::common::config::EngineKind;
use crate::common::error::{Context, Error};
use crate::common::options::Retention;
use std::fmt;
use std::ops::Deref;
use std::sync::{Arc, mpsc};
use tempfile::TempDir;

/// A small log is quicker to create, and many tests may run at once.
const WAL_SEGMENT_BYTES: u64 = 1 << 20;

/// A [`Node`] in a directory of its own. Dropping the last clone, and the last handle from its `db`, stops the node and
/// deletes the directory.
#[derive(Clone)]
pub struct TemporaryNode(Arc<Owned>);

struct Owned {
    node: Node,
    dir: TempDir,
}

impl Node {
    /// Opens an empty database for a test. It listens on no port, and keeps its data in memory.
    ///
    /// It also works with tokio's clock paused. That clock then advances only as fast as real time while a call waits
    /// for the node. Leases always expire in real time.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the system's temporary directory cannot be written.
    pub async fn temporary() -> Result<TemporaryNode, Error> {
        let dir = TempDir::with_prefix("quorate-").context("cannot create a temporary directory")?;
        let builder = Self::builder(dir.path()).retention(Retention::Forever).configure(|config| {
            config.engine = EngineKind::Memory;
            config.unsafe_no_fsync = true;
            config.wal_segment_bytes = WAL_SEGMENT_BYTES;
        });
        Ok(TemporaryNode(Arc::new(Owned { node: builder.open().await?, dir })))
    }
}

impl Deref for TemporaryNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.0.node
    }
}

impl fmt::Debug for TemporaryNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TemporaryNode").field(&self.0.dir.path()).finish()
    }
}

impl Drop for Owned {
    /// Blocks, because a test's process may exit next. The node stops on its own threads, so it does not need this one.
    fn drop(&mut self) {
        let (is_stopping, stopped) = mpsc::channel::<()>();
        let node = self.node.clone();
        self.node.running().runtime.spawn(async move {
            node.shutdown().await;
            drop(is_stopping);
        });
        let _ = stopped.recv();
    }
}
