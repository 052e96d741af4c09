//! Tests a complete server from the client's side, over real sockets.

mod auth;
mod console;
mod extreme_flags;
mod fuzz;
mod gateway;
mod harness;
mod hostile;
mod http;
mod kv;
mod layers;
mod limits;
mod metrics;
mod observe;
mod recipes;
mod reflection;
mod store;
mod streams;
