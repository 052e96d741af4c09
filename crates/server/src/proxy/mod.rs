//! Proxies between clients and members: [`Gateway`] forwards TCP connections and [`GrpcProxy`] forwards gRPC calls.
//! They correspond to `etcd gateway` and `etcd grpc-proxy` and take the same options.
//!
//! Neither runs a node or stores data. A client can do through a proxy only what its own credentials allow, and a
//! write that a member may have started to execute is never resent. Both leave a member that has frozen.
//!
//! [`ConsoleProxy`] is different: it lends its own credentials to the browser of the user who started it.

mod console;
mod forward;
mod grpc;
mod membership;
mod namespace;
mod options;
mod routes;
mod tcp;

pub use console::ConsoleProxy;
pub use options::GrpcProxy;
pub use tcp::Gateway;

use crate::error::StartError;
use crate::os::fd_limit;
use crate::transport::listener::configure_socket;
use quorate_endpoint::{Backoff, Endpoint};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The default listen address of both proxies.
const LISTEN_ADDRESS: &str = "127.0.0.1:23790";

/// A listener with a connection limit. Further connections wait in the kernel's backlog.
struct BoundedListener {
    socket: TcpListener,
    permits: Arc<Semaphore>,
}

/// An accepted connection, which counts against the limit until it is dropped.
struct Accepted {
    stream: TcpStream,
    from: SocketAddr,
    permit: OwnedSemaphorePermit,
}

impl BoundedListener {
    /// Listens on `host:port`, or on all interfaces for `:port`. `flag` names the option in errors.
    async fn open(flag: &'static str, address: &str, connections_max: usize) -> Result<Self, StartError> {
        let socket = quorate_node::env::bind(listen_endpoint(flag, address)?.address(), false).await;
        let socket = socket.map_err(|source| StartError::Listen { flag, url: address.to_owned(), source })?;
        Ok(Self { socket, permits: Arc::new(Semaphore::new(connections_max)) })
    }

    /// Opens the `--listen-addr` listener and checks that none of `endpoints` points back at it.
    async fn for_clients(address: &str, connections_max: usize, endpoints: &[String]) -> Result<Self, StartError> {
        // Each client needs a second file descriptor for its connection to a member.
        let listener =
            Self::open("listen-addr", address, fd_limit::raise_limit(connections_max * 2).div_ceil(2)).await?;
        let local = listener.socket.local_addr().map_err(StartError::Process)?;
        for endpoint in endpoints {
            let parsed = member_endpoint(endpoint)?;
            // A name that does not resolve yet may resolve later.
            let mut resolved = parsed.resolve().await.into_iter().flatten();
            // With a forwarding loop, a single client would use up the connection limit.
            if resolved.any(|to| {
                to == local || to.port() == local.port() && local.ip().is_unspecified() && to.ip().is_loopback()
            }) {
                return Err(StartError::config(format!(
                    "--endpoints: {endpoint} is this proxy itself (--listen-addr)"
                )));
            }
        }
        Ok(listener)
    }

    /// Whether the listener is bound to a loopback address.
    fn is_local(&self) -> bool {
        self.socket.local_addr().is_ok_and(|address| address.ip().is_loopback())
    }

    /// Cancel-safe.
    async fn accept(&self) -> Accepted {
        let permit = self.permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        loop {
            match self
                .socket
                .accept()
                .await
                .and_then(|(stream, from)| configure_socket(&stream).map(|()| (stream, from)))
            {
                Ok((stream, from)) => return Accepted { stream, from, permit },
                Err(error) => tracing::warn!(%error, "cannot accept a connection"),
            }
            tokio::time::sleep(Backoff::URGENT.longest()).await;
        }
    }
}

fn listen_endpoint(flag: &str, address: &str) -> Result<Endpoint, StartError> {
    Endpoint::parse_listen_address(address)
        .map_err(|error| StartError::config(format!("--{flag}: {address:?}: {error}")))
}

fn member_endpoint(text: &str) -> Result<Endpoint, StartError> {
    Endpoint::parse_client(text, false).map_err(|error| StartError::config(format!("--endpoints: {text:?}: {error}")))
}
