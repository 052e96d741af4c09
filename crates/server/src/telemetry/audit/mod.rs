//! The audit log: one JSON line per request, with the caller, method, keys and outcome. Values and passwords are never
//! logged.
//!
//! The response is sent once its line is queued, and a dedicated thread writes the queue, which is limited in bytes.
//! When it is full, either responses wait ([`WhenFull::Wait`]) or lines are dropped and their count is written
//! ([`WhenFull::Drop`]). Failed writes are retried until they succeed, and are reported in the process log and in
//! metrics, so a running process loses no line silently. Lines still queued when the process is killed are lost.

mod subject;

use crate::config::{AuditOptions, WhenFull};
use crate::error::StartError;
use crate::request::connection::Connection;
use crate::request::method::Method;
use crate::telemetry::metrics::{Counter, code_name};
use crate::telemetry::rotating_file::RotatingFile;
use crate::telemetry::timestamp;
use bytes::Bytes;
use quorate_endpoint::Backoff;
use serde_json::{Map, Value, json};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tonic::Code;

/// The writer stops adding lines to a batch at this size.
const WRITE_BYTES_MAX: usize = 1 << 20;
/// By how much the lines of canceled calls, which cannot wait, may exceed the capacity of the queue.
const OVERFLOW_BYTES_MAX: usize = 16 << 20;
/// Minimum interval between log messages about failed writes.
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long shutdown waits for queued lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Metrics of the audit log.
#[derive(Debug, Default)]
pub struct AuditMetrics {
    /// Lines written.
    pub written: Counter,
    /// Lines dropped because the queue was full.
    pub lost: Counter,
    /// Responses that waited for queue capacity.
    pub waits: Counter,
    /// Failed write attempts.
    pub failures: Counter,
    /// Whether the last attempt failed.
    pub failing: AtomicBool,
}

/// The origin of a request.
#[derive(Clone, Debug)]
pub struct Requester {
    /// The client's connection.
    pub connection: Option<Arc<Connection>>,
    /// The authenticated user, if any.
    pub user: Option<String>,
    /// The keyspace, unless it is the default.
    pub keyspace: Option<String>,
}

/// The audit log.
pub struct AuditLog {
    reads: bool,
    when_full: WhenFull,
    queue_bytes_max: usize,
    capacity: Arc<Semaphore>,
    /// See [`OVERFLOW_BYTES_MAX`].
    overflow: Arc<Semaphore>,
    queue: mpsc::UnboundedSender<Message>,
    metrics: Arc<AuditMetrics>,
    /// The id of the next line, unique within this process.
    next: AtomicU64,
    /// Lines dropped since the last line that was queued.
    lost: AtomicU64,
}

enum Message {
    Line(Vec<u8>, Option<OwnedSemaphorePermit>),
    /// Acknowledged once all earlier lines are written.
    Flush(oneshot::Sender<()>),
}

impl AuditLog {
    /// Opens the file and starts the writer thread, which exits when the log is dropped.
    ///
    /// # Errors
    /// [`StartError::Config`] if the file cannot be opened.
    pub fn open(options: &AuditOptions) -> Result<Self, StartError> {
        let path = options.path.display();
        let file = RotatingFile::open(&options.path, Some(options.rotation))
            .map_err(|error| StartError::config(format!("--audit-log-path: cannot open {path}: {error}")))?;
        let (queue, messages) = mpsc::unbounded_channel();
        let metrics = Arc::new(AuditMetrics::default());
        let writer = Writer {
            file,
            path: options.path.clone(),
            messages,
            metrics: Arc::clone(&metrics),
            last_error_logged: None,
        };
        std::thread::Builder::new()
            .name("quorate-audit".into())
            .spawn(move || writer.run())
            .map_err(StartError::Process)?;
        let queue_bytes_max = options.queue_bytes_max.clamp(1, u32::MAX as usize);
        Ok(Self {
            reads: options.reads,
            when_full: options.when_full,
            queue_bytes_max,
            capacity: Arc::new(Semaphore::new(queue_bytes_max)),
            overflow: Arc::new(Semaphore::new(OVERFLOW_BYTES_MAX)),
            queue,
            metrics,
            next: AtomicU64::new(0),
            lost: AtomicU64::new(0),
        })
    }

    /// The audit log's metrics.
    pub fn metrics(&self) -> &AuditMetrics {
        &self.metrics
    }

    /// Bytes waiting in the queue.
    pub fn queued_bytes(&self) -> usize {
        self.queue_bytes_max.saturating_sub(self.capacity.available_permits())
    }

    /// Whether calls of `method` are logged.
    pub fn is_audited(&self, method: Method) -> bool {
        self.reads || !subject::is_read_only(method)
    }

    /// Logs a call that has no response to describe. `request` is its encoded message, if available.
    pub async fn record(&self, requester: &Requester, method: Method, request: Option<Bytes>, outcome: (Code, &str)) {
        self.guard(requester, method, request).end(None, outcome).await;
    }

    /// Returns a guard that logs the call even if it is canceled.
    pub fn guard<'a>(&'a self, requester: &'a Requester, method: Method, request: Option<Bytes>) -> AuditGuard<'a> {
        AuditGuard { log: self, requester, method, request, line: None, ended: false }
    }

    fn line(&self, requester: &Requester, method: Method) -> Map<String, Value> {
        let mut line = Map::new();
        line.insert("time".into(), json!(timestamp::rfc3339(SystemTime::now())));
        line.insert("id".into(), json!(self.next.fetch_add(1, Relaxed)));
        line.insert("method".into(), json!(method.path()));
        if let Some(connection) = &requester.connection {
            line.insert("remote".into(), json!(connection.remote.to_string()));
            if let Some(name) = &connection.common_name {
                line.insert("common_name".into(), json!(&**name));
            }
        }
        if let Some(keyspace) = &requester.keyspace {
            line.insert("keyspace".into(), json!(keyspace));
        }
        if let Some(user) = &requester.user {
            line.insert("user".into(), json!(user));
        }
        line
    }

    /// Reserves queue capacity for a line without waiting.
    fn try_reserve(&self, line: &[u8]) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.capacity).try_acquire_many_owned(self.cost(line)).ok()
    }

    /// Reserves space beyond the capacity, unless lines are to be dropped when the queue is full.
    fn try_overflow(&self, line: &[u8]) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(line.len()).ok().filter(|_| self.when_full == WhenFull::Wait)?;
        Arc::clone(&self.overflow).try_acquire_many_owned(bytes).ok()
    }

    /// The permits that a line needs. A line larger than the queue takes the whole queue.
    fn cost(&self, line: &[u8]) -> u32 {
        u32::try_from(line.len().min(self.queue_bytes_max)).unwrap_or(u32::MAX)
    }

    fn count_lost(&self) {
        self.metrics.lost.increment();
        self.lost.fetch_add(1, Relaxed);
    }

    fn queue(&self, mut line: Vec<u8>, permit: Option<OwnedSemaphorePermit>) {
        let lost = self.lost.swap(0, Relaxed);
        if lost > 0 {
            let note = json!({ "time": timestamp::rfc3339(SystemTime::now()), "lost": lost });
            line.splice(0..0, format!("{note}\n").into_bytes());
        }
        // The writer thread runs until the queue is closed.
        let _ = self.queue.send(Message::Line(line, permit));
    }

    /// Waits, with a timeout, until all queued lines are written.
    pub async fn flush(&self) {
        let (done, written) = oneshot::channel();
        if self.queue.send(Message::Flush(done)).is_ok() && tokio::time::timeout(FLUSH_TIMEOUT, written).await.is_err()
        {
            tracing::error!(bytes = self.queued_bytes(), "audit log flush timed out; queued lines are lost");
        }
    }
}

/// The code and message to log for a result.
pub fn outcome<T>(result: &Result<T, tonic::Status>) -> (Code, &str) {
    result.as_ref().map_or_else(|failure| (failure.code(), failure.message()), |_| (Code::Ok, ""))
}

/// Ensures that a call is logged. If dropped before [`end`](Self::end), it logs the call as canceled by the client,
/// although the request may still take effect.
pub struct AuditGuard<'a> {
    log: &'a AuditLog,
    requester: &'a Requester,
    method: Method,
    /// The encoded request, if it was received.
    request: Option<Bytes>,
    /// The finished line, while it waits for queue capacity.
    line: Option<Vec<u8>>,
    ended: bool,
}

impl AuditGuard<'_> {
    /// Ends a guard that covered only a wait. A later step logs the call.
    pub fn dismiss(guard: Option<Self>) {
        if let Some(mut guard) = guard {
            guard.ended = true;
        }
    }

    /// Logs the call's outcome.
    pub async fn end(mut self, reply: Option<&[u8]>, outcome: (Code, &str)) {
        let line = self.describe(reply, outcome);
        let permit = match (self.log.try_reserve(&line), self.log.when_full) {
            (Some(permit), _) => Some(permit),
            (None, WhenFull::Drop) => {
                self.ended = true;
                return self.log.count_lost();
            }
            (None, WhenFull::Wait) => {
                self.log.metrics.waits.increment();
                let capacity = Arc::clone(&self.log.capacity).acquire_many_owned(self.log.cost(&line));
                self.line = Some(line);
                // The semaphore is never closed. If the call is canceled during this wait, `drop` queues `self.line`.
                let permit = capacity.await.ok();
                let line = self.line.take().unwrap_or_default();
                self.ended = true;
                return self.log.queue(line, permit);
            }
        };
        self.ended = true;
        self.log.queue(line, permit);
    }

    fn describe(&mut self, reply: Option<&[u8]>, (code, text): (Code, &str)) -> Vec<u8> {
        let mut line = self.log.line(self.requester, self.method);
        if let Some(request) = self.request.take() {
            subject::describe(self.method, request, &mut line);
        }
        if let Some(reply) = reply {
            subject::describe_response(self.method, reply, &mut line);
        }
        line.insert("code".into(), json!(code_name(code as usize)));
        if code != Code::Ok {
            line.insert("error".into(), json!(text));
        }
        let mut bytes = Value::Object(line).to_string().into_bytes();
        bytes.push(b'\n');
        bytes
    }
}

impl Drop for AuditGuard<'_> {
    fn drop(&mut self) {
        if self.ended {
            return;
        }
        let line = match self.line.take() {
            Some(line) => line,
            None => self.describe(None, (Code::Cancelled, "given up by the client")),
        };
        // `drop` cannot wait. While the file is stuck, clients keep timing out and retrying, so the excess needs a
        // limit.
        let permit = self.log.try_reserve(&line).or_else(|| self.log.try_overflow(&line));
        if permit.is_none() {
            return self.log.count_lost();
        }
        self.log.queue(line, permit);
    }
}

/// The writer thread.
struct Writer {
    file: RotatingFile,
    path: PathBuf,
    messages: mpsc::UnboundedReceiver<Message>,
    metrics: Arc<AuditMetrics>,
    last_error_logged: Option<Instant>,
}

impl Writer {
    fn run(mut self) {
        while let Some(message) = self.messages.blocking_recv() {
            let mut bytes = Vec::new();
            let mut permits = Vec::new();
            let mut lines = 0;
            let mut flushed = Vec::new();
            let mut next = Some(message);
            while let Some(message) = next {
                match message {
                    Message::Line(line, permit) => {
                        bytes.extend_from_slice(&line);
                        permits.push(permit);
                        lines += 1;
                    }
                    Message::Flush(done) => flushed.push(done),
                }
                next = if bytes.len() < WRITE_BYTES_MAX { self.messages.try_recv().ok() } else { None };
            }
            self.write(&bytes);
            self.metrics.written.add(lines);
            drop(permits);
            for done in flushed {
                // The flush may have timed out.
                let _ = done.send(());
            }
        }
    }

    /// Retries until the write succeeds. Meanwhile the queue fills up and, by design, applies backpressure.
    fn write(&mut self, bytes: &[u8]) {
        let mut backoff = Backoff::BACKGROUND;
        while let Err(error) = self.file.append(bytes) {
            self.metrics.failures.increment();
            self.metrics.failing.store(true, Relaxed);
            if self.last_error_logged.is_none_or(|when| when.elapsed() >= ERROR_LOG_INTERVAL) {
                self.last_error_logged = Some(Instant::now());
                let path = self.path.display();
                tracing::error!(%path, %error, "the audit log cannot be written; requests wait when its queue fills");
            }
            if self.messages.is_closed() {
                return;
            }
            std::thread::sleep(backoff.advance());
        }
        if self.metrics.failing.swap(false, Relaxed) {
            tracing::warn!(path = %self.path.display(), "the audit log can be written again");
            self.last_error_logged = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Rotation;
    use prost::Message as _;
    use quorate_proto::etcdserverpb as pb;

    fn open(dir: &std::path::Path, queue_bytes_max: usize, when_full: WhenFull) -> AuditLog {
        AuditLog::open(&AuditOptions {
            path: dir.join("audit.log"),
            reads: true,
            rotation: Rotation { bytes_max: 1 << 20, files_max: Some(1), age_max: None, compress: false },
            queue_bytes_max,
            when_full,
        })
        .unwrap()
    }

    const ANONYMOUS: Requester = Requester { connection: None, user: None, keyspace: None };

    async fn put(log: &AuditLog, key: &str) {
        let request = pb::PutRequest { key: key.to_owned().into(), value: "s3cret".into(), ..Default::default() };
        let reply =
            pb::PutResponse { header: Some(pb::ResponseHeader { revision: 7, ..Default::default() }), prev_kv: None };
        let request = request.encode_to_vec().into();
        let reply = reply.encode_to_vec();
        log.guard(&ANONYMOUS, Method::Put, Some(request)).end(Some(&reply), (Code::Ok, "")).await;
    }

    #[tokio::test]
    async fn logs_the_operation_but_not_the_value() {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path(), 1 << 20, WhenFull::Wait);
        put(&log, "a").await;
        log.flush().await;
        let text = std::fs::read_to_string(dir.path().join("audit.log")).unwrap();
        let line: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(
            (&line["method"], &line["ranges"], &line["revision"], &line["code"]),
            (&json!("/etcdserverpb.KV/Put"), &json!([{"op": "put", "key": "a"}]), &json!(7), &json!("OK"))
        );
        assert!(!text.contains("s3cret"));
        assert_eq!((log.metrics().written.get(), log.queued_bytes()), (1, 0));
    }

    #[tokio::test]
    async fn logs_canceled_calls() {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path(), 1 << 20, WhenFull::Wait);
        let request = pb::PutRequest { key: "a".into(), ..Default::default() }.encode_to_vec().into();
        drop(log.guard(&ANONYMOUS, Method::Put, Some(request)));
        // A call canceled while it waits for queue capacity is logged too.
        let capacity = Arc::clone(&log.capacity).acquire_many_owned(1 << 20).await.unwrap();
        let waits = put(&log, "b");
        assert!(tokio::time::timeout(Duration::from_millis(10), waits).await.is_err());
        drop(capacity);
        log.flush().await;
        let text = std::fs::read_to_string(dir.path().join("audit.log")).unwrap();
        let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!((&lines[0]["code"], &lines[0]["ranges"][0]["key"]), (&json!("Canceled"), &json!("a")));
        assert_eq!((&lines[1]["code"], &lines[1]["ranges"][0]["key"]), (&json!("OK"), &json!("b")));
    }

    #[tokio::test]
    async fn canceled_calls_cannot_grow_a_full_queue_without_limit() {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path(), 300, WhenFull::Wait);
        let _capacity = log.capacity.acquire_many(300).await.unwrap();
        let _overflow = log.overflow.acquire_many(OVERFLOW_BYTES_MAX as u32).await.unwrap();
        drop(log.guard(&ANONYMOUS, Method::Put, None));
        assert_eq!(log.metrics().lost.get(), 1);
    }

    #[tokio::test]
    async fn full_queue_blocks_responses_or_counts_dropped_lines() {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path(), 300, WhenFull::Wait);
        // More than the queue holds. Every line is written because each call waits for capacity.
        for key in 0..50 {
            put(&log, &key.to_string()).await;
        }
        log.flush().await;
        assert_eq!(std::fs::read_to_string(dir.path().join("audit.log")).unwrap().lines().count(), 50);

        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path(), 300, WhenFull::Drop);
        let capacity = Arc::clone(&log.capacity).acquire_many_owned(300).await.unwrap();
        put(&log, "lost").await;
        drop(capacity);
        put(&log, "kept").await;
        log.flush().await;
        let text = std::fs::read_to_string(dir.path().join("audit.log")).unwrap();
        let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!((lines.len(), &lines[0]["lost"], log.metrics().lost.get()), (2, &json!(1), 1));
        assert_eq!(lines[1]["ranges"], json!([{"op": "put", "key": "kept"}]));
    }
}
