//! Tests that only `cargo xtask test --slow` runs.

mod alone;
mod clients;
mod coredns;
mod patroni;
mod software;
