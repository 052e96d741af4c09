//! Forwards one call to a member, and relays its response. A call is sent to another member only if it was not
//! executed, or changes nothing.

use super::origin::{Hop, Origin};
use super::{NOT_SERVED_HEADER, tunnels};
use crate::grpc::admission::Admission;
use crate::grpc::relay::{framed, relayed_headers, response_data};
use crate::grpc::{
    Budget, Encoding, MessageReader, OVERHEAD_BYTES, PREFIX_BYTES, SharedState, Source, error_response, ok_response,
    track_response,
};
use crate::request::connection::Remote;
use crate::request::limits::{Limit, Limiter};
use crate::request::method::{Kind, Method};
use crate::request::status::status;
use crate::transport::{Body, StreamItem};
use bytes::Bytes;
use futures::channel::oneshot;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use http::{HeaderMap, Request, Response, request};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Incoming;
use quorate_core::MemberId;
use quorate_node::Error;
use std::sync::{Arc, OnceLock};
use tonic::Status;

type Reader = MessageReader<Arc<Limiter>>;
type Messages = BoxStream<'static, Result<Bytes, Status>>;

pub(super) struct Forward {
    shared: Arc<SharedState>,
    budget: Arc<Budget>,
    method: Method,
    head: request::Parts,
    /// The only message, with its prefix. `None` if the client sends a stream.
    message: Option<Bytes>,
    /// The stream. It also keeps a single message counted against the in-flight limit.
    requests: Reader,
}

/// A call that a member has accepted.
pub(super) struct Accepted {
    member: MemberId,
    response: Response<Incoming>,
    /// Connects the client's stream to the member.
    connect: oneshot::Sender<Messages>,
}

/// The outcome of a write is unknown.
fn lost(_cause: &str) -> Status {
    status(Error::TimeoutConnectionLost)
}

/// Resolves when a call should stop waiting for `member`. Only renewals do so before the tunnel closes: they are safe to
/// repeat, and a short lease would expire first.
async fn give_up(shared: &SharedState, method: Method, member: MemberId) {
    if method == Method::LeaseKeepAlive {
        tunnels::wait_until_unresponsive(shared, member).await;
    } else {
        std::future::pending().await
    }
}

/// Yields whole messages, each with its prefix.
fn messages(reader: Reader) -> Messages {
    let next = async |mut reader: Reader| reader.next().await?.map(|it| Ok((framed(&it)?, reader))).transpose();
    stream::try_unfold(reader, next).boxed()
}

impl Forward {
    /// Reads the request unless it is a stream, and waits until there is memory for the response.
    pub async fn read(
        shared: &Arc<SharedState>,
        method: Method,
        origin: &Origin,
        request: Request<Source>,
    ) -> Result<Self, Status> {
        let (head, body) = request.into_parts();
        let budget = shared.budgets.of(&origin.keyspace);
        let bytes_max = shared.request_bytes_max + OVERHEAD_BYTES;
        let mut requests = Reader::new(body, Encoding::of(&head.headers), Arc::clone(&budget.inflight), bytes_max);
        let mut message = None;
        if method.kind() != Kind::Bidi {
            let only = requests.only().await;
            requests.take_body().drain_in_background(head.extensions.get());
            message = Some(framed(&only?)?);
        }
        if method.class().policy().may_return_much {
            let admission =
                Admission { node: &shared.system, budget: &budget, remote: Remote::of(head.extensions.get()) };
            admission.wait_for_response_room().await.inspect_err(|failure| shared.metrics.count_if_limited(failure))?;
        }
        Ok(Self { shared: Arc::clone(shared), budget, method, head, message, requests })
    }

    /// The client's headers.
    pub fn headers(&self) -> &HeaderMap {
        &self.head.headers
    }

    /// The request, unless the client sends a stream.
    pub fn message(&self) -> Option<&[u8]> {
        self.message.as_ref()?.get(PREFIX_BYTES..)
    }

    /// `None` if another member should be tried.
    pub async fn send(&mut self, member: MemberId, origin: &Origin, hop: Hop) -> Result<Option<Accepted>, Status> {
        let Some(mut sender) = tunnels::sender(&self.shared, member).await else { return Ok(None) };
        // A stream can be read only once, so it is held back until the member has responded.
        let (connect, connected) = oneshot::channel::<Messages>();
        let body = match &self.message {
            Some(message) => Full::new(message.clone()).map_err(|never| match never {}).boxed_unsync(),
            None => {
                let messages = connected.map(|messages| messages.unwrap_or_else(|_| stream::empty().boxed()));
                StreamBody::new(messages.flatten_stream().map_ok(Frame::data)).boxed_unsync()
            }
        };
        let request = Request::post(format!("http://member{}", self.method.path())).body(body);
        let mut request = request.map_err(|error| Status::internal(error.to_string()))?;
        *request.headers_mut() = relayed_headers(self.head.headers.clone());
        origin.write(request.headers_mut(), hop)?;
        // A call from the JSON gateway has none.
        request.headers_mut().insert(http::header::CONTENT_TYPE, crate::grpc::CONTENT_TYPE);
        let response = tokio::select! {
            biased;
            response = sender.try_send_request(request) => response,
            () = give_up(&self.shared, self.method, member) => return Ok(None),
        };
        match response {
            Ok(response) if response.headers().contains_key(NOT_SERVED_HEADER) => Ok(None),
            Ok(response) => Ok(Some(Accepted { member, response, connect })),
            Err(error) if error.message().is_some() || !self.method.can_write() => Ok(None),
            Err(error) => Err(lost(&error.into_error().to_string())),
        }
    }

    /// The call as if it had just arrived.
    pub fn into_local(mut self) -> Request<Source> {
        let source = self.message.map_or_else(|| self.requests.take_body(), |it| Source::local(stream::iter([Ok(it)])));
        Request::from_parts(self.head, source)
    }

    pub async fn relay(self, Accepted { member, response, connect }: Accepted) -> Response<Body> {
        let Self { shared, budget, method, message, requests, .. } = self;
        shared.metrics.forwarded.increment();
        if let Some(failure) = Status::from_header_map(response.headers()) {
            return error_response(&failure);
        }
        let data = response_data(response.map(|body| body.map_err(|error| lost(&error.to_string()))), lost);
        if method.kind() == Kind::Unary {
            return match data.try_collect::<Vec<Bytes>>().await {
                Ok(chunks) => ok_response(Body::Unary(track_response(&budget, chunks.concat().into()))),
                Err(failure) => error_response(&failure),
            };
        }
        // An invalid request resets the stream. The client gets the cause instead of the reset.
        let invalid = Arc::new(OnceLock::new());
        if message.is_none() {
            let invalid = Arc::clone(&invalid);
            let requests = messages(requests).map_err(move |failure| invalid.get_or_init(|| failure).clone());
            // If the member is gone, the response fails.
            let _ = connect.send(requests.boxed());
        }
        let responses =
            messages(Reader::new(Source::local(data), Encoding::Gzip, Arc::clone(&budget.inflight), usize::MAX));
        let items = stream::unfold(Some(responses), move |open| {
            let shared = Arc::clone(&shared);
            let budget = Arc::clone(&budget);
            let invalid = Arc::clone(&invalid);
            async move {
                let mut responses = open?;
                let next = tokio::select! {
                    next = responses.next() => next,
                    () = give_up(&shared, method, member) => Some(Err(status(Error::TimeoutConnectionLost))),
                    () = shared.stopping.cancelled() => Some(Err(status(Error::Stopped))),
                };
                let item = match next {
                    Some(Ok(message)) => StreamItem::Messages(track_response(&budget, message)),
                    Some(Err(failure)) => {
                        StreamItem::End(Err(Limit::end_stream(invalid.get().cloned().unwrap_or(failure))))
                    }
                    None => StreamItem::End(Ok(())),
                };
                let open = matches!(item, StreamItem::Messages(_)).then_some(responses);
                Some((item, open))
            }
        });
        ok_response(Body::Stream(Box::pin(items)))
    }
}
