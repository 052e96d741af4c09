//! Restores a snapshot file into a new keyspace. `docs/contributing/adr/2026-12-26-keyspace-restore.md` gives the
//! design.
//!
//! The member that the client calls [relays](super::relay) the file to a member in the keyspace's zones, which
//! [receives](uploads) it and builds an [engine](staging). That engine [becomes](replica) the first replica, and
//! Raft copies it to the others. [`whole_cluster`] restores all keyspaces of a continuous backup, offline.
//! [`fetch`] replays single keyspaces of it for `quorate recover`, and [`points`] for reads of the past.
//! An undelete needs no upload if the member with its source can hold a replica.
//!
//! INVARIANT(restore-staged): the catalog lists a restored keyspace only once its engine is complete, and its first
//! replica is never created without that engine.

mod continuation;
pub(super) mod error;
mod fetch;
mod points;
mod replica;
mod staging;
mod uploads;
mod whole_cluster;

pub(crate) use fetch::ArchiveAccess;
pub(crate) use points::{Period, Replayed};
pub(super) use replica::create_replica;
pub(super) use uploads::Uploads;
pub use whole_cluster::ClusterReplay;
