//! Parses and validates listen URLs and advertised URLs.

use super::settings::Settings;
use crate::error::StartError;
use quorate_endpoint::{Endpoint as CommonEndpoint, ParseError, normalize_advertised, same_endpoints};
use quorate_node::Config;
use std::fmt;
use std::path::PathBuf;

/// A listen address in the public configuration. It mirrors [`quorate_endpoint::Endpoint`], which has the logic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// `http://host:port` or `https://host:port`, where the host is an IP address or `localhost`.
    Tcp {
        /// IP address (without brackets) or `localhost`.
        host: String,
        /// The port; 0 lets the system choose.
        port: u16,
        /// Whether the listener uses TLS.
        tls: bool,
    },
    /// `unix://path` or `unixs://path`.
    Unix {
        /// The path of the socket.
        path: PathBuf,
        /// Whether the listener uses TLS.
        tls: bool,
    },
}

impl Endpoint {
    /// Whether the address is reachable only from this machine.
    pub fn is_local(&self) -> bool {
        CommonEndpoint::from(self.clone()).is_local()
    }

    /// Whether the listener uses TLS.
    pub fn is_tls(&self) -> bool {
        match self {
            Self::Tcp { tls, .. } | Self::Unix { tls, .. } => *tls,
        }
    }

    /// The host, if it has one.
    pub fn host(&self) -> Option<&str> {
        match self {
            Self::Tcp { host, .. } => Some(host),
            Self::Unix { .. } => None,
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        CommonEndpoint::from(self.clone()).fmt(f)
    }
}

impl From<CommonEndpoint> for Endpoint {
    fn from(endpoint: CommonEndpoint) -> Self {
        match endpoint {
            CommonEndpoint::Tcp { host, port, tls } => Self::Tcp { host, port, tls },
            CommonEndpoint::Unix { path, tls } => Self::Unix { path, tls },
        }
    }
}

impl From<Endpoint> for CommonEndpoint {
    fn from(endpoint: Endpoint) -> Self {
        match endpoint {
            Endpoint::Tcp { host, port, tls } => Self::Tcp { host, port, tls },
            Endpoint::Unix { path, tls } => Self::Unix { path, tls },
        }
    }
}

/// Reads a list of addresses to listen on.
pub fn listen(settings: &Settings, name: &'static str) -> Result<Vec<Endpoint>, StartError> {
    let mut endpoints = Vec::new();
    for url in settings.list(name) {
        let endpoint = parse_listen(name, &url)?;
        // As in etcd, duplicates are allowed, because templates can produce them.
        if !endpoints.contains(&endpoint) {
            endpoints.push(endpoint);
        }
    }
    Ok(endpoints)
}

pub(super) fn parse_listen(name: &str, url: &str) -> Result<Endpoint, StartError> {
    let endpoint = CommonEndpoint::parse_url(url).map_err(|error| invalid(name, url, &error))?;
    // A host name is rejected because the address it resolves to can change.
    if !endpoint.is_local() && endpoint.ip().is_none() {
        return Err(StartError::config(format!("--{name}: expected IP in URL for binding ({url})")));
    }
    Ok(endpoint.into())
}

/// Reads a list of URLs to advertise.
pub fn advertise(settings: &Settings, name: &'static str) -> Result<Vec<String>, StartError> {
    settings.list(name).iter().map(|url| advertised(name, url)).collect()
}

/// Validates and normalizes one advertised URL from the flag `name`.
pub fn advertised(name: &str, url: &str) -> Result<String, StartError> {
    normalize_advertised(url).map_err(|error| invalid(name, url, &error))
}

/// Warns about advertised URLs that are well formed but cannot be dialed. etcd accepts these, and test setups rely on
/// port 0.
pub fn undialable_warnings(node: &Config) -> impl Iterator<Item = String> {
    node.advertise_client_urls.iter().chain(&node.initial_advertise_peer_urls).filter_map(|url| {
        let reason = CommonEndpoint::parse_url(url).ok()?.undialable_reason()?;
        Some(format!("the advertised URL {url} cannot be dialed: {reason}"))
    })
}

/// Checks that this member's URLs in `--initial-cluster` resolve to the addresses it advertises. Blocks on DNS if the
/// URLs differ.
pub fn check_listed(node: &Config, listed: &[String]) -> Result<(), StartError> {
    let advertised = &node.initial_advertise_peer_urls;
    let failure = std::cell::Cell::new(String::new());
    let resolve = |endpoint: &CommonEndpoint| {
        let addresses = endpoint.resolve_blocking();
        addresses.inspect_err(|error| failure.set(format!(" (cannot resolve {endpoint}: {error})"))).unwrap_or_default()
    };
    if same_endpoints(listed, advertised, resolve) {
        return Ok(());
    }
    let expected: Vec<_> = advertised.iter().map(|url| format!("{}={url}", node.name)).collect();
    Err(StartError::config(format!(
        "--initial-cluster must include {} given --initial-advertise-peer-urls={}{}",
        expected.join(","),
        advertised.join(","),
        failure.take()
    )))
}

fn invalid(name: &str, url: &str, error: &ParseError) -> StartError {
    StartError::config(format!("--{name}: {url}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listen_urls_are_validated() {
        for (url, expected) in [
            ("http://127.0.0.1:2379", Ok("http://127.0.0.1:2379")),
            ("http://[::1]:2379/", Ok("http://[::1]:2379")),
            ("http://localhost:0", Ok("http://localhost:0")),
            ("https://10.0.0.1:2379", Ok("https://10.0.0.1:2379")),
            ("unix:///run/q.sock", Ok("unix:///run/q.sock")),
            ("unixs:///run/q.sock", Ok("unixs:///run/q.sock")),
            ("http://example.org:1", Err("--x: expected IP in URL for binding (http://example.org:1)")),
            ("http://127.0.0.1", Err("--x: http://127.0.0.1: the URL must end in :port")),
            (
                "127.0.0.1:1",
                Err("--x: 127.0.0.1:1: the scheme is missing: http://127.0.0.1:1, or https://127.0.0.1:1 with TLS"),
            ),
            (
                "http://127.0.0.1:70000",
                Err("--x: http://127.0.0.1:70000: \"70000\" is not a port, which is a number up to 65535"),
            ),
            ("http://:2379", Err("--x: http://:2379: the URL must name a host")),
            ("http://127.0.0.1:1/v3", Err("--x: http://127.0.0.1:1/v3: the URL must not have a path")),
            ("tcp://127.0.0.1:1", Err("--x: tcp://127.0.0.1:1: the scheme must be http, https, unix or unixs")),
        ] {
            let got = parse_listen("x", url).map(|at| at.to_string()).map_err(|error| error.to_string());
            assert_eq!(got.as_deref().map_err(String::as_str), expected, "{url}");
        }
    }

    #[test]
    fn loopback_and_unix_endpoints_are_local() {
        for (url, local) in
            [("http://127.0.0.2:1", true), ("http://[::1]:1", true), ("http://0.0.0.0:1", false), ("unix://x", true)]
        {
            assert_eq!(parse_listen("x", url).unwrap().is_local(), local, "{url}");
        }
    }
}
