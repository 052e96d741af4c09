//! The plain HTTP API, as axum routers: version, health, metrics, debug pages, the JSON gateway and the console.
//!
//! Paths, status codes and bodies are etcd's. New endpoints go in [`routes`].

mod console;
pub mod debug;
mod dispatch;
mod gateway;
mod health;
pub mod metrics;
mod middleware;
pub mod response;
mod routes;
mod startup;

pub use dispatch::{Dispatcher, call_router};
pub use health::check_liveness;
pub use middleware::{drain, with_gzip};
pub use response::failure;
pub use startup::StartupGate;
