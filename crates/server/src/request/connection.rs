//! Identifies the client at the other end of a connection.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

/// Describes the client of a connection. Every request carries it as an `Arc<Connection>` extension.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connection {
    /// The client's address.
    pub remote: Remote,
    /// Whether the connection uses TLS.
    pub encrypted: bool,
    /// The common name in the client's verified certificate. As in etcd, it is set only with `--client-cert-auth`.
    pub common_name: Option<Arc<str>>,
    /// Which keyspaces its calls can reach.
    pub scope: Scope,
}

/// Which keyspaces a connection's calls can reach.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The one that each call selects, or the default.
    Any,
    /// Only this one, which the listener or the TLS server name has selected.
    Keyspace(Arc<str>),
    /// Another member forwards its clients' calls.
    Tunnel,
}

impl Scope {
    /// The keyspace that a host name under `--keyspace-domain` selects. That is its first label, so that further labels
    /// can give each member a name of its own.
    pub fn of_host(host: &str, domain: &str) -> Option<Self> {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let labels = host.strip_suffix(domain)?.strip_suffix('.')?;
        Some(Self::Keyspace(labels.split('.').next()?.into()))
    }
}

/// The address of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Remote {
    /// A TCP client.
    Tcp(SocketAddr),
    /// A Unix socket client, which has no address.
    Unix,
}

impl Remote {
    /// The client of a request. A call that the server makes itself has no connection, and so no address.
    pub fn of(connection: Option<&Arc<Connection>>) -> Self {
        connection.map_or(Self::Unix, |connection| connection.remote)
    }
}

impl fmt::Display for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix => f.write_str("unix"),
        }
    }
}
