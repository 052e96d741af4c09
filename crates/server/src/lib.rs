//! The API layer of a node: etcd's v3 API over gRPC and HTTP on one port, plus configuration, metrics and the process
//! lifecycle.
//!
//! Raft and storage are behind [`quorate_node::Node`]; this crate converts, limits and measures requests. Sizes, counts
//! and durations are all limited, so that one misbehaving client cannot exhaust the server.

mod auth;
mod config;
mod connection;
mod deprecated;
mod discovery;
mod error;
mod grpc;
mod headers;
mod http;
#[doc(hidden)]
pub mod kubernetes;
mod limits;
mod method;
mod os;
mod process;
pub mod proxy;
mod readiness;
mod status;
mod telemetry;
mod transport;
pub mod version;

pub use config::flags::command;
pub use config::{
    Access, Allowed, AuditOptions, AutoCompaction, CertificateSource, Discovery, DumpFormat, Endpoint, KeySources,
    Limits, LogFormat, LogOutput, Registry, Rotation, ServerConfig, ServerOptions, TlsConfig, TraceOptions, WhenFull,
    dump, literal,
};
pub use error::StartError;
pub use process::{Server, check, offline, panics, run, run_with_args};
pub use quorate_node::env::make_new_files_private;
pub use quorate_node::metrics::MetricsCollector;
pub use quorate_node::{REQUEST_BYTES_MAX, prometheus};
#[doc(hidden)]
pub use telemetry::log::print_exit_reason;
pub use transport::listener::Serves;
