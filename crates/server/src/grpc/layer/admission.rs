//! Lets a unary call [wait for room](crate::grpc::admission), and audits it if it ends there.
//!
//! The audit layer comes after this one, so that a write keeps its place while it waits for the audit log.

use super::Handler;
use crate::grpc::admission::class_of;
use crate::grpc::call::UnaryCall;
use crate::grpc::context::RequestContext;
use crate::request::limits::Place;
use crate::telemetry::audit::AuditGuard;
use bytes::Bytes;
use std::sync::Arc;
use tonic::{Code, Status};
use tower::{ServiceExt, service_fn};

pub fn admission(inner: impl Handler<UnaryCall, Bytes>) -> impl Handler<UnaryCall, Bytes> {
    service_fn(move |call: UnaryCall| async move {
        let ctx = Arc::clone(&call.ctx);
        let place = match &call.message {
            Ok(message) => admit(&ctx, &call, message).await?,
            Err(_) => None,
        };
        let response = inner.oneshot(call).await;
        if let Some(place) = place {
            place.finish(response.is_ok());
        }
        response
    })
}

async fn admit<'a>(ctx: &'a RequestContext, call: &UnaryCall, message: &Bytes) -> Result<Option<Place<'a>>, Status> {
    let class = class_of(call.method, message);
    let audit = ctx.audit.as_ref().zip(call.audited.as_ref());
    let waiting = audit.map(|(audit, requester)| audit.guard(requester, call.method, Some(message.clone())));
    let admitted = match ctx.admission().wait_for_rate(class).await {
        Ok(()) => ctx.admission().wait_for_place(class).await,
        Err(failure) => Err(failure),
    };
    match (waiting, admitted) {
        // An overload leaves too little CPU to log its rejections.
        (Some(waiting), Err(failure)) if failure.code() != Code::ResourceExhausted => {
            // Boxed so that it does not enlarge the future of every call.
            Box::pin(waiting.end(None, (failure.code(), failure.message()))).await;
            Err(failure)
        }
        (waiting, admitted) => {
            AuditGuard::dismiss(waiting);
            admitted
        }
    }
}
