//! Deterministic simulation of whole clusters: real nodes on simulated disks, networks and clocks, with injected
//! faults.
//!
//! In `fast` mode clients call the nodes directly. In `full` mode they use the client library over gRPC.
//!
//! A seed always reproduces the same history. A [`Plan`] derives the cluster, workload and faults from the seed. A
//! [`World`] runs the plan on one thread, with a paused tokio runtime per machine. The [`oracle`] then checks what
//! clients observed. Each seed needs its own process; see [`determinism`].
#![deny(unsafe_code)]

mod bucket;
pub mod careless;
mod client;
mod clock;
mod cluster;
pub mod coverage;
pub mod determinism;
mod engine;
mod gateway;
mod grpc;
pub mod history;
mod machine;
mod model;
mod network;
pub mod oracle;
mod plan;
mod random;
mod reduce;
mod replacement;
#[cfg(test)]
mod scenarios;
pub mod timeline;
mod versions;
mod workers;
mod world;

pub use plan::{Fault, Load, Mode, PageCheck, Plan};
pub use random::Random;
pub use reduce::Reduction;
pub use world::{Report, World};
