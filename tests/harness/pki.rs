//! One CA for the whole test process, so that a client needs only a URL to reach a [cluster](crate::cluster) with TLS.
//!
//! Clients present the certificate of their keyspace's `root`. `None` stands for the default keyspace.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, Mutex, PoisonError};

use http::Uri;
use quorate_tls::testing::{Ca, Identity, IdentityFiles};
use quorate_tls::{ClientOptions, KeyPair, Trust};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::tools::scratch_dir;

const MEMBER_NAME: &str = "member";

static CA: LazyLock<Ca> = LazyLock::new(|| Ca::new("test authority"));

/// The identity of each keyspace's root, by its common name.
static ROOTS: Mutex<BTreeMap<String, Identity>> = Mutex::new(BTreeMap::new());

/// A connector for each keyspace.
static CONNECTORS: Mutex<BTreeMap<Option<String>, quorate_tls::Client>> = Mutex::new(BTreeMap::new());

fn connector(keyspace: Option<&str>) -> quorate_tls::Client {
    let create = || {
        // The connector watches these files for as long as the process lives.
        let [ca, cert, key] = client_files(&scratch_dir().expect("a directory").keep(), keyspace);
        let key_pair = Some(KeyPair { cert, key });
        let options =
            ClientOptions { key_pair, trust: Trust::File(ca), protocols: &["h2"], ..ClientOptions::default() };
        quorate_tls::Client::new("member", options).expect("valid certificates")
    };
    let mut connectors = CONNECTORS.lock().unwrap_or_else(PoisonError::into_inner);
    connectors.entry(keyspace.map(str::to_owned)).or_insert_with(create).clone()
}

/// A connection with or without TLS.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// Connects to an `http` or `https` URL.
///
/// # Errors
/// When the member is unreachable or the handshake fails.
pub async fn connect(url: &Uri, keyspace: Option<&str>) -> io::Result<Box<dyn Stream>> {
    let authority = url.authority().ok_or_else(|| io::Error::other(format!("{url} has no host")))?;
    let socket = TcpStream::connect(authority.as_str()).await?;
    socket.set_nodelay(true)?;
    if url.scheme_str() == Some("https") {
        return Ok(Box::new(connector(keyspace).connect(socket, authority.host()).await?));
    }
    Ok(Box::new(socket))
}

/// Writes the CA's certificate, and root's certificate and key, into `dir`. Returns their paths in that order.
///
/// Every call writes the same certificate and key, because a running command may be between reading one and the other.
pub fn client_files(dir: &Path, keyspace: Option<&str>) -> [PathBuf; 3] {
    let user = keyspace.map_or("root".to_owned(), |name| format!("root@{name}"));
    let mut roots = ROOTS.lock().unwrap_or_else(PoisonError::into_inner);
    let identity = roots.entry(user.clone()).or_insert_with(|| CA.issue(&user, &[]));
    let IdentityFiles { cert, key } = identity.write(dir, &user);
    [CA.write(dir, "ca"), cert, key]
}

/// Writes a certificate for the member `name` at `host` into `dir`, and returns the flags for mutual TLS on all ports.
pub fn member_flags(dir: &Path, name: &str, host: &str) -> Vec<String> {
    let ca = CA.write(dir, &format!("{name}-ca"));
    // The clients of a gateway dial the loopback address.
    let IdentityFiles { cert, key } =
        CA.issue(MEMBER_NAME, &[host, &crate::dns::name_of(host), "127.0.0.1"]).write(dir, name);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writing_a_clients_files_again_does_not_change_them() {
        let dir = scratch_dir().unwrap();
        let contents = || client_files(dir.path(), None).map(|path| std::fs::read(path).unwrap());
        assert_eq!(contents(), contents());
    }
}
