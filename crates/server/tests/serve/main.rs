//! Tests a complete server from the client's side, over real sockets.

mod auth;
mod console;
mod embedded_flags;
mod extreme_flags;
mod fuzz;
mod gateway;
mod harness;
mod hostile;
mod http;
mod kv;
mod layers;
mod leader_id;
mod limits;
mod metrics;
mod observe;
mod recipes;
mod reflection;
mod store;
mod streams;
