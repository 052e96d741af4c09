//! Before etcd 3.6, learners rejected requests with `Unavailable`, the only code on which clients of that era fail
//! over. This layer returns that code to them.

use super::Handler;
use crate::grpc::call::Call;
use crate::request::status::status;
use crate::transport::Body;
use futures::TryFutureExt;
use tonic::Status;
use tower::{ServiceExt, service_fn};

pub fn old_clients(inner: impl Handler<Box<Call>, Body>) -> impl Handler<Box<Call>, Body> {
    service_fn(move |call: Box<Call>| {
        let is_old_client = call.is_old_client;
        inner.oneshot(call).map_err(move |failure| if is_old_client { adapt(failure) } else { failure })
    })
}

fn adapt(failure: Status) -> Status {
    let learner = status(quorate_node::Error::NotSupportedForLearner);
    if failure.code() == learner.code() && failure.message() == learner.message() {
        Status::unavailable(learner.message())
    } else {
        failure
    }
}
