//! Counts how each call ends for its client, for the console's graphs and for `quorate events`.
//!
//! The member that the client dialed counts it, so forwarding is part of the latency, and a call that no member executes
//! is counted too. Only successful calls have a latency, because a quick error is no good service.

use super::KeyspaceBudget;
use crate::request::headers::STATUS_HEADER;
use crate::request::method::{Kind, Method};
use crate::telemetry::metrics::Traffic;
use http::HeaderMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Code;

/// A client that cancels a call sooner has not run out of patience.
const GIVEN_UP_AFTER: Duration = Duration::from_millis(100);

/// If it is dropped before the response, the client has canceled the call.
#[derive(Default)]
pub struct Outcome(Option<OpenCall>);

struct OpenCall {
    budget: Arc<KeyspaceBudget>,
    method: Method,
    began: Instant,
}

impl Outcome {
    /// Without this, the call is not counted.
    pub fn expect(&mut self, budget: &Arc<KeyspaceBudget>, method: Method) {
        self.0 = Some(OpenCall { budget: Arc::clone(budget), method, began: Instant::now() });
    }

    /// Takes the headers of the response. They have a status only if the call has failed.
    pub fn count(mut self, headers: &HeaderMap) {
        let Some(OpenCall { budget, method, began }) = self.0.take() else { return };
        let code = headers.get(STATUS_HEADER).map_or(Code::Ok, |code| Code::from_bytes(code.as_bytes()));
        let counts = &budget.call_counts;
        if code == Code::Ok {
            if Traffic::READS.contains(&method) {
                counts.count_read(began.elapsed());
            } else if Traffic::WRITES.contains(&method) {
                counts.count_write(began.elapsed());
            }
            return;
        }
        // Probes and administration are not what applications suffer.
        if !method.suits_any_replica() {
            return;
        }
        match code {
            Code::ResourceExhausted => counts.count_rejection(),
            Code::DeadlineExceeded if method.is_expected_to_wait() => {}
            Code::Unavailable | Code::DeadlineExceeded | Code::Internal | Code::DataLoss => counts.count_failure(),
            // The caller's own mistakes, and results such as a missing lease.
            _ => {}
        }
    }
}

impl Drop for Outcome {
    fn drop(&mut self) {
        let Some(OpenCall { budget, method, began }) = self.0.take() else { return };
        let should_be_quick = method.kind() == Kind::Unary && !method.is_expected_to_wait();
        if should_be_quick && method.suits_any_replica() && began.elapsed() >= GIVEN_UP_AFTER {
            budget.call_counts.count_failure();
        }
    }
}
