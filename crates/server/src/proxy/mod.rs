//! What stands between clients and members: [`Gateway`] passes connections on, [`GrpcProxy`] calls. They are `etcd gateway` and
//! `etcd grpc-proxy`, with their options.
//!
//! Neither knows a node or keeps data. Guarantees: a client may do through them only what its own credentials allow, and nothing
//! that a member may have taken up is sent a second time.

mod call;
mod front;
mod namespace;
mod options;
mod presence;
mod tcp;

pub use options::GrpcProxy;
pub use tcp::Gateway;

use crate::StartError;
use crate::listen::{ACCEPT_RETRY, prepare};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Where both listen, unless they are told otherwise.
const LISTEN_ADDRESS: &str = "127.0.0.1:23790";

/// A listener with a bound on its connections. More wait in the kernel.
struct Door {
    listener: TcpListener,
    places: Arc<Semaphore>,
}

/// A connection, which has its place as long as it lives.
struct Guest {
    stream: TcpStream,
    from: SocketAddr,
    place: OwnedSemaphorePermit,
}

impl Door {
    /// Listens at `host:port`, or everywhere at `:port`. `flag` is where the address came from.
    async fn open(flag: &'static str, address: &str, connections_max: usize) -> Result<Self, StartError> {
        let everywhere = if address.starts_with(':') { "0.0.0.0" } else { "" };
        let listener = quorate_node::env::bind(format!("{everywhere}{address}"), false).await;
        let listener = listener.map_err(|source| StartError::Listen { flag, url: address.to_owned(), source })?;
        Ok(Self { listener, places: Arc::new(Semaphore::new(connections_max)) })
    }

    /// Whether only this machine reaches it.
    fn is_local(&self) -> bool {
        self.listener.local_addr().is_ok_and(|address| address.ip().is_loopback())
    }

    /// Cancel-safe.
    async fn accept(&self) -> Guest {
        let place = self.places.clone().acquire_owned().await.expect("the semaphore is never closed");
        loop {
            match self.listener.accept().await.and_then(|(stream, from)| prepare(&stream).map(|()| (stream, from))) {
                Ok((stream, from)) => return Guest { stream, from, place },
                Err(error) => tracing::warn!(%error, "cannot accept a connection"),
            }
            tokio::time::sleep(ACCEPT_RETRY).await;
        }
    }
}

/// The host of `host:port`, without the brackets of IPv6.
fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}
