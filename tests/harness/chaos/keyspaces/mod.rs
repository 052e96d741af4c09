//! The multi-keyspace mode: named keyspaces whose replicas move during the faults.
//!
//! No keyspace has a replica on every member, so some of its calls are always forwarded. Besides the checks on each
//! keyspace's workload, an episode passes only if:
//!
//! - every drain, change of replicas, creation and deletion completes after its fault;
//! - all keyspaces end up healthy, with equal replicas, and no member keeps the files of any other replica;
//! - no replica and no value of a keyspace is found on a disk outside its zones.

mod admin;
mod checks;
mod crowd;
mod files;
mod layout;
mod operator;
mod scratch;

pub use crowd::Crowd;
pub(super) use files::containing;
pub use layout::{Layout, MEMBERS, WORKLOADS_MAX};
pub use operator::{Operator, Pending, Placement};
