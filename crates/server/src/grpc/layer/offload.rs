//! Runs lists on a runtime of their own.
//!
//! A connection's requests share one task, so a list that reads from disk or encodes megabytes would delay all the
//! others. On separate threads it delays none, and the lists of one connection can use several cores.

use super::Handler;
use crate::grpc::SharedState;
use crate::grpc::call::{Reply, UnaryCall};
use crate::os::runtime;
use crate::request::method::Method;
use crate::request::status::status;
use bytes::Bytes;
use futures::FutureExt;
use prost::Message;
use quorate_node::stages;
use std::sync::{Arc, OnceLock};
use tokio::runtime::{Handle, Runtime, RuntimeFlavor};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;
use tower::{ServiceExt, service_fn};

/// A range with a limit of at most this many keys costs less than moving it to another thread and back.
const INLINE_KEYS_MAX: i64 = 16;

/// The threads that execute lists. They start with the first list.
pub struct ListRuntime {
    runtime: OnceLock<Option<Runtime>>,
    memory_bytes: Option<u64>,
}

impl ListRuntime {
    /// The member's memory limits the threads.
    pub fn new(memory_bytes: Option<u64>) -> Self {
        Self { runtime: OnceLock::new(), memory_bytes }
    }

    /// `None` if lists have to stay on the current runtime. A single-threaded one may be a simulation.
    pub fn handle(&self) -> Option<&Handle> {
        let start = || {
            if Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
                return None;
            }
            let runtime = runtime::for_lists(self.memory_bytes);
            runtime.inspect_err(|error| tracing::warn!(%error, "cannot start the threads for lists")).ok()
        };
        self.runtime.get_or_init(start).as_ref().map(Runtime::handle)
    }
}

impl SharedState {
    /// Runs one step of a large read on the threads for lists. Dropping the handle cancels it.
    pub fn spawn_list<F: Future<Output: Send> + Send + 'static>(&self, step: F) -> AbortOnDropHandle<F::Output> {
        let runtime = self.lists.handle().cloned().unwrap_or_else(Handle::current);
        AbortOnDropHandle::new(self.detached.spawn_on(step, &runtime))
    }
}

impl Drop for ListRuntime {
    fn drop(&mut self) {
        // A plain drop would block, which is not allowed in a task.
        if let Some(runtime) = self.runtime.take().flatten() {
            runtime.shutdown_background();
        }
    }
}

pub fn offload(inner: impl Handler<UnaryCall, Reply> + 'static) -> impl Handler<UnaryCall, Reply> {
    service_fn(move |call: UnaryCall| {
        let is_list = call.message.as_ref().is_ok_and(|message| is_list(call.method, message));
        if is_list && call.ctx.lists.handle().is_some() {
            // Boxed so that it does not enlarge the future of every call.
            Box::pin(run_list(inner, call)).right_future()
        } else {
            inner.oneshot(call).left_future()
        }
    })
}

async fn run_list(inner: impl Handler<UnaryCall, Reply> + 'static, call: UnaryCall) -> Result<Reply, Status> {
    let shared = Arc::clone(call.ctx.shared());
    let list = stages::scope(async move { (inner.oneshot(call).await, stages::recorded()) });
    let (reply, recorded) = shared.spawn_list(list).await.map_err(|_| status(quorate_node::Error::Stopped))?;
    recorded.passed().for_each(|(stage, took)| stages::record(stage, took));
    reply
}

/// The fields of a `RangeRequest` that limit its cost.
#[derive(Message)]
struct RangeSize {
    #[prost(bytes = "bytes", tag = "2")]
    range_end: Bytes,
    #[prost(int64, tag = "3")]
    limit: i64,
    #[prost(bool, tag = "9")]
    count_only: bool,
}

/// Whether the call only reads, and may return many keys.
fn is_list(method: Method, message: &Bytes) -> bool {
    let is_large = |range: RangeSize| {
        !range.range_end.is_empty() && !range.count_only && !(1..=INLINE_KEYS_MAX).contains(&range.limit)
    };
    matches!(method, Method::List | Method::History)
        || (method == Method::Range && RangeSize::decode(message.clone()).is_ok_and(is_large))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::RangeRequest;

    #[test]
    fn only_ranges_that_may_return_many_keys_are_lists() {
        for (range_end, limit, count_only, expected) in [
            ("", 0, false, false),
            ("b", 0, false, true),
            ("b", -1, false, true),
            ("b", 500, false, true),
            ("b", 1, false, false),
            ("b", 0, true, false),
        ] {
            let range =
                RangeRequest { key: "a".into(), range_end: range_end.into(), limit, count_only, ..Default::default() };
            let message = range.encode_to_vec().into();
            assert_eq!(is_list(Method::Range, &message), expected, "{range:?}");
            assert!(!is_list(Method::DeleteRange, &message));
        }
    }
}
