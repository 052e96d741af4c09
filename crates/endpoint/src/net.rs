//! Resolves and dials endpoints.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use quorate_os::resolver::lookup_host;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::patience::Step;
use crate::{Endpoint, race, without_zone};

/// What secures a dialed connection.
#[cfg(feature = "tls")]
pub type TlsClient = quorate_tls::Client;

/// Without the `tls` feature this has no values, so every connection is plaintext.
#[cfg(not(feature = "tls"))]
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum TlsClient {}

/// A connection over any transport.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

impl Endpoint {
    /// The socket addresses of a TCP endpoint; none for a Unix socket.
    ///
    /// # Errors
    /// The name does not resolve.
    pub async fn resolve(&self) -> io::Result<Vec<SocketAddr>> {
        let Self::Tcp { host, port, .. } = self else { return Ok(Vec::new()) };
        if let Ok(address) = host.parse() {
            return Ok(vec![SocketAddr::new(address, *port)]);
        }
        let endpoint = self.clone();
        tokio::task::spawn_blocking(move || endpoint.resolve_blocking()).await?
    }

    /// As [`resolve`](Self::resolve), for callers without a runtime.
    ///
    /// # Errors
    /// The name does not resolve.
    pub fn resolve_blocking(&self) -> io::Result<Vec<SocketAddr>> {
        let Self::Tcp { host, port, .. } = self else { return Ok(Vec::new()) };
        lookup_host(host, *port)
    }

    /// Opens a connection, with TLS if `tls` is given. `configure` sets TCP socket options. The caller sets the
    /// timeout, usually with [`Patience`](crate::Patience). The addresses of a name are tried in parallel.
    ///
    /// The certificate behind a Unix socket must be for `localhost` or, as in etcd, for the file name without any
    /// `:port`.
    ///
    /// # Errors
    /// The connection or the TLS handshake fails.
    pub async fn dial(
        &self,
        tls: Option<&TlsClient>,
        configure: fn(&TcpStream) -> io::Result<()>,
    ) -> io::Result<Box<dyn Stream>> {
        match self {
            Self::Tcp { host, .. } => {
                Step::Resolve.begin();
                dial_tcp(self.resolve().await?, without_zone(host), tls, configure).await
            }
            Self::Unix { path, .. } => {
                let connect = || connect_unix(path);
                let file = path.file_name().unwrap_or_default().to_string_lossy();
                let name = file.rsplit_once(':').map_or(&*file, |(name, _)| name);
                match secure(connect().await?, tls, "localhost").await {
                    Err(error) if name != "localhost" => secure(connect().await?, tls, name).await.or(Err(error)),
                    result => result,
                }
            }
        }
    }

    /// As [`dial`](Self::dial), to one of the addresses that [`resolve`](Self::resolve) returned.
    ///
    /// # Errors
    /// The connection or the TLS handshake fails.
    pub async fn dial_address(
        &self,
        address: SocketAddr,
        tls: Option<&TlsClient>,
        configure: fn(&TcpStream) -> io::Result<()>,
    ) -> io::Result<Box<dyn Stream>> {
        dial_tcp(vec![address], self.host().unwrap_or("localhost"), tls, configure).await
    }
}

/// Connects to one of `addresses`. With TLS, the server's certificate must be valid for `name`.
async fn dial_tcp(
    addresses: Vec<SocketAddr>,
    name: &str,
    tls: Option<&TlsClient>,
    configure: fn(&TcpStream) -> io::Result<()>,
) -> io::Result<Box<dyn Stream>> {
    Step::Connect.begin();
    let stream = race::connect(addresses).await?;
    configure(&stream)?;
    secure(stream, tls, name).await
}

#[cfg_attr(not(feature = "tls"), expect(unused_variables))]
async fn secure(stream: impl Stream + 'static, tls: Option<&TlsClient>, name: &str) -> io::Result<Box<dyn Stream>> {
    Step::Tls.begin();
    let stream: Box<dyn Stream> = match tls {
        None => Box::new(stream),
        #[cfg(feature = "tls")]
        Some(tls) => Box::new(tls.connect(stream, name).await?),
        #[cfg(not(feature = "tls"))]
        Some(tls) => match *tls {},
    };
    Step::Handshake.begin();
    Ok(stream)
}

#[cfg(unix)]
async fn connect_unix(path: &Path) -> io::Result<tokio::net::UnixStream> {
    tokio::net::UnixStream::connect(socket_path(path)).await
}

#[cfg(not(unix))]
async fn connect_unix(_: &Path) -> io::Result<TcpStream> {
    Err(io::Error::new(io::ErrorKind::Unsupported, "Unix sockets are not supported on this system"))
}

/// The path to pass to tokio for a Unix endpoint: an abstract socket's leading `@` becomes a NUL byte.
pub fn socket_path(path: &Path) -> PathBuf {
    #[cfg(unix)]
    {
        use std::os::unix::ffi::{OsStrExt, OsStringExt};
        if let Some(name) = path.as_os_str().as_bytes().strip_prefix(b"@") {
            return std::ffi::OsString::from_vec([b"\0", name].concat()).into();
        }
    }
    path.to_owned()
}

pub(crate) fn service_port(name: &str) -> Option<u16> {
    match name.to_ascii_lowercase().as_str() {
        // Minimal containers have no services database.
        "http" => Some(80),
        "https" => Some(443),
        name => {
            dns_lookup::getaddrinfo(None, Some(name), None).ok()?.flatten().next().map(|found| found.sockaddr.port())
        }
    }
}
