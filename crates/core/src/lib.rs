//! The deterministic, replicated state machine.
//!
//! [`apply()`] is the only way to change state. It takes a [`View`] of the current state and a [`Command`], checks the
//! caller's permissions (see [`auth`]), and returns [`Effects`]: the reply, and the [`Delta`] that storage writes and
//! watchers observe.
//!
//! [`range()`] serves reads. [`check_txn`] validates a request before it is proposed. [`codec`] defines the encoding
//! used in the log and in storage.
//!
//! The crate is `no_std`, so it has no access to clocks, randomness, I/O or hash map iteration order. Any input that
//! could differ between replicas arrives in the log entry.
//!
//! Semantics follow the etcd v3 API, including the text and meaning of every [`Rejection`].
#![no_std]
#![deny(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod alarm;
mod apply;
pub mod auth;
mod check;
pub mod codec;
mod command;
mod effects;
mod key_copier;
mod lease;
mod overlay;
mod range;
mod reply;
#[doc(hidden)]
pub mod request_id;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod txn;
mod types;
mod versions;
mod view;

pub use apply::{apply, changes, try_changes};
pub use auth::{AuthCommand, AuthState, Caller};
pub use check::*;
pub use command::*;
pub use effects::*;
pub use key_copier::KeyCopier;
pub use lease::LEASE_TTL_SECONDS_MAX;
pub use range::*;
pub use reply::*;
pub use txn::reply_to_applied;
pub use types::*;
pub use versions::check_downgrade;
pub use view::*;
