//! The TLS client.
//!
//! Unless verification is disabled, it connects only to a server whose certificate is signed by a trusted CA and
//! matches the dialed host. An open connection fails once the revocation list names that certificate.

use crate::handshake::explain_dial_error;
use crate::reload::Reloading;
use crate::revocable::{Revocable, is_revocation};
use crate::verify::{self, Allowed, Verifier};
use crate::{Error, Expiry, KeyPair, Policy, files};
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// TLS client configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientOptions {
    /// The certificate and key to present if the server requests them.
    pub key_pair: Option<KeyPair>,
    /// The CAs to trust.
    pub trust: Trust,
    /// A certificate revocation list file.
    pub crl: Option<PathBuf>,
    /// The allow list for server certificates.
    pub allowed: Allowed,
    /// The name to verify the server's certificate against. Defaults to the dialed host.
    pub server_name: Option<String>,
    /// Versions and cipher suites.
    pub policy: Policy,
    /// ALPN protocols in order of preference. Empty disables ALPN.
    pub protocols: &'static [&'static str],
}

/// Which servers to trust.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Trust {
    /// Servers signed by a CA in the system trust store.
    #[default]
    System,
    /// Servers signed by a CA in this file.
    File(PathBuf),
    /// Any server. Traffic is encrypted, but not protected against a man-in-the-middle attack.
    Anybody,
}

/// A TLS connector that reloads its files when they change.
#[derive(Clone)]
pub struct Client {
    inner: Arc<Inner>,
}

struct Inner {
    options: ClientOptions,
    config: Arc<Reloading<Loaded>>,
}

pub(crate) struct Loaded {
    pub chain: Vec<CertificateDer<'static>>,
    pub verifier: Arc<dyn ServerCertVerifier>,
    config: Arc<rustls::ClientConfig>,
    expiry: Expiry,
}

impl Client {
    /// Loads the configured files. `subject` identifies the remote side in log messages.
    ///
    /// # Errors
    /// A file or setting is invalid.
    pub fn new(subject: &'static str, options: ClientOptions) -> Result<Self, Error> {
        if let Some(name) = &options.server_name {
            server_name(name).map_err(Error::setting)?;
        }
        let mut watched = Vec::new();
        if let Some(pair) = &options.key_pair {
            watched.extend([pair.cert.clone(), pair.key.clone()]);
        }
        if let Trust::File(path) = &options.trust {
            watched.push(path.clone());
        }
        watched.extend(options.crl.clone());
        let loading = options.clone();
        let config = Arc::new(Reloading::new(subject, watched, move || load(&loading))?);
        Ok(Self { inner: Arc::new(Inner { options, config }) })
    }

    /// Performs the handshake over `io`. `host` is the name or address that was dialed. The caller must apply a
    /// timeout.
    ///
    /// # Errors
    /// The handshake failed. The message gives the cause and, where known, the fix.
    pub async fn connect<I>(&self, io: I, host: &str) -> io::Result<ClientStream<I>>
    where
        I: AsyncRead + AsyncWrite + Unpin,
    {
        let inner = Arc::clone(&self.inner);
        // A hung disk must not block the other connections on this thread.
        let loaded = tokio::task::spawn_blocking(move || inner.config.current()).await.map_err(io::Error::other)?;
        let name = self.expected_name(host).map_err(io::Error::other)?;
        match TlsConnector::from(Arc::clone(&loaded.config)).connect(name.clone(), io).await {
            Ok(stream) => Ok(ClientStream { stream: self.revocable(stream, name), host: host.into() }),
            Err(error) => Err(explain_handshake_error(error, host)),
        }
    }

    fn revocable<I>(&self, stream: TlsStream<I>, name: ServerName<'static>) -> Revocable<TlsStream<I>> {
        let has_list = self.inner.options.crl.is_some();
        let chain = stream.get_ref().1.peer_certificates().filter(|_| has_list).and_then(<[_]>::split_first);
        let revoked = chain.map(|(leaf, intermediates)| {
            let leaf = leaf.clone();
            let intermediates = intermediates.to_vec();
            // At a later time, the certificate's expiry would hide its revocation.
            let connected = UnixTime::now();
            Arc::clone(&self.inner.config).wait_until(move |loaded: &Loaded| {
                is_revocation(&loaded.verifier.verify_server_cert(&leaf, &intermediates, &name, &[], connected))
            })
        });
        Revocable::new(stream, revoked)
    }

    /// When the certificates that the next handshake uses expire. Checks the files, so it may block on the disk.
    pub fn expiry(&self) -> Expiry {
        self.inner.config.current().expiry
    }

    /// Why the files could not be loaded when they were last checked. The previous ones are still in use.
    pub fn reload_error(&self) -> Option<Error> {
        self.inner.config.error()
    }

    pub(crate) fn expected_name(&self, host: &str) -> Result<ServerName<'static>, String> {
        server_name(self.inner.options.server_name.as_deref().unwrap_or(host))
    }

    pub(crate) fn current(&self) -> Arc<Loaded> {
        self.inner.config.current()
    }

    /// The number of successful and of failed reloads.
    pub fn reloads(&self) -> (u64, u64) {
        (self.inner.config.reloads(), self.inner.config.failures())
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("options", &self.inner.options).finish_non_exhaustive()
    }
}

fn server_name(host: &str) -> Result<ServerName<'static>, String> {
    let host = host.strip_circumfix('[', ']').unwrap_or(host);
    ServerName::try_from(host.to_owned()).map_err(|_| format!("{host:?} is not a valid TLS server name"))
}

fn load(options: &ClientOptions) -> Result<Loaded, Error> {
    let provider = options.policy.provider();
    let crl = options.crl.as_deref();
    let mut ca_file = Vec::new();
    let verifier = match &options.trust {
        Trust::System => Some(Verifier::new(files::trusted_by_system()?, crl, &options.allowed, &provider)?),
        Trust::File(path) => {
            ca_file = files::certificates(path)?;
            Some(Verifier::new(ca_file.clone(), crl, &options.allowed, &provider)?)
        }
        Trust::Anybody => None,
    };
    let verifier = verify::server_verifier(verifier, &provider);
    let builder = rustls::ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(options.policy.versions())
        .map_err(Error::setting)?
        .dangerous()
        .with_custom_certificate_verifier(verifier.clone());
    let certified = options.key_pair.as_ref().map(|pair| pair.load(&provider)).transpose()?;
    let chain = certified.as_ref().map(|certified| certified.cert.clone()).unwrap_or_default();
    let expiry = Expiry::new(&chain, &ca_file);
    let mut config = match certified {
        Some(certified) => builder.with_client_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(certified))),
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = options.protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    config.resumption = Resumption::disabled();
    Ok(Loaded { chain, verifier, config: Arc::new(config), expiry })
}

fn explain_handshake_error(error: io::Error, host: &str) -> io::Error {
    match explain_dial_error(&error, host) {
        Some(message) => io::Error::new(error.kind(), message),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            io::Error::new(error.kind(), format!("{host} closed the connection during the TLS handshake"))
        }
        None => error,
    }
}

/// An encrypted stream to a server. A server may reject the client's certificate only after the handshake, in which
/// case a read fails with the reason.
#[derive(Debug)]
pub struct ClientStream<I> {
    stream: Revocable<TlsStream<I>>,
    host: Arc<str>,
}

impl<I: AsyncRead + AsyncWrite + Unpin> AsyncRead for ClientStream<I> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buf));
        Poll::Ready(read.map_err(|error| explain_read_error(error, &self.host)))
    }
}

/// Unlike during the handshake, an unexpected EOF is passed through unchanged.
fn explain_read_error(error: io::Error, host: &str) -> io::Error {
    match explain_dial_error(&error, host) {
        Some(message) => io::Error::new(error.kind(), message),
        None => error,
    }
}

impl<I: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ClientStream<I> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
