//! Tracks a call from start to finish, for metrics, `quorate top` and the slow-request log.

use super::call::Call;
use super::request_keys::RequestKeys;
use crate::grpc::{KeyspaceBudget, SharedState};
use crate::request::method::{Kind, Method};
use crate::telemetry::activity::Usage;
use crate::telemetry::audit::Requester;
use crate::telemetry::traces::CallSpan;
use quorate_core::ClusterId;
use quorate_node::DEFAULT_KEYSPACE;
use quorate_node::stages::{self, Stages};
use std::fmt::Write;
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tonic::{Code, Status};

/// Tracks one call. If dropped before the call ends, it records the call as canceled by the client.
pub struct CallTracker<S: Deref<Target = SharedState>> {
    shared: S,
    method: Method,
    budget: Arc<KeyspaceBudget>,
    keyspace: ClusterId,
    pub requester: Requester,
    /// Those of the latest request, or of a watch's latest event.
    pub keys: RequestKeys,
    start: Instant,
    received_bytes: usize,
    sent_bytes: usize,
    ended: bool,
    /// The call's span, if it is traced and has not ended.
    span: Option<CallSpan>,
}

impl<S: Deref<Target = SharedState>> CallTracker<S> {
    /// Records the start of a call.
    pub fn start(shared: S, call: &mut Call) -> Self {
        shared.metrics.method(call.method).started.increment();
        Self {
            shared,
            method: call.method,
            budget: Arc::clone(&call.ctx.budget),
            keyspace: call.ctx.system.cluster_id(),
            requester: call.requester.clone(),
            keys: RequestKeys::default(),
            start: Instant::now(),
            received_bytes: 0,
            sent_bytes: 0,
            ended: false,
            span: call.span.take(),
        }
    }

    /// Records the time since the call started in the metrics of its keyspace, if that is a named one.
    pub fn observe_keyspace_latency(&self) {
        if self.requester.keyspace.is_some() {
            self.budget.traffic.observe(self.method, self.start.elapsed());
        }
    }

    /// Counts a message from the client.
    pub fn received(&mut self, message: &[u8]) {
        let bytes = message.len();
        self.keys = RequestKeys::of(self.method, message);
        self.record_stream_activity(1, bytes);
        self.received_bytes += bytes;
        self.shared.metrics.method(self.method).received.increment();
        self.shared.metrics.received_bytes.add(bytes as u64);
    }

    /// Counts messages to the client.
    pub fn sent(&mut self, messages: u64, bytes: usize) {
        self.record_stream_activity(0, bytes);
        self.sent_bytes += bytes;
        self.shared.metrics.method(self.method).sent.add(messages);
        self.shared.metrics.sent_bytes.add(bytes as u64);
    }

    /// A stream's messages are counted as they pass, and a unary call is counted once, at its end.
    fn record_stream_activity(&self, requests: u64, bytes: usize) {
        if self.method.kind() != Kind::Unary {
            self.record_activity(Usage { requests, bytes: bytes as u64, micros: 0 }, Instant::now());
        }
    }

    fn record_activity(&self, usage: Usage, now: Instant) {
        self.budget.activity.record(self.keyspace, &self.requester, &self.keys.key, usage, now);
    }

    /// Ends the call with a failure, and counts the rejection if a limit caused it.
    pub fn fail(&mut self, failure: &Status) {
        self.shared.metrics.count_if_limited(failure);
        self.end(failure.code());
    }

    /// Records the end of the call. Later calls to this method do nothing.
    pub fn end(&mut self, code: Code) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }
        if code == Code::PermissionDenied {
            self.shared.metrics.denied.increment();
        }
        let took = self.start.elapsed();
        self.shared.metrics.method(self.method).handled(code, took);
        let stages = stages::recorded();
        self.shared.metrics.stages(self.method, code, &stages);
        if let Some(span) = self.span.take() {
            span.end(code, &stages, self.received_bytes, self.sent_bytes);
        }
        let is_expected = self.method.kind() != Kind::Unary || self.method.is_expected_to_wait();
        if self.method.kind() == Kind::Unary {
            let bytes = (self.received_bytes + self.sent_bytes) as u64;
            let micros = if is_expected { 0 } else { took.as_micros() as u64 };
            self.record_activity(Usage { requests: 1, bytes, micros }, self.start + took);
        }
        if took > self.shared.slow_request && !is_expected {
            let escaped = |key: &[u8]| (!key.is_empty()).then(|| key.escape_ascii().to_string());
            self.shared.metrics.slow_requests.increment();
            let Some(request) = self.shared.slow_requests.admit() else { return };
            let (slow_stage, stages) = describe(&stages, took, code);
            tracing::warn!(
                request,
                method = self.method.path(),
                keyspace = self.requester.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE),
                user = self.requester.user,
                remote = self.requester.connection.as_ref().map(|connection| connection.remote.to_string()),
                key = escaped(&self.keys.key),
                range_end = escaped(&self.keys.range_end),
                took_ms = took.as_secs_f64() * 1e3,
                expected_ms = self.shared.slow_request.as_secs_f64() * 1e3,
                slow_stage,
                stages,
                request_bytes = self.received_bytes,
                response_bytes = self.sent_bytes,
                code = ?code,
                "the request took too long"
            );
        }
    }
}

impl<S: Deref<Target = SharedState>> Drop for CallTracker<S> {
    fn drop(&mut self) {
        self.end(Code::Cancelled);
    }
}

/// Returns the slowest stage and a breakdown such as `queue=0.1ms wal=310.0ms ... front=0.3ms`. `front` is the
/// remaining time, spent in the API layer: reading the request, converting it and waiting for CPU.
///
/// A stage is recorded when it ends. If the client gave up before that, the remaining time is therefore `unfinished`.
fn describe(stages: &Stages, took: Duration, code: Code) -> (&'static str, String) {
    let known: Duration = stages.passed().map(|(_, took)| took).sum();
    let rest = took.saturating_sub(known);
    let rest_name = if matches!(code, Code::Cancelled | Code::DeadlineExceeded) { "unfinished" } else { "front" };
    let mut slowest = rest_name;
    let mut longest = rest;
    let mut text = String::new();
    for (stage, took) in stages.passed() {
        if took > longest {
            slowest = stage.name();
            longest = took;
        }
        let _ = write!(text, "{}={:.1}ms ", stage.name(), took.as_secs_f64() * 1e3);
    }
    let _ = write!(text, "{rest_name}={:.1}ms", rest.as_secs_f64() * 1e3);
    (slowest, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_node::stages::Stage;

    #[test]
    fn reports_the_slowest_stage() {
        let mut stages = Stages::default();
        stages.add(Stage::Wal, Duration::from_millis(310));
        stages.add(Stage::Queue, Duration::from_micros(100));
        let (slowest, text) = describe(&stages, Duration::from_millis(312), Code::Ok);
        assert_eq!((slowest, text.as_str()), ("wal", "queue=0.1ms wal=310.0ms front=1.9ms"));
        assert_eq!(describe(&stages, Duration::from_secs(1), Code::Ok).0, "front");
    }

    #[test]
    fn an_abandoned_call_does_not_blame_the_api_layer() {
        for code in [Code::Cancelled, Code::DeadlineExceeded] {
            let (slowest, text) = describe(&Stages::default(), Duration::from_secs(3), code);
            assert_eq!((slowest, text.as_str()), ("unfinished", "unfinished=3000.0ms"));
        }
    }
}
