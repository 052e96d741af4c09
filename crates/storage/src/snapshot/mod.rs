//! Exports a store as a header plus its records in order, and installs such a snapshot while the store keeps serving.

mod export;
mod in_place;
mod index_writer;
mod install;
mod item;
mod meta;

pub(crate) use export::Survivors;
pub use export::{ExportPosition, Exporter};
pub use install::Installer;
pub(crate) use meta::bumped;
pub use meta::{NewCluster, REVISION_BUMP, SnapshotMeta, bump_amount, bump_to};
