//! API requests whose responses are rendered as text, so that two servers can be compared.
//!
//! The caller supplies the credentials. Server-specific numbers are masked.

use std::fmt::Debug;
use std::pin::Pin;

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use quorate_testkit::wait::WAIT_TIMEOUT;
use quorate_tests::streams::read_timeout;
use tokio_stream::{Stream, StreamExt};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

/// Fields that differ between servers: IDs, the Raft term, remaining TTLs and hashes.
const MASKED_FIELDS: &[&str] = &["cluster_id: ", "member_id: ", "raft_term: ", "leader_id: ", " ttl: ", "hash: "];

/// Request metadata.
pub type Metadata = MetadataMap;

type ResponseFuture = Pin<Box<dyn Future<Output = String> + Send>>;

/// A request that can be sent to several servers.
pub struct Call {
    /// A label for failure messages.
    pub description: String,
    send: Box<dyn Fn(Channel, Metadata) -> ResponseFuture + Send + Sync>,
}

impl Call {
    fn new<F>(description: String, send: impl Fn(Channel, Metadata) -> F + Send + Sync + 'static) -> Call
    where
        F: Future<Output = String> + Send + 'static,
    {
        Call { description, send: Box::new(move |channel, metadata| Box::pin(send(channel, metadata))) }
    }

    /// Sends the request and returns the response as text.
    pub async fn send(&self, channel: &Channel, metadata: Metadata) -> String {
        match tokio::time::timeout(WAIT_TIMEOUT, (self.send)(channel.clone(), metadata)).await {
            Ok(response) => response,
            Err(_) => format!("no response within {WAIT_TIMEOUT:?}"),
        }
    }

    /// Reduces a successful response to `ok`, for responses whose content is server-specific.
    pub fn outcome_only(self) -> Call {
        let Call { description, send } = self;
        Call::new(description, move |channel, metadata| {
            let pending = send(channel, metadata);
            async move {
                let response = pending.await;
                if response.starts_with("ok") { "ok".to_owned() } else { response }
            }
        })
    }
}

/// Renders the code and message of an error.
pub fn rejection(status: &Status) -> String {
    format!("{} {}", status.code() as i32, status.message())
}

/// Renders a response or an error.
pub fn show<A: Debug>(outcome: Result<A, Status>) -> String {
    match outcome {
        Ok(response) => format!("ok {}", mask(&format!("{response:?}"))),
        Err(status) => rejection(&status),
    }
}

/// Masks server-specific numbers.
fn mask(text: &str) -> String {
    MASKED_FIELDS.iter().fold(text.to_owned(), mask_one)
}

fn mask_one(text: String, name: &&str) -> String {
    let mut parts = text.split(name);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |all, part| format!("{all}{name}#{}", part.trim_start_matches(|c: char| c.is_ascii_digit())))
}

async fn ready(channel: Channel) -> Result<Grpc<Channel>, Status> {
    let mut grpc = Grpc::new(channel);
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    Ok(grpc)
}

/// A request with metadata.
pub fn request<Q>(message: Q, metadata: Metadata) -> Request<Q> {
    let mut request = Request::new(message);
    *request.metadata_mut() = metadata;
    request
}

/// A unary request.
pub fn unary<Q, A>(description: impl Into<String>, path: &'static str, message: Q) -> Call
where
    Q: Message + Clone + 'static,
    A: Message + Default + Debug + 'static,
{
    let path = PathAndQuery::from_static(path);
    Call::new(description.into(), move |channel, metadata| {
        let message = message.clone();
        let path = path.clone();
        async move {
            let response = async {
                let codec = ProstCodec::<Q, A>::default();
                ready(channel).await?.unary(request(message, metadata), path, codec).await
            };
            show(response.await.map(tonic::Response::into_inner))
        }
    })
}

/// A server-streaming request. Only the first response is read.
pub fn first_of_stream<Q, A>(description: impl Into<String>, path: &'static str, message: Q) -> Call
where
    Q: Message + Clone + 'static,
    A: Message + Default + Debug + 'static,
{
    let path = PathAndQuery::from_static(path);
    Call::new(description.into(), move |channel, metadata| {
        let message = message.clone();
        let path = path.clone();
        async move {
            let response = async {
                let codec = ProstCodec::<Q, A>::default();
                let responses = ready(channel).await?.server_streaming(request(message, metadata), path, codec).await?;
                next(responses.into_inner()).await
            };
            show(response.await)
        }
    })
}

async fn next<A>(mut responses: impl Stream<Item = Result<A, Status>> + Unpin) -> Result<A, Status> {
    responses.next().await.unwrap_or_else(|| Err(Status::unknown("the stream ended")))
}

/// A key or a key range.
#[derive(Clone, Debug)]
pub struct Keys {
    pub description: String,
    pub key: Bytes,
    pub end: Bytes,
}

fn keys(description: String, key: &str, end: &str) -> Keys {
    Keys { description, key: Bytes::copy_from_slice(key.as_bytes()), end: Bytes::copy_from_slice(end.as_bytes()) }
}

pub fn single(key: &str) -> Keys {
    keys(key.to_owned(), key, "")
}

/// The range `[key, end)`.
pub fn span(key: &str, end: &str) -> Keys {
    keys(format!("[{key},{end})"), key, end)
}

/// All keys with `prefix`, whose last byte must not be 255.
pub fn prefix(prefix: &str) -> Keys {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().expect("a non-empty prefix") += 1;
    Keys { end: end.into(), ..keys(format!("{prefix}*"), prefix, "") }
}

/// All keys from `key` onward.
pub fn from(key: &str) -> Keys {
    keys(format!("[{key},)"), key, "\0")
}

pub fn everything() -> Keys {
    Keys { description: "everything".to_owned(), ..from("\0") }
}

fn range_request(keys: &Keys) -> RangeRequest {
    RangeRequest { key: keys.key.clone(), range_end: keys.end.clone(), ..Default::default() }
}

pub fn get(keys: &Keys) -> Call {
    range(format!("get {}", keys.description), range_request(keys))
}

pub fn range(description: impl Into<String>, request: RangeRequest) -> Call {
    unary::<_, RangeResponse>(description, "/etcdserverpb.KV/Range", request)
}

pub fn count(keys: &Keys) -> Call {
    range(format!("count {}", keys.description), RangeRequest { count_only: true, ..range_request(keys) })
}

/// Reads keys only, with revisions and versions masked.
pub fn keys_only(keys: &Keys) -> Call {
    let request = RangeRequest { keys_only: true, ..range_request(keys) };
    let Call { description, send } = range(format!("get {} --keys-only", keys.description), request);
    Call::new(description, move |channel, metadata| {
        let pending = send(channel, metadata);
        async move { ["create_revision: ", "mod_revision: ", "version: "].iter().fold(pending.await, mask_one) }
    })
}

pub fn get_serializable(keys: &Keys) -> Call {
    range(
        format!("get {} (serializable)", keys.description),
        RangeRequest { serializable: true, ..range_request(keys) },
    )
}

/// A put whose value equals its key.
pub fn put_request(key: &str) -> PutRequest {
    let key = Bytes::copy_from_slice(key.as_bytes());
    PutRequest { value: key.clone(), key, ..Default::default() }
}

pub fn put(key: &str) -> Call {
    put_as(format!("put {key}"), put_request(key))
}

pub fn put_as(description: impl Into<String>, request: PutRequest) -> Call {
    unary::<_, PutResponse>(description, "/etcdserverpb.KV/Put", request)
}

pub fn put_prev(key: &str) -> Call {
    put_as(format!("put {key} --prev-kv"), PutRequest { prev_kv: true, ..put_request(key) })
}

fn delete_request(keys: &Keys, prev_kv: bool) -> DeleteRangeRequest {
    DeleteRangeRequest { key: keys.key.clone(), range_end: keys.end.clone(), prev_kv }
}

pub fn delete(keys: &Keys) -> Call {
    let request = delete_request(keys, false);
    unary::<_, DeleteRangeResponse>(format!("del {}", keys.description), "/etcdserverpb.KV/DeleteRange", request)
}

pub fn delete_prev(keys: &Keys) -> Call {
    let request = delete_request(keys, true);
    unary::<_, DeleteRangeResponse>(
        format!("del {} --prev-kv", keys.description),
        "/etcdserverpb.KV/DeleteRange",
        request,
    )
}

/// An operation of a transaction.
#[derive(Clone, Debug)]
pub struct Step {
    description: String,
    op: Op,
}

impl Step {
    pub fn get(keys: &Keys) -> Step {
        Step { description: format!("get {}", keys.description), op: Op::RequestRange(range_request(keys)) }
    }

    pub fn put(key: &str) -> Step {
        Step { description: format!("put {key}"), op: Op::RequestPut(put_request(key)) }
    }

    pub fn put_prev(key: &str) -> Step {
        let request = PutRequest { prev_kv: true, ..put_request(key) };
        Step { description: format!("put {key} --prev-kv"), op: Op::RequestPut(request) }
    }

    pub fn put_on(key: &str, lease: i64) -> Step {
        let request = PutRequest { lease, ..put_request(key) };
        Step { description: format!("put {key} --lease {lease:x}"), op: Op::RequestPut(request) }
    }

    pub fn delete(keys: &Keys) -> Step {
        Step {
            description: format!("del {}", keys.description),
            op: Op::RequestDeleteRange(delete_request(keys, false)),
        }
    }

    pub fn delete_prev(keys: &Keys) -> Step {
        Step {
            description: format!("del {} --prev-kv", keys.description),
            op: Op::RequestDeleteRange(delete_request(keys, true)),
        }
    }

    fn nested(txn: Branches) -> Step {
        let (description, request) = txn.request();
        Step { description, op: Op::RequestTxn(request) }
    }
}

/// A transaction. Its compares (`version >= 0`) hold whether or not the keys exist.
#[derive(Clone, Debug, Default)]
pub struct Branches {
    pub compares: Vec<Keys>,
    pub then: Vec<Step>,
    pub or_else: Vec<Step>,
}

impl Branches {
    pub fn then(steps: impl IntoIterator<Item = Step>) -> Branches {
        Branches { then: steps.into_iter().collect(), ..Branches::default() }
    }

    /// The branch that is not taken.
    pub fn or_else(steps: impl IntoIterator<Item = Step>) -> Branches {
        Branches { or_else: steps.into_iter().collect(), ..Branches::default() }
    }

    pub fn compare(mut self, keys: &Keys) -> Branches {
        self.compares.push(keys.clone());
        self
    }

    /// Wraps this transaction in `depth` outer ones.
    pub fn nested(self, depth: usize) -> Branches {
        (0..depth).fold(self, |inner, _| Branches::then([Step::nested(inner)]))
    }

    fn request(self) -> (String, TxnRequest) {
        let list = |steps: &[Step]| steps.iter().map(|step| step.description.clone()).collect::<Vec<_>>().join("; ");
        let compared = self.compares.iter().map(|keys| keys.description.clone()).collect::<Vec<_>>().join(", ");
        let description = format!("txn(if {compared} then {} else {})", list(&self.then), list(&self.or_else));
        let ops = |steps: Vec<Step>| steps.into_iter().map(|step| RequestOp { request: Some(step.op) }).collect();
        let compare = self.compares.iter().map(|keys| Compare {
            result: CompareResult::Greater.into(),
            target: CompareTarget::Version.into(),
            key: keys.key.clone(),
            range_end: keys.end.clone(),
            target_union: Some(TargetUnion::Version(-1)),
        });
        (description, TxnRequest { compare: compare.collect(), success: ops(self.then), failure: ops(self.or_else) })
    }
}

pub fn txn(branches: Branches) -> Call {
    let (description, request) = branches.request();
    unary::<_, TxnResponse>(description, "/etcdserverpb.KV/Txn", request)
}

/// A request to watch keys.
pub fn watch_request(keys: &Keys) -> WatchRequest {
    let create = WatchCreateRequest { key: keys.key.clone(), range_end: keys.end.clone(), ..Default::default() };
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// Creates a watch, reads the first response and drops the stream.
pub fn watch(keys: &Keys) -> Call {
    let message = watch_request(keys);
    Call::new(format!("watch {}", keys.description), move |channel, metadata| {
        let message = message.clone();
        async move { show(async { next(open_watch(channel, metadata, [message]).await?).await }.await) }
    })
}

/// Opens a watch stream that stays open after `requests` are sent.
pub async fn open_watch(
    channel: Channel,
    metadata: Metadata,
    requests: impl IntoIterator<Item = WatchRequest>,
) -> Result<tonic::Streaming<WatchResponse>, Status> {
    let requests: Vec<_> = requests.into_iter().collect();
    let requests = request(tokio_stream::iter(requests).chain(tokio_stream::pending()), metadata);
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    Ok(ready(channel).await?.streaming(requests, path, ProstCodec::default()).await?.into_inner())
}

/// Waits for `count` responses on a watch stream, and adds any surplus that follows. Event responses are sorted, because
/// their order across watchers is unspecified.
pub async fn drain(responses: &mut tonic::Streaming<WatchResponse>, count: usize) -> Vec<String> {
    let mut seen = Vec::new();
    while let Ok(Some(response)) = tokio::time::timeout(read_timeout(seen.len(), count), responses.next()).await {
        let failed = response.is_err();
        seen.push(show(response));
        if failed {
            break;
        }
    }
    assert!(seen.len() >= count, "expected {count} responses: {seen:?}");
    if !seen.iter().any(|response| response.contains("created: true")) {
        seen.sort();
    }
    seen
}

pub fn keep_alive(id: i64) -> Call {
    Call::new(format!("lease keep-alive {id:x}"), move |channel, metadata| async move {
        let response = async {
            let requests = tokio_stream::once(LeaseKeepAliveRequest { id }).chain(tokio_stream::pending());
            let path = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseKeepAlive");
            let codec = ProstCodec::<_, LeaseKeepAliveResponse>::default();
            let responses = ready(channel).await?.streaming(request(requests, metadata), path, codec).await?;
            next(responses.into_inner()).await
        };
        show(response.await)
    })
}

/// Metadata that carries a token.
///
/// # Panics
/// When the token is not a valid header value.
pub fn token(token: &str) -> Metadata {
    let mut metadata = Metadata::new();
    metadata.insert("token", token.parse::<MetadataValue<Ascii>>().expect("the token is a valid header value"));
    metadata
}
