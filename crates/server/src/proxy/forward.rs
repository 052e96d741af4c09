//! Forwards one gRPC call to a member. Requests are read message by message. Responses stream through unchanged unless
//! the namespace must be stripped from their keys.

use super::grpc::Proxy;
use super::membership;
use crate::auth::GATEWAY_HEADER;
use crate::grpc::relay::{framed, relayed_headers, response_data};
use crate::grpc::{self, Encoding, KEYSPACE_HEADER, MessageReader, Source};
use crate::request::limits::{Limit, Payer};
use crate::request::method::{Kind, Method};
use crate::request::status::{rejected, status};
use crate::request::tracked;
use crate::transport::{Body, CHUNK_BYTES, RequestBody, StreamItem};
use bytes::{Bytes, BytesMut};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use http::{HeaderMap, HeaderValue, Request, Response, Uri};
use http_body::Frame;
use http_body_util::{Full, StreamBody};
use parking_lot::Mutex;
use prost::Message;
use quorate_client::{Lane, Movable};
use quorate_core::Rejection;
use quorate_node::budget::{Charge, Use};
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{RangeRequest, TxnRequest};
use quorate_proto::quorate_v1;
use std::sync::{Arc, OnceLock};
use tonic::body::Body as MemberBody;
use tonic::{Code, Status};

/// Limits the memory needed to decode a transaction. Members enforce their own limit, 128 by default.
const TXN_OPS_MAX: usize = 65_536;

/// Forwards one request and returns the member's response.
pub(super) async fn forward(proxy: Arc<Proxy>, lane: Arc<Lane>, request: Request<RequestBody>) -> Response<Body> {
    let (head, body) = request.into_parts();
    // An unknown method might access keys outside the namespace.
    let method = match tracked::method_of(head.uri.path(), &head.headers) {
        Ok(method) => method,
        Err(failure) => return grpc::error_response(&failure),
    };
    let permit = match grpc::take_slot(&proxy.budget, method, &head.extensions) {
        Ok(slot) => slot,
        Err(failure) => {
            proxy.metrics.count(method, failure.code());
            return grpc::error_response(&failure);
        }
    };
    let encoding = Encoding::of(&head.headers);
    let bytes_max = proxy.limits.request_bytes_max;
    let requests = MessageReader::new(
        Source::Client(body),
        encoding,
        Payer::internal(&proxy.budget).received(Use::Requests),
        bytes_max,
    );
    let call = Call {
        proxy,
        lane,
        method,
        headers: forwarded_headers(head.headers),
        outcome: Arc::default(),
        _permit: permit,
    };
    let (keyspace, mut response) = match call.begin(requests).await {
        Ok((keyspace, responses)) => (keyspace, grpc::ok_response(Body::Stream(Box::pin(call.until_end(responses))))),
        Err(failure) => (None, grpc::error_response(&call.end(failure))),
    };
    response.headers_mut().extend(keyspace.map(|name| (KEYSPACE_HEADER, name)));
    response
}

fn forwarded_headers(headers: HeaderMap) -> HeaderMap {
    let mut headers = relayed_headers(headers);
    // Stops members from authenticating the caller as the common name in the proxy's certificate.
    headers.insert(GATEWAY_HEADER, HeaderValue::from_static("*/*"));
    headers
}

/// Whether a call should leave a frozen member. Clients resume their watches and renewals, but a snapshot would have to
/// start over. A second login only issues a second token.
fn is_movable(method: Method) -> bool {
    let is_harmless_twice = !method.can_write() || method == Method::Authenticate;
    is_harmless_twice && method != Method::Snapshot
}

struct Call {
    proxy: Arc<Proxy>,
    /// Shared by all calls on the client's connection.
    lane: Arc<Lane>,
    method: Method,
    headers: HeaderMap,
    /// The final status. The first one set wins, so a request error takes precedence over the reset that it causes.
    outcome: Arc<OnceLock<Status>>,
    _permit: Charge,
}

impl Call {
    /// Sends the call. Returns the keyspace that the member has confirmed, and the stream of response bytes.
    async fn begin(
        &self,
        mut requests: MessageReader,
    ) -> Result<(Option<HeaderValue>, BoxStream<'static, Result<Bytes, Status>>), Status> {
        let response = if self.method.kind() == Kind::Bidi {
            self.send_stream(requests).await?
        } else {
            let request = requests.only().await;
            requests.take_body().drain().await;
            let request = rewrite_request(&self.proxy, self.method, request?)?;
            if self.method == Method::MemberList
                && let Some(proxies) = membership::proxies(&self.proxy).await
            {
                let mut response = BytesMut::new();
                grpc::encode(&proxies, &mut response)?;
                return Ok((None, stream::iter([Ok(response.freeze())]).boxed()));
            }
            self.send_unary(framed(&request)?).await?
        };
        let keyspace = response.headers().get(KEYSPACE_HEADER).cloned();
        let proxy = self.proxy.clone();
        let method = self.method;
        let data = response_data(response, lost);
        if !proxy.namespace.applies_to(method) {
            return Ok((keyspace, data.boxed()));
        }
        let responses = MessageReader::new(
            Source::local(data),
            Encoding::Gzip,
            Payer::internal(&proxy.budget).received(Use::Requests),
            usize::MAX,
        );
        // INVARIANT(refusal-unchanged): the member has already executed the request, so hitting a memory limit here
        // must not look like a rejection.
        let interrupted = |failure| Limit::of(&failure).map_or(failure, Limit::stream_error);
        let responses = rewritten(responses, move |response| proxy.namespace.response(method, response));
        Ok((keyspace, responses.map_err(interrupted).boxed()))
    }

    fn request(&self, body: MemberBody) -> Request<MemberBody> {
        let mut request = Request::new(body);
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = Uri::from_static(tracked::path_of(self.method, &self.headers));
        *request.headers_mut() = self.headers.clone();
        if is_movable(self.method) {
            request.extensions_mut().insert(Movable);
        }
        request
    }

    async fn send_unary(&self, message: Bytes) -> Result<Response<MemberBody>, Status> {
        let attempt = || Some(self.request(MemberBody::new(Full::new(message.clone()))));
        self.proxy.members().forward(&self.lane, attempt).await
    }

    async fn send_stream(&self, requests: MessageReader) -> Result<Response<MemberBody>, Status> {
        let proxy = self.proxy.clone();
        let method = self.method;
        let outcome = self.outcome.clone();
        let frames = rewritten(requests, move |request| rewrite_request(&proxy, method, request))
            .map_ok(Frame::data)
            .map_err(move |failure| outcome.get_or_init(|| failure).clone());
        // The request stream can be consumed only once. An attempt takes it once connected, so retries are possible
        // until then.
        let unread = Arc::new(Mutex::new(Some(frames.boxed())));
        let attempt = || {
            unread.lock().as_ref()?;
            let unread = unread.clone();
            let frames = stream::iter(std::iter::from_fn(move || unread.lock().take())).flatten();
            Some(self.request(MemberBody::new(StreamBody::new(frames))))
        };
        self.proxy.members().forward(&self.lane, attempt).await
    }

    fn until_end(self, responses: BoxStream<'static, Result<Bytes, Status>>) -> impl Stream<Item = StreamItem> {
        stream::unfold((self, responses), async |(call, mut responses)| {
            let next = tokio::select! {
                next = responses.next() => next,
                () = call.proxy.stopping.cancelled(), if call.method.kind() != Kind::Unary => {
                    Some(Err(status(quorate_node::Error::Stopped)))
                }
            };
            let out = match next.unwrap_or_else(|| Err(Status::ok(""))) {
                Ok(data) => StreamItem::Messages(data),
                Err(end) => StreamItem::End(Err(call.end(end))),
            };
            Some((out, (call, responses)))
        })
    }

    /// Records `reason` unless the call already has a final status, and returns the status to send to the client.
    fn end(&self, reason: Status) -> Status {
        self.outcome.get_or_init(|| reason).clone()
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let code = self.outcome.get().map_or(Code::Cancelled, Status::code);
        self.proxy.metrics.count(self.method, code);
        if self.proxy.options.experimental_enable_grpc_logging {
            tracing::info!(method = self.method.path(), ?code, "call finished");
        }
    }
}

/// Validates a request and rewrites it for the members.
fn rewrite_request(proxy: &Proxy, method: Method, mut request: Bytes) -> Result<Bytes, Status> {
    if method == Method::Txn && grpc::has_too_many_ops(&request, TXN_OPS_MAX) {
        return Err(rejected(Rejection::TooManyOps));
    }
    if proxy.options.experimental_serializable_ordering {
        request = linearizable(method, request)?;
    }
    proxy.namespace.request(method, request)
}

fn linearizable(method: Method, request: Bytes) -> Result<Bytes, Status> {
    macro_rules! read {
        ($type:ty) => {{
            let mut read: $type = grpc::decode(request)?;
            read.serializable = false;
            return Ok(read.encode_to_vec().into());
        }};
    }
    match method {
        Method::Range | Method::RangeStream => read!(RangeRequest),
        Method::List => read!(quorate_v1::ListRequest),
        Method::History => read!(quorate_v1::HistoryRequest),
        Method::Diff | Method::ArchiveDiff => read!(quorate_v1::DiffRequest),
        Method::Changes => read!(quorate_v1::ChangesRequest),
        Method::Usage => read!(quorate_v1::UsageRequest),
        Method::Txn => {}
        _ => return Ok(request),
    }
    let mut txn: TxnRequest = grpc::decode(request)?;
    // A transaction with nested transactions goes through the Raft log anyway.
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        if let Some(Op::RequestRange(range)) = &mut op.request {
            range.serializable = false;
        }
    }
    Ok(txn.encode_to_vec().into())
}

/// Applies `rewrite` to each message of `reader` and yields the framed result in chunks, so that a message counts
/// against the memory limit until its last chunk is sent.
fn rewritten(
    reader: MessageReader,
    rewrite: impl Fn(Bytes) -> Result<Bytes, Status> + Send,
) -> impl Stream<Item = Result<Bytes, Status>> + Send {
    stream::try_unfold((reader, rewrite, Bytes::new()), |(mut reader, rewrite, mut rest)| async move {
        if rest.is_empty() {
            let Some(message) = reader.next().await? else { return Ok(None) };
            rest = framed(&rewrite(message)?)?;
        }
        let chunk = rest.split_to(rest.len().min(CHUNK_BYTES));
        Ok(Some((chunk, (reader, rewrite, rest))))
    })
}

fn lost(cause: &str) -> Status {
    Status::unavailable(format!("the proxy lost its connection to the member: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::RequestOp;

    #[test]
    fn serializable_ordering_also_applies_to_transactions() {
        let range = |serializable| RangeRequest { key: "a".into(), serializable, ..RangeRequest::default() };
        let txn = |serializable| {
            let ops = vec![RequestOp { request: Some(Op::RequestRange(range(serializable))) }];
            TxnRequest { compare: Vec::new(), success: ops.clone(), failure: ops }
        };
        assert_eq!(
            linearizable(Method::Range, range(true).encode_to_vec().into()).unwrap(),
            range(false).encode_to_vec()
        );
        assert_eq!(linearizable(Method::Txn, txn(true).encode_to_vec().into()).unwrap(), txn(false).encode_to_vec());
    }
}
