//! Metrics of the API layer, named as in etcd. Recording costs a few relaxed atomics per request: metrics are looked up
//! by index, and labels are formatted only during a scrape.

use super::health_checks::CheckMetrics;
use super::holders::Holders;
use crate::request::limits::Limit;
use crate::request::method::{Kind, Method};
use crate::telemetry::close::CloseCounters;
use http::{HeaderMap, HeaderName};
use parking_lot::Mutex;
use quorate_node::metrics::Value;
use quorate_node::stages::{Stage, Stages};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Code, Status};

pub use quorate_node::metrics::Histogram;

/// A monotonic counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds 1.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `amount`.
    pub fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Relaxed);
    }

    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

impl Value for &Counter {
    fn to_f64(self) -> f64 {
        self.0.to_f64()
    }
}

/// gRPC has the codes 0 to 16.
const CODES: usize = 17;

/// Buckets for stage latency, in seconds. They range from in-memory work to a failing disk.
const STAGE_BOUNDS: &[f64] =
    &[0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// Metrics of the gRPC proxy.
#[derive(Debug)]
pub struct ProxyMetrics {
    /// Finished calls, by method and status code.
    pub handled: Vec<[Counter; CODES]>,
    /// Connections closed by a limit.
    pub closes: CloseCounters,
}

impl Default for ProxyMetrics {
    fn default() -> Self {
        Self { handled: Method::ALL.iter().map(|_| Default::default()).collect(), closes: CloseCounters::default() }
    }
}

impl ProxyMetrics {
    /// Counts a finished call.
    pub fn count(&self, method: Method, code: Code) {
        self.handled[method as usize][code as usize].increment();
    }
}

/// Metrics of one method, aligned to a cache line to avoid false sharing between methods.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct MethodMetrics {
    /// Calls started.
    pub started: Counter,
    /// Messages from clients.
    pub received: Counter,
    /// Messages to clients.
    pub sent: Counter,
    pub handled: [Counter; CODES],
    pub latency: Option<Histogram>,
    /// Latency of failed and of successful calls, for the methods that etcd reports as requests.
    pub requests: Option<[Histogram; 2]>,
}

impl MethodMetrics {
    /// Records a finished call.
    pub fn handled(&self, code: Code, took: Duration) {
        self.handled[code as usize].increment();
        if let Some(latency) = &self.latency {
            latency.observe(took);
        }
        if let Some(requests) = &self.requests {
            requests[usize::from(code == Code::Ok)].observe(took);
        }
    }
}

/// The latency of one named keyspace's reads and writes. The metrics of a method cover all keyspaces together.
#[derive(Debug)]
pub struct Traffic {
    /// The calls in [`Traffic::READS`].
    pub reads: Histogram,
    /// The calls in [`Traffic::WRITES`].
    pub writes: Histogram,
}

impl Default for Traffic {
    fn default() -> Self {
        Self { reads: Histogram::for_requests(), writes: Histogram::for_requests() }
    }
}

impl Traffic {
    /// The methods that count as reads.
    pub const READS: &[Method] = &[Method::Range];
    /// The methods that count as writes.
    pub const WRITES: &[Method] = &[Method::Put, Method::DeleteRange, Method::Txn];

    /// Records a finished call, if it is a read or a write.
    pub fn observe(&self, method: Method, took: Duration) {
        if Self::READS.contains(&method) {
            self.reads.observe(took);
        } else if Self::WRITES.contains(&method) {
            self.writes.observe(took);
        }
    }
}

/// How many client API minor versions get their own label. Clients control the value, so cardinality must be limited.
pub const CLIENT_API_MINORS: usize = 16;

/// Metrics of the API layer.
#[derive(Debug, Default)]
pub struct Metrics {
    methods: Vec<MethodMetrics>,
    /// Calls by kind (unary, stream) and client API minor version. The last index is "unknown".
    pub client_requests: [[Counter; CLIENT_API_MINORS + 1]; 2],
    /// Bytes of messages from clients.
    pub received_bytes: Counter,
    /// Bytes of messages to clients.
    pub sent_bytes: Counter,
    /// Requests rejected by each limit, in the order of [`Limit::ALL`].
    pub rejected: [Counter; Limit::ALL.len()],
    /// When each of them last did so.
    last_rejection: [Mutex<Option<Instant>>; Limit::ALL.len()],
    /// The open connections of each client, under the default keyspace's name.
    pub connection_holders: Holders,
    /// The watchers of each client.
    pub watcher_holders: Holders,
    /// Requests that exceeded the slow-request threshold.
    pub slow_requests: Counter,
    /// Successful `/health` checks.
    pub health_success: Counter,
    /// Failed `/health` checks.
    pub health_failures: Counter,
    /// Successful logins.
    pub logins: Counter,
    /// Failed logins.
    pub logins_failed: Counter,
    /// Calls that another member executed, because their keyspace has no replica here.
    pub forwarded: Counter,
    /// Tokens that failed validation.
    pub tokens_rejected: Counter,
    /// Calls that failed with a permission error.
    pub denied: Counter,
    /// Connections accepted.
    pub connections_accepted: Counter,
    /// Connections closed for any reason.
    pub connections_closed: Counter,
    /// Connections closed by a limit.
    pub closes: CloseCounters,
    /// WAL fsync latency.
    pub fsyncs: Arc<Histogram>,
    /// Engine flush latency.
    pub flushes: Arc<Histogram>,
    /// Defragmentation duration.
    pub defragmentations: Histogram,
    /// Defragmentations started.
    pub defragmentations_started: Counter,
    /// Defragmentations finished, including failed ones.
    pub defragmentations_ended: Counter,
    /// Duration of Hash requests.
    pub hashes: Histogram,
    /// Duration of HashKV requests.
    pub revision_hashes: Histogram,
    /// Time to send a snapshot to a client.
    pub snapshots: Histogram,
    /// Snapshot downloads that were ended because their client had stalled.
    pub snapshots_stalled: Counter,
    /// Results of the `/livez` and `/readyz` checks.
    pub checks: CheckMetrics,
    /// Latency of unary requests by stage, in the order of [`Stage::ALL`].
    pub stages: [Histogram; Stage::ALL.len()],
    /// Time spent reading the store by failed and by successful Range requests.
    pub ranges: [Histogram; 2],
}

impl Metrics {
    /// Creates empty metrics, apart from `fsyncs` and `flushes`, which the node is already recording.
    pub fn new(extensive: bool, fsyncs: Arc<Histogram>, flushes: Arc<Histogram>) -> Self {
        let method = |method: &Method| MethodMetrics {
            latency: extensive.then(Histogram::default),
            requests: method.request_type().map(|_| [(); 2].map(|()| Histogram::for_requests())),
            ..MethodMetrics::default()
        };
        Self {
            methods: Method::ALL.iter().map(method).collect(),
            fsyncs,
            flushes,
            // These four have etcd's buckets.
            defragmentations: Histogram::doubling(0.1, 13),
            snapshots: Histogram::doubling(0.1, 13),
            hashes: Histogram::doubling(0.01, 15),
            revision_hashes: Histogram::doubling(0.01, 15),
            stages: Stage::ALL.map(|_| Histogram::new(STAGE_BOUNDS)),
            ranges: [(); 2].map(|()| Histogram::for_requests()),
            ..Self::default()
        }
    }

    /// The metrics of one method.
    pub fn method(&self, method: Method) -> &MethodMetrics {
        &self.methods[method as usize]
    }

    /// Counts a rejection if `failure` was caused by a limit.
    pub fn count_if_limited(&self, failure: &Status) {
        if let Some(limit) = Limit::of(failure) {
            self.count_rejection(limit);
        }
    }

    /// Counts a request rejected by `limit`.
    pub fn count_rejection(&self, limit: Limit) {
        let counter = &self.rejected[limit as usize];
        counter.increment();
        *self.last_rejection[limit as usize].lock() = Some(Instant::now());
        // Log only the first rejection, to name the flag. The metric counts the rest.
        if counter.get() != 1 {
            return;
        }
        if limit == Limit::Backlog {
            tracing::warn!("overloaded: writes arrive faster than this member finishes them; rejecting the excess");
        } else {
            tracing::warn!(option = limit.flag(), "limit reached, rejecting requests; see --{}", limit.flag());
        }
    }

    /// Whether `limit` has rejected a call within the last minute.
    pub fn has_rejected_recently(&self, limit: Limit) -> bool {
        self.last_rejection[limit as usize].lock().is_some_and(|time| time.elapsed() < quorate_proto::limit::RECENT)
    }

    /// The number of open client connections.
    pub fn open_connections(&self) -> u64 {
        self.connections_accepted.get().saturating_sub(self.connections_closed.get())
    }

    /// Records the stage latencies of a request.
    pub fn stages(&self, method: Method, code: Code, stages: &Stages) {
        for (stage, took) in stages.passed() {
            self.stages[stage as usize].observe(took);
            if method == Method::Range && stage == Stage::Engine {
                self.ranges[usize::from(code == Code::Ok)].observe(took);
            }
        }
    }

    /// The number of successful calls of a method.
    pub fn succeeded(&self, method: Method) -> u64 {
        self.method(method).handled[Code::Ok as usize].get()
    }

    /// Counts a call by its kind and the [client's API version](client_api_minor).
    pub fn client_request(&self, kind: Kind, api_minor: Option<usize>) {
        let minor = api_minor.filter(|minor| *minor < CLIENT_API_MINORS).unwrap_or(CLIENT_API_MINORS);
        let kind = match kind {
            Kind::Unary => 0,
            Kind::ServerStream | Kind::Bidi => 1,
        };
        self.client_requests[kind][minor].increment();
    }
}

/// The `N` of a `client-api-version: 3.N` header.
pub fn client_api_minor(headers: &HeaderMap) -> Option<usize> {
    const VERSION_HEADER: HeaderName = HeaderName::from_static("client-api-version");
    let version = headers.get(VERSION_HEADER)?.to_str().ok()?;
    version.strip_prefix("3.")?.parse().ok()
}

/// The name of a status code, as grpc-go spells it.
pub fn code_name(code: usize) -> String {
    match Code::from_i32(code as i32) {
        Code::Ok => "OK".into(),
        // grpc-go spells it with one l.
        Code::Cancelled => "Canceled".into(),
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_spelled_as_grpc_go_spells_them() {
        let names: Vec<_> = (0..17).map(code_name).collect();
        assert_eq!((names[0].as_str(), names[1].as_str(), names[16].as_str()), ("OK", "Canceled", "Unauthenticated"));
    }
}
