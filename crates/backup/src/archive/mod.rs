//! Reads an archive: lists its timelines, verifies them, and restores a point.

mod choice;
mod cluster;
mod keyspaces;
mod listing;
mod objects;
mod one_keyspace;
mod own_point;
mod plan;
mod recovery;
mod replay;
mod selection;
mod settings;
mod snapshot;
mod summary;
mod target;

pub use cluster::{KeyspaceOutcome, RestoredCluster};
pub use listing::Archive;
pub(crate) use own_point::{Missed, Place};
pub use plan::Plan;
pub use snapshot::PointSnapshot;
pub use summary::{KeyspaceBackup, Point, Timeline, TimelineOrigin, Window};
pub use target::Target;
