//! The TLS server.
//!
//! Handshakes are limited in duration and number, and stalled ones never block new ones. Only a verified certificate is
//! returned to the caller. Session resumption is disabled, so every connection is checked against the current files.
//! Established connections stay open when the files change, unless their certificate is [revoked](Server::revocable).

use crate::certificate::{Certificate, decode};
use crate::client_ca::{ClientCa, TenantChain, TenantVerifier};
use crate::handshake::{Counts, HandshakeError, Reason};
use crate::handshake_limit::HandshakeLimiter;
use crate::log_limit::LogLimit;
use crate::reload::Reloading;
use crate::revocable::{Revocable, is_revocation};
use crate::verify::{Allowed, Verifier};
use crate::{Client, Error, Expiry, KeyPair, Policy, address, files, member_check};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{Acceptor, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

/// The limit on handshakes in flight.
const HANDSHAKES_MAX: usize = 1024;

/// Time and size limits for discarding a rejected client's input, which lets it read the alert.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
const LINGER_BYTES_MAX: usize = 64 << 10;

/// TLS server configuration.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// Identifies the remote side in log messages: `clients` or `peers`.
    pub subject: &'static str,
    /// The server's certificate and key.
    pub key_pair: KeyPair,
    /// Client certificate requirements.
    pub clients: ClientCertificates,
    /// Versions and cipher suites.
    pub policy: Policy,
    /// ALPN protocols in order of preference. Empty disables ALPN.
    pub protocols: &'static [&'static str],
    /// The handshake timeout.
    pub timeout: Duration,
}

/// Client certificate requirements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientCertificates {
    /// No client certificate is requested.
    NotAsked,
    /// The client must present a certificate signed by a trusted CA.
    Required {
        /// The CA file. `None` uses the system trust store.
        trusted: Option<PathBuf>,
        /// A certificate revocation list file.
        crl: Option<PathBuf>,
        /// The allow list for client certificates.
        allowed: Allowed,
        /// Whether the certificate must match the remote address.
        check_address: bool,
    },
}

/// A TLS acceptor that reloads its files when they change.
#[derive(Clone)]
pub struct Server {
    inner: Arc<Inner>,
    member: Option<Arc<Member>>,
}

/// The other TLS roles of the member whose peers a server accepts.
struct Member {
    clients: Server,
    dialling: Client,
}

/// The result of a handshake.
#[doc(hidden)]
#[derive(Debug)]
pub struct Accepted<I> {
    pub stream: TlsStream<I>,
    /// The client's verified certificate, if one was required.
    pub certificate: Option<Certificate>,
    /// Set if that certificate is from the tenant's CA, and not from the server's.
    pub tenant_chain: Option<TenantChain>,
}

struct Inner {
    options: ServerOptions,
    config: Arc<Reloading<Loaded>>,
    limiter: HandshakeLimiter,
    counts: Counts,
    log_limit: LogLimit,
}

pub(crate) struct Loaded {
    pub chain: Vec<CertificateDer<'static>>,
    pub verifier: Arc<dyn ClientCertVerifier>,
    /// The CA file's certificates. Empty without one.
    ca_file: Vec<CertificateDer<'static>>,
    config: Arc<rustls::ServerConfig>,
    expiry: Expiry,
}

impl Server {
    /// Loads the configured files.
    ///
    /// # Errors
    /// A file or setting is invalid.
    pub fn new(options: ServerOptions) -> Result<Self, Error> {
        let mut watched = vec![options.key_pair.cert.clone(), options.key_pair.key.clone()];
        if let ClientCertificates::Required { trusted, crl, .. } = &options.clients {
            watched.extend(trusted.iter().chain(crl).cloned());
        }
        let loading = options.clone();
        let config = Arc::new(Reloading::new(options.subject, watched, move || load(&loading))?);
        let inner = Inner {
            options,
            config,
            limiter: HandshakeLimiter::new(HANDSHAKES_MAX),
            counts: Counts::default(),
            log_limit: LogLimit::default(),
        };
        Ok(Self { inner: Arc::new(inner), member: None })
    }

    /// Makes this a server for peers that keeps out the clients of `clients`, for as long as it
    /// [trusts their CA](Self::accepts_clients_of). The member connects to its peers with `dialling`.
    #[doc(hidden)]
    #[must_use]
    pub fn without_clients_of(self, clients: &Self, dialling: &Client) -> Self {
        Self { member: Some(Arc::new(Member { clients: clients.clone(), dialling: dialling.clone() })), ..self }
    }

    /// Whether it trusts a CA of `other`'s clients, and has no allow list that would keep them out. Checks the files, so
    /// it may block on the disk.
    #[doc(hidden)]
    pub fn accepts_clients_of(&self, other: &Self) -> bool {
        let (
            ClientCertificates::Required { trusted, allowed: Allowed::Everybody, .. },
            ClientCertificates::Required { trusted: trusted_by_other, .. },
        ) = (&self.inner.options.clients, &other.inner.options.clients)
        else {
            return false;
        };
        let [own, others] = [self, other].map(Self::current);
        trusted == trusted_by_other || others.ca_file.iter().any(|ca| own.ca_file.iter().any(|own| covers(own, ca)))
    }

    /// Performs the handshake over `io`. `remote` is the client's address, or `None` for a Unix socket. Returns the
    /// encrypted stream and, if one was required, the client's verified certificate.
    ///
    /// # Errors
    /// The handshake failed. The failure is counted and the connection is closed.
    pub async fn accept<I>(
        &self,
        io: I,
        remote: Option<SocketAddr>,
    ) -> Result<(TlsStream<I>, Option<Certificate>), HandshakeError>
    where
        I: AsyncRead + AsyncWrite + Unpin,
    {
        let accepted = self.accept_for_tenant(io, remote, |_| None).await?;
        Ok((accepted.stream, accepted.certificate))
    }

    /// As [`accept`](Self::accept), but also trusts the CA that `tenant_ca` returns for the client's TLS server name.
    #[doc(hidden)]
    pub async fn accept_for_tenant<I: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: I,
        remote: Option<SocketAddr>,
        tenant_ca: impl FnOnce(Option<&str>) -> Option<ClientCa>,
    ) -> Result<Accepted<I>, HandshakeError> {
        let mut permit = self.inner.limiter.acquire();
        let outcome = tokio::select! {
            outcome = tokio::time::timeout(self.inner.options.timeout, self.handshake(io, remote, tenant_ca)) => {
                outcome.unwrap_or_else(|_| {
                    let message = format!("the handshake timed out after {:?}", self.inner.options.timeout);
                    Err(HandshakeError::new(Reason::Stalled, message))
                })
            }
            () = permit.evicted() => {
                Err(HandshakeError::new(Reason::Stalled, "too many handshakes in flight; dropped the oldest"))
            }
        };
        match &outcome {
            Ok(_) => self.inner.counts.record_success(),
            Err(error) => self.record_rejection(error, remote),
        }
        outcome
    }

    async fn handshake<I: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: I,
        remote: Option<SocketAddr>,
        tenant_ca: impl FnOnce(Option<&str>) -> Option<ClientCa>,
    ) -> Result<Accepted<I>, HandshakeError> {
        let inner = Arc::clone(&self.inner);
        // A hung disk must not block the other connections on this thread.
        let loaded = tokio::task::spawn_blocking(move || inner.config.current())
            .await
            .map_err(|_| HandshakeError::new(Reason::Closed, "the process is shutting down"))?;
        let mut acceptor = Box::new(LazyConfigAcceptor::new(Acceptor::default(), io));
        let hello = match (&mut acceptor).await {
            Ok(hello) => hello,
            Err(error) => return Err(refuse(&error, acceptor.take_io()).await),
        };
        let tenant = tenant_ca(hello.client_hello().server_name()).filter(|_| self.requires_certificates());
        let tenant = tenant.map(|ca| Arc::new(TenantVerifier::new(loaded.verifier.clone(), ca)));
        let config = match &tenant {
            Some(verifier) => configure(&self.inner.options, verifier.clone(), loaded.config.cert_resolver.clone())
                .map_err(|error| HandshakeError::new(Reason::Incompatible, error.to_string()))?,
            None => Arc::clone(&loaded.config),
        };
        let mut stream = match hello.into_stream(config).into_fallible().await {
            Ok(stream) => stream,
            Err((error, io)) => return Err(refuse(&error, Some(io)).await),
        };
        let presented = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
        let certificate = presented
            .map(|der| Certificate::parse(der))
            .transpose()
            .map_err(|error| HandshakeError::new(Reason::BadCertificate, error))?;
        if let Some(presented) = presented.map(|der| der.to_vec())
            && let Err(error) = self.check_is_member(presented).await
        {
            // The client sees the connection close even if this fails.
            let _ = stream.shutdown().await;
            return Err(error);
        }
        if let (Some(certificate), Some(remote)) = (&certificate, remote)
            && self.checks_address()
            && let Err(message) = address::check(certificate, remote.ip()).await
        {
            // The client sees the connection close even if this fails.
            let _ = stream.shutdown().await;
            return Err(HandshakeError::new(Reason::WrongAddress, message));
        }
        Ok(Accepted { stream, certificate, tenant_chain: tenant.and_then(|verifier| verifier.chain()) })
    }

    /// Makes an accepted stream fail once the revocation list names its client's certificate.
    #[doc(hidden)]
    pub fn revocable<I>(&self, stream: TlsStream<I>) -> Revocable<TlsStream<I>> {
        let has_list = matches!(self.inner.options.clients, ClientCertificates::Required { crl: Some(_), .. });
        let chain = stream.get_ref().1.peer_certificates().filter(|_| has_list).and_then(<[_]>::split_first);
        let revoked = chain.map(|(leaf, intermediates)| {
            let leaf = leaf.clone();
            let intermediates = intermediates.to_vec();
            let config = Arc::clone(&self.inner.config);
            let subject = self.inner.options.subject;
            // At a later time, the certificate's expiry would hide its revocation.
            let accepted = UnixTime::now();
            async move {
                let is_revoked = |loaded: &Loaded| {
                    is_revocation(&loaded.verifier.verify_client_cert(&leaf, &intermediates, accepted))
                };
                config.wait_until(is_revoked).await;
                let common_name = Certificate::parse(&leaf).ok().and_then(|certificate| certificate.common_name);
                tracing::warn!(subject, common_name, "closed a connection whose certificate was revoked");
            }
        });
        Revocable::new(stream, revoked)
    }

    async fn check_is_member(&self, presented: Vec<u8>) -> Result<(), HandshakeError> {
        let Some(member) = self.member.clone() else { return Ok(()) };
        let server = self.clone();
        // The CA files may have changed, and a hung disk must not block the other connections on this thread.
        let checked = tokio::task::spawn_blocking(move || {
            if !server.accepts_clients_of(&member.clients) {
                return Ok(());
            }
            member_check::check(&presented, member.dialling.current().chain.first())
        });
        let checked = checked.await.map_err(|_| HandshakeError::new(Reason::Closed, "the process is shutting down"))?;
        checked.map_err(|message| HandshakeError::new(Reason::NotAllowed, message))
    }

    fn record_rejection(&self, error: &HandshakeError, remote: Option<SocketAddr>) {
        let subject = self.inner.options.subject;
        let reason = error.reason.label();
        let from = remote.map_or_else(|| "a Unix socket".to_owned(), |remote| remote.to_string());
        self.inner.counts.record_failure(error.reason);
        if error.reason == Reason::Closed {
            // Load balancer health checks connect and close without sending anything.
            tracing::debug!(subject, from, reason, %error, "rejected a connection");
        } else if let Some(suppressed) =
            self.inner.log_limit.take(remote.map(|remote| remote.ip()), error, Instant::now())
        {
            tracing::warn!(subject, from, reason, %error, unsaid = suppressed, "rejected a connection");
        }
    }

    fn checks_address(&self) -> bool {
        match &self.inner.options.clients {
            ClientCertificates::Required { check_address, .. } => *check_address,
            ClientCertificates::NotAsked => false,
        }
    }

    /// Handshake counters.
    pub fn counts(&self) -> &Counts {
        &self.inner.counts
    }

    /// Why the files could not be loaded when they were last checked. The previous ones are still in use.
    pub fn reload_error(&self) -> Option<Error> {
        self.inner.config.error()
    }

    pub(crate) fn current(&self) -> Arc<Loaded> {
        self.inner.config.current()
    }

    /// The number of successful and of failed reloads.
    pub fn reloads(&self) -> (u64, u64) {
        (self.inner.config.reloads(), self.inner.config.failures())
    }

    /// The `notAfter` time of the current certificate, in Unix seconds.
    pub fn not_after(&self) -> i64 {
        self.inner.config.last().expiry.certificate.unwrap_or(0)
    }

    /// When the certificates that the next handshake uses expire. Checks the files, so it may block on the disk.
    pub fn expiry(&self) -> Expiry {
        self.inner.config.current().expiry
    }

    /// Whether clients must present a certificate.
    pub fn requires_certificates(&self) -> bool {
        self.inner.options.clients != ClientCertificates::NotAsked
    }
}

impl std::fmt::Debug for Server {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Server").field("options", &self.inner.options).finish_non_exhaustive()
    }
}

/// Whether a certificate from the CA `other` can be verified with `trusted`: they have one key, or `other` is an
/// intermediate below it. Unrelated roots may have the same name.
fn covers(trusted: &[u8], other: &[u8]) -> bool {
    let (Ok(trusted), Ok(other)) = (decode(trusted), decode(other)) else { return false };
    let is_intermediate = other.issuer() == trusted.subject() && other.issuer() != other.subject();
    is_intermediate || other.public_key().raw == trusted.public_key().raw
}

fn load(options: &ServerOptions) -> Result<Loaded, Error> {
    let provider = options.policy.provider();
    let mut ca_file = Vec::new();
    let verifier = match &options.clients {
        ClientCertificates::NotAsked => WebPkiClientVerifier::no_client_auth(),
        ClientCertificates::Required { trusted, crl, allowed, .. } => {
            let trusted = match trusted {
                Some(path) => {
                    ca_file = files::certificates(path)?;
                    ca_file.clone()
                }
                None => files::trusted_by_system()?,
            };
            Arc::new(Verifier::new(trusted, crl.as_deref(), allowed, &provider)?)
        }
    };
    let certified = options.key_pair.load(&provider)?;
    let chain = certified.cert.clone();
    let expiry = Expiry::new(&chain, &ca_file);
    let config = configure(options, verifier.clone(), Arc::new(SingleCertAndKey::from(certified)))?;
    Ok(Loaded { chain, verifier, ca_file, config, expiry })
}

fn configure(
    options: &ServerOptions,
    verifier: Arc<dyn ClientCertVerifier>,
    certificate: Arc<dyn ResolvesServerCert>,
) -> Result<Arc<rustls::ServerConfig>, Error> {
    let mut config = rustls::ServerConfig::builder_with_provider(options.policy.provider())
        .with_protocol_versions(options.policy.versions())
        .map_err(Error::setting)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(certificate);
    config.alpn_protocols = options.protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
}

async fn refuse<I: AsyncRead + AsyncWrite + Unpin>(error: &std::io::Error, io: Option<I>) -> HandshakeError {
    if let Some(io) = io {
        lingering_close(io).await;
    }
    HandshakeError::from_accept_error(error)
}

/// Lets the client read the alert. Closing a socket with unread input resets the connection, which can discard it.
async fn lingering_close<I: AsyncRead + AsyncWrite + Unpin>(mut io: I) {
    let linger = async {
        io.shutdown().await?;
        let mut buffer = [0; 4096];
        let mut left = LINGER_BYTES_MAX;
        while left > 0 {
            match io.read(&mut buffer).await? {
                0 => break,
                read => left = left.saturating_sub(read),
            }
        }
        Ok::<(), std::io::Error>(())
    };
    // Best effort: the connection is closed either way.
    let _ = tokio::time::timeout(LINGER_TIMEOUT, linger).await;
}
