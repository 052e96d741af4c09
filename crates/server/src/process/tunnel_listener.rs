//! Presents the tunnels that other members open through the peer port as a listener.

use crate::request::connection::Scope;
use crate::transport::listener::{Listener, Serves};
use quorate_node::Node;
use quorate_node::env::{self, Accepted, ByteStream};
use std::io;
use std::pin::Pin;
use tokio::sync::mpsc;

/// The most tunnels that wait to be accepted. Further ones are closed, and their calls go to another replica.
const BACKLOG: usize = 64;

struct Tunnels(mpsc::Receiver<Box<dyn ByteStream>>);

impl env::Listener for Tunnels {
    fn accept(&mut self) -> Pin<Box<dyn Future<Output = io::Result<Accepted>> + Send + '_>> {
        Box::pin(async {
            let stream = self.0.recv().await.ok_or(io::ErrorKind::NotConnected)?;
            Ok(Accepted { opening: Box::pin(std::future::ready(Ok(stream))), from: String::new() })
        })
    }
}

pub(super) fn open(node: &Node) -> Listener {
    let (sender, tunnels) = mpsc::channel(BACKLOG);
    node.set_tunnel_handler(move |stream| drop(sender.try_send(stream)));
    let mut listener = Listener::from_env(Box::new(Tunnels(tunnels)), "tunnels".into(), Serves::Grpc, None);
    listener.scope = Scope::Tunnel;
    listener
}
