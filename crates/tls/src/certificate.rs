//! Extracts names and the expiry time from a certificate. Signatures are verified elsewhere.

use rustls::CertificateError;
use std::net::IpAddr;
use x509_parser::asn1_rs::Tag;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, X509Certificate};

/// The identity in a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Certificate {
    /// The subject's common name, or the last one if there are several.
    pub common_name: Option<String>,
    /// The DNS subject alternative names, including wildcards.
    pub dns_names: Vec<String>,
    /// The IP subject alternative names.
    pub addresses: Vec<IpAddr>,
    /// The `notAfter` time, in Unix seconds.
    pub not_after: i64,
}

impl Certificate {
    /// Parses the first certificate in a PEM file. `None` if that fails.
    pub fn from_pem(file: &[u8]) -> Option<Self> {
        Self::parse(crate::pem::certificates(file).ok()?.first()?).ok()
    }

    /// Parses a DER certificate.
    ///
    /// # Errors
    /// The certificate or its subject alternative names are malformed.
    pub fn parse(der: &[u8]) -> Result<Self, String> {
        let (_, parsed) =
            X509Certificate::from_der(der).map_err(|error| format!("a certificate in it cannot be read: {error}"))?;
        let names = parsed
            .subject_alternative_name()
            .map_err(|error| format!("the names of a certificate in it cannot be read: {error}"))?;
        let mut certificate = Self {
            common_name: parsed.subject().iter_common_name().last().and_then(text),
            dns_names: Vec::new(),
            addresses: Vec::new(),
            not_after: parsed.validity().not_after.timestamp(),
        };
        for name in names.iter().flat_map(|names| &names.value.general_names) {
            match name {
                GeneralName::DNSName(name) => certificate.dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => certificate.addresses.extend(address(bytes)),
                // Email addresses, URIs and other names are not used to identify members or clients.
                _ => {}
            }
        }
        Ok(certificate)
    }

    /// Whether the certificate is valid for a host name or IP address. As in Go, a wildcard matches one label.
    pub fn is_for(&self, host: &str) -> bool {
        let host = host.strip_circumfix('[', ']').unwrap_or(host);
        if let Ok(address) = host.parse::<IpAddr>() {
            return self.addresses.contains(&address);
        }
        let host = host.trim_end_matches('.');
        self.dns_names.iter().any(|name| matches(name.trim_suffix('.'), host))
    }
}

/// Parses exactly one DER certificate, of any X.509 version.
pub(crate) fn decode(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        Ok(_) | Err(_) => Err(CertificateError::BadEncoding),
    }
}

/// Decodes a name attribute. Older OpenSSL configurations and Windows CAs use legacy string types for names like
/// `app_1`.
fn text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = attribute.attr_value();
    match value.tag() {
        Tag::T61String => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (units, []) = value.data.as_chunks() else { return None };
            char::decode_utf16(units.iter().copied().map(u16::from_be_bytes)).map(Result::ok).collect()
        }
        _ => attribute.as_str().ok().map(Into::into),
    }
}

fn matches(pattern: &str, host: &str) -> bool {
    match pattern.strip_prefix("*.") {
        Some(domain) => {
            host.split_once('.').is_some_and(|(first, rest)| !first.is_empty() && rest.eq_ignore_ascii_case(domain))
        }
        None => !host.is_empty() && pattern.eq_ignore_ascii_case(host),
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Ca;

    #[test]
    fn names_addresses_and_dates_are_read() {
        let issued = Ca::new("ca").issue("alice", &["a.example", "*.b.example", "10.0.0.1", "::1"]);
        let certificate = Certificate::parse(issued.der()).unwrap();
        assert_eq!(certificate.common_name.as_deref(), Some("alice"));
        assert_eq!(certificate.dns_names, ["a.example", "*.b.example"]);
        assert_eq!(certificate.addresses, ["10.0.0.1", "::1"].map(|address| address.parse::<IpAddr>().unwrap()));
        assert!(certificate.not_after > 1_700_000_000);
        for (host, expected) in [
            ("a.example", true),
            ("A.EXAMPLE.", true),
            ("x.a.example", false),
            ("x.b.example", true),
            ("b.example", false),
            ("x.y.b.example", false),
            ("10.0.0.1", true),
            ("[::1]", true),
            ("10.0.0.2", false),
            ("", false),
            // A common name is not a host name.
            ("alice", false),
        ] {
            assert_eq!(certificate.is_for(host), expected, "{host:?}");
        }
        assert!(Certificate::parse(b"nonsense").is_err());
    }
}
