//! Applies `--max-request-bytes` to unary writes, and the response memory limit to unary responses.

use super::Handler;
use crate::grpc::call::{Reply, UnaryCall};
use crate::grpc::response_memory::{RESPONSE_BYTES_UNTRACKED, track_response, try_track_response};
use crate::request::limits::Limit;
use crate::request::status::{rejected, response_dropped};
use bytes::Bytes;
use quorate_core::Rejection;
use std::sync::Arc;
use tower::{ServiceExt, service_fn};

pub fn size_limits(inner: impl Handler<UnaryCall, Reply>) -> impl Handler<UnaryCall, Bytes> {
    service_fn(move |call: UnaryCall| async move {
        let ctx = Arc::clone(&call.ctx);
        if call.method.is_proposed() && call.message.as_ref().is_ok_and(|bytes| bytes.len() > ctx.request_bytes_max) {
            return Err(rejected(Rejection::RequestTooLarge));
        }
        let Reply { frame, has_changed } = inner.oneshot(call).await?;
        // INVARIANT(refusal-unchanged): a rejection means that nothing happened, so a call that modified state is never
        // rejected.
        if has_changed {
            // Writes that were admitted together can all return large values.
            let is_overdrawn = ctx.budget.response_bytes.used() / 2 >= ctx.node.config().answer_bytes_max;
            if is_overdrawn && frame.len() > RESPONSE_BYTES_UNTRACKED {
                return Err(response_dropped());
            }
            Ok(track_response(&ctx.budget, frame))
        } else {
            try_track_response(&ctx.budget, frame).ok_or_else(|| Limit::ResponseBytes.rejection())
        }
    })
}
