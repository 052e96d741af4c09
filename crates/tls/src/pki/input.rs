//! Validated names, hosts and validity periods.

use crate::Error;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// The stem of a certificate's two files, and its common name. It is never a path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Name(String);

impl Name {
    /// X.509's limit for a common name.
    const CHARS_MAX: usize = 64;

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Name {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let cause = if !text.starts_with(|c: char| c.is_alphanumeric() || c == '_') {
            "it must start with a letter, a digit or an underscore"
        } else if !text.chars().all(|c| c.is_alphanumeric() || "._-@:+".contains(c)) {
            "it may only contain letters, digits and . _ - @ : +"
        } else if text.chars().count() > Self::CHARS_MAX {
            "it is longer than 64 characters"
        } else if text.ends_with(".crt") || text.ends_with(".key") {
            "leave out the file extension"
        } else {
            return Ok(Self(text.to_owned()));
        };
        Err(Error::setting(format!("invalid name {text:?}: {cause}")))
    }
}

/// A subject alternative name: an IP address, a DNS name or a wildcard such as `*.example.com`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Host(String);

impl Host {
    /// `localhost`, `127.0.0.1` and `::1`.
    pub fn loopback() -> [Self; 3] {
        ["localhost".to_owned(), Ipv4Addr::LOCALHOST.to_string(), Ipv6Addr::LOCALHOST.to_string()].map(Self)
    }

    /// The canonical form: lower case, without brackets or a trailing dot.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl FromStr for Host {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let invalid = |cause: &str| Error::setting(format!("invalid host {text:?}: {cause}"));
        let host = text.trim();
        let unbracketed = host.strip_circumfix('[', ']').unwrap_or(host);
        if let Ok(address) = unbracketed.parse::<IpAddr>().map(|address| address.to_canonical()) {
            if address.is_unspecified() {
                return Err(invalid("it is a listen address; give the addresses that clients and peers connect to"));
            }
            return Ok(Self(address.to_string()));
        }
        let name = host.trim_suffix('.').to_ascii_lowercase();
        check_dns_name(&name).map_err(invalid)?;
        Ok(Self(name))
    }
}

fn check_dns_name(name: &str) -> Result<(), &'static str> {
    let domain = name.trim_prefix("*.");
    // Underscores are not valid in host names, but container names have them and TLS clients match them.
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && !label.ends_with('-')
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    Err(if name.is_empty() {
        "it is empty"
    } else if name.contains([':', '/']) {
        "give a DNS name or an IP address, without a scheme, port, zone or prefix length"
    } else if name.contains(char::is_whitespace) {
        "separate hosts with commas"
    } else if !name.is_ascii() {
        "write an internationalized name in its ASCII form (xn--...)"
    } else if domain.contains('*') {
        "a wildcard must be the whole first label, as in *.example.com"
    } else if name.len() > 253 {
        "it is longer than 253 characters"
    } else if !domain.split('.').all(is_label) {
        "each label must have 1 to 63 letters, digits, underscores or inner hyphens"
    } else if domain.rsplit('.').next().is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit())) {
        "it is not a valid IP address"
    } else {
        return Ok(());
    })
}

/// A period of 1 to 36,500 days.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Days(u16);

impl Days {
    /// The default validity of member and client certificates.
    pub const LEAF: Self = Self(365);
    /// The default validity of a CA.
    pub const CA: Self = Self(3650);
    const MAX: u16 = 36_500;

    pub(super) fn seconds(self) -> i64 {
        i64::from(self.0) * 86_400
    }
}

impl FromStr for Days {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let days = text.parse().ok().filter(|days| (1..=Self::MAX).contains(days));
        days.map(Self).ok_or_else(|| Error::setting(format!("expected a number of days from 1 to {}", Self::MAX)))
    }
}

impl fmt::Display for Days {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
