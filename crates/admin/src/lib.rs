//! Administration of a Quorate cluster, as a library over the client.

pub mod apply;
pub mod import;
pub mod migrate;
pub mod mirror;
pub mod report;
mod requests;
pub mod restart;
mod retries;
mod size;

pub use size::parse_size;
