//! The implementation of the `quorate` binary's client commands. It has no stable API.
//!
//! To call a cluster from Rust, use `quorate-client` or `quorate-admin`.
//!
//! This crate depends on neither the node, the server nor the backup crate, so a change to those does not rebuild it.
//! The binary adds the commands that need them. An item is public only because one of those commands uses it.

/// Like std's `eprintln!`, but does not panic if standard error is closed, so a long-running watch keeps going.
#[doc(hidden)]
#[macro_export]
macro_rules! eprintln {
    ($($words:tt)*) => {{
        use std::io::{Write as _, stderr};
        let _ = writeln!(stderr(), $($words)*);
    }};
}

#[doc(hidden)]
pub mod command;
#[doc(hidden)]
pub mod commands;
mod connection_flags;
#[doc(hidden)]
pub mod context;
#[doc(hidden)]
pub mod error;
#[doc(hidden)]
pub mod go_compat;
#[doc(hidden)]
pub mod hints;
#[doc(hidden)]
pub mod input;
mod key_range;
#[doc(hidden)]
pub mod member_choice;
mod moment;
#[doc(hidden)]
pub mod options;
#[doc(hidden)]
pub mod output;
mod past;
#[doc(hidden)]
pub mod saved_contexts;
#[doc(hidden)]
pub mod signals;
#[doc(hidden)]
pub mod time_input;
