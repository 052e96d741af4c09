//! A client for a single member, with a deadline on every request.
//!
//! It does not retry or load-balance, so a test knows which member responded and how many requests it received.

use std::future::Future;
use std::time::Duration;

use bytes::Bytes;
use http::Uri;
use hyper_util::rt::TokioIo;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, StatusRequest, StatusResponse,
    TxnRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quorate_v1::keyspaces_client::KeyspacesClient;
use quorate_proto::quorate_v1::quorate_client::QuorateClient;
use quorate_proto::v3lockpb::lock_client::LockClient;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::pki;

/// The result of a compare-and-set.
#[derive(Clone, Debug)]
pub struct CasReply {
    /// The header revision, which on success is the revision of the write.
    pub revision: i64,
    /// `None` on success, otherwise the key's current state.
    pub found: Option<Option<KeyValue>>,
}

/// One keyspace, and the members through which clients reach it.
#[derive(Clone, Debug)]
pub struct Target {
    /// The name that clients send as metadata. `None` sends none, which selects the default keyspace.
    pub keyspace: Option<String>,
    /// The client URLs, by member index.
    pub endpoints: Vec<String>,
}

impl Target {
    /// The default keyspace.
    pub fn new(endpoints: &[String]) -> Target {
        Target { keyspace: None, endpoints: endpoints.to_vec() }
    }

    /// A named keyspace on the same members.
    pub fn named(&self, keyspace: &str) -> Target {
        Target { keyspace: Some(keyspace.to_owned()), endpoints: self.endpoints.clone() }
    }

    /// The keyspace's name.
    pub fn name(&self) -> &str {
        self.keyspace.as_deref().unwrap_or("default")
    }

    /// The start of every value that a workload writes, so that no two keyspaces hold the same value.
    pub fn value_prefix(&self) -> String {
        self.keyspace.as_ref().map(|name| format!("value-of-{name}:")).unwrap_or_default()
    }

    /// A client of one member.
    ///
    /// # Panics
    /// When the keyspace's name is not ASCII.
    pub fn client(&self, member: usize, deadline: Duration) -> Client {
        Client::of_keyspace(&self.endpoints[member], self.keyspace.clone(), deadline)
    }

    /// A client of each member.
    pub fn clients(&self, deadline: Duration) -> Vec<Client> {
        (0..self.endpoints.len()).map(|member| self.client(member, deadline)).collect()
    }
}

/// Adds the metadata that selects a keyspace, if any, to every request.
#[derive(Clone, Debug)]
pub struct Selection(Option<AsciiMetadataValue>);

impl Interceptor for Selection {
    fn call(&mut self, mut request: tonic::Request<()>) -> Result<tonic::Request<()>, Status> {
        if let Some(name) = &self.0 {
            request.metadata_mut().insert("quorate-keyspace", name.clone());
        }
        Ok(request)
    }
}

/// The transport of a [`Client`].
pub type Connection = InterceptedService<Channel, Selection>;

/// A client of one member.
#[derive(Clone, Debug)]
pub struct Client {
    channel: Channel,
    selection: Selection,
    deadline: Duration,
}

impl Client {
    /// Creates a client for `endpoint` (`http://host:port` or `https://host:port`). It connects on first use.
    ///
    /// # Panics
    /// When the endpoint is not a URL.
    pub fn new(endpoint: &str, deadline: Duration) -> Client {
        Client::of_keyspace(endpoint, None, deadline)
    }

    fn of_keyspace(endpoint: &str, keyspace: Option<String>, deadline: Duration) -> Client {
        let selection = Selection(keyspace.as_ref().map(|name| name.parse().expect("an ASCII name")));
        let url: Uri = endpoint.parse().expect("an endpoint is a URL");
        let connector = tower::service_fn(move |url: Uri| {
            let keyspace = keyspace.clone();
            async move { pki::connect(&url, keyspace.as_deref()).await.map(TokioIo::new) }
        });
        // Without keepalives, a connection to a partitioned member would hang until TCP times out.
        let channel = Endpoint::from(url)
            .connect_timeout(deadline)
            .http2_keep_alive_interval(Duration::from_secs(6))
            .keep_alive_timeout(deadline.max(Duration::from_secs(4)))
            .connect_with_connector_lazy(connector);
        Client { channel, selection, deadline }
    }

    fn connection(&self) -> Connection {
        InterceptedService::new(self.channel.clone(), self.selection.clone())
    }

    /// Key-value calls, without this client's deadline.
    pub fn kv(&self) -> KvClient<Connection> {
        KvClient::new(self.connection())
    }

    /// Lease calls, without this client's deadline.
    pub fn lease(&self) -> LeaseClient<Connection> {
        LeaseClient::new(self.connection())
    }

    /// Watch streams.
    pub fn watch(&self) -> WatchClient<Connection> {
        WatchClient::new(self.connection())
    }

    /// Membership calls, without this client's deadline.
    pub fn cluster(&self) -> ClusterClient<Connection> {
        ClusterClient::new(self.connection())
    }

    /// Calls that manage users and roles, without this client's deadline.
    pub fn auth(&self) -> AuthClient<Connection> {
        AuthClient::new(self.connection())
    }

    /// Lock calls, without this client's deadline.
    pub fn locks(&self) -> LockClient<Connection> {
        LockClient::new(self.connection())
    }

    /// Maintenance calls, without this client's deadline.
    pub fn maintenance(&self) -> MaintenanceClient<Connection> {
        MaintenanceClient::new(self.connection())
    }

    /// Calls that manage keyspaces, without this client's deadline. Quorate only.
    pub fn keyspaces(&self) -> KeyspacesClient<Connection> {
        KeyspacesClient::new(self.connection())
    }

    /// Quorate's additions to etcd's API, without this client's deadline.
    pub fn quorate(&self) -> QuorateClient<Connection> {
        QuorateClient::new(self.connection())
    }

    /// Runs a call under this client's deadline.
    ///
    /// # Errors
    /// The server's status, or `DeadlineExceeded`.
    pub async fn with_deadline<T>(
        &self,
        call: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, Status> {
        match tokio::time::timeout(self.deadline, call).await {
            Ok(reply) => reply.map(tonic::Response::into_inner),
            Err(_) => Err(Status::new(Code::DeadlineExceeded, "request timed out")),
        }
    }

    /// Puts a key and returns the revision of the write.
    ///
    /// # Errors
    /// As [`with_deadline`](Self::with_deadline). The write may still have been applied.
    pub async fn put(&self, key: &str, value: &str) -> Result<i64, Status> {
        let request = PutRequest { key: bytes(key), value: bytes(value), ..Default::default() };
        let reply = self.with_deadline(self.kv().put(request)).await?;
        revision(reply.header)
    }

    /// Reads one key and returns the header revision and the key-value pair.
    ///
    /// # Errors
    /// As [`with_deadline`](Self::with_deadline).
    pub async fn get(&self, key: &str, serializable: bool) -> Result<(i64, Option<KeyValue>), Status> {
        let request = RangeRequest { key: bytes(key), serializable, ..Default::default() };
        let reply = self.with_deadline(self.kv().range(request)).await?;
        Ok((revision(reply.header)?, reply.kvs.into_iter().next()))
    }

    /// Reads every key that starts with `prefix`.
    ///
    /// # Errors
    /// As [`with_deadline`](Self::with_deadline).
    pub async fn get_prefix(&self, prefix: &str) -> Result<RangeResponse, Status> {
        let request = RangeRequest { key: bytes(prefix), range_end: prefix_end(prefix), ..Default::default() };
        self.with_deadline(self.kv().range(request)).await
    }

    /// Puts if the key's mod revision is `expected` (0 for a missing key), and otherwise reads the key.
    ///
    /// # Errors
    /// As [`with_deadline`](Self::with_deadline). The write may still have been applied.
    pub async fn cas(&self, key: &str, expected: i64, value: &str) -> Result<CasReply, Status> {
        let compare = Compare {
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            key: bytes(key),
            target_union: Some(TargetUnion::ModRevision(expected)),
            ..Default::default()
        };
        let put = PutRequest { key: bytes(key), value: bytes(value), ..Default::default() };
        let get = RangeRequest { key: bytes(key), ..Default::default() };
        let request = TxnRequest {
            compare: vec![compare],
            success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
            failure: vec![RequestOp { request: Some(Request::RequestRange(get)) }],
        };
        let reply = self.with_deadline(self.kv().txn(request)).await?;
        let found = match reply.responses.into_iter().next().and_then(|op| op.response) {
            Some(Response::ResponsePut(_)) if reply.succeeded => None,
            Some(Response::ResponseRange(range)) if !reply.succeeded => Some(range.kvs.into_iter().next()),
            other => return Err(Status::internal(format!("unexpected transaction response {other:?}"))),
        };
        Ok(CasReply { revision: revision(reply.header)?, found })
    }

    /// The member's own view of itself and its leader.
    ///
    /// # Errors
    /// As [`with_deadline`](Self::with_deadline).
    pub async fn status(&self) -> Result<StatusResponse, Status> {
        self.with_deadline(self.maintenance().status(StatusRequest {})).await
    }
}

/// Returns the revision in a response header.
///
/// # Errors
/// When the header is missing.
pub fn revision(header: Option<ResponseHeader>) -> Result<i64, Status> {
    header.map(|header| header.revision).ok_or_else(|| Status::internal("the response has no header"))
}

/// A key or value from text.
pub fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// The end of the range of all keys that start with `prefix`, whose last byte must not be 255.
pub fn prefix_end(prefix: &str) -> Bytes {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last = last.saturating_add(1);
    }
    end.into()
}
