//! Client TLS options.

use std::path::PathBuf;
use std::sync::OnceLock;

use quorate_tls::{ClientOptions, KeyPair, Trust};

use crate::{ConnectOptions, Error};

/// TLS options for [`ConnectOptions::tls`].
///
/// Files are in PEM format. They are loaded when the client is created and reloaded when they change. A reload affects
/// only new connections.
///
/// ```
/// use quorate_client::{ConnectOptions, TlsOptions};
///
/// let tls = TlsOptions::new().ca_file("ca.pem").identity("app.pem", "app.key");
/// let options = ConnectOptions::new().tls(tls);
/// ```
#[derive(Debug, Clone)]
pub struct TlsOptions {
    inner: ClientOptions,
}

impl TlsOptions {
    /// Trusts the system's root CAs and presents no client certificate.
    pub fn new() -> Self {
        TlsOptions { inner: ClientOptions { protocols: &["h2"], ..ClientOptions::default() } }
    }

    pub(crate) fn has_identity(&self) -> bool {
        self.inner.key_pair.is_some()
    }

    /// Trusts only the CA certificates in this file.
    pub fn ca_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.inner.trust = Trust::File(path.into());
        self
    }

    /// Presents this client certificate to servers that request one.
    pub fn identity(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.inner.key_pair = Some(KeyPair { cert: certificate.into(), key: key.into() });
        self
    }

    /// Verifies server certificates against `name` instead of the endpoint's host.
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.inner.server_name = Some(name.into());
        self
    }

    /// Skips verification of server certificates. Traffic is still encrypted, but a man in the middle can read and
    /// modify it.
    pub fn dangerously_accept_any_certificate(mut self) -> Self {
        self.inner.trust = Trust::Anybody;
        self
    }
}

impl Default for TlsOptions {
    fn default() -> Self {
        Self::new()
    }
}

/// The TLS configuration shared by all endpoints of a client.
#[derive(Debug)]
pub(crate) struct Tls {
    options: Option<TlsOptions>,
    client: OnceLock<quorate_tls::Client>,
}

impl Tls {
    /// With options, loads the files immediately, so that a bad file is reported even if no endpoint uses TLS. Without
    /// options, the system's root certificates are loaded on first use.
    pub(crate) fn new(options: &ConnectOptions) -> Result<Self, Error> {
        let tls = Tls { options: options.tls.clone(), client: OnceLock::new() };
        if tls.is_configured() {
            tls.client()?;
        }
        Ok(tls)
    }

    /// Whether endpoints without a scheme use TLS.
    pub(crate) fn is_configured(&self) -> bool {
        self.options.is_some()
    }

    pub(crate) fn client(&self) -> Result<quorate_tls::Client, Error> {
        if let Some(client) = self.client.get() {
            return Ok(client.clone());
        }
        let options = self.options.clone().unwrap_or_default().inner;
        let client = quorate_tls::Client::new("servers", options)
            .map_err(|error| Error::InvalidArgument(format!("TLS cannot be set up: {error}")))?;
        Ok(self.client.get_or_init(|| client).clone())
    }
}

/// Whether an error message says that the server rejected the handshake.
pub(crate) fn is_refusal(text: &str) -> bool {
    text.contains(quorate_tls::REFUSED)
}
