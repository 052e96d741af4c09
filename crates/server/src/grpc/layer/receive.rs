//! Reads the request of a unary call within the limits that apply before decoding, and records the call's metrics.

use super::Handler;
use crate::grpc::Source;
use crate::grpc::admission::blame_lost_leader;
use crate::grpc::call::{Call, UnaryCall};
use crate::grpc::relay::framed;
use crate::grpc::routing::{Stay, hand_back};
use crate::grpc::tracker::CallTracker;
use crate::grpc::txn_scan::check_txn_ops;
use crate::request::limits::Limit;
use crate::request::method::Method;
use bytes::Bytes;
use quorate_node::budget::{Budget, Charge, Use};
use quorate_node::stages;
use std::sync::Arc;
use tokio::time::Instant;
use tonic::{Code, Status};
use tower::{ServiceExt, service_fn};

/// An anonymous client's login waits in a queue of its own. Its other unary calls do not wait.
fn charge_complete_request(budget: &Budget, method: Method) -> Result<Charge, Status> {
    if method == Method::Authenticate {
        budget.try_charge(Use::Logins, 1).map_err(|_| Limit::LoginQueue.rejection())
    } else {
        Ok(budget.empty(Use::Logins))
    }
}

pub fn receive(inner: impl Handler<UnaryCall, Bytes>) -> impl Handler<Box<Call>, Bytes> {
    service_fn(move |mut call: Box<Call>| {
        // The scope is still active when a canceled future drops its tracker.
        stages::scope(async move {
            let shared = Arc::clone(call.ctx.shared());
            let method = call.method;
            let mut tracker = CallTracker::start(&*shared, &mut call);
            // The reader holds the request's memory reservation until the call ends.
            let mut reader = call.reader();
            let began = Instant::now();
            let message = match call.check_served() {
                Ok(()) => reader.only().await,
                Err(failure) => Err(failure),
            };
            if let Some(stay) = &call.stay {
                stay.attempt.exclude(began.elapsed());
            }
            reader.take_body().drain_in_background(call.executor.as_ref());
            let message = message.and_then(|message| {
                tracker.received(&message);
                if let Some(seat) = &call.ctx.seat {
                    seat.leave(|| charge_complete_request(&call.ctx.budget, method))?;
                }
                check_txn_ops(method, &message, shared.txn_ops_max).map(|()| message)
            });
            let audited = shared.audit_log(method).and(Some(call.requester));
            let ctx = Arc::new(call.ctx);
            let request = message.as_ref().ok().cloned();
            let stay = call.stay.as_ref().filter(|_| request.is_some());
            let result = tokio::select! {
                biased;
                result = inner.oneshot(UnaryCall { ctx: Arc::clone(&ctx), method, audited, message }) => result,
                withdrawn = Stay::withdrawn(stay, request.as_deref()) => withdrawn.and_then(|()| {
                    let frames = futures::stream::iter(request.as_deref().map(framed));
                    Err(hand_back(Source::local(frames)))
                }),
            };
            let result = result.map_err(|failure| blame_lost_leader(&shared, ctx.system.keyspace_name(), failure));
            tracker.observe_keyspace_latency();
            match &result {
                Ok(frame) => {
                    tracker.sent(1, frame.len());
                    tracker.end(Code::Ok);
                }
                Err(failure) => tracker.fail(failure),
            }
            result
        })
    })
}
