//! Parses endpoints. There is one grammar; the entry points differ in which parts may be omitted.
//!
//! A general URL parser does not fit: `host:2379`, `unix://name:1` and IPv6 zones mean something else to it, or are
//! invalid.

use std::net::Ipv6Addr;

use crate::{Endpoint, net, without_zone};

const CLIENT_PORT: u16 = 2379;

/// The size of `sun_path` on Linux, less the terminator.
const SOCKET_PATH_BYTES_MAX: usize = 107;

/// Punctuation that no host name has, but that etcd accepts in a URL's host.
const TOLERATED_IN_HOST: &str = "~!$&'()*+,;=<>\"";

/// Why a text is not a valid endpoint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseError {
    /// The text is blank.
    #[error("empty endpoint")]
    Empty,
    /// A URL was expected in place of this text.
    #[error("the scheme is missing: http://{0}, or https://{0} with TLS")]
    MissingScheme(String),
    /// The scheme is not supported here.
    #[error("the scheme must be http, https, unix or unixs")]
    UnknownScheme,
    /// The target has the form `dns://server/name`.
    #[error("choosing a DNS server is not supported; write dns:///host:port")]
    ResolverAuthority,
    /// The host is empty.
    #[error("the URL must name a host")]
    MissingHost,
    /// This host is malformed.
    #[error("{0:?} is not a host name or an IP address")]
    InvalidHost(String),
    /// An IPv6 address has no brackets.
    #[error("an IPv6 address needs brackets, as in [::1]:2379")]
    MissingBrackets,
    /// There is no port.
    #[error("the URL must end in :port")]
    MissingPort,
    /// This port is malformed or out of range.
    #[error("{0:?} is not a port, which is a number up to 65535")]
    InvalidPort(String),
    /// A path follows the port.
    #[error("the URL must not have a path")]
    UnexpectedPath,
    /// A Unix endpoint has an empty path.
    #[error("the socket path is missing")]
    MissingPath,
    /// The text contains white space or a control character.
    #[error("the URL contains white space or a control character; separate URLs with commas")]
    WhiteSpace,
}

impl Endpoint {
    /// Parses a URL from a server flag or the member list. An empty port means 0.
    ///
    /// # Errors
    /// The URL is malformed, has a path, or lacks a scheme, host or port.
    pub fn parse_url(url: &str) -> Result<Self, ParseError> {
        let url = url.trim();
        if let Some(unix) = parse_unix(url)? {
            return Ok(unix);
        }
        let parts = Parts::split(url)?;
        let tls = parts.tls.ok_or_else(|| ParseError::MissingScheme(url.to_owned()))?;
        if parts.has_path {
            return Err(ParseError::UnexpectedPath);
        }
        let port = match parts.port.ok_or(ParseError::MissingPort)? {
            "" => 0,
            port => numeric_port(port)?,
        };
        if parts.host.is_empty() { Err(ParseError::MissingHost) } else { Ok(Self::Tcp { host: parts.host, port, tls }) }
    }

    /// Parses an endpoint given to a client: a URL, `host`, `host:port`, `:port` or a gRPC target such as
    /// `dns:///host:port`. `default_tls` applies when no scheme decides. A named port is looked up in the system's
    /// services database.
    ///
    /// # Errors
    /// The endpoint is malformed.
    pub fn parse_client(text: &str, default_tls: bool) -> Result<Self, ParseError> {
        let text = strip_resolver(text.trim())?;
        if let Some(unix) = parse_unix(text)? {
            return Ok(unix);
        }
        let parts = Parts::split(text)?;
        if parts.lacks_brackets {
            return Err(ParseError::MissingBrackets);
        }
        let port = match (parts.port.filter(|port| !port.is_empty()), parts.tls) {
            (Some(port), _) => named_port(port)?,
            (None, _) if parts.host.is_empty() => return Err(ParseError::MissingHost),
            (None, None) => CLIENT_PORT,
            (None, Some(false)) => 80,
            (None, Some(true)) => 443,
        };
        Ok(parts.into_endpoint("localhost", port, default_tls))
    }

    /// Parses a proxy's TCP listen address: `host:port`, or `:port` for all interfaces, with an optional scheme.
    ///
    /// # Errors
    /// The address is malformed or has no port.
    pub fn parse_listen_address(text: &str) -> Result<Self, ParseError> {
        let parts = Parts::split(text.trim())?;
        let port = named_port(parts.port.ok_or(ParseError::MissingPort)?)?;
        Ok(parts.into_endpoint("0.0.0.0", port, false))
    }

    /// Why this well-formed endpoint can never be dialed, if that is so.
    pub fn undialable_reason(&self) -> Option<&'static str> {
        match self {
            Self::Tcp { port: 0, .. } => Some("its port is 0"),
            Self::Tcp { host, .. } => {
                host.contains(|c| TOLERATED_IN_HOST.contains(c)).then_some("its host is not a valid name")
            }
            Self::Unix { path, .. } => {
                (path.as_os_str().len() > SOCKET_PATH_BYTES_MAX).then_some("its socket path is too long")
            }
        }
    }
}

/// Validates a URL that a member advertises, and returns the spelling to store.
///
/// Member IDs are hashes of that spelling, so only surrounding white space and the scheme change.
///
/// # Errors
/// As [`Endpoint::parse_url`]; also an empty port or an IPv6 address without brackets, which clients cannot dial.
pub fn normalize_advertised(url: &str) -> Result<String, ParseError> {
    let url = url.trim();
    if let unix @ Endpoint::Unix { .. } = Endpoint::parse_url(url)? {
        return Ok(unix.to_string());
    }
    match Parts::split(url)? {
        Parts { lacks_brackets: true, .. } => Err(ParseError::MissingBrackets),
        Parts { port: Some(""), .. } => Err(ParseError::MissingPort),
        Parts { .. } => {
            let (scheme, rest) = url.split_at(url.find(':').unwrap_or_default());
            Ok(scheme.to_ascii_lowercase() + rest)
        }
    }
}

/// A TCP endpoint before defaults are applied.
struct Parts<'a> {
    /// `None` without a scheme.
    tls: Option<bool>,
    host: String,
    port: Option<&'a str>,
    has_path: bool,
    lacks_brackets: bool,
}

impl<'a> Parts<'a> {
    fn split(text: &'a str) -> Result<Self, ParseError> {
        if text.is_empty() {
            return Err(ParseError::Empty);
        }
        if text.contains(|c: char| c.is_whitespace() || c.is_control()) {
            return Err(ParseError::WhiteSpace);
        }
        let (tls, rest) = match text.split_once("://") {
            None => (None, text),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (Some(false), rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (Some(true), rest),
            Some(_) => return Err(ParseError::UnknownScheme),
        };
        // etcd ignores the query, fragment and user information.
        let rest = rest.split_once(['?', '#']).map_or(rest, |(rest, _)| rest);
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let address = authority.rsplit_once('@').map_or(authority, |(_, address)| address);
        let (written, port) = match address.rsplit_once(':') {
            Some((host, port)) if !address.ends_with(']') => (host, Some(port)),
            Some(_) | None => (address, None),
        };
        let bracketed = written.strip_circumfix('[', ']');
        let host = bracketed.unwrap_or(written);
        let is_ipv6 = without_zone(host).parse::<Ipv6Addr>().is_ok() && !host.ends_with('%');
        let is_host_char = |c: char| c.is_alphanumeric() || "-._".contains(c) || TOLERATED_IN_HOST.contains(c);
        if !is_ipv6 && !host.chars().all(is_host_char) {
            return Err(ParseError::InvalidHost(written.to_owned()));
        }
        let host = match host.split_once("%25") {
            Some((ip, zone)) if tls.is_some() && !zone.is_empty() => format!("{ip}%{zone}"),
            _ if host.eq_ignore_ascii_case("localhost") => "localhost".to_owned(),
            _ => host.to_owned(),
        };
        Ok(Self { tls, host, port, has_path: !path.is_empty(), lacks_brackets: is_ipv6 && bracketed.is_none() })
    }

    fn into_endpoint(self, default_host: &str, port: u16, default_tls: bool) -> Endpoint {
        let host = if self.host.is_empty() { default_host.to_owned() } else { self.host };
        Endpoint::Tcp { host, port, tls: self.tls.unwrap_or(default_tls) }
    }
}

fn strip_scheme<'a>(text: &'a str, scheme: &str) -> Option<&'a str> {
    text.split_once(':').filter(|(found, _)| found.eq_ignore_ascii_case(scheme)).map(|(_, rest)| rest)
}

/// Removes a gRPC resolver prefix. `dns:2379` has none: it names a host called `dns`.
fn strip_resolver(text: &str) -> Result<&str, ParseError> {
    let Some(rest) = strip_scheme(text, "dns").or_else(|| strip_scheme(text, "passthrough")) else { return Ok(text) };
    match rest.strip_prefix("//") {
        Some(target) => target.strip_prefix('/').ok_or(ParseError::ResolverAuthority),
        None => Ok(if rest.contains(':') { rest } else { text }),
    }
}

fn parse_unix(text: &str) -> Result<Option<Endpoint>, ParseError> {
    for (scheme, prefix, tls) in [("unix", "", false), ("unixs", "", true), ("unix-abstract", "@", false)] {
        let Some(rest) = strip_scheme(text, scheme) else { continue };
        return match rest.trim_prefix("//") {
            "" => Err(ParseError::MissingPath),
            path if path.contains(char::is_control) => Err(ParseError::WhiteSpace),
            path => Ok(Some(Endpoint::Unix { path: format!("{prefix}{path}").into(), tls })),
        };
    }
    Ok(None)
}

fn numeric_port(port: &str) -> Result<u16, ParseError> {
    port.parse().ok().filter(|_| !port.starts_with('+')).ok_or_else(|| ParseError::InvalidPort(port.to_owned()))
}

fn named_port(port: &str) -> Result<u16, ParseError> {
    let named = port.starts_with(char::is_alphabetic).then(|| net::service_port(port)).flatten();
    named.map_or_else(|| numeric_port(port), Ok)
}

#[cfg(test)]
mod tests {
    use super::ParseError::*;
    use super::*;

    #[test]
    fn client_endpoints() {
        for (text, expected) in [
            ("a_b.example.:1", Ok("http://a_b.example.:1")),
            ("a", Ok("http://a:2379")),
            ("[::1]", Ok("http://[::1]:2379")),
            ("https://a", Ok("https://a:443")),
            ("a:https", Ok("http://a:443")),
            (":1", Ok("http://localhost:1")),
            ("https://:1", Ok("https://localhost:1")),
            (" HTTP://u:p@a:01/path?x#y ", Ok("http://a:1")),
            ("[fe80::1%eth0]:1", Ok("http://[fe80::1%25eth0]:1")),
            ("[fe80::1%251]:1", Ok("http://[fe80::1%25251]:1")),
            ("http://[fe80::1%25eth0]:1", Ok("http://[fe80::1%25eth0]:1")),
            ("dns:///a:1", Ok("http://a:1")),
            ("dns:a:1", Ok("http://a:1")),
            ("dns:1", Ok("http://dns:1")),
            ("passthrough:///unix:///s", Ok("unix:///s")),
            ("unix:/run/a b", Ok("unix:///run/a b")),
            ("UNIXS:a:1", Ok("unixs://a:1")),
            ("unix-abstract:a", Ok("unix://@a")),
            (" ", Err(Empty)),
            ("unixs://", Err(MissingPath)),
            ("tcp://a:1", Err(UnknownScheme)),
            ("http:///a", Err(MissingHost)),
            ("::1:2379", Err(MissingBrackets)),
            ("dns://server/a:1", Err(ResolverAuthority)),
            ("http://a:65536", Err(InvalidPort("65536".into()))),
            ("a:no-such-service", Err(InvalidPort("no-such-service".into()))),
        ] {
            let parsed = Endpoint::parse_client(text, false);
            assert_eq!(
                parsed.clone().map(|endpoint| endpoint.to_string()),
                expected.clone().map(str::to_owned),
                "{text}"
            );
            if let Ok(url) = expected {
                assert_eq!(Endpoint::parse_url(url), parsed, "{url} must round-trip");
                assert_eq!(Endpoint::parse_client(url, true), parsed, "the scheme of {url} decides");
            }
        }
    }

    #[test]
    fn advertised_urls_keep_the_spelling_that_ids_are_derived_from() {
        for url in ["http://0.0.0.0:2379", "https://A_b:01/", "http://[0:0::1]:1", "http://LOCALHOST:0", "unix://a:1"] {
            assert_eq!(normalize_advertised(url).as_deref(), Ok(url));
        }
        assert_eq!(normalize_advertised(" HTTP://A:1 ").as_deref(), Ok("http://A:1"));
    }

    #[test]
    fn malformed_advertised_urls_are_rejected() {
        for (url, expected) in [
            ("a:1", MissingScheme("a:1".into())),
            ("http://a", MissingPort),
            ("http://a:", MissingPort),
            ("http://[::1]", MissingPort),
            ("http://:1", MissingHost),
            ("http://a:http", InvalidPort("http".into())),
            ("http://a:+1", InvalidPort("+1".into())),
            ("http://::1:1", MissingBrackets),
            ("http://[::1:1", InvalidHost("[::1".into())),
            ("http://a:1:1", InvalidHost("a:1".into())),
            ("http://${IP}:1", InvalidHost("${IP}".into())),
            ("http://%H:1", InvalidHost("%H".into())),
            ("http://a:1 http://b:1", WhiteSpace),
            ("http://a:1/v3", UnexpectedPath),
            ("unix://", MissingPath),
        ] {
            assert_eq!(normalize_advertised(url), Err(expected), "{url}");
        }
    }

    #[test]
    fn well_formed_urls_can_be_undialable() {
        let long = format!("unix:///{}", "a".repeat(SOCKET_PATH_BYTES_MAX));
        for (url, expected) in
            [("http://a:0", true), ("http://$(IP):1", true), (&long, true), ("http://0.0.0.0:1", false)]
        {
            assert_eq!(Endpoint::parse_url(url).unwrap().undialable_reason().is_some(), expected, "{url}");
        }
    }
}
