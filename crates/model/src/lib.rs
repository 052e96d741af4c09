//! Exhaustive checks of the protocols that Quorate adds to Raft. The crate has only tests.
//!
//! `docs/reference/TESTING.md` says what each model covers.

#[cfg(test)]
mod check;
#[cfg(test)]
mod shortcuts;
