//! Failpoints and mutation switches for the deterministic simulation.
//!
//! - [`rarely!`] marks a failpoint in the product's source: a rare but correct path that the simulation takes often.
//! - [`sabotage!`] guards a deliberate bug that the simulation must detect. These switches exist only in the patches
//!   in `tests/mutations`, which `cargo xtask sabotage` applies to a scratch copy of the source. That build contains
//!   every bug, and `choose` enables one of them at run time.
//!
//! Only the simulation enables the `armed` feature. Without it both macros are the constant `false`, so the compiler
//! removes the code that they guard.
#![no_std]

#[cfg(feature = "armed")]
mod armed;
mod bugs;

#[cfg(feature = "armed")]
pub use armed::{always, choose, has_taken, on, rarely, seed_rare_paths};
pub use bugs::{Bug, Failpoint};

/// Whether a bug is enabled. Always `false` without the `armed` feature.
#[cfg(not(feature = "armed"))]
#[inline(always)]
pub const fn on(_bug: Bug) -> bool {
    false
}

/// Whether a failpoint fires. Always `false` without the `armed` feature.
#[cfg(not(feature = "armed"))]
#[inline(always)]
pub const fn rarely(_path: Failpoint) -> bool {
    false
}

/// Forces failpoints to fire. Does nothing without the `armed` feature.
#[cfg(not(feature = "armed"))]
#[inline(always)]
pub const fn always(_paths: &[Failpoint]) {}

/// Whether a failpoint forced by [`always`] has fired. Always `false` without the `armed` feature.
#[cfg(not(feature = "armed"))]
#[inline(always)]
pub const fn has_taken(_path: Failpoint) -> bool {
    false
}

/// Whether a deliberate bug is enabled. Use it only in mutation patches: `if sabotage!(ReadWithoutQuorum) { .. }`.
#[macro_export]
macro_rules! sabotage {
    ($bug:ident) => {
        $crate::on($crate::Bug::$bug)
    };
}

/// Whether a failpoint fires on this call: `if segment_is_full || rarely!(WalRoll) { .. }`.
#[macro_export]
macro_rules! rarely {
    ($path:ident) => {
        $crate::rarely($crate::Failpoint::$path)
    };
}
