//! Applies the [backlog limit](crate::request::limits::Backlog) to writes of keys and to new leases. Reads, renewals and
//! administration are exempt, so that leases survive an overload and an operator can act on it.

use super::Handler;
use crate::grpc::call::{Reply, UnaryCall};
use crate::request::limits::Limit;
use crate::request::method::Method;
use std::sync::Arc;
use tower::{ServiceExt, service_fn};

pub(super) fn is_limited(method: Method) -> bool {
    matches!(method, Method::Put | Method::PutWithTtl | Method::Txn | Method::DeleteRange | Method::LeaseGrant)
}

pub fn backlog(inner: impl Handler<UnaryCall, Reply>) -> impl Handler<UnaryCall, Reply> {
    service_fn(move |call: UnaryCall| async move {
        let budget = is_limited(call.method).then(|| Arc::clone(&call.ctx.budget));
        let admitted = budget.as_ref().map(|budget| budget.backlog.admit().ok_or_else(|| Limit::Backlog.rejection()));
        let admitted = admitted.transpose()?;
        let reply = inner.oneshot(call).await;
        if let Some(admitted) = admitted {
            admitted.finish(reply.is_ok());
        }
        reply
    })
}
