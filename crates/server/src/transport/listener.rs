//! Opens the sockets that clients connect to.

use crate::config::Endpoint;
use crate::error::StartError;
use crate::os::socket_activation::InheritedSockets;
use crate::request::connection::Scope;
use quorate_node::env::{self, bind, bind_path};
use rustix::net::sockopt;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream, UnixListener};

/// The idle time before the first TCP keepalive probe, and the interval between probes.
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// The connection limit of the metrics and health listeners. It is separate so that clients exhausting their own limit
/// cannot make the member look dead.
pub const PROBE_CONNECTIONS_MAX: usize = 256;

/// What a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Serves {
    /// gRPC and HTTP.
    All,
    /// gRPC only.
    Grpc,
    /// HTTP only.
    Http,
    /// Metrics and health only.
    Metrics,
}

/// The socket behind a [`Listener`].
pub enum ListenSocket {
    Tcp(TcpListener),
    Unix(UnixListener),
    /// A listener provided by an [`Env`](env::Env).
    Env(Box<dyn env::Listener>),
}

/// Whether a listener's clients use TLS.
#[derive(Clone)]
pub enum TlsMode {
    Off,
    Required(quorate_tls::Server),
    /// The address is listed with both schemes.
    Optional(quorate_tls::Server),
}

/// An open listener.
pub struct Listener {
    pub socket: ListenSocket,
    serves: Serves,
    address: String,
    pub tls: TlsMode,
    pub scope: Scope,
}

impl Listener {
    /// Opens a listener. `tls` makes TLS mandatory, and `reuse_port` sets `SO_REUSEPORT`.
    ///
    /// # Errors
    /// Returns [`StartError::Listen`], naming `flag` as the source of the address.
    pub async fn open(
        endpoint: &Endpoint,
        serves: Serves,
        flag: &'static str,
        tls: Option<quorate_tls::Server>,
        reuse_port: bool,
        inherited: &mut InheritedSockets,
    ) -> Result<Self, StartError> {
        let failed = |source| StartError::Listen { flag, url: endpoint.to_string(), source };
        let (socket, address) = match endpoint {
            Endpoint::Tcp { host, port, .. } => {
                let host = bind_host(host);
                let listener = match inherited.tcp(host, *port) {
                    Some(listener) => TcpListener::from_std(listener).map_err(failed)?,
                    None => bind((host, *port), reuse_port).await.map_err(failed)?,
                };
                let address = listener.local_addr().map_err(failed)?.to_string();
                (ListenSocket::Tcp(listener), address)
            }
            Endpoint::Unix { path, .. } => {
                let listener = match inherited.unix(path) {
                    Some(listener) => UnixListener::from_std(listener).map_err(failed)?,
                    None => bind_path(path).map_err(failed)?,
                };
                (ListenSocket::Unix(listener), path.display().to_string())
            }
        };
        Ok(Self { socket, serves, address, tls: tls.map_or(TlsMode::Off, TlsMode::Required), scope: Scope::Any })
    }

    /// Wraps an `Env` listener. The remote name it reports for a connection is used only if it is a socket address.
    pub fn from_env(
        listener: Box<dyn env::Listener>,
        address: String,
        serves: Serves,
        tls: Option<quorate_tls::Server>,
    ) -> Self {
        Self {
            socket: ListenSocket::Env(listener),
            serves,
            address,
            tls: tls.map_or(TlsMode::Off, TlsMode::Required),
            scope: Scope::Any,
        }
    }

    /// Whether it listens on the address of `endpoint`, whatever the scheme.
    pub fn is_bound_to(&self, endpoint: &Endpoint) -> bool {
        match endpoint {
            Endpoint::Tcp { host, port, .. } => {
                bind_host(host).parse().is_ok_and(|ip| SocketAddr::new(ip, *port).to_string() == self.address)
            }
            Endpoint::Unix { path, .. } => path.display().to_string() == self.address,
        }
    }

    /// Also serves another URL with the same address. If only one of them has `tls`, each client chooses.
    pub fn merge(&mut self, tls: Option<quorate_tls::Server>) {
        if let (TlsMode::Off, Some(tls)) | (TlsMode::Required(tls), None) = (self.tls.clone(), tls) {
            self.tls = TlsMode::Optional(tls);
        }
    }

    /// `ip:port`, or the path.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The protocols that this listener serves.
    pub fn serves(&self) -> Serves {
        self.serves
    }
}

/// As in Go: `localhost` may resolve to IPv6 only, but most clients dial 127.0.0.1.
fn bind_host(host: &str) -> &str {
    if host == "localhost" { "127.0.0.1" } else { host }
}

/// Disables Nagle's algorithm and enables TCP keepalive. A client that loses power never closes its connection, and its
/// watches may be idle for days.
pub fn configure_socket(stream: &TcpStream) -> io::Result<()> {
    // Small responses must be sent without delay.
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, TCP_KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(stream, TCP_KEEPALIVE_INTERVAL)?;
    Ok(())
}
