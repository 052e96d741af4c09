//! Logs and counts the connections that a limit closes.

use crate::request::connection::Remote;
use crate::telemetry::metrics::Counter;

/// The limit that closed a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseReason {
    /// Neither a request nor HTTP/2 settings arrived in time.
    HeaderTimeout,
    /// The headers of a request exceeded the size limit.
    HeadersTooLarge,
    /// The client did not acknowledge a keepalive ping.
    KeepaliveTimeout,
    /// The client pinged too often.
    TooManyPings,
    /// The client stopped reading its responses while memory was short.
    SlowReader,
    /// The connection's keyspace has used up its share of the connections.
    KeyspaceShare,
    /// No call on the connection had been authorized, and another client needed its place.
    NoLogin,
    /// Any other violation of HTTP or of the h2 crate's limits.
    ProtocolError,
}

impl CloseReason {
    const ALL: [Self; 8] = [
        Self::HeaderTimeout,
        Self::HeadersTooLarge,
        Self::KeepaliveTimeout,
        Self::TooManyPings,
        Self::SlowReader,
        Self::KeyspaceShare,
        Self::NoLogin,
        Self::ProtocolError,
    ];

    const fn label(self) -> &'static str {
        match self {
            Self::HeaderTimeout => "header_timeout",
            Self::HeadersTooLarge => "headers_too_large",
            Self::KeepaliveTimeout => "keepalive_timeout",
            Self::TooManyPings => "too_many_pings",
            Self::SlowReader => "slow_reader",
            Self::KeyspaceShare => "keyspace_share",
            Self::NoLogin => "no_login",
            Self::ProtocolError => "protocol_error",
        }
    }

    const fn flag(self) -> Option<&'static str> {
        match self {
            Self::HeaderTimeout => Some("header-read-timeout"),
            Self::HeadersTooLarge => Some("max-header-bytes"),
            Self::KeepaliveTimeout => Some("grpc-keepalive-timeout"),
            Self::TooManyPings => Some("grpc-keepalive-min-time"),
            Self::SlowReader => Some("max-response-buffer-bytes"),
            Self::KeyspaceShare | Self::NoLogin => Some("max-connections"),
            Self::ProtocolError => None,
        }
    }
}

/// Closed connections by reason.
#[derive(Debug, Default)]
pub struct CloseCounters([Counter; CloseReason::ALL.len()]);

impl CloseCounters {
    /// Logs and counts one connection.
    pub fn record(&self, remote: Remote, reason: CloseReason, detail: &str) {
        self.0[reason as usize].increment();
        tracing::warn!(%remote, reason = reason.label(), option = reason.flag(), detail, "closing client connection");
    }

    /// Each reason's metric label and count.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> {
        CloseReason::ALL.into_iter().map(|reason| (reason.label(), self.0[reason as usize].get()))
    }
}
