//! Classifies handshake failures into a metric label and an actionable message.

use rustls::{AlertDescription, CertificateError, InvalidMessage, OtherError};
use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use x509_parser::prelude::X509Certificate;

/// Why a handshake failed, from the server's point of view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The client did not use TLS.
    Plaintext,
    /// A client certificate was required but not presented.
    NoCertificate,
    /// The certificate is not signed by a trusted CA.
    UnknownIssuer,
    /// The certificate has expired or is not valid yet.
    Expired,
    /// The certificate is on a revocation list.
    Revoked,
    /// The certificate is valid but not on the allow list.
    NotAllowed,
    /// The certificate does not match the remote address.
    WrongAddress,
    /// The certificate is invalid for another reason.
    BadCertificate,
    /// The two sides have no version, cipher suite or application protocol in common.
    Incompatible,
    /// The client aborted with an alert, for example because it rejected the server's certificate.
    RefusedByPeer,
    /// The handshake timed out, or was evicted because too many were in flight.
    Stalled,
    /// The connection closed.
    Closed,
    /// The client violated the protocol.
    Protocol,
}

impl Reason {
    /// All variants, in declaration order.
    pub const ALL: [Self; 13] = [
        Self::Plaintext,
        Self::NoCertificate,
        Self::UnknownIssuer,
        Self::Expired,
        Self::Revoked,
        Self::NotAllowed,
        Self::WrongAddress,
        Self::BadCertificate,
        Self::Incompatible,
        Self::RefusedByPeer,
        Self::Stalled,
        Self::Closed,
        Self::Protocol,
    ];

    /// The metric label value.
    pub const fn label(self) -> &'static str {
        match self {
            Self::Plaintext => "plaintext",
            Self::NoCertificate => "no_certificate",
            Self::UnknownIssuer => "unknown_issuer",
            Self::Expired => "expired",
            Self::Revoked => "revoked",
            Self::NotAllowed => "not_allowed",
            Self::WrongAddress => "wrong_address",
            Self::BadCertificate => "bad_certificate",
            Self::Incompatible => "incompatible",
            Self::RefusedByPeer => "refused_by_peer",
            Self::Stalled => "stalled",
            Self::Closed => "closed",
            Self::Protocol => "protocol",
        }
    }

    fn from_io_error(error: &io::Error) -> Self {
        match tls_error(error) {
            Some(error) => Self::from_tls_error(error),
            None => Self::Closed,
        }
    }

    fn from_tls_error(error: &rustls::Error) -> Self {
        use rustls::Error as E;
        match error {
            E::InvalidMessage(InvalidMessage::InvalidContentType) => Self::Plaintext,
            E::NoCertificatesPresented => Self::NoCertificate,
            E::InvalidCertificate(error) => Self::from_certificate_error(error),
            E::PeerIncompatible(_) | E::NoApplicationProtocol => Self::Incompatible,
            E::AlertReceived(_) => Self::RefusedByPeer,
            // Other errors do not merit their own label.
            _ => Self::Protocol,
        }
    }

    fn from_certificate_error(error: &CertificateError) -> Self {
        use CertificateError as E;
        match error {
            E::UnknownIssuer => Self::UnknownIssuer,
            E::Expired | E::ExpiredContext { .. } | E::NotValidYet | E::NotValidYetContext { .. } => Self::Expired,
            E::Revoked => Self::Revoked,
            _ => Rejection::downcast(error).map_or(Self::BadCertificate, |rejection| rejection.reason),
        }
    }
}

/// A failed handshake.
#[derive(Debug)]
pub struct HandshakeError {
    /// The category of the failure.
    pub reason: Reason,
    text: String,
}

impl HandshakeError {
    pub(crate) fn new(reason: Reason, text: impl Into<String>) -> Self {
        Self { reason, text: text.into() }
    }

    /// Classifies an error from accepting a connection.
    pub(crate) fn from_accept_error(error: &io::Error) -> Self {
        let reason = Reason::from_io_error(error);
        if let Some(rustls::Error::InvalidCertificate(error)) = tls_error(error)
            && let Some(rejection) = Rejection::downcast(error)
        {
            return Self::new(reason, &rejection.text);
        }
        let text = match reason {
            Reason::Plaintext => "received data that is not TLS; the client must use https".into(),
            Reason::NoCertificate => "a client certificate is required, but none was presented".into(),
            Reason::UnknownIssuer => "the client's certificate is not signed by a trusted CA".into(),
            Reason::Expired | Reason::Revoked | Reason::NotAllowed | Reason::WrongAddress => error.to_string(),
            Reason::BadCertificate | Reason::Incompatible | Reason::RefusedByPeer | Reason::Stalled => {
                error.to_string()
            }
            Reason::Closed | Reason::Protocol => error.to_string(),
        };
        Self { reason, text }
    }
}

impl fmt::Display for HandshakeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for HandshakeError {}

/// A cause for rejecting a certificate that rustls has no error for.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct Rejection {
    reason: Reason,
    text: String,
}

impl Rejection {
    /// `problem` completes a sentence about `certificate`.
    pub(crate) fn invalid(certificate: &X509Certificate<'_>, problem: impl fmt::Display) -> CertificateError {
        Self::wrap(Reason::BadCertificate, format!("certificate {:?} {problem}", certificate.subject().to_string()))
    }

    pub(crate) fn expired_ca(ca: &X509Certificate<'_>) -> CertificateError {
        let subject = ca.subject().to_string();
        let from = ca.validity().not_before;
        let to = ca.validity().not_after;
        Self::wrap(
            Reason::Expired,
            format!("CA certificate {subject:?} has expired or is not valid yet: valid {from} to {to}"),
        )
    }

    pub(crate) fn not_allowed(owner: &str) -> CertificateError {
        Self::wrap(Reason::NotAllowed, format!("the certificate of {owner:?} is valid but not on the allow list"))
    }

    fn wrap(reason: Reason, text: String) -> CertificateError {
        CertificateError::Other(OtherError(Arc::new(Self { reason, text })))
    }

    fn downcast(error: &CertificateError) -> Option<&Self> {
        let CertificateError::Other(OtherError(error)) = error else { return None };
        error.downcast_ref()
    }
}

/// Handshake counters, by outcome.
#[derive(Debug, Default)]
pub struct Counts {
    succeeded: AtomicU64,
    failed: [AtomicU64; Reason::ALL.len()],
}

impl Counts {
    pub(crate) fn record_success(&self) {
        self.succeeded.fetch_add(1, Relaxed);
    }

    pub(crate) fn record_failure(&self, reason: Reason) {
        self.failed[reason as usize].fetch_add(1, Relaxed);
    }

    /// The number of successful handshakes.
    pub fn succeeded(&self) -> u64 {
        self.succeeded.load(Relaxed)
    }

    /// The number of handshakes that failed for `reason`.
    pub fn failed(&self, reason: Reason) -> u64 {
        self.failed[reason as usize].load(Relaxed)
    }
}

/// The underlying rustls error, if there is one.
pub(crate) fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// The prefix of errors in which the server rejected the connection before processing any request.
pub const REFUSED: &str = "the server refused the TLS connection";

/// Turns a client-side TLS error into an actionable message. `server` is the dialed host.
pub(crate) fn explain_dial_error(error: &io::Error, server: &str) -> Option<String> {
    use rustls::Error as E;
    Some(match tls_error(error)? {
        E::InvalidMessage(InvalidMessage::InvalidContentType) => {
            format!("{server} does not speak TLS; use http:// without certificates, or another port")
        }
        E::InvalidCertificate(error) => explain_certificate(error, server),
        E::AlertReceived(alert) => format!("{REFUSED}: {}", explain_alert(*alert)),
        E::PeerIncompatible(why) => {
            format!("no TLS version or cipher suite in common with {server}: {why:?}")
        }
        _ => return None,
    })
}

pub(crate) fn explain_certificate(error: &CertificateError, server: &str) -> String {
    use CertificateError as E;
    match error {
        E::UnknownIssuer => format!(
            "the certificate of {server} is not signed by a trusted CA; pass its CA certificate with --cacert, or \
             with --peer-trusted-ca-file on a member"
        ),
        E::Expired | E::ExpiredContext { .. } => {
            format!("the certificate of {server} has expired; renew it or check the system clock: {error}")
        }
        E::NotValidYet | E::NotValidYetContext { .. } => {
            format!("the certificate of {server} is not valid yet; check the system clock: {error}")
        }
        E::Revoked => format!("the certificate of {server} is revoked"),
        E::NotValidForName | E::NotValidForNameContext { .. } => format!(
            "the certificate of {server} does not match the host name; connect with a name that it lists, or reissue \
             it with this name or address as a subject alternative name: {error}"
        ),
        E::Other(OtherError(cause)) => format!("the certificate of {server} cannot be used: {cause}"),
        _ => format!("the certificate of {server} cannot be used: {error}"),
    }
}

fn explain_alert(alert: AlertDescription) -> String {
    use AlertDescription as A;
    match alert {
        A::CertificateRequired => "it requires a client certificate (--cert and --key)".into(),
        A::UnknownCA => "the client's certificate is not signed by a CA that it trusts".into(),
        A::CertificateExpired => "the client's certificate has expired, or is not valid yet".into(),
        A::CertificateRevoked => "the client's certificate is revoked".into(),
        A::AccessDenied | A::CertificateUnknown => {
            "the client's certificate is unusable or not on its allow list; the server's log has the cause".into()
        }
        A::BadCertificate | A::UnsupportedCertificate => "the client's certificate is missing or unusable".into(),
        A::ProtocolVersion => "it requires a different TLS version".into(),
        A::HandshakeFailure => "there is no cipher suite in common, or it requires a client certificate".into(),
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_in_order_and_their_labels_differ() {
        let mut labels: Vec<_> = Reason::ALL.iter().map(|reason| reason.label()).collect();
        for (index, reason) in Reason::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, index);
        }
        labels.sort_unstable();
        labels.dedup();
        assert_eq!(labels.len(), Reason::ALL.len());
    }
}
