//! Tests that only `cargo xtask test --slow` runs.

mod alone;
mod clients;
mod coredns;
mod languages;
mod patroni;
mod software;
