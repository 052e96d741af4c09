//! Applies `--max-request-bytes` to unary writes, and the response memory limit to unary responses.

use super::Handler;
use crate::grpc::admission::class_of;
use crate::grpc::call::{Reply, UnaryCall};
use crate::request::limits::{Limit, SMALL_RESPONSE_BYTES_MAX};
use crate::request::status::{rejected, response_dropped};
use bytes::Bytes;
use quorate_core::Rejection;
use quorate_node::budget::Use;
use tokio::time::Instant;
use tonic::Status;
use tower::{ServiceExt, service_fn};

/// A member that is short of memory rejects larger writes, because they would add to it before NOSPACE is raised.
const SMALL_WRITE_BYTES_MAX: usize = 32 << 10;

/// The result of executing a call once.
enum Attempt {
    Responded(Bytes),
    /// The call has changed nothing, and its response was discarded.
    NeedsMemory {
        bytes: usize,
    },
    /// The call has changed nothing, because the node was building too many large responses at once.
    Crowded,
}

pub fn size_limits(inner: impl Handler<UnaryCall, Reply>) -> impl Handler<UnaryCall, Bytes> {
    service_fn(move |call: UnaryCall| async move {
        let is_too_large = call.message.as_ref().is_ok_and(|bytes| bytes.len() > call.ctx.request_bytes_max);
        if call.method.is_proposed() && is_too_large {
            return Err(rejected(Rejection::RequestTooLarge));
        }
        let is_large = call.message.as_ref().is_ok_and(|bytes| bytes.len() > SMALL_WRITE_BYTES_MAX);
        if is_large && call.method.is_proposed() && call.ctx.budget.is_short() {
            return Err(Limit::Memory.rejection());
        }
        match attempt(&call, inner.oneshot(call.clone()).await)? {
            Attempt::Responded(frame) => Ok(frame),
            // Boxed so that it does not enlarge the future of every call.
            unfinished => Box::pin(repeat_with_memory(inner, &call, unfinished)).await,
        }
    })
}

/// Waits for memory and executes the call again. Waiting with its response would hold the memory that is lacking.
async fn repeat_with_memory(
    inner: impl Handler<UnaryCall, Reply>,
    call: &UnaryCall,
    mut last: Attempt,
) -> Result<Bytes, Status> {
    let admission = call.ctx.admission();
    let began = Instant::now();
    loop {
        let reply = match last {
            Attempt::Responded(frame) => return Ok(frame),
            Attempt::NeedsMemory { bytes } => {
                let (turn, _reservation) = admission.wait_for_response_memory(bytes, began).await?;
                turn.finish(true);
                match inner.oneshot(call.clone()).await {
                    Ok(Reply { frame, .. }) if frame.len() <= bytes + SMALL_RESPONSE_BYTES_MAX => {
                        return Ok(call.ctx.payer.track(frame));
                    }
                    reply => reply,
                }
            }
            // Such calls take turns, or they would crowd each other out again.
            Attempt::Crowded => {
                let turn = admission.wait_for_response_turn(began).await?;
                let reply = inner.oneshot(call.clone()).await;
                turn.finish(reply.is_ok());
                reply
            }
        };
        last = attempt(call, reply)?;
    }
}

fn only_reads(call: &UnaryCall) -> bool {
    call.message.as_ref().is_ok_and(|message| class_of(call.method, message).policy().may_return_much)
}

fn attempt(call: &UnaryCall, reply: Result<Reply, Status>) -> Result<Attempt, Status> {
    let ctx = &call.ctx;
    let Reply { frame, has_changed } = match reply {
        Ok(reply) => reply,
        Err(failure) if Limit::ResponseBytes.has_rejected(&failure) && only_reads(call) => {
            return Ok(Attempt::Crowded);
        }
        Err(failure) => return Err(failure),
    };
    let bytes = frame.len();
    // INVARIANT(refusal-unchanged): a rejection means that nothing happened, so a call that modified state is never
    // rejected.
    if has_changed {
        // Writes that were admitted together can all return large values.
        let is_over_cap = || ctx.budget.used(Use::Responses) / 2 >= ctx.node.config().answer_bytes_max;
        if bytes > SMALL_RESPONSE_BYTES_MAX && is_over_cap() || ctx.payer.must_drop(bytes) {
            return Err(response_dropped());
        }
        return Ok(Attempt::Responded(ctx.payer.track(frame)));
    }
    Ok(ctx.payer.try_track(frame).map_or(Attempt::NeedsMemory { bytes }, Attempt::Responded))
}
