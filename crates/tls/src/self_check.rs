//! Finds out whether a member's peers will reject its certificates, before a lost connection makes them check.
//!
//! Members have the same trust settings, so the member tries each certificate on its own other side.

use crate::handshake::explain_certificate;
use crate::{Client, Server};
use rustls::CertificateError;
use rustls::pki_types::UnixTime;

/// Describes why a peer with the same settings would reject `client`, or `server` at one of `hosts`. Expiry is left out,
/// because [`Expiry`](crate::Expiry) reports it. Checks the files, so it may block on the disk.
pub fn peer_rejections(server: &Server, client: &Client, hosts: &[String]) -> Vec<String> {
    let accepting = server.current();
    let dialling = client.current();
    let now = UnixTime::now();
    let mut rejections = Vec::new();
    if let Some((leaf, issuers)) = dialling.chain.split_first().filter(|_| server.requires_certificates()) {
        let error = accepting.verifier.verify_client_cert(leaf, issuers, now).err();
        rejections.extend(error.and_then(|error| describe(&error, "when it connects to them")));
    }
    if let Some((leaf, issuers)) = accepting.chain.split_first() {
        let mut names = hosts.iter().filter_map(|host| client.expected_name(host).ok());
        let error = names.find_map(|name| dialling.verifier.verify_server_cert(leaf, issuers, &name, &[], now).err());
        rejections.extend(error.and_then(|error| describe(&error, "when they connect to it")));
    }
    rejections
}

fn describe(error: &rustls::Error, when: &str) -> Option<String> {
    let cause = match error {
        rustls::Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            return None;
        }
        rustls::Error::InvalidCertificate(error) => explain_certificate(error, "this member"),
        error => error.to_string(),
    };
    Some(format!("peers will reject it {when}: {cause}"))
}
