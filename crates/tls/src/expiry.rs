//! When the certificates of one TLS configuration expire.

use crate::certificate::decode;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::X509Certificate;

/// The `notAfter` time of each certificate, in Unix seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// Of the certificate that this side presents, if any.
    pub certificate: Option<i64>,
    /// Of the trusted CA, or of an intermediate CA in this side's chain if that expires first. The operating system's
    /// trust store is not considered.
    pub ca: Option<i64>,
    /// The `notBefore` time that belongs to `certificate`.
    pub certificate_start: Option<i64>,
    /// The `notBefore` time that belongs to `ca`.
    pub ca_start: Option<i64>,
}

impl Expiry {
    /// A CA file may hold unrelated or superseded certificates, and `chain` may end with a cross-signed one that is no
    /// longer needed. So the path to a trusted CA that lasts longest counts, or the first to expire if there is none.
    pub(crate) fn new(chain: &[CertificateDer<'_>], trusted: &[CertificateDer<'_>]) -> Self {
        let validity = |certificate: &X509Certificate<'_>| {
            let validity = certificate.validity();
            (validity.not_after.timestamp(), validity.not_before.timestamp())
        };
        let chain: Vec<_> = chain.iter().filter_map(|der| decode(der).ok()).collect();
        let trusted: Vec<_> = trusted.iter().filter_map(|der| decode(der).ok()).collect();
        let root_of =
            |link: &X509Certificate<'_>| trusted.iter().filter(|ca| link.issuer() == ca.subject()).map(validity).max();
        let until = |links: usize, root| chain.iter().take(links).skip(1).map(validity).chain(root).min();
        let paths = chain.iter().enumerate().filter_map(|(index, link)| until(index + 1, Some(root_of(link)?)));
        let (ca, ca_start) = paths.max().or_else(|| until(chain.len(), trusted.iter().map(validity).min())).unzip();
        let (certificate, certificate_start) = chain.first().map(validity).unzip();
        Self { certificate, ca, certificate_start, ca_start }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, DnType, Issuer, KeyPair, date_time_ymd};

    fn certificate(subject: &str, issuer: &str, year: i32) -> CertificateDer<'static> {
        let params = |name: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.not_after = date_time_ymd(year, 1, 1);
            params
        };
        let issuer = Issuer::new(params(issuer), KeyPair::generate().unwrap());
        params(subject).signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap().der().clone()
    }

    #[test]
    fn the_ca_that_the_chain_depends_on_counts() {
        let root = |name, year| certificate(name, name, year);
        let direct = [certificate("member", "ours", 2030)];
        let indirect = [certificate("member", "intermediate", 2030), certificate("intermediate", "ours", 2035)];
        let crossed = [certificate("member", "ours", 2030), certificate("ours", "old", 2021)];
        let timestamp = |year| date_time_ymd(year, 1, 1).unix_timestamp();
        for (case, chain, trusted, year) in [
            ("no CA file", &direct[..], vec![], None),
            ("unrelated CA in the file", &direct, vec![root("other", 2020), root("ours", 2040)], Some(2040)),
            ("renewed CA", &direct, vec![root("ours", 2020), root("ours", 2040)], Some(2040)),
            ("only other CAs", &direct, vec![root("a", 2050), root("b", 2045)], Some(2045)),
            ("intermediate first", &indirect, vec![root("ours", 2040)], Some(2035)),
            ("unused cross-signature", &crossed, vec![root("old", 2021), root("ours", 2040)], Some(2040)),
            ("needed cross-signature", &crossed, vec![root("old", 2045)], Some(2021)),
            ("root first", &indirect, vec![root("ours", 2032)], Some(2032)),
        ] {
            let expiry = Expiry::new(chain, &trusted);
            assert_eq!((expiry.certificate, expiry.ca), (Some(timestamp(2030)), year.map(timestamp)), "{case}");
        }
    }
}
