//! Configuration, errors and other small types that every layer uses.

pub(crate) mod bounded_view;
pub(crate) mod config;
mod config_error;
pub(crate) mod error;
pub(crate) mod error_code;
pub(crate) mod fair_share;
pub(crate) mod ids;
pub(crate) mod keyspace_kind;
pub(crate) mod memory_budget;
#[cfg_attr(not(feature = "metrics"), path = "without_metrics.rs")]
pub mod metrics;
pub(crate) mod options;
pub(crate) mod permits;
pub(crate) mod rare_path;
pub(crate) mod revision_clock;
pub(crate) mod settings;
pub mod stages;
pub(crate) mod start_stage;
pub(crate) mod stop_signal;
pub(crate) mod supervisor;
pub mod urls;
pub(crate) mod version;

/// While this lease exists, the keyspace's writes are copies of older ones, so their times say nothing about the past.
pub(crate) const MIGRATION_LEASE: quorate_core::LeaseId = quorate_core::LeaseId::new(0x6d69_6772_6174_6500);

// The client is an optional dependency, so it cannot define the ID for both.
#[cfg(feature = "store")]
const _: () = assert!(MIGRATION_LEASE.get() == quorate_client::store::provider::MIGRATION_LEASE);

/// Delay before a write to a full disk is retried.
pub(crate) const DISK_FULL_BACKOFF: std::time::Duration = std::time::Duration::from_millis(500);
