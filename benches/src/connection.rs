//! A minimal HTTP/2 connection for the generated gRPC clients.
//!
//! tonic's channel adds a queue, a worker task and reconnection to the same hyper connection. The load generator shares
//! its cores with the servers, so that overhead would distort the results. A connection that fails under load should
//! also be reported instead of reopened.

use std::net::Ipv4Addr;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use hyper::body::Incoming;
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{RangeRequest, StatusRequest};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::tls::Credentials;

/// A shared connection; clones use the same one.
#[derive(Clone)]
pub struct Connection {
    sender: SendRequest<tonic::body::Body>,
    origin: http::Uri,
    token: Option<http::HeaderValue>,
    keyspace: Option<http::HeaderValue>,
}

impl Connection {
    /// Connects to a port of 127.0.0.1. The connection's task runs on the current runtime.
    ///
    /// # Errors
    /// If the TCP connection or the HTTP/2 handshake fails.
    pub async fn open(port: u16) -> Result<Connection> {
        Connection::open_with(port, None).await
    }

    /// Like [`Connection::open`], but with `credentials` it uses TLS and sends their token with every request.
    pub async fn open_with(port: u16, credentials: Option<&Credentials>) -> Result<Connection> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        stream.set_nodelay(true)?;
        let (scheme, sender) = match credentials {
            Some(tls) => ("https", handshake(tls.connector.connect(Ipv4Addr::LOCALHOST.into(), stream).await?).await?),
            None => ("http", handshake(stream).await?),
        };
        let token = credentials.and_then(|credentials| credentials.token.clone());
        Ok(Connection { sender, origin: format!("{scheme}://127.0.0.1:{port}").parse()?, token, keyspace: None })
    }

    /// The same connection, with calls that go to a named keyspace of Quorate.
    pub fn in_keyspace(&self, name: &str) -> Result<Connection> {
        Ok(Connection { keyspace: Some(name.parse()?), ..self.clone() })
    }

    /// Whether the connection has failed.
    pub fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    /// The scheme and authority that requests on this connection carry.
    pub fn origin(&self) -> http::Uri {
        self.origin.clone()
    }

    /// A key-value client on this connection.
    pub fn kv(&self) -> KvClient<Connection> {
        KvClient::with_origin(self.clone(), self.origin()).max_decoding_message_size(usize::MAX)
    }

    /// A lease client on this connection.
    pub fn lease(&self) -> LeaseClient<Connection> {
        LeaseClient::with_origin(self.clone(), self.origin())
    }

    /// A maintenance client on this connection.
    pub fn maintenance(&self) -> MaintenanceClient<Connection> {
        MaintenanceClient::with_origin(self.clone(), self.origin())
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<SendRequest<tonic::body::Body>> {
    let (sender, connection) = Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(4 << 20)
        .handshake(TokioIo::new(stream))
        .await?;
    // If the connection fails, each request reports its own error.
    tokio::spawn(connection);
    Ok(sender)
}

impl tower::Service<http::Request<tonic::body::Body>> for Connection {
    type Response = http::Response<Incoming>;
    type Error = hyper::Error;
    type Future = futures::future::BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.sender.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<tonic::body::Body>) -> Self::Future {
        if let Some(token) = &self.token {
            request.headers_mut().insert("token", token.clone());
        }
        if let Some(keyspace) = &self.keyspace {
            request.headers_mut().insert("quorate-keyspace", keyspace.clone());
        }
        Box::pin(self.sender.send_request(request))
    }
}

/// Waits until every member serves a linearizable read.
///
/// # Errors
/// If a member exits, or does not serve within `timeout`. The error includes its last failure.
pub async fn wait_until_serving(cluster: &Cluster, timeout: Duration) -> Result<()> {
    let deadline = Instant::now() + timeout;
    for port in cluster.client_ports() {
        loop {
            cluster.check_alive()?;
            let Err(error) = open_if_serving(*port, cluster.credentials.as_ref()).await else { break };
            if Instant::now() >= deadline {
                return Err(error.context(format!("the member on port {port} is not ready after {timeout:?}")));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
    Ok(())
}

/// Returns the index of the member that leads.
pub async fn find_leader(cluster: &Cluster) -> Result<usize> {
    for (member, port) in cluster.client_ports().iter().enumerate() {
        let connection = Connection::open_with(*port, cluster.credentials.as_ref()).await?;
        let status = connection.maintenance().status(StatusRequest::default()).await?.into_inner();
        if status.header.is_some_and(|header| header.member_id == status.leader) {
            return Ok(member);
        }
    }
    bail!("the cluster has no leader")
}

/// Connects to a member, and checks that it serves a linearizable read.
pub async fn open_if_serving(port: u16, credentials: Option<&Credentials>) -> Result<Connection> {
    let open = async {
        let connection = Connection::open_with(port, credentials).await?;
        connection.kv().range(RangeRequest { key: "probe".into(), ..Default::default() }).await?;
        Ok(connection)
    };
    tokio::time::timeout(Duration::from_secs(2), open).await.map_err(|_| anyhow!("no response within 2 s"))?
}
