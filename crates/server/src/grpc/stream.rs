//! Runs streaming calls.
//!
//! They do not use tonic's generated services, because a tonic stream keeps buffers as large as its largest message
//! until it ends. Idle watches would hold that memory outside the server's limits.

use super::call::Call;
use super::decode;
use super::message::encode;
use super::session::Session;
use crate::request::limits::Limit;
use crate::telemetry::audit::{AuditGuard, outcome};
use crate::transport::{Body, StreamItem};
use bytes::BytesMut;
use futures::stream;
use prost::Message;
use quorate_node::budget::{Charge, Use};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Status};

/// Delay before ending a stream that hit the response memory limit, because its client will reconnect immediately.
const OVERLOAD_BACKOFF: Duration = Duration::from_secs(1);

/// A pull-based response stream, which never runs ahead of a slow client.
pub trait ResponseStream: Send + 'static {
    /// Whether clients resume the stream where it ended. Only such streams are ended at the response memory limit.
    const IS_RESUMABLE: bool = false;

    /// The memory that building a message may take, which the stream reserves first.
    const WORKING_BYTES: usize = 0;

    /// The call's session.
    fn session(&mut self) -> &mut Session;

    /// Appends one or more messages to `out`. Returns `false` at the end of the stream.
    fn next(&mut self, out: &mut Outbox) -> impl Future<Output = Result<bool, Status>> + Send;
}

/// Encoded messages waiting to be sent.
#[derive(Default)]
pub struct Outbox {
    bytes: BytesMut,
    pub messages: u64,
    /// An encoding error, which ends the stream.
    failure: Option<Status>,
}

impl Outbox {
    pub fn push<M: Message>(&mut self, message: &M) {
        if let Err(failure) = encode(message, &mut self.bytes) {
            self.failure = Some(failure);
        }
        self.messages += 1;
    }

    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }
}

/// Wraps `responses` in a response body.
pub fn body<S: ResponseStream>(responses: S) -> Body {
    let stream: Pin<Box<dyn futures::Stream<Item = StreamItem> + Send>> =
        Box::pin(stream::unfold(Some(Box::new(responses)), |responses| async move {
            let mut responses = responses?;
            let mut out = Outbox::default();
            // A waiting stream watches the deadline itself. This check covers streams that always have data ready.
            let mut ready = responses.session().end.check_deadline().map(|()| None);
            if S::WORKING_BYTES > 0 && ready.is_ok() {
                ready = Box::pin(reserve(responses.session(), S::WORKING_BYTES)).await.map(Some);
            }
            let next = match ready {
                Ok(_working) => responses.next(&mut out).await,
                Err(failure) => Err(failure),
            };
            let next = out.failure.take().map_or(next, Err);
            let Session { ctx, tracker, end, .. } = responses.session();
            let next = match next {
                Ok(false) => Ok(false),
                // INVARIANT(stream-rights): the response may be from after the caller lost its rights.
                next => end.rights.check(ctx).and(next),
            };
            let end = match next {
                Ok(true) => match ctx.payer.track_streamed(out.bytes.freeze(), S::IS_RESUMABLE) {
                    Some(bytes) => {
                        tracker.sent(out.messages, bytes.len());
                        return Some((StreamItem::Messages(bytes), Some(responses)));
                    }
                    None => {
                        tokio::time::sleep(OVERLOAD_BACKOFF).await;
                        Err(Limit::ResponseBytes.stream_error())
                    }
                },
                Ok(false) => Ok(()),
                Err(failure) => Err(Limit::end_stream(failure)),
            };
            match &end {
                Ok(()) => tracker.end(Code::Ok),
                Err(failure) => tracker.fail(failure),
            }
            Some((StreamItem::End(end), None))
        }));
    Body::Stream(stream)
}

async fn reserve(Session { ctx, end, .. }: &mut Session, bytes: usize) -> Result<Charge, Status> {
    tokio::select! {
        biased;
        reserved = ctx.budget.reserve(Use::Jobs, bytes) => reserved.map_err(|_| Limit::Memory.rejection()),
        failure = end.reached(ctx) => Err(failure),
    }
}

/// Why a stream did not start, with the session that records it.
pub type Refusal = Box<(Session, Status)>;

/// Starts a server-streaming call.
pub async fn server_streaming<Q, F>(call: Call, handler: fn(Session, Q) -> F) -> Result<Body, Status>
where
    Q: Message + Default + 'static,
    F: Future<Output = Result<Body, Refusal>>,
{
    let shared = Arc::clone(call.ctx.shared());
    let method = call.method;
    let requester = call.requester.clone();
    let mut session = Session::open(call)?;
    let mut message = session.requests.only().await;
    // Anything further that the client sends would stay in memory, unread.
    drop(session.requests.take_body());
    let received = message.as_ref().ok().cloned();
    let guard = shared.audit_log(method).map(|audit| audit.guard(&requester, method, received));
    let mut is_overloaded = false;
    if message.is_ok() {
        message = session.ctx.admission().wait_for_rate(method.class()).await.and(message);
        is_overloaded = message.is_err();
    }
    let request = message.and_then(|message| {
        session.tracker.received(&message);
        decode(message)
    });
    let result = match request {
        Ok(request) => handler(session, request).await,
        Err(failure) => Err(Box::new((session, failure))),
    };
    let result = result.map_err(|refusal| {
        let (mut session, failure) = *refusal;
        session.tracker.fail(&failure);
        failure
    });
    match guard {
        Some(guard) if !is_overloaded => guard.end(None, outcome(&result)).await,
        unneeded => AuditGuard::dismiss(unneeded),
    }
    result
}

/// Starts a bidirectional streaming call.
pub async fn bidi(call: Call, handler: fn(Session) -> Body) -> Result<Body, Status> {
    let shared = Arc::clone(call.ctx.shared());
    let method = call.method;
    let requester = call.requester.clone();
    let session = Session::open(call);
    if let Some(audit) = shared.audit_log(method) {
        audit.record(&requester, method, None, outcome(&session)).await;
    }
    session.map(handler)
}
