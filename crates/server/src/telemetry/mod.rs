//! Metrics, logs, traces and the audit log.

pub mod activity;
pub mod audit;
pub mod close;
pub mod health_checks;
pub mod holders;
pub mod log;
pub mod metrics;
mod rotating_file;
pub mod slow_requests;
mod timestamp;
pub mod traces;
