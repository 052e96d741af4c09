//! A linearizability checker for key-value stores with revisions.
//!
//! The checker is independent of Quorate. The simulation and the cluster tests rely on it, so it is itself tested on
//! histories with known faults, and against a general search (Wing and Gong's, with Lowe's cache) on thousands of
//! random histories.
//!
//! - [`history`]: the input, consisting of single-key puts, compare-and-sets and reads.
//! - [`real_time`]: checks that each call took effect between its start and end.
//! - [`register`]: the complete check.

pub mod history;
pub mod real_time;
pub mod register;
