//! Exhaustive checks of the protocols that Quorate adds to Raft. The crate has only tests.
//!
//! `docs/contributing/TESTING.md` says what each model covers.

#[cfg(test)]
mod check;
#[cfg(test)]
mod shortcuts;
/// The product's own source, so that the model cannot drift from it.
#[cfg(test)]
#[path = "../../../crates/node/src/timeline/mod.rs"]
#[allow(dead_code)]
mod timeline;
#[cfg(test)]
mod timelines;
