//! The endpoint type shared by Quorate's server, node, client, proxies and command line.
//!
//! ```
//! use quorate_endpoint::Endpoint;
//!
//! let endpoint = Endpoint::parse_client("db.example", true)?;
//! assert_eq!(endpoint, Endpoint::parse_url("HTTPS://db.example:2379/")?);
//! assert_eq!(endpoint.to_string(), "https://db.example:2379");
//! # Ok::<(), quorate_endpoint::ParseError>(())
//! ```

mod backoff;
mod compare;
mod net;
mod parse;
mod patience;
mod race;

#[doc(hidden)]
pub use backoff::Backoff;
pub use compare::same_endpoints;
pub use net::{Stream, TlsClient, socket_path};
pub use parse::{ParseError, normalize_advertised};
pub use patience::Patience;

use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

/// An address to listen on or to dial. It displays as a URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// `http://host:port` or `https://host:port`.
    Tcp {
        /// A name or an IP address. An IPv6 address has no brackets and may end in `%zone`.
        host: String,
        /// The port. For a listener, 0 lets the system choose.
        port: u16,
        /// Whether connections use TLS.
        tls: bool,
    },
    /// `unix://path` or `unixs://path`.
    Unix {
        /// The socket's path. `@name` is an abstract socket.
        path: PathBuf,
        /// Whether connections use TLS.
        tls: bool,
    },
}

impl Endpoint {
    /// Whether only this machine can reach it.
    pub fn is_local(&self) -> bool {
        self.host().is_none_or(|host| host == "localhost") || self.ip().is_some_and(|ip| ip.is_loopback())
    }

    /// Whether connections use TLS.
    pub fn is_tls(&self) -> bool {
        match self {
            Self::Tcp { tls, .. } | Self::Unix { tls, .. } => *tls,
        }
    }

    /// The host of a TCP endpoint, without its IPv6 zone.
    pub fn host(&self) -> Option<&str> {
        match self {
            Self::Tcp { host, .. } => Some(without_zone(host)),
            Self::Unix { .. } => None,
        }
    }

    /// The host, if it is an IP address.
    pub fn ip(&self) -> Option<IpAddr> {
        self.host()?.parse().ok()
    }

    /// `host:port`, or the socket's path.
    pub fn address(&self) -> String {
        match self {
            Self::Tcp { host, port, .. } => join_host_port(host, *port),
            Self::Unix { path, .. } => path.display().to_string(),
        }
    }

    /// The value for HTTP's `Host` and `:authority`, which omit the scheme's default port.
    pub fn authority(&self) -> String {
        let Self::Tcp { host, port, tls } = self else { return "localhost".to_owned() };
        let authority = join_host_port(without_zone(host), *port);
        authority.trim_suffix(if *tls { ":443" } else { ":80" }).to_owned()
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let s = if self.is_tls() { "s" } else { "" };
        match self {
            Self::Tcp { .. } => write!(f, "http{s}://{}", self.address().replace('%', "%25")),
            Self::Unix { path, .. } => write!(f, "unix{s}://{}", path.display()),
        }
    }
}

fn without_zone(host: &str) -> &str {
    host.split_once('%').map_or(host, |(address, _)| address)
}

fn join_host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}
