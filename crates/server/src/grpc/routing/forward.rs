//! Forwards one call to a member, and relays its response. A call is sent to another member only if it was not
//! executed, or changes nothing.

use super::origin::{Hop, Origin};
use super::tunnels::Lane;
use super::{NOT_SERVED_HEADER, tunnels};
use crate::grpc::admission::{Admission, class_of, take_slot};
use crate::grpc::anonymous::{Seat, Standing, trust};
use crate::grpc::relay::{framed, relayed_headers, response_data};
use crate::grpc::{
    Encoding, KeyspaceBudget, MessageReader, OVERHEAD_BYTES, PREFIX_BYTES, SharedState, Source, error_response,
    ok_response,
};
use crate::request::connection::Remote;
use crate::request::limits::{Limit, Load, Payer, take_login};
use crate::request::method::{Kind, Method};
use crate::request::status::{response_dropped, status};
use crate::request::tracked;
use crate::transport::{Body, ReadAhead, StreamItem};
use bytes::Bytes;
use futures::channel::oneshot;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use http::{HeaderMap, Request, Response, request};
use http_body::Frame;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Incoming;
use prost::Message;
use quorate_core::MemberId;
use quorate_node::Error;
use quorate_node::budget::{COVERED_BYTES_MAX, Charge, Use};
use quorate_proto::etcdserverpb::WatchResponse;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

type Messages = BoxStream<'static, Result<Bytes, Status>>;

pub(super) struct Forward {
    shared: Arc<SharedState>,
    budget: Arc<KeyspaceBudget>,
    payer: Payer,
    method: Method,
    lane: Lane,
    head: request::Parts,
    /// The only message, with its prefix. `None` if the client sends a stream.
    message: Option<Bytes>,
    /// The stream. It also keeps a single message counted against the in-flight limit.
    requests: MessageReader,
    /// How long the client took to send the only message.
    pub upload_time: Duration,
}

/// A call that a member has accepted.
pub(super) struct Accepted {
    member: MemberId,
    /// Those of the request, in case it must be sent again.
    headers: HeaderMap,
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
async fn give_up(shared: &SharedState, method: Method, member: MemberId, lane: Lane) {
    if method == Method::LeaseKeepAlive {
        tunnels::wait_until_unresponsive(shared, member, lane).await;
    } else {
        std::future::pending().await
    }
}

/// Yields whole messages, each with its prefix. Those that have arrived together are joined, until they reach
/// `batch_bytes`.
fn messages(reader: MessageReader, batch_bytes: usize) -> Messages {
    let next = move |mut reader: MessageReader| async move {
        let Some(first) = reader.next().await? else { return Ok(None) };
        let mut batch = Vec::from(framed(&first)?);
        while batch.len() < batch_bytes
            && let Some(message) = reader.take_message()?
        {
            batch.extend_from_slice(&framed(&message)?);
        }
        Ok(Some((batch.into(), reader)))
    };
    stream::try_unfold(reader, next).boxed()
}

fn data(response: Response<Incoming>) -> Messages {
    response_data(response.map(|body| body.map_err(|error| lost(&error.to_string()))), lost).boxed()
}

/// Whether a watch response, with its prefix, shows that a watcher was authorized.
fn confirms_watcher(message: &Bytes) -> bool {
    WatchResponse::decode(message.slice(PREFIX_BYTES..)).is_ok_and(|response| response.created && !response.canceled)
}

/// Returns a unary response, or its size if there is no memory for it and the call `may_repeat`.
async fn receive_if_it_fits(
    payer: &Payer,
    response: Response<Incoming>,
    reserved: Option<Charge>,
    may_repeat: bool,
) -> Result<Result<Bytes, usize>, Status> {
    let mut data = data(response);
    let mut message = Vec::new();
    while message.len() < PREFIX_BYTES
        && let Some(chunk) = data.try_next().await?
    {
        message.extend_from_slice(&chunk);
    }
    let Some(&[_, length @ ..]) = message.first_chunk::<PREFIX_BYTES>() else { return Ok(Ok(message.into())) };
    let bytes = PREFIX_BYTES + u32::from_be_bytes(length) as usize;
    let _charge = match reserved.filter(|charge| charge.amount() >= bytes).or_else(|| payer.reserve_response(bytes)) {
        Some(charge) => charge,
        None if may_repeat => return Ok(Err(bytes)),
        // INVARIANT(refusal-unchanged): the call may have had effects.
        None if payer.must_drop(bytes) => return Err(response_dropped()),
        None => payer.charge_response(bytes),
    };
    message.reserve_exact(bytes.saturating_sub(message.len()));
    while let Some(chunk) = data.try_next().await? {
        message.extend_from_slice(&chunk);
    }
    Ok(Ok(payer.track(message.into())))
}

impl Forward {
    /// Reads the request unless it is a stream, and waits until there is memory for the response. Only a replica can
    /// judge the caller, so a doubted call gives up its `slot` until its request is complete.
    pub async fn read(
        shared: &Arc<SharedState>,
        method: Method,
        origin: &Origin,
        request: Request<Source>,
        slot: &mut Option<Charge>,
    ) -> Result<Self, Status> {
        let (head, body) = request.into_parts();
        let budget = shared.budgets.of(&origin.keyspace);
        let bytes_max = shared.request_bytes_max + OVERHEAD_BYTES;
        let payer = Payer::of(&budget, &head.extensions);
        let standing = Standing::of(&budget, payer.account.as_ref());
        let needs_seat = standing == Standing::Doubted && body.peek().is_none();
        let mut requests = MessageReader::new(body, Encoding::of(&head.headers), standing.received(&payer), bytes_max);
        let mut message = None;
        let began = Instant::now();
        if method.kind() != Kind::Bidi {
            let only = if needs_seat {
                *slot = None;
                Seat::take(&budget, Remote::of(head.extensions.get())).unless_evicted(requests.only()).await.flatten()
            } else {
                requests.only().await
            };
            requests.take_body().drain_in_background(head.extensions.get());
            message = Some(framed(&only?)?);
            if method == Method::Authenticate {
                *slot = Some(take_login(&budget, payer.account.as_ref())?);
            } else if needs_seat {
                *slot = Some(take_slot(&budget, method, &head.extensions)?);
            }
        }
        let upload_time = began.elapsed();
        let lane = Lane::of(method, Load::of(&head.extensions));
        let call =
            Self { shared: Arc::clone(shared), budget, payer, method, lane, head, message, requests, upload_time };
        if method.class().policy().may_return_much {
            call.admission().wait_for_response_room().await?;
        }
        Ok(call)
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
        let mut headers = relayed_headers(self.head.headers.clone());
        origin.write(&mut headers, hop)?;
        // A call from the JSON gateway has none.
        headers.insert(http::header::CONTENT_TYPE, crate::grpc::CONTENT_TYPE);
        self.send_with(member, headers).await
    }

    async fn send_with(&mut self, member: MemberId, headers: HeaderMap) -> Result<Option<Accepted>, Status> {
        let Some(mut sender) = tunnels::sender(&self.shared, member, self.lane).await else { return Ok(None) };
        // A stream can be read only once, so it is held back until the member has responded.
        let (connect, connected) = oneshot::channel::<Messages>();
        let body = match &self.message {
            Some(message) => Full::new(message.clone()).map_err(|never| match never {}).boxed_unsync(),
            None => {
                let messages = connected.map(|messages| messages.unwrap_or_else(|_| stream::empty().boxed()));
                StreamBody::new(messages.flatten_stream().map_ok(Frame::data)).boxed_unsync()
            }
        };
        let request = Request::post(format!("http://member{}", tracked::path_of(self.method, &headers))).body(body);
        let mut request = request.map_err(|error| Status::internal(error.to_string()))?;
        *request.headers_mut() = headers.clone();
        let response = tokio::select! {
            biased;
            response = sender.try_send_request(request) => response,
            () = give_up(&self.shared, self.method, member, self.lane) => return Ok(None),
        };
        match response {
            Ok(response) if response.headers().contains_key(NOT_SERVED_HEADER) => Ok(None),
            Ok(response) => Ok(Some(Accepted { member, headers, response, connect })),
            Err(error) if error.message().is_some() || !self.method.can_write() => Ok(None),
            Err(error) => Err(lost(&error.into_error().to_string())),
        }
    }

    /// The call as if it had just arrived.
    pub fn into_local(mut self) -> Request<Source> {
        let source = self.message.map_or_else(|| self.requests.take_body(), Source::again);
        Request::from_parts(self.head, source)
    }

    fn admission(&self) -> Admission<'_> {
        let remote = Remote::of(self.head.extensions.get());
        Admission { node: &self.shared.system, budget: &self.budget, payer: &self.payer, remote }
    }

    /// Receives a unary response. If that does not fit and the call only reads, waits for memory and sends it again.
    async fn receive_unary(&mut self, mut accepted: Accepted) -> Result<Bytes, Status> {
        let request = self.message().unwrap_or_default();
        let only_reads = class_of(self.method, request).policy().may_return_much;
        let began = Instant::now();
        let mut reserved: Option<Charge> = None;
        loop {
            let bytes = match receive_if_it_fits(&self.payer, accepted.response, reserved.take(), only_reads).await? {
                Ok(message) => return Ok(message),
                Err(bytes) => bytes,
            };
            let waited = self.admission().wait_for_response_memory(bytes, began).await;
            let (turn, charge) = waited.inspect_err(|failure| self.shared.metrics.count_if_limited(failure))?;
            turn.finish(true);
            reserved = Some(charge);
            let resent = self.send_with(accepted.member, accepted.headers).await?;
            accepted = resent.ok_or_else(|| lost("the member no longer serves"))?;
        }
    }

    pub async fn relay(mut self, accepted: Accepted) -> Response<Body> {
        self.shared.metrics.forwarded.increment();
        if let Some(failure) = Status::from_header_map(accepted.response.headers()) {
            return error_response(&failure);
        }
        if self.method.rule().needs_authentication() {
            trust(&self.budget, &self.payer);
        }
        if self.method.kind() == Kind::Unary {
            return match self.receive_unary(accepted).await {
                Ok(message) => ok_response(Body::Unary(message)),
                Err(failure) => error_response(&failure),
            };
        }
        let Accepted { member, response, connect, .. } = accepted;
        let Self { shared, budget, payer, method, lane, message, requests, .. } = self;
        // An invalid request resets the stream. The client gets the cause instead of the reset.
        let invalid = Arc::new(OnceLock::new());
        if message.is_none() {
            let invalid = Arc::clone(&invalid);
            // Both members spend more on a frame than on a small message, in the one task that serves the whole tunnel.
            let requests =
                messages(requests, COVERED_BYTES_MAX).map_err(move |failure| invalid.get_or_init(|| failure).clone());
            // If the member is gone, the response fails.
            let _ = connect.send(requests.boxed());
        }
        let received = Payer::internal(&payer.budget).received(Use::Requests);
        let responses =
            messages(MessageReader::new(Source::local(data(response)), Encoding::Gzip, received, usize::MAX), 0);
        let mut newcomer = (method == Method::Watch).then(|| payer.clone());
        let responses = responses.inspect_ok(move |message| {
            if let Some(payer) = newcomer.take_if(|_| confirms_watcher(message)) {
                trust(&budget, &payer);
            }
        });
        let items = stream::unfold(Some(responses), move |open| {
            let shared = Arc::clone(&shared);
            let payer = payer.clone();
            let invalid = Arc::clone(&invalid);
            async move {
                let mut responses = open?;
                let next = tokio::select! {
                    next = responses.next() => next,
                    () = give_up(&shared, method, member, lane) => Some(Err(status(Error::TimeoutConnectionLost))),
                    () = shared.stopping.cancelled() => Some(Err(status(Error::Stopped))),
                };
                let item = match next {
                    Some(Ok(message)) => payer.track_streamed(message, method == Method::Watch).map_or_else(
                        || StreamItem::End(Err(Limit::ResponseBytes.stream_error())),
                        StreamItem::Messages,
                    ),
                    Some(Err(failure)) => {
                        StreamItem::End(Err(Limit::end_stream(invalid.get().cloned().unwrap_or(failure))))
                    }
                    None => StreamItem::End(Ok(())),
                };
                let open = matches!(item, StreamItem::Messages(_)).then_some(responses);
                Some((item, open))
            }
        });
        let mut response = ok_response(Body::Stream(Box::pin(items)));
        response.extensions_mut().insert(ReadAhead(tunnels::STREAM_WINDOW_BYTES as usize));
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_node::budget::Budget;

    #[tokio::test]
    async fn small_messages_share_a_frame_and_none_waits_for_the_next() {
        let sent = framed(&[7; 11]).unwrap().repeat(200);
        let unfinished = &sent[..3];
        let arrived = stream::iter([Ok([&sent, unfinished].concat().into())]).chain(stream::pending());
        let received = Payer::internal(&Budget::new(None)).received(Use::Requests);
        let reader = MessageReader::new(Source::local(arrived), Encoding::Gzip, received, usize::MAX);
        let frames: Vec<Bytes> = messages(reader, 2048).take(2).try_collect().await.unwrap();
        assert_eq!(frames[0].len(), 2048);
        assert_eq!(frames.concat(), sent);
    }
}
