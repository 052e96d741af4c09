//! Stops a member whose write-ahead log or data directory is deleted or replaced while it runs.
//!
//! Writes to open files keep succeeding, so the member would acknowledge writes that no restart can find. It stops in
//! an orderly way instead of aborting, because the last flush saves the applied writes in the storage engines.

use crate::common::error::Error;
use crate::common::stop_signal::stop;
use crate::data_dir::error::DataDirError;
use crate::env::Env;
use crate::keyspace::Group;
use quorate_wal::{DiskFile, Wal};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Checks that the member's files are still where a restart would look for them.
pub(super) struct FileMonitor {
    group: Weak<Group>,
    wal: Wal,
    data_dir: PathBuf,
    /// `None` on a simulated disk, which has no directories.
    open_data_dir: Option<Arc<dyn DiskFile>>,
    stopped: watch::Sender<Option<Error>>,
}

impl FileMonitor {
    pub(super) fn new(
        group: Weak<Group>,
        wal: Wal,
        data_dir: &Path,
        env: &dyn Env,
        stopped: watch::Sender<Option<Error>>,
    ) -> Self {
        let open_data_dir = env.disk().open_read(data_dir).ok();
        Self { group, wal, data_dir: data_dir.to_owned(), open_data_dir, stopped }
    }

    /// Runs until the node stops or is dropped. Blocks on the disk.
    pub(super) async fn run(self) {
        let mut stopped = self.stopped.subscribe();
        while tokio::time::timeout(CHECK_INTERVAL, stopped.wait_for(Option::is_some)).await.is_err()
            && self.group.strong_count() > 0
        {
            let Some(path) = self.lost_path() else { continue };
            stop(&self.stopped, DataDirError::FileLost { path }.into());
            // Raft runs until the owner shuts the node down, and must not acknowledge more entries meanwhile.
            self.wal.close();
        }
    }

    fn lost_path(&self) -> Option<PathBuf> {
        if self.open_data_dir.as_ref().is_some_and(|dir| dir.is_gone_from(&self.data_dir)) {
            return Some(self.data_dir.clone());
        }
        self.wal.lost_segment()
    }
}
