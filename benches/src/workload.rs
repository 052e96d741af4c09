//! The requests that a benchmark client sends: puts, gets, transactions and lease keep-alives.

use anyhow::{Context, Result, bail};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, RangeRequest,
};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use crate::connection::Connection;
use crate::data::{Data, put_all};
use crate::kubernetes;

/// Long enough that no lease expires during a measurement.
const LEASE_TTL_SECONDS: i64 = 600;

/// The number of puts in a transaction of [`Workload::Txn`].
pub const TXN_PUTS: u64 = 8;

/// The type of requests that clients send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Puts of random keys.
    Put,
    /// Linearizable reads of random keys.
    GetLinearizable,
    /// Serializable reads of random keys.
    GetSerializable,
    /// Puts of random keys, each seen by all watchers. Watch events are counted instead of puts.
    Watch {
        /// Watchers of the whole prefix, spread over the connections.
        watchers: usize,
    },
    /// Lease renewals, with one lease and one stream per client.
    KeepAlive,
    /// Transactions that each put [`TXN_PUTS`] random keys.
    Txn,
    /// The requests of a Kubernetes API server; see [`kubernetes`].
    Kubernetes,
}

impl Workload {
    /// The name shown in reports.
    pub fn name(self) -> &'static str {
        match self {
            Workload::Put => "put",
            Workload::GetLinearizable => "get linearizable",
            Workload::GetSerializable => "get serializable",
            Workload::Watch { .. } => "watch",
            Workload::KeepAlive => "lease keep-alive",
            Workload::Txn => "txn of 8 puts",
            Workload::Kubernetes => "kubernetes",
        }
    }

    /// The number of watchers of all keys.
    pub fn watchers(self) -> usize {
        match self {
            Workload::Watch { watchers } => watchers,
            Workload::Kubernetes => kubernetes::WATCHERS,
            Workload::Put | Workload::GetLinearizable | Workload::GetSerializable => 0,
            Workload::KeepAlive | Workload::Txn => 0,
        }
    }
}

/// One client. It has one call in flight at a time.
pub enum Client {
    /// Sends puts, gets and transactions over the connections in round-robin order, like etcd's balancer.
    Kv {
        /// A client on each connection.
        connections: Vec<KvClient<Connection>>,
        /// The round-robin index into `connections`.
        next: usize,
        /// The type of requests.
        workload: Workload,
        /// Keys and values.
        data: Data,
        /// Chooses the keys.
        random: SmallRng,
        /// Random bytes that make the values incompressible.
        filling: Vec<u8>,
    },
    /// Sends the Kubernetes mix on one connection.
    Kubernetes(Box<kubernetes::Client>),
    /// Renews its own lease on its own stream.
    KeepAlive {
        /// The lease id.
        id: i64,
        /// The request side of the stream.
        requests: mpsc::Sender<LeaseKeepAliveRequest>,
        /// The response side of the stream.
        answers: Streaming<LeaseKeepAliveResponse>,
    },
}

impl Client {
    /// Creates the client with this `index` on `connections`.
    ///
    /// # Errors
    /// If a lease cannot be granted or renewed.
    pub async fn open(workload: Workload, data: &Data, connections: &[Connection], index: usize) -> Result<Client> {
        let connection = &connections[index % connections.len()];
        if workload == Workload::KeepAlive {
            return Client::open_keep_alive(connection).await;
        }
        // A fixed seed per client gives both systems the same sequence of keys.
        let mut random = SmallRng::seed_from_u64(index as u64);
        let mut filling = vec![0; data.value_bytes];
        random.fill_bytes(&mut filling);
        if workload == Workload::Kubernetes {
            let lease = connection.lease().lease_grant(LeaseGrantRequest { ttl: LEASE_TTL_SECONDS, id: 0 }).await?;
            let lease = lease.into_inner().id;
            let client = kubernetes::Client::new(connection, data.clone(), lease, random, filling);
            return Ok(Client::Kubernetes(Box::new(client)));
        }
        Ok(Client::Kv {
            connections: connections.iter().map(Connection::kv).collect(),
            next: index,
            workload,
            data: data.clone(),
            random,
            filling,
        })
    }

    async fn open_keep_alive(connection: &Connection) -> Result<Client> {
        let mut lease = connection.lease();
        let grant = LeaseGrantRequest { ttl: LEASE_TTL_SECONDS, id: 0 };
        let id = lease.lease_grant(grant).await.context("lease grant")?.into_inner().id;
        let (requests, receiver) = mpsc::channel(1);
        // Queue the first renewal now, because the server may not send response headers before it.
        requests.send(LeaseKeepAliveRequest { id }).await?;
        let mut answers =
            lease.lease_keep_alive(ReceiverStream::new(receiver)).await.context("keep-alive stream")?.into_inner();
        if answers.message().await?.is_none_or(|response| response.ttl <= 0) {
            bail!("a lease that was just granted could not be renewed");
        }
        Ok(Client::KeepAlive { id, requests, answers })
    }

    /// Executes one operation and waits for the complete response.
    ///
    /// # Errors
    /// The server's status, or a transport error.
    pub async fn call(&mut self) -> Result<(), Status> {
        match self {
            Client::Kv { connections, next, workload, data, random, filling } => {
                *next = (*next + 1) % connections.len();
                let kv = &mut connections[*next];
                let number = random.random_range(0..data.keys);
                let key = data.key(number);
                match workload {
                    Workload::Put | Workload::Watch { .. } => {
                        let value = data.value(filling);
                        kv.put(PutRequest { key, value, ..Default::default() }).await?;
                    }
                    Workload::Txn => {
                        // A transaction must not put a key twice.
                        let keys = (number..number + TXN_PUTS.min(data.keys)).map(|it| data.key(it % data.keys));
                        kv.txn(put_all(keys.map(|key| (key, data.value(filling))), 0)).await?;
                    }
                    Workload::GetLinearizable
                    | Workload::GetSerializable
                    | Workload::KeepAlive
                    | Workload::Kubernetes => {
                        let serializable = *workload == Workload::GetSerializable;
                        kv.range(RangeRequest { key, serializable, ..Default::default() }).await?;
                    }
                }
                Ok(())
            }
            Client::Kubernetes(client) => client.call().await,
            Client::KeepAlive { id, requests, answers } => {
                let closed = || Status::unavailable("the keep-alive stream ended");
                requests.send(LeaseKeepAliveRequest { id: *id }).await.map_err(|_| closed())?;
                let response = answers.message().await?.ok_or_else(closed)?;
                if response.ttl <= 0 {
                    return Err(Status::not_found("the lease expired"));
                }
                Ok(())
            }
        }
    }
}

/// Writes every key once, so that reads find a value.
///
/// # Errors
/// The first put that fails.
pub async fn fill(data: &Data, port: u16) -> Result<()> {
    const IN_FLIGHT: usize = 64;
    let connection = Connection::open(port).await?;
    let filling = vec![b'v'; data.value_bytes];
    let puts = (0..data.keys).map(|number| {
        let mut kv = connection.kv();
        let put = PutRequest { key: data.key(number), value: data.value(&filling), ..Default::default() };
        async move { kv.put(put).await }
    });
    use futures::stream::{StreamExt, TryStreamExt};
    futures::stream::iter(puts).buffer_unordered(IN_FLIGHT).try_for_each(|_| async { Ok(()) }).await.context("fill")
}
