//! Describes a certificate for listings and reports.

use crate::Error;
use crate::certificate::{Certificate, decode};
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use x509_parser::prelude::{ASN1Time, X509Certificate, X509Version};

/// A time in seconds since 1970. It displays as RFC 3339, in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Timestamp(pub(super) i64);

impl Timestamp {
    pub(super) fn now() -> Self {
        Self(SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs().cast_signed()))
    }

    pub(super) fn plus(self, seconds: i64) -> Self {
        Self(self.0 + seconds)
    }

    /// Whole days from now, rounded down: negative for any time in the past.
    pub fn days_from_now(self) -> i64 {
        (self.0 - Self::now().0).div_euclid(86_400)
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ok(time) = ASN1Time::from_timestamp(self.0).map(|time| time.to_datetime()) else { return self.0.fmt(f) };
        let (hour, minute, second) = time.to_hms();
        write!(f, "{}T{hour:02}:{minute:02}:{second:02}Z", time.date())
    }
}

/// What a certificate can be used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// Signs other certificates.
    Ca,
    /// Both server and client authentication.
    Member,
    /// Server authentication only.
    Server,
    /// No server authentication.
    Client,
}

impl Kind {
    pub(crate) fn of(certificate: &X509Certificate<'_>) -> Self {
        // Version 1 has no extensions, so a root is only recognizable by being self-issued.
        let is_old_root = certificate.version() == X509Version::V1 && certificate.subject() == certificate.issuer();
        if certificate.is_ca() || is_old_root {
            return Self::Ca;
        }
        match certificate.extended_key_usage().ok().flatten().map(|extension| extension.value) {
            None => Self::Member,
            Some(usage) if usage.any || (usage.server_auth && usage.client_auth) => Self::Member,
            Some(usage) if usage.server_auth => Self::Server,
            Some(_) => Self::Client,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ca => "ca",
            Self::Member => "member",
            Self::Server => "server",
            Self::Client => "client",
        })
    }
}

/// One certificate in a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The file name without `.crt`.
    pub name: String,
    /// The file.
    pub path: PathBuf,
    /// What it can be used for.
    pub kind: Kind,
    /// The common name of its subject.
    pub common_name: Option<String>,
    /// Its DNS names, then its IP addresses.
    pub hosts: Vec<String>,
    /// The start of its validity.
    pub not_before: Timestamp,
    /// The end of its validity.
    pub not_after: Timestamp,
    /// Why a member that trusts the directory's CA would reject it now.
    pub problem: Option<String>,
}

impl Summary {
    pub(super) fn new(path: &Path, der: &[u8]) -> Result<Self, Error> {
        let names = Certificate::parse(der).map_err(|cause| Error::file(path, cause))?;
        let parsed = decode(der).map_err(|cause| Error::file(path, cause))?;
        let not_before = Timestamp(parsed.validity().not_before.timestamp());
        let not_after = Timestamp(names.not_after);
        let now = Timestamp::now();
        let problem = if now > not_after {
            Some("expired".to_owned())
        } else {
            (now < not_before).then(|| "not valid yet".to_owned())
        };
        Ok(Self {
            name: path.file_stem().unwrap_or_default().to_string_lossy().into_owned(),
            path: path.to_owned(),
            kind: Kind::of(&parsed),
            common_name: names.common_name,
            hosts: names.dns_names.into_iter().chain(names.addresses.iter().map(ToString::to_string)).collect(),
            not_before,
            not_after,
            problem,
        })
    }
}
