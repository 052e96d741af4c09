//! A tenant's own client CA, which a server trusts only on the connections that select that tenant.
//!
//! The server's CA always decides first. A tenant's CA therefore cannot bring back a certificate that the server has
//! revoked, or change what one of the server's certificates means.

use crate::algorithms::check_key;
use crate::certificate::{Certificate, decode};
use crate::pki::Kind;
use crate::verify::{Allowed, Verifier};
use crate::{Error, files, pem};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, SignatureScheme};
use std::fmt;
use std::path::Path;
use std::sync::{Arc, OnceLock};

/// Enough for an old and a new CA with their issuers.
const PEM_BYTES_MAX: usize = 8 << 10;

/// One or more CA certificates. It displays as their subjects and expiry dates.
#[derive(Clone, Debug)]
pub struct ClientCa {
    pem: String,
    description: String,
    not_after: i64,
    verifier: Arc<Verifier>,
}

impl ClientCa {
    /// Reads the certificates of a PEM file, and leaves out anything else in it, such as a private key.
    ///
    /// # Errors
    /// The file is unreadable, holds no certificate or one that is not a CA's, or its certificates exceed 8 KiB.
    pub fn from_file(path: &Path) -> Result<Self, Error> {
        Self::parse(&files::read(path)?).map_err(|cause| Error::file(path, cause))
    }

    /// As [`from_file`](Self::from_file), from the file's content.
    ///
    /// # Errors
    /// As for `from_file`.
    pub fn from_pem(content: &[u8]) -> Result<Self, Error> {
        Self::parse(content).map_err(Error::setting)
    }

    fn parse(content: &[u8]) -> Result<Self, String> {
        let certificates = pem::certificates(content)?;
        let pem = pem::encode_certificates(&certificates);
        if pem.len() > PEM_BYTES_MAX {
            return Err(format!("its certificates exceed {PEM_BYTES_MAX} bytes; include only the keyspace's own CAs"));
        }
        let mut descriptions = Vec::new();
        let mut not_after = i64::MAX;
        for der in &certificates {
            not_after = not_after.min(Certificate::parse(der)?.not_after);
            let certificate = decode(der).map_err(|_| "a certificate in it has trailing data")?;
            let subject = certificate.subject().to_string();
            if Kind::of(&certificate) != Kind::Ca {
                return Err(format!("{subject:?} is not a CA certificate; give the CA that signed it"));
            }
            check_key(certificate.public_key()).map_err(|key| format!("{subject:?} has {key}"))?;
            descriptions.push(format!("{subject:?} until {}", certificate.validity().not_after.to_datetime().date()));
        }
        let verifier = Verifier::new(certificates, None, &Allowed::Everybody, &default_provider());
        let verifier = Arc::new(verifier.map_err(|error| error.to_string())?);
        Ok(Self { pem, description: descriptions.join(", "), not_after, verifier })
    }

    /// The certificates in PEM. The text does not depend on how their file was formatted.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// When the first of the certificates expires, in Unix seconds.
    pub fn not_after(&self) -> i64 {
        self.not_after
    }

    /// Whether it would accept a new connection with these certificates.
    #[doc(hidden)]
    pub fn accepts(&self, chain: &TenantChain) -> bool {
        self.verifier.verify_client_cert(&chain.leaf, &chain.intermediates, UnixTime::now()).is_ok()
    }
}

impl fmt::Display for ClientCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)
    }
}

/// The certificates of a client that only a [`ClientCa`] vouches for.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct TenantChain {
    leaf: CertificateDer<'static>,
    intermediates: Vec<CertificateDer<'static>>,
}

/// Verifies the client of one handshake.
#[derive(Debug)]
pub(crate) struct TenantVerifier {
    server: Arc<dyn ClientCertVerifier>,
    tenant: ClientCa,
    /// Go's clients present a certificate only if its CA is among these.
    subjects: Vec<DistinguishedName>,
    chain: OnceLock<TenantChain>,
}

impl TenantVerifier {
    pub fn new(server: Arc<dyn ClientCertVerifier>, tenant: ClientCa) -> Self {
        let subjects = [server.root_hint_subjects(), tenant.verifier.root_hint_subjects()].concat();
        Self { server, tenant, subjects, chain: OnceLock::new() }
    }

    /// `None` if the server's own CA accepted the client.
    pub fn chain(&self) -> Option<TenantChain> {
        self.chain.get().cloned()
    }
}

impl ClientCertVerifier for TenantVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verdict = self.server.verify_client_cert(leaf, intermediates, now);
        if !matches!(verdict, Err(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer))) {
            return verdict;
        }
        let verified = self.tenant.verifier.verify_client_cert(leaf, intermediates, now)?;
        let owned = |der: &CertificateDer<'_>| der.clone().into_owned();
        self.chain.get_or_init(|| TenantChain {
            leaf: owned(leaf),
            intermediates: intermediates.iter().map(owned).collect(),
        });
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.server.verify_tls12_signature(message, cert, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.server.verify_tls13_signature(message, cert, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.server.supported_verify_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Ca;

    #[test]
    fn only_ca_certificates_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let ca = Ca::new("tenant");
        let leaf = ca.issue("app", &[]).write(dir.path(), "app");
        let key = std::fs::read_to_string(&leaf.key).unwrap();
        let saved = format!("\u{feff}{}{key}", ca.pem().replace('\n', "\r\n"));
        assert_eq!(ClientCa::from_pem(saved.as_bytes()).unwrap().pem(), ca.pem());
        for (content, expected) in [
            (key, "there is no certificate"),
            (std::fs::read_to_string(&leaf.cert).unwrap(), "is not a CA certificate"),
            (ca.pem().repeat(30), "exceed 8192 bytes"),
        ] {
            let error = ClientCa::from_pem(content.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn the_servers_verdict_on_its_own_certificates_stands() {
        // With one name, only their keys tell them apart.
        let [own, tenant, stranger] = ["ca"; 3].map(Ca::new);
        let both = ClientCa::from_pem((tenant.pem() + &own.pem()).as_bytes()).unwrap();
        let allowed = Allowed::CommonNames(vec!["listed".into()]);
        let trusted = pem::certificates(own.pem().as_bytes()).unwrap();
        let server = Arc::new(Verifier::new(trusted, None, &allowed, &default_provider()).unwrap());
        let is_tenants = |ca: &Ca, name| {
            let verifier = TenantVerifier::new(server.clone(), both.clone());
            let verdict = verifier.verify_client_cert(&ca.issue(name, &[]).der().into(), &[], UnixTime::now());
            verdict.ok().map(|_| verifier.chain().is_some())
        };
        assert_eq!(is_tenants(&own, "listed"), Some(false));
        assert_eq!(is_tenants(&own, "other"), None);
        assert_eq!(is_tenants(&tenant, "other"), Some(true));
        assert_eq!(is_tenants(&stranger, "listed"), None);
    }
}
