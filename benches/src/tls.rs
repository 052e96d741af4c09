//! Generates the certificate of a cluster that uses TLS, and its clients' configuration.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

/// What a client needs to connect to a cluster that uses TLS.
#[derive(Clone)]
pub struct Credentials {
    /// Trusts the cluster's certificate.
    pub connector: TlsConnector,
    /// The auth token, once auth is enabled.
    pub token: Option<http::HeaderValue>,
}

/// Writes one self-signed certificate for all members into `dir`. Returns the clients' credentials and the members'
/// flags.
pub fn generate(dir: &Path) -> Result<(Credentials, Vec<String>)> {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let cert = dir.join("cert.pem");
    let key = dir.join("key.pem");
    std::fs::write(&cert, identity.cert.pem())?;
    std::fs::write(&key, identity.signing_key.serialize_pem())?;
    let cert = cert.display();
    let key = key.display();
    let flags = vec![
        format!("--cert-file={cert}"),
        format!("--key-file={key}"),
        format!("--peer-cert-file={cert}"),
        format!("--peer-key-file={key}"),
        format!("--peer-trusted-ca-file={cert}"),
        "--peer-client-cert-auth".to_owned(),
    ];

    let mut roots = RootCertStore::empty();
    roots.add(identity.cert.der().clone())?;
    let mut config = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok((Credentials { connector: Arc::new(config).into(), token: None }, flags))
}
