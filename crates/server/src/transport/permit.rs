//! Counts a connection against `--max-connections`.

use crate::telemetry::holders::Holding;
use crate::telemetry::metrics::Metrics;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// A connection's permit, held for as long as its socket is open.
///
/// A WebSocket outlives the HTTP connection it upgrades, so HTTP/1.1 requests carry an `Arc<ConnectionPermit>`
/// extension.
pub struct ConnectionPermit {
    metrics: Arc<Metrics>,
    _holding: Option<Holding>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionPermit {
    /// Counts the connection as open until it is dropped. Only a client's connection has a `holding`.
    pub fn new(metrics: Arc<Metrics>, holding: Option<Holding>, permit: OwnedSemaphorePermit) -> Self {
        metrics.connections_accepted.increment();
        Self { metrics, _holding: holding, _permit: permit }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.metrics.connections_closed.increment();
    }
}
