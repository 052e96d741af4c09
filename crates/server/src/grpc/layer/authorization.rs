//! Authenticates the client and applies the method's [`Rule`](crate::grpc::Rule) before the request is read.

use super::Handler;
use crate::grpc::anonymous::trust;
use crate::grpc::call::Call;
use crate::grpc::routing::{Stay, hand_back};
use crate::grpc::tracker::CallTracker;
use crate::grpc::txn_scan::check_txn_ops;
use crate::request::limits::{Load, take_call};
use crate::request::method::{Kind, Method};
use crate::request::status::unknown;
use crate::telemetry::audit::AuditGuard;
use crate::transport::Body;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tower::{ServiceExt, service_fn};

/// How long to wait for the message of an unauthorized call, so that the audit log can describe it.
const REJECTED_READ_TIMEOUT: Duration = Duration::from_millis(100);

pub fn authorization(inner: impl Handler<Box<Call>, Body>) -> impl Handler<Box<Call>, Body> {
    service_fn(move |mut call: Box<Call>| async move {
        // A refused call reaches no handler, and its credentials may need the quorum that is missing.
        if call.method.rule().needs_authentication() && call.refusal.is_none() {
            let stay = call.stay.take();
            let authorized = tokio::select! {
                biased;
                authorized = authorize(&mut call) => authorized,
                withdrawn = Stay::withdrawn(stay.as_ref(), None) => match withdrawn {
                    Ok(()) => return Err(hand_back(std::mem::take(&mut call.body))),
                    Err(failure) => Err(failure),
                },
            };
            call.stay = stay;
            call.requester.user = call.ctx.user().map(str::to_owned);
            if let Err(failure) = authorized {
                return Err(Box::pin(reject(call, failure)).await);
            }
        }
        inner.oneshot(call).await
    })
}

/// This may wait for a password check or for other members, so it audits a call that is given up meanwhile.
async fn authorize(call: &mut Call) -> Result<(), Status> {
    let Call { ctx, requester, method, .. } = call;
    let shared = ctx.audit_log(*method).is_some().then(|| Arc::clone(ctx.shared()));
    let audit = shared.as_ref().and_then(|shared| shared.audit_log(*method));
    let waiting = audit.map(|audit| audit.guard(requester, *method, None));
    let authorized = ctx.authorize(*method).await;
    AuditGuard::dismiss(waiting);
    authorized?;
    trust(&ctx.budget, &ctx.payer);
    let Some(seat) = ctx.seat.take() else { return Ok(()) };
    seat.leave(|| take_call(&ctx.budget, method.class(), Load::of_connection(ctx.payer.account.as_ref())))
}

/// Counts and audits a call that failed authorization, and returns the client's error.
async fn reject(mut call: Box<Call>, failure: Status) -> Status {
    let shared = Arc::clone(call.ctx.shared());
    let method = call.method;
    // In etcd these services fail on their internal KV requests, so the code is `Unknown`.
    let failure = if method.is_concurrency_api() { unknown(failure) } else { failure };
    CallTracker::start(&*shared, &mut call).fail(&failure);
    let mut reader = call.reader();
    // A wrong password is recorded like a failed login, even if the call only reads.
    if let Some(audit) = shared.audit_log(if call.ctx.has_password() { Method::Authenticate } else { method }) {
        let message = match method.kind() {
            Kind::Unary => tokio::time::timeout(REJECTED_READ_TIMEOUT, reader.only()).await.ok().and_then(Result::ok),
            Kind::ServerStream | Kind::Bidi => None,
        };
        let message = message.filter(|message| check_txn_ops(method, message, shared.txn_ops_max).is_ok());
        audit.record(&call.requester, method, message, (failure.code(), failure.message())).await;
    }
    reader.take_body().drain_in_background(call.executor.as_ref());
    failure
}
