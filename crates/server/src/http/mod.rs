//! The plain HTTP API, as axum routers: version, health, metrics, debug pages, the JSON gateway and the console.
//!
//! Paths, status codes and bodies are etcd's. New endpoints go in [`routes`].

mod console;
mod console_compute;
pub mod debug;
mod dispatch;
mod gateway;
mod health;
pub mod metrics;
mod middleware;
pub mod response;
mod routes;
mod startup;

pub use console::routes as console_routes;
pub use dispatch::{Dispatcher, call_router};
pub use gateway::JsonMethod;
pub use health::check_liveness;
pub use middleware::{discard_body, drain, with_gzip};
pub use response::failure;
pub use startup::StartupGate;
