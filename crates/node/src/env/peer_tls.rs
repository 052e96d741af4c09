//! TLS between members.

use super::ByteStream;
use std::io;
use std::net::SocketAddr;

pub(super) use quorate_tls::Server as TlsServer;

pub(super) const NOT_CONFIGURED: &str =
    "peer TLS is not configured (--peer-cert-file, --peer-key-file, --peer-trusted-ca-file)";

/// TLS between members.
#[derive(Clone, Debug)]
pub struct PeerTls {
    /// Accepts peer connections. `None` if no server certificate is configured.
    pub server: Option<TlsServer>,
    /// Dials members.
    pub client: quorate_tls::Client,
}

/// Performs the handshake on an accepted stream. `from` is the remote address, if any.
pub(super) async fn accept(
    tls: TlsServer,
    stream: impl ByteStream + 'static,
    from: Option<SocketAddr>,
) -> io::Result<Box<dyn ByteStream>> {
    let (stream, _) = tls.accept(stream, from).await.map_err(io::Error::other)?;
    Ok(Box::new(tls.revocable(stream)))
}
