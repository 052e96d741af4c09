//! Enforces the client's deadline. A proposal may still commit afterwards, as it may after a client disconnects.

use super::Handler;
use crate::grpc::call::Call;
use crate::grpc::timeout::deadline_exceeded;
use crate::request::status::status;
use crate::transport::Body;
use tower::{ServiceExt, service_fn};

pub fn deadline(inner: impl Handler<Box<Call>, Body>) -> impl Handler<Box<Call>, Body> {
    service_fn(move |call: Box<Call>| async move {
        let Some(deadline) = call.ctx.deadline else { return inner.oneshot(call).await };
        let method = call.method;
        match tokio::time::timeout_at(deadline, inner.oneshot(call)).await {
            Ok(result) => result,
            // As in etcd. Its clients retry after `DeadlineExceeded`, which could apply a write twice.
            Err(_) if method.is_unsafe_to_repeat() => Err(status(quorate_node::Error::Timeout)),
            Err(_) => Err(deadline_exceeded()),
        }
    })
}
