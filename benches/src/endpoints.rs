//! One connection to each member, with the failover of an API server's client. Every failed call is counted.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{Result, anyhow};
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::cluster::Cluster;
use crate::connection::{Connection, open_if_serving};
use crate::tls::Credentials;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The clients' view of a cluster.
pub struct Endpoints {
    credentials: Option<Credentials>,
    ports: Vec<u16>,
    /// One for each port.
    connections: RefCell<Vec<Connection>>,
    failed_calls: Cell<u64>,
}

impl Endpoints {
    /// Connects to every member.
    pub async fn connect(cluster: &Cluster) -> Result<Self> {
        let credentials = cluster.credentials.clone();
        let ports = cluster.client_ports().to_vec();
        let connections =
            try_join_all(ports.iter().map(|port| Connection::open_with(*port, credentials.as_ref()))).await?;
        Ok(Self { credentials, ports, connections: RefCell::new(connections), failed_calls: Cell::new(0) })
    }

    /// The calls that have failed and were repeated.
    pub fn failed_calls(&self) -> u64 {
        self.failed_calls.get()
    }

    /// The open connections.
    pub fn connections(&self) -> Vec<Connection> {
        self.connections.borrow().iter().filter(|connection| !connection.is_closed()).cloned().collect()
    }

    /// Opens the connections that have failed again, once their members serve.
    pub async fn reconnect(&self) -> ! {
        loop {
            sleep(RETRY_INTERVAL).await;
            for (position, port) in self.ports.iter().enumerate() {
                let is_closed = self.connections.borrow()[position].is_closed();
                if is_closed && let Ok(connection) = open_if_serving(*port, self.credentials.as_ref()).await {
                    self.connections.borrow_mut()[position] = connection;
                }
            }
        }
    }

    /// The first open connection from the member at `turn` onwards.
    fn pick(&self, turn: usize) -> Option<Connection> {
        let connections = self.connections.borrow();
        let mut in_turn = connections.iter().cycle().skip(turn % connections.len()).take(connections.len());
        in_turn.find(|connection| !connection.is_closed()).cloned()
    }

    /// Makes a call through the member at `turn`, and through the next ones while it fails for a reason that can pass.
    pub async fn call<T>(&self, turn: usize, call: impl AsyncFn(Connection) -> Result<T, Status>) -> Result<T> {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut failure = anyhow!("no member is connected");
        for turn in (turn..).take_while(|_| Instant::now() < deadline) {
            if let Some(connection) = self.pick(turn) {
                match call(connection).await {
                    Ok(response) => return Ok(response),
                    Err(status) if is_transient(&status) => failure = status.into(),
                    Err(status) => return Err(status.into()),
                }
                self.failed_calls.set(self.failed_calls.get() + 1);
            }
            sleep(RETRY_INTERVAL).await;
        }
        Err(failure.context(format!("a call has failed for {RETRY_TIMEOUT:?}")))
    }
}

/// Whether a later call may succeed. tonic reports a broken connection with several codes.
pub fn is_transient(status: &Status) -> bool {
    matches!(
        status.code(),
        Code::Unavailable | Code::ResourceExhausted | Code::Unknown | Code::Cancelled | Code::Internal
    )
}
