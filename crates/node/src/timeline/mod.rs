//! Timelines: the record of where a replica's data came from, and the decisions that follow from it. Pure.
//!
//! A keyspace's first leader begins its first timeline. Every recovery and every restore begins another with a
//! [`Fork`](quorate_proto::fleet_v1::Fork). `docs/contributing/adr/2026-12-31-timelines.md` gives the design.

pub(crate) mod course;
pub(crate) mod history;
pub(crate) mod jump;
pub(crate) mod relation;

#[cfg(test)]
mod tests;
