//! The state of a streaming call, and the conditions under which the server ends it.

use super::call::Call;
use super::context::RequestContext;
use super::rights::Rights;
use super::routing::StreamStay;
use super::timeout::deadline_exceeded;
use super::tracker::CallTracker;
use super::{MessageReader, Rule, SharedState};
use crate::request::status::status;
use bytes::Bytes;
use std::sync::Arc;
use tokio::time::Instant;
use tonic::Status;

/// The state passed to a streaming handler.
pub struct Session {
    /// The client's request context.
    pub ctx: RequestContext,
    /// The messages that the client sends.
    pub requests: MessageReader,
    /// Conditions under which the server ends the stream.
    pub end: StreamEnd,
    /// Records the call's metrics.
    pub tracker: CallTracker<Arc<SharedState>>,
}

impl Session {
    /// Starts a streaming call.
    ///
    /// # Errors
    /// Fails if routing has refused the call.
    pub fn open(mut call: Call) -> Result<Self, Status> {
        let mut tracker = CallTracker::start(Arc::clone(call.ctx.shared()), &mut call);
        if let Err(failure) = call.check_served() {
            call.body.drain_in_background(call.executor.as_ref());
            tracker.fail(&failure);
            return Err(failure);
        }
        Ok(Self {
            requests: call.reader(),
            end: StreamEnd {
                stay: StreamStay::of_stream(&call.plan),
                deadline: call.ctx.deadline,
                ..StreamEnd::new(&call.ctx, call.method.rule())
            },
            ctx: call.ctx,
            tracker,
        })
    }

    /// The client's next message, or `None` once it has closed its side. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the message is invalid or a [`StreamEnd`] condition is met.
    pub async fn next_request(&mut self) -> Result<Option<Bytes>, Status> {
        tokio::select! {
            biased;
            request = self.requests.next() => self.end.rights.check(&self.ctx).and(request),
            failure = self.end.reached(&self.ctx) => Err(failure),
        }
    }
}

/// Conditions under which the server ends a stream: shutdown, the loss of the caller's rights, a replica that
/// should no longer serve it, and the client's deadline.
pub struct StreamEnd {
    pub rights: Rights,
    pub stay: StreamStay,
    deadline: Option<Instant>,
}

impl StreamEnd {
    /// The conditions that apply to every call.
    pub fn new(ctx: &RequestContext, rule: Rule) -> Self {
        Self { rights: Rights::new(ctx, rule), stay: StreamStay::of_waiter(), deadline: None }
    }

    /// Checks the client's deadline.
    ///
    /// # Errors
    /// Returns `DeadlineExceeded` if it has passed.
    pub fn check_deadline(&self) -> Result<(), Status> {
        match self.deadline {
            Some(deadline) if Instant::now() >= deadline => Err(deadline_exceeded()),
            Some(_) | None => Ok(()),
        }
    }

    /// Resolves when the stream must end, with the reason.
    pub async fn reached(&mut self, ctx: &RequestContext) -> Status {
        let deadline_passed = async {
            match self.deadline {
                Some(deadline) => tokio::time::sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            failure = self.rights.lost(ctx) => failure,
            () = ctx.stopping.cancelled() => status(quorate_node::Error::Stopped),
            failure = self.stay.ended(ctx) => failure,
            () = deadline_passed => deadline_exceeded(),
        }
    }
}
