//! The API layer of a node: etcd's v3 API over gRPC and HTTP on one port, plus configuration, metrics and the process
//! lifecycle.
//!
//! Raft and storage are behind [`quorate_node::Node`]; this crate converts, limits and measures requests. Sizes, counts
//! and durations are all limited, so that one misbehaving client cannot exhaust the server.
//!
//! A request arrives in `transport`, is dispatched by `http`, and passes the `routing`, `layer` and `service` folders of
//! `grpc` on its way to a keyspace. `request`, `auth` and `telemetry` serve all of those stages, and `process` starts
//! them from a `config`.

mod auth;
mod config;
mod error;
mod grpc;
mod http;
mod os;
mod process;
pub mod proxy;
mod request;
mod telemetry;
mod transport;
pub mod version;

pub use config::flags::command;
pub use config::{
    Access, Allowed, AuditOptions, AutoCompaction, CertificateSource, Discovery, DumpFormat, Endpoint, KeySources,
    Limits, LogFormat, LogOutput, Registry, Rotation, ServerConfig, ServerOptions, TlsConfig, TraceOptions, WhenFull,
    dump,
};
pub use error::StartError;
#[doc(hidden)]
pub use process::{Purge, run_with_allocator};
pub use process::{Server, check, offline, panics, run};
#[doc(hidden)]
pub use quorate_interop::kubernetes;
pub use quorate_interop::literal;
pub use quorate_node::env::make_new_files_private;
pub use quorate_node::metrics::MetricsCollector;
pub use quorate_node::{REQUEST_BYTES_MAX, prometheus};
#[doc(hidden)]
pub use telemetry::log::print_exit_reason;
pub use transport::listener::Serves;
