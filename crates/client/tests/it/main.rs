//! Tests of the client's public API, against real and in-memory servers.

mod auth;
mod bursts;
mod calls;
mod common;
mod connect;
mod everyday;
mod frozen;
mod keep_alive;
mod kv;
mod lease;
mod lock;
mod mirror;
mod watch;
