//! Lets a unary call [wait for room](crate::grpc::admission).

use super::Handler;
use crate::grpc::admission::class_of;
use crate::grpc::call::UnaryCall;
use bytes::Bytes;
use std::sync::Arc;
use tower::{ServiceExt, service_fn};

pub fn admission(inner: impl Handler<UnaryCall, Bytes>) -> impl Handler<UnaryCall, Bytes> {
    service_fn(move |call: UnaryCall| async move {
        let class = call.message.as_ref().ok().map(|message| class_of(call.method, message));
        let ctx = Arc::clone(&call.ctx);
        let mut place = None;
        if let Some(class) = class {
            ctx.admission().wait_for_rate(class).await?;
            place = ctx.admission().wait_for_place(class).await?;
        }
        let response = inner.oneshot(call).await;
        if let Some(place) = place {
            place.finish(response.is_ok());
        }
        response
    })
}
