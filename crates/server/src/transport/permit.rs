//! Counts a connection against `--max-connections`.

use crate::request::connection::Remote;
use crate::telemetry::holders::Holding;
use crate::telemetry::metrics::Metrics;
use quorate_node::DEFAULT_KEYSPACE;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// A connection's permit, held for as long as its socket is open.
///
/// A WebSocket outlives the HTTP connection it upgrades, so HTTP/1.1 requests carry an `Arc<ConnectionPermit>`
/// extension.
pub struct ConnectionPermit {
    metrics: Arc<Metrics>,
    _holding: Holding,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionPermit {
    /// Counts the connection as open until it is dropped.
    pub fn new(metrics: Arc<Metrics>, remote: Remote, permit: OwnedSemaphorePermit) -> Self {
        metrics.connections_accepted.increment();
        let mut holding = metrics.connection_holders.holding(DEFAULT_KEYSPACE, remote);
        holding.add();
        Self { metrics, _holding: holding, _permit: permit }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.metrics.connections_closed.increment();
    }
}
