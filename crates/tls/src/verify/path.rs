//! Validates the path from a peer's certificate to one trusted certificate.
//!
//! webpki runs first, because it builds paths the way Go does: by name and signature, with backtracking. It only
//! accepts the Web PKI profile, so AWS-LC validates what it rejects. No error of either library is waived: one of them
//! must accept the whole path.

use super::aws_lc::{self, Failure};
use crate::algorithms::{Algorithms, SignatureError};
use crate::handshake::Rejection;
use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::prelude::{X509Certificate, X509Version};

/// The role in which a certificate is presented.
#[derive(Clone, Copy, Debug)]
pub(super) enum Purpose {
    Client,
    Server,
}

/// Certificates from the leaf to the trust anchor.
type Path<'a> = Vec<&'a X509Certificate<'a>>;

/// The certificates that a peer presented, and the conditions that they must meet.
pub(super) struct Presented<'a> {
    pub leaf: &'a X509Certificate<'a>,
    pub intermediates: &'a [X509Certificate<'a>],
    pub purpose: Purpose,
    pub now: UnixTime,
    pub algorithms: Algorithms,
}

impl<'a> Presented<'a> {
    /// Whether a trusted certificate with this subject could end the path.
    pub fn may_lead_to(&self, subject: &[u8]) -> bool {
        self.leaf.subject().as_raw() == subject || self.all().any(|known| known.issuer().as_raw() == subject)
    }

    /// Returns a valid path to `anchor`. Revocation and host names are not checked.
    pub fn path_to(&self, anchor: &'a X509Certificate<'a>) -> Result<Path<'a>, CertificateError> {
        self.check_validity(self.leaf)?;
        self.check_purpose(self.leaf)?;
        if anchor.as_raw() == self.leaf.as_raw() {
            return self.validate_with_aws_lc(&[anchor]);
        }
        if let Some(path) = self.validate_with_webpki(anchor) {
            // webpki only reads an anchor's name, key and name constraints.
            self.check_validity(anchor)?;
            if anchor.version() == X509Version::V3 && !anchor.is_ca() {
                return Err(Rejection::invalid(anchor, "cannot issue certificates: it lacks basicConstraints CA:TRUE"));
            }
            return Ok(path);
        }
        let candidates: Path<'a> = self.all().chain([anchor]).collect();
        self.validate_with_aws_lc(&candidates).map_err(|error| match error {
            CertificateError::UnknownIssuer => self.explain_missing_path(anchor),
            other => other,
        })
    }

    fn all(&self) -> impl Iterator<Item = &'a X509Certificate<'a>> {
        std::iter::once(self.leaf).chain(self.intermediates)
    }

    fn validate_with_webpki(&self, anchor: &'a X509Certificate<'a>) -> Option<Path<'a>> {
        let der = |certificate: &X509Certificate<'a>| CertificateDer::from(certificate.as_raw());
        let leaf_der = der(self.leaf);
        let anchor_der = der(anchor);
        let intermediates: Vec<_> = self.intermediates.iter().map(der).collect();
        let anchors = [webpki::anchor_from_trusted_cert(&anchor_der).ok()?];
        let usage = match self.purpose {
            Purpose::Client => webpki::KeyUsage::client_auth(),
            Purpose::Server => webpki::KeyUsage::server_auth(),
        };
        let leaf = webpki::EndEntityCert::try_from(&leaf_der).ok()?;
        let verified =
            leaf.verify_for_usage(self.algorithms.0.all, &anchors, &intermediates, self.now, usage, None, None).ok()?;
        let mut path = vec![self.leaf];
        for used in verified.intermediate_certificates() {
            path.push(self.intermediates.iter().find(|known| der(known) == used.der())?);
        }
        path.push(anchor);
        Some(path)
    }

    fn validate_with_aws_lc(&self, candidates: &[&'a X509Certificate<'a>]) -> Result<Path<'a>, CertificateError> {
        let encoded: Vec<_> = candidates.iter().map(|certificate| certificate.as_raw()).collect();
        let path: Path<'a> = match aws_lc::validate(&encoded, self.now.as_secs().cast_signed()) {
            Ok(indexes) => indexes.into_iter().map(|index| candidates[index]).collect(),
            Err(Failure::NoPath) => return Err(CertificateError::UnknownIssuer),
            Err(Failure::Internal) => return Err(Rejection::invalid(self.leaf, "was not verified: AWS-LC failed")),
            Err(Failure::Invalid { index, reason }) => {
                // Expiry has its own alert and metric label.
                self.check_validity(candidates[index])?;
                return Err(Rejection::invalid(candidates[index], format!("is invalid: {reason}")));
            }
        };
        // AWS-LC accepts SHA-1, short keys and names that differ in case. Hold its paths to webpki's rules.
        for (certificate, issuer) in path.iter().zip(path.iter().skip(1)) {
            self.check_issued(certificate, issuer)?;
            self.check_purpose(issuer)?;
        }
        Ok(path)
    }

    /// AWS-LC skips an issuer without reporting why. If `anchor` did sign the leaf, "unknown issuer" would mislead.
    fn explain_missing_path(&self, anchor: &X509Certificate<'_>) -> CertificateError {
        if let Err(error) = self.check_issued(self.leaf, anchor) {
            error
        } else if anchor.key_usage().ok().flatten().is_some_and(|usage| !usage.value.key_cert_sign()) {
            Rejection::invalid(anchor, "cannot issue certificates: its keyUsage lacks keyCertSign")
        } else if self.leaf.subject() == anchor.subject() {
            Rejection::invalid(self.leaf, "has the same subject as its CA; reissue it with a different subject")
        } else {
            Rejection::invalid(self.leaf, "has an authorityKeyIdentifier that does not match its CA; reissue it")
        }
    }

    fn check_issued(
        &self,
        certificate: &X509Certificate<'_>,
        issuer: &X509Certificate<'_>,
    ) -> Result<(), CertificateError> {
        if certificate.issuer().as_raw() != issuer.subject().as_raw() {
            return Err(CertificateError::UnknownIssuer);
        }
        self.algorithms.verify_signed(certificate.as_raw(), issuer).map_err(|error| match error {
            SignatureError::Mismatch => CertificateError::UnknownIssuer,
            SignatureError::Algorithm(_) | SignatureError::Key(_) => Rejection::invalid(certificate, error),
        })
    }

    fn check_validity(&self, certificate: &X509Certificate<'_>) -> Result<(), CertificateError> {
        let validity = certificate.validity();
        let time = self.now;
        let [not_before, not_after] = [validity.not_before, validity.not_after].map(|limit| {
            UnixTime::since_unix_epoch(std::time::Duration::from_secs(limit.timestamp().try_into().unwrap_or(0)))
        });
        if (not_before..=not_after).contains(&time) {
            Ok(())
        } else if certificate.as_raw() != self.leaf.as_raw() {
            Err(Rejection::expired_ca(certificate))
        } else if time < not_before {
            Err(CertificateError::NotValidYetContext { time, not_before })
        } else {
            Err(CertificateError::ExpiredContext { time, not_after })
        }
    }

    /// Go's rule: the extension is absent, or lists the purpose or anyExtendedKeyUsage.
    fn check_purpose(&self, certificate: &X509Certificate<'_>) -> Result<(), CertificateError> {
        let usage = certificate.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
        let Some(usage) = usage.map(|extension| extension.value) else { return Ok(()) };
        let (is_listed, name) = match self.purpose {
            Purpose::Client => (usage.client_auth, "clientAuth"),
            Purpose::Server => (usage.server_auth, "serverAuth"),
        };
        if is_listed || usage.any {
            return Ok(());
        }
        Err(Rejection::invalid(certificate, format!("lacks {name} in its extended key usage")))
    }
}
