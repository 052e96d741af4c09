//! Writes unary calls to the audit log, including those that the client cancels.

use super::Handler;
use crate::grpc::PREFIX_BYTES;
use crate::grpc::call::UnaryCall;
use crate::telemetry::audit::{Requester, outcome};
use bytes::Bytes;
use futures::FutureExt;
use std::sync::Arc;
use tonic::Status;
use tower::{ServiceExt, service_fn};

pub fn audit(inner: impl Handler<UnaryCall, Bytes>) -> impl Handler<UnaryCall, Bytes> {
    service_fn(move |mut call: UnaryCall| match call.audited.take() {
        None => inner.oneshot(call).left_future(),
        // Boxed so that it does not enlarge the future of every call.
        Some(requester) => Box::pin(audited(inner, call, requester)).right_future(),
    })
}

async fn audited(
    inner: impl Handler<UnaryCall, Bytes>,
    call: UnaryCall,
    requester: Requester,
) -> Result<Bytes, Status> {
    let shared = Arc::clone(call.ctx.shared());
    let request = call.message.as_ref().ok().cloned();
    let guard = shared.audit.as_ref().map(|audit| audit.guard(&requester, call.method, request));
    let result = inner.oneshot(call).await;
    if let Some(guard) = guard {
        guard.end(result.as_ref().ok().and_then(|frame| frame.get(PREFIX_BYTES..)), outcome(&result)).await;
    }
    result
}
