//! Member URLs: `http://host:port` or `https://host:port`, and `unix://path` or `unixs://path` for Unix sockets.

use quorate_endpoint::{Endpoint, ParseError};
use std::path::PathBuf;

/// Ample, since a host name has at most 253 characters and a socket path 108.
const URL_BYTES_MAX: usize = 1024;

/// The address of a URL: an [`Endpoint`] without its TLS setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// `host:port`.
    Tcp(String),
    /// A Unix socket. A relative path is resolved against the working directory.
    Unix(PathBuf),
}

/// Why a peer URL is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// The URL has this many bytes, which is too many.
    #[error("URL has {0} bytes; the limit is {URL_BYTES_MAX}")]
    TooLong(usize),
    /// This URL has white space or a control character.
    #[error("{0:?}: a URL must not contain white space or control characters")]
    WhiteSpace(String),
    /// This URL does not parse.
    #[error("{0}: {1}")]
    Malformed(String, #[source] ParseError),
}

/// Whether a URL uses TLS.
pub fn is_tls(url: &str) -> bool {
    Endpoint::parse_url(url).is_ok_and(|endpoint| endpoint.is_tls())
}

/// Parses the address of a URL.
///
/// # Errors
/// If the URL is invalid.
pub fn address(url: &str) -> Result<Address, UrlError> {
    Ok(match parse(url)? {
        tcp @ Endpoint::Tcp { .. } => Address::Tcp(tcp.address()),
        Endpoint::Unix { path, .. } => Address::Unix(path),
    })
}

/// Parses a peer URL. These are stored in small space-separated files, hence the extra limits.
pub(crate) fn parse(url: &str) -> Result<Endpoint, UrlError> {
    if url.len() > URL_BYTES_MAX {
        return Err(UrlError::TooLong(url.len()));
    }
    if url.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err(UrlError::WhiteSpace(url.to_owned()));
    }
    Endpoint::parse_url(url).map_err(|error| UrlError::Malformed(url.to_owned(), error))
}

/// Formats a bind error, with a hint on how to fix it.
pub fn listen_error_message(error: &std::io::Error) -> String {
    let hint = match error.kind() {
        std::io::ErrorKind::AddrInUse => "; another process listens there; find it with `ss -ltnp`",
        std::io::ErrorKind::AddrNotAvailable => "; this machine does not have that address",
        std::io::ErrorKind::PermissionDenied => "; ports below 1024 need root, or the capability CAP_NET_BIND_SERVICE",
        _ => "",
    };
    format!("{error}{hint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_valid_urls_and_rejects_invalid_ones() {
        let long = format!("unix:///{}", "a".repeat(URL_BYTES_MAX));
        let tcp = |at: &str| Ok(Address::Tcp(at.to_owned()));
        let unix = |at: &str| Ok(Address::Unix(at.into()));
        for (url, expected, tls) in [
            ("http://localhost:2380", tcp("localhost:2380"), false),
            ("http://[::1]:2380/", tcp("[::1]:2380"), false),
            ("https://a:1", tcp("a:1"), true),
            ("unix:///run/q.sock", unix("/run/q.sock"), false),
            ("unix://localhost:2380", unix("localhost:2380"), false),
            ("unixs:///run/q.sock", unix("/run/q.sock"), true),
        ] {
            assert_eq!((address(url), is_tls(url)), (expected, tls), "{url}");
        }
        for bad in [
            "localhost:2380",
            "http://localhost",
            "http://:1",
            "http://a:99999",
            "http://a:1/x",
            "ftp://a:1",
            "unix://",
            "unix:///a\nmember x",
            "http://a\tb:1",
            &long,
        ] {
            assert!(address(bad).is_err(), "{bad}");
        }
    }
}
