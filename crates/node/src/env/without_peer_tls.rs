//! Replaces `peer_tls` in a build without the `tls` feature. An `https` peer URL is an error, never plaintext.

use super::ByteStream;
use std::io;
use std::net::SocketAddr;

pub(super) const NOT_CONFIGURED: &str = "the URL needs TLS; enable the `tls` feature of quorate-node";

#[derive(Clone)]
pub(super) enum TlsServer {}

impl TlsServer {
    pub fn requires_certificates(&self) -> bool {
        match *self {}
    }
}

pub(super) struct PeerTls {
    pub server: Option<TlsServer>,
    pub client: quorate_endpoint::TlsClient,
}

pub(super) async fn accept(
    tls: TlsServer,
    _stream: impl ByteStream,
    _from: Option<SocketAddr>,
) -> io::Result<Box<dyn ByteStream>> {
    match tls {}
}
