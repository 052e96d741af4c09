//! One CA for the whole test process, so that a client needs only a URL to reach a [cluster](crate::cluster) with TLS.
//!
//! Clients present a certificate for `root`, which authenticates them in every keyspace.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use http::Uri;
use quorate_tls::testing::{Ca, Identity, IdentityFiles};
use quorate_tls::{ClientOptions, KeyPair, Trust};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::tools::scratch_dir;

const MEMBER_NAME: &str = "member";

struct Pki {
    ca: Ca,
    root: Identity,
    client: quorate_tls::Client,
}

static PKI: LazyLock<Pki> = LazyLock::new(|| {
    let ca = Ca::new("test authority");
    let root = ca.issue("root", &[]);
    // The connector watches these files for as long as the process lives.
    let dir = scratch_dir().expect("a directory").keep();
    let IdentityFiles { cert, key } = root.write(&dir, "root");
    let options = ClientOptions {
        key_pair: Some(KeyPair { cert, key }),
        trust: Trust::File(ca.write(&dir, "ca")),
        protocols: &["h2"],
        ..ClientOptions::default()
    };
    let client = quorate_tls::Client::new("member", options).expect("valid certificates");
    Pki { ca, root, client }
});

/// A connection with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Connects to an `http` or `https` URL.
///
/// # Errors
/// When the member is unreachable or the handshake fails.
pub async fn connect(url: &Uri) -> io::Result<Box<dyn Stream>> {
    let authority = url.authority().ok_or_else(|| io::Error::other(format!("{url} has no host")))?;
    let socket = TcpStream::connect(authority.as_str()).await?;
    socket.set_nodelay(true)?;
    if url.scheme_str() == Some("https") {
        return Ok(Box::new(PKI.client.connect(socket, authority.host()).await?));
    }
    Ok(Box::new(socket))
}

/// Writes the CA's certificate, and root's certificate and key, into `dir`. Returns their paths in that order.
pub fn client_files(dir: &Path) -> [PathBuf; 3] {
    let IdentityFiles { cert, key } = PKI.root.write(dir, "root");
    [PKI.ca.write(dir, "ca"), cert, key]
}

/// Writes a certificate for the member `name` at `host` into `dir`, and returns the flags for mutual TLS on all ports.
pub fn member_flags(dir: &Path, name: &str, host: &str) -> Vec<String> {
    let ca = PKI.ca.write(dir, &format!("{name}-ca"));
    let IdentityFiles { cert, key } = PKI.ca.issue(MEMBER_NAME, &[host]).write(dir, name);
    // Through a relay, a peer's connection does not come from the address in its certificate.
    let mut flags =
        vec![format!("--peer-cert-allowed-cn={MEMBER_NAME}"), "--peer-skip-client-san-verification".to_owned()];
    for prefix in ["--", "--peer-"] {
        flags.extend([
            format!("{prefix}cert-file={}", cert.display()),
            format!("{prefix}key-file={}", key.display()),
            format!("{prefix}trusted-ca-file={}", ca.display()),
            format!("{prefix}client-cert-auth"),
        ]);
    }
    flags
}
