//! The state of a streaming call, and the conditions under which the server ends it.

use super::call::Call;
use super::context::RequestContext;
use super::rights::Rights;
use super::timeout::deadline_exceeded;
use super::tracker::CallTracker;
use super::{MessageReader, Rule, SharedState};
use crate::request::status::status;
use bytes::Bytes;
use quorate_node::Node;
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
    /// Fails if the call requires a leader and there is none.
    pub fn open(mut call: Call) -> Result<Self, Status> {
        let mut tracker = CallTracker::start(Arc::clone(call.ctx.shared()), &mut call);
        if let Err(failure) = call.check_leader() {
            call.body.drain_in_background(call.executor.as_ref());
            tracker.fail(&failure);
            return Err(failure);
        }
        Ok(Self {
            requests: call.reader(),
            end: StreamEnd {
                leader_loss: call.requires_leader.then(|| LeaderLoss::new(&call.ctx)),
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

/// Conditions under which the server ends a stream: shutdown, the loss of the caller's rights and, if the client
/// requested them, leader loss and a deadline.
pub struct StreamEnd {
    pub rights: Rights,
    leader_loss: Option<LeaderLoss>,
    deadline: Option<Instant>,
}

/// The number of election timeouts without a leader that a stream survives, as in etcd.
pub const LEADERLESS_TIMEOUTS_MAX: u32 = 3;

/// Detects that the stream's keyspace has been without a leader for a prolonged time.
/// Each stream looks for itself, so that a keyspace without streams needs no timer.
struct LeaderLoss {
    node: Node,
    next_check: Instant,
    leaderless_timeouts: u32,
}

impl LeaderLoss {
    fn new(ctx: &RequestContext) -> Self {
        Self { node: ctx.system.clone(), next_check: Instant::now(), leaderless_timeouts: 0 }
    }

    /// Cancel-safe.
    async fn detected(&mut self) {
        while self.leaderless_timeouts <= LEADERLESS_TIMEOUTS_MAX {
            tokio::time::sleep_until(self.next_check).await;
            self.next_check = Instant::now() + self.node.config().election_timeout;
            self.leaderless_timeouts = if self.node.has_leader() { 0 } else { self.leaderless_timeouts + 1 };
        }
    }
}

impl StreamEnd {
    /// The conditions that apply to every call.
    pub fn new(ctx: &RequestContext, rule: Rule) -> Self {
        Self { rights: Rights::new(ctx, rule), leader_loss: None, deadline: None }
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
        let leader_lost = async {
            match &mut self.leader_loss {
                Some(loss) => loss.detected().await,
                None => std::future::pending().await,
            }
        };
        let deadline_passed = async {
            match self.deadline {
                Some(deadline) => tokio::time::sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            failure = self.rights.lost(ctx) => failure,
            () = ctx.stopping.cancelled() => status(quorate_node::Error::Stopped),
            () = leader_lost => status(quorate_node::Error::NoLeader),
            () = deadline_passed => deadline_exceeded(),
        }
    }
}
