//! Calls through the client library and the members' gRPC API, in `full` mode.
//!
//! This also tests how the library classifies errors: a request that it reports as having no effect must never be
//! applied, and one with an unknown outcome may be applied at most once.

use crate::client::{Rpc, text};
use crate::clock::MachineClock;
use crate::gateway::JsonCall;
use crate::history::{Condition, Field, KeyState, Op, Outcome, Span, Step, StepResponse, Transaction};
use crate::machine::MachineHandles;
use crate::network::Network;
use quorate_client::{
    Client, Compare, ConnectOptions, DeleteOptions, Error, Event, EventKind, GetOptions, GetResponse, Is, KeyValue,
    Op as ClientOp, OpResponse, PutOptions, Txn, TxnResponse, WatchOptions,
};
use quorate_node::DEFAULT_KEYSPACE;
use quorate_node::env::ByteStream;
use quorate_proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, RangeRequest, ResponseHeader,
};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;

pub const CLIENT_PORT: u16 = 2379;

/// A worker's connections to the cluster.
#[derive(Clone, Debug)]
pub struct GrpcClient {
    /// Balances over all members.
    all: Client,
    /// One client per member. Empty unless the profile pins requests to a member.
    pinned: Vec<Client>,
    dialer: Dialer,
    profile: ClientProfile,
}

pub fn client_url(member: usize) -> String {
    format!("http://m{member}:{CLIENT_PORT}")
}

/// Settings that vary between clients.
#[derive(Clone, Debug)]
pub struct ClientProfile {
    /// Sends each request to the member that the worker picks, instead of balancing.
    pub pins_member: bool,
    pub connect_timeout: Duration,
    pub ping_interval: Duration,
    /// Number of batches buffered per watch.
    pub watch_buffer: usize,
    /// Sends reads and writes through the JSON gateway. Only used without authentication.
    pub json: bool,
    /// User name and password, if the run uses authentication.
    pub user: Option<(&'static str, &'static str)>,
}

impl GrpcClient {
    /// Opens new connections, and logs in if the profile has a user. Must be called inside the clients' runtime.
    pub async fn new(rpc: &Rpc, profile: ClientProfile) -> Result<GrpcClient, Error> {
        let Rpc { handles, network, clock, keyspace, me, deadline, .. } = rpc.clone();
        GrpcClient::connect(Dialer { handles, network, clock, keyspace, me, deadline }, profile).await
    }

    async fn connect(dialer: Dialer, profile: ClientProfile) -> Result<GrpcClient, Error> {
        let urls: Vec<String> = (0..dialer.me).map(client_url).collect();
        let factory = dialer.clone();
        let options =
            profile.user.map_or(ConnectOptions::new(), |(name, password)| ConnectOptions::new().user(name, password));
        let options = options
            .timeout(dialer.deadline)
            .connect_timeout(profile.connect_timeout)
            .ping(profile.ping_interval, Duration::from_secs(3))
            .watch_buffer(profile.watch_buffer)
            .dialer(move |endpoint| factory.clone().dial(endpoint.address()));
        let options = if dialer.keyspace == DEFAULT_KEYSPACE { options } else { options.keyspace(dialer.keyspace) };
        let all = Client::connect(&urls, options).await?;
        let pinned_urls = urls.iter().filter(|_| profile.pins_member);
        let pinned = pinned_urls.map(|url| all.at(url)).collect::<Result<_, _>>()?;
        Ok(GrpcClient { all, pinned, dialer, profile })
    }

    /// Creates an identical client with new connections. The old ones close when their last user drops them.
    pub async fn reconnect(&self) -> Result<GrpcClient, Error> {
        GrpcClient::connect(self.dialer.clone(), self.profile.clone()).await
    }

    /// Creates a client with the same profile for another user.
    pub async fn as_user(&self, user: (&'static str, &'static str)) -> Result<GrpcClient, Error> {
        GrpcClient::connect(self.dialer.clone(), ClientProfile { user: Some(user), ..self.profile.clone() }).await
    }

    fn client(&self, member: usize) -> &Client {
        self.pinned.get(member).unwrap_or(&self.all)
    }

    /// Executes `op`. `member` is ignored if the client balances its requests.
    pub async fn perform(&self, member: usize, op: &Op) -> Outcome {
        if self.profile.json
            && let Some(call) = JsonCall::of(op)
        {
            return self.dialer.call_json(member, call, op).await;
        }
        let reads = matches!(op, Op::Get { .. } | Op::Page { .. });
        match perform(self.client(member), op).await {
            Ok(outcome) => outcome,
            Err(Error::UnknownOutcome { .. }) => Outcome::Unknown,
            Err(Error::Unavailable { .. }) if reads => Outcome::Unknown,
            Err(error) => Outcome::Rejected(error.to_string()),
        }
    }

    /// Streams a range, pausing between chunks.
    ///
    /// # Errors
    /// The member ended the stream early without a valid reason.
    pub async fn read_in_chunks(&self, member: usize, span: &Span, pause: Duration) -> Result<Outcome, String> {
        let request = RangeRequest {
            key: span.from.clone().into(),
            range_end: span.until.clone().unwrap_or_default().into(),
            ..RangeRequest::default()
        };
        let Ok(mut chunks) = self.client(member).kv().range_stream(request).await else { return Ok(Outcome::Unknown) };
        let mut kvs = Vec::new();
        loop {
            match chunks.message().await {
                Ok(Some(chunk)) => {
                    let chunk = chunk.range_response.unwrap_or_default();
                    kvs.extend(chunk.kvs.iter().map(key_state));
                    if let Some(header) = chunk.header {
                        return Ok(Outcome::Read { revision: header.revision, kvs });
                    }
                }
                Ok(None) => return Err(format!("stream ended without a header after {} keys", kvs.len())),
                // A compaction may overtake the read.
                Err(status) if status.code() == Code::OutOfRange && !status.message().contains("compacted") => {
                    return Err(status.to_string());
                }
                Err(_) => return Ok(Outcome::Unknown),
            }
            tokio::time::sleep(pause).await;
        }
    }

    /// Grants a lease with the given id. Returns its TTL if the grant was acknowledged.
    pub async fn grant(&self, member: usize, lease: i64, ttl_seconds: i64) -> Option<i64> {
        let request = LeaseGrantRequest { id: lease, ttl: ttl_seconds };
        let granted = self.client(member).lease().lease_grant(request).await.ok()?;
        Some(granted.ttl)
    }

    /// Renews a lease with a single keep-alive request. Returns its TTL (0 if it has expired), or `None` on failure.
    pub async fn renew(&self, member: usize, lease: i64, timeout: Duration) -> Option<i64> {
        let requests = tokio_stream::once(LeaseKeepAliveRequest { id: lease });
        let exchange = async {
            let mut responses = self.client(member).lease().lease_keep_alive(requests).await.ok()?;
            responses.message().await.ok().flatten()
        };
        Some(tokio::time::timeout(timeout, exchange).await.ok().flatten()?.ttl)
    }

    /// Downloads a snapshot from `member`, pausing between chunks.
    pub async fn snapshot(&self, member: usize, pause: Duration) -> Result<Vec<u8>, String> {
        let describe = |error: Error| error.to_string();
        let mut stream = self.all.snapshot(&client_url(member)).await.map_err(describe)?;
        let mut bytes = Vec::new();
        while let Some(chunk) = stream.next().await {
            bytes.extend_from_slice(&chunk.map_err(describe)?);
            tokio::time::sleep(pause).await;
        }
        Ok(bytes)
    }

    /// The client that balances over all members.
    pub fn all(&self) -> &Client {
        &self.all
    }
}

async fn perform(client: &Client, op: &Op) -> Result<Outcome, Error> {
    Ok(match op {
        Op::Put { key, value, lease } => {
            let put = client.put(key.as_str(), value.as_str(), PutOptions::new().lease(*lease)).await?;
            done(put.revision, 0)
        }
        Op::Delete { span } => {
            let deleted = client.delete(span.from.as_str(), delete_options(span)).await?;
            done(deleted.revision, deleted.deleted)
        }
        Op::Get { span, serializable, revision } => {
            let options = get_options(span).revision(*revision);
            let options = if *serializable { options.serializable() } else { options };
            read(client.get(span.from.as_str(), options).await?)
        }
        Op::Swap { parts } => {
            let response = client.txn(swap(parts)).await?;
            if response.succeeded { done(response.revision, 0) } else { failed_swap(response) }
        }
        Op::Revoke { lease } => {
            let revoked = client.lease().lease_revoke(LeaseRevokeRequest { id: *lease }).await?;
            done(revision_of(revoked.header), 0)
        }
        Op::Txn(transaction) => {
            let response = client.txn(txn(transaction)).await?;
            Outcome::Txn {
                revision: response.revision,
                succeeded: response.succeeded,
                responses: response.responses.iter().map(step_response).collect(),
            }
        }
        Op::Page { span, limit, revision, count_only } => {
            let options = get_options(span).limit(*limit).revision(*revision);
            let options = if *count_only { options.count_only() } else { options };
            let page = client.get(span.from.as_str(), options).await?;
            Outcome::Page {
                revision: page.revision,
                kvs: page.kvs.iter().map(key_state).collect(),
                more: page.more,
                count: page.count,
            }
        }
        // Half of the compactions are physical.
        Op::Compact { revision } => {
            let request = CompactionRequest { revision: *revision, physical: revision % 2 == 0 };
            done(revision_of(client.kv().compact(request).await?.header), 0)
        }
    })
}

fn done(revision: i64, deleted: i64) -> Outcome {
    Outcome::Done { revision, deleted }
}

fn revision_of(header: Option<ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn read(response: GetResponse) -> Outcome {
    Outcome::Read { revision: response.revision, kvs: response.kvs.iter().map(key_state).collect() }
}

/// The outcome of a swap whose comparison failed.
fn failed_swap(response: TxnResponse) -> Outcome {
    let read = response.responses.iter().find_map(|response| match response {
        OpResponse::Get(read) => Some(read.kvs.iter().map(key_state).collect()),
        OpResponse::Put(_) | OpResponse::Delete(_) | OpResponse::Txn(_) => None,
    });
    Outcome::Read { revision: response.revision, kvs: read.unwrap_or_default() }
}

fn get_options(span: &Span) -> GetOptions {
    match &span.until {
        Some(until) => GetOptions::new().range_end(until.as_str()),
        None => GetOptions::new(),
    }
}

fn delete_options(span: &Span) -> DeleteOptions {
    match &span.until {
        Some(until) => DeleteOptions::new().range_end(until.as_str()),
        None => DeleteOptions::new(),
    }
}

pub fn watch_options(span: &Span) -> WatchOptions {
    match &span.until {
        Some(until) => WatchOptions::new().range_end(until.as_str()),
        None => WatchOptions::new(),
    }
}

fn swap(parts: &[(String, i64, String)]) -> Txn {
    let first = parts.first().map_or("", |(key, _, _)| key);
    Txn::new()
        .when(parts.iter().map(|(key, expected, _)| Compare::mod_revision(key.as_str(), Is::Equal, *expected)))
        .then(parts.iter().map(|(key, _, value)| ClientOp::put(key.as_str(), value.as_str(), None)))
        .or_else([ClientOp::get(first, None)])
}

fn txn(transaction: &Transaction) -> Txn {
    Txn::new()
        .when(transaction.conditions.iter().map(compare))
        .then(transaction.success.iter().map(operation))
        .or_else(transaction.failure.iter().map(operation))
}

fn compare(condition: &Condition) -> Compare {
    let key = condition.key.as_str();
    match &condition.field {
        Field::Value(value) => Compare::value(key, Is::Equal, value.as_str()),
        Field::Version(version) => Compare::version(key, Is::Equal, *version),
        Field::Create(revision) => Compare::create_revision(key, Is::Equal, *revision),
        Field::Mod(revision) => Compare::mod_revision(key, Is::Equal, *revision),
        Field::Lease(lease) => Compare::lease(key, Is::Equal, *lease),
    }
}

fn operation(step: &Step) -> ClientOp {
    match step {
        Step::Put { key, value, lease } => {
            let options = PutOptions::new().prev_kv();
            let options = lease.map_or(options.clone().keep_lease(), |lease| options.lease(lease));
            let options = if value.is_none() { options.keep_value() } else { options };
            ClientOp::put(key.as_str(), value.clone().unwrap_or_default(), options)
        }
        Step::Delete(span) => ClientOp::delete(span.from.as_str(), delete_options(span).prev_kv()),
        Step::Get(span) => ClientOp::get(span.from.as_str(), get_options(span)),
        Step::Nested(transaction) => ClientOp::txn(txn(transaction)),
    }
}

fn step_response(response: &OpResponse) -> StepResponse {
    match response {
        OpResponse::Put(put) => StepResponse::Put(put.prev_kv.as_ref().map(key_state)),
        OpResponse::Delete(deleted) => StepResponse::Deleted(deleted.prev_kvs.iter().map(key_state).collect()),
        OpResponse::Get(read) => StepResponse::Range(read.kvs.iter().map(key_state).collect()),
        OpResponse::Txn(txn) => StepResponse::Nested(txn.succeeded, txn.responses.iter().map(step_response).collect()),
    }
}

pub fn key_state(kv: &KeyValue) -> KeyState {
    KeyState {
        key: text(&kv.key),
        value: text(&kv.value),
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        lease: kv.lease,
    }
}

pub fn event(event: &Event) -> crate::history::Event {
    match event.kind {
        EventKind::Put => crate::history::Event::Put(key_state(&event.kv)),
        EventKind::Delete => {
            crate::history::Event::Delete { key: text(&event.kv.key), revision: event.kv.mod_revision }
        }
    }
}

/// Opens connections over the simulated network.
#[derive(Clone)]
struct Dialer {
    handles: MachineHandles,
    network: Network,
    clock: Arc<MachineClock>,
    keyspace: &'static str,
    /// Index of the client machine.
    me: usize,
    deadline: Duration,
}

impl std::fmt::Debug for Dialer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Dialer")
    }
}

impl Dialer {
    async fn dial(self, address: String) -> io::Result<Box<dyn ByteStream>> {
        let Dialer { handles, network, clock, me, .. } = self;
        network.connect(me, clock, move |machine: usize| handles[machine].clock(), address).await
    }

    async fn call_json(&self, member: usize, call: JsonCall, op: &Op) -> Outcome {
        let attempt = async {
            match self.clone().dial(format!("m{member}:{CLIENT_PORT}")).await {
                Ok(stream) => call.send(stream, self.keyspace, op).await,
                Err(_) => Outcome::Unknown,
            }
        };
        tokio::time::timeout(self.deadline, attempt).await.unwrap_or(Outcome::Unknown)
    }
}
