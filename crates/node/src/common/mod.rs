//! Configuration, errors and other small types that every layer uses.

pub(crate) mod bounded_view;
pub mod budget;
pub(crate) mod config;
pub(crate) mod config_error;
pub(crate) mod error;
pub(crate) mod error_code;
pub(crate) mod fair_share;
pub(crate) mod ids;
pub(crate) mod keyspace_kind;
#[cfg_attr(not(feature = "metrics"), path = "without_metrics.rs")]
pub mod metrics;
pub(crate) mod migration;
pub(crate) mod options;
pub(crate) mod rare_path;
pub(crate) mod revision_clock;
pub(crate) mod settings;
pub mod stages;
pub(crate) mod start_stage;
pub(crate) mod stop_notice;
pub(crate) mod stop_signal;
pub(crate) mod supervisor;
pub mod urls;
pub(crate) mod version;

/// Delay before a write to a full disk is retried.
pub(crate) const DISK_FULL_BACKOFF: std::time::Duration = std::time::Duration::from_millis(500);
