//! Continuous backup of a Quorate cluster to object storage, and point-in-time restore.
//!
//! The leader of each keyspace archives committed log entries about once a second, on top of periodic base snapshots.
//! An [`Archiver`] runs beside every member. An [`Archive`] lists, verifies and restores what they wrote.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let temporary = tempfile::tempdir()?;
//! # let (dir, url) = (temporary.path().join("data"), format!("file://{}/backup", temporary.path().display()));
//! use quorate_backup::{Archiver, BackupOptions};
//!
//! let mut options = quorate_node::NodeOptions::default();
//! options.archive_log_bytes = 1 << 30;
//! let node = quorate_node::Node::builder(dir).options(options).open().await?;
//! let archiver = Archiver::start(&node, BackupOptions::new(url.parse()?))?;
//! node.keyspace().put("k", "v").await?;
//! archiver.shutdown().await;
//! node.shutdown().await;
//! # Ok(())
//! # }
//! ```

mod archive;
mod archiver;
mod catalog;
mod error;
mod format;
mod options;
mod placement;
mod record;
mod restore_time;
mod shared;
mod store;
mod thinning;
mod times;

pub use archive::{
    Archive, KeyspaceBackup, KeyspaceOutcome, Plan, Point, PointSnapshot, RestoredCluster, Target, Timeline,
    TimelineOrigin, Window,
};
pub use archiver::{Archiver, BackupStatus, StatusReader};
pub use error::BackupError;
pub use options::BackupOptions;
pub use store::{BackupUrl, Location, Upload};

#[cfg(test)]
mod tests {
    #[test]
    fn modules_import_in_no_cycle() {
        for folder in ["", "archive", "archiver", "archiver/audit", "archiver/keyspaces", "format"] {
            quorate_testkit::assert_no_import_cycles(concat!(env!("CARGO_MANIFEST_DIR"), "/src"), folder);
        }
    }
}
