//! `POST /ui/decode` and `/ui/diff`: decodes and compares values that the console has already read.
//!
//! A request brings its own data, so it needs no credentials. Memory and CPU are limited for all callers together.
//! Slow clients cannot keep others out: a new request takes the place of the oldest one that is still being received.

use super::response::{self, Failure};
use axum::body::{Body, to_bytes};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::StatusCode;
use parking_lot::Mutex;
use quorate_interop::kubernetes::{self, VALUE_BYTES_MAX};
use serde_json::json;
use similar::{Algorithm, DiffOp, DiffTag, capture_diff_slices_deadline};
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::timeout;

/// The requests that may hold a value in memory.
static REQUESTS: Semaphore = Semaphore::const_new(8);

/// One sender for each request whose value is being received, oldest first. Sending ends that request.
static UPLOADS: Mutex<VecDeque<oneshot::Sender<()>>> = Mutex::new(VecDeque::new());

/// Requests are computed one at a time.
static WORKER: Semaphore = Semaphore::const_new(1);

const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// Of both sides together. Limits the memory of a comparison.
const DIFF_LINES_MAX: usize = 500_000;

/// After this time, a comparison settles for hunks that are larger than necessary.
const DIFF_TIME_MAX: Duration = Duration::from_secs(3);

/// Responds with `summary` and `yaml`, with `error`, or with no fields if the value is not a Kubernetes object.
pub async fn decode(body: Body) -> Result<Response, Failure> {
    compute(body, |value| {
        response::json(&match kubernetes::decode(value) {
            Ok(Some(object)) => json!({ "summary": object.summary(), "yaml": object.to_yaml() }),
            Ok(None) => json!({}),
            Err(error) => json!({ "error": error.to_string() }),
        })
    })
    .await
}

/// Takes the old and the new lines as two JSON arrays of numbers, in which equal lines have equal numbers. Responds with
/// `[old_start, old_end, new_start, new_end]` for each hunk that differs.
pub async fn diff(body: Body) -> Result<Response, Failure> {
    compute(body, |request| hunks(request).map(|hunks| response::json(&json!(hunks))).into_response()).await
}

fn hunks(request: &[u8]) -> Result<Vec<[usize; 4]>, Failure> {
    let [old, new]: [Vec<u32>; 2] =
        serde_json::from_slice(request).map_err(|error| Failure(StatusCode::BAD_REQUEST, error.to_string()))?;
    if old.len() + new.len() > DIFF_LINES_MAX {
        return Err(Failure(StatusCode::PAYLOAD_TOO_LARGE, format!("there are more than {DIFF_LINES_MAX} lines")));
    }
    let operations = capture_diff_slices_deadline(Algorithm::Myers, &old, &new, Some(Instant::now() + DIFF_TIME_MAX));
    let changes = operations.iter().map(DiffOp::as_tag_tuple).filter(|(tag, ..)| *tag != DiffTag::Equal);
    Ok(changes.map(|(_, old, new)| [old.start, old.end, new.start, new.end]).collect())
}

/// Receives the body and passes it to `work` on another thread, within the limits that all callers share.
async fn compute(body: Body, work: fn(&[u8]) -> Response) -> Result<Response, Failure> {
    let Some(_request) = admit().await else {
        super::drain(body.into_data_stream()).await;
        return Err(Failure(StatusCode::TOO_MANY_REQUESTS, "too many values are being decoded or compared".into()));
    };
    let value = receive(body).await?;
    let worker = WORKER.acquire().await;
    response::in_background(move || {
        // The thread keeps running if the client disconnects.
        let _worker = worker;
        work(&value)
    })
    .await
}

/// Returns `None` if every permit belongs to a request that has received its whole value.
async fn admit() -> Option<SemaphorePermit<'static>> {
    if let Ok(permit) = REQUESTS.try_acquire() {
        return Some(permit);
    }
    if end_oldest_upload() { REQUESTS.acquire().await.ok() } else { None }
}

/// Returns whether there was one.
fn end_oldest_upload() -> bool {
    let mut uploads = UPLOADS.lock();
    std::iter::from_fn(|| uploads.pop_front()).any(|upload| upload.send(()).is_ok())
}

fn register_upload() -> oneshot::Receiver<()> {
    let (sender, ended) = oneshot::channel();
    let mut uploads = UPLOADS.lock();
    uploads.retain(|upload| !upload.is_closed());
    uploads.push_back(sender);
    ended
}

async fn receive(body: Body) -> Result<Bytes, Failure> {
    let ended = timeout(READ_TIMEOUT, register_upload());
    tokio::select! {
        biased;
        value = to_bytes(body, VALUE_BYTES_MAX) => value.map_err(|_| {
            Failure(StatusCode::PAYLOAD_TOO_LARGE, "the value is incomplete or larger than 4 MiB".into())
        }),
        _ = ended => Err(Failure(StatusCode::REQUEST_TIMEOUT, "the value did not arrive in time".into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_diff_lists_the_hunks_or_rejects_the_request() {
        let outcome = |request: &str| hunks(request.as_bytes()).map_err(|Failure(code, _)| code);
        assert_eq!(outcome("[[1,2,3,4],[5,2,3,4,6]]"), Ok(vec![[0, 1, 0, 1], [4, 4, 4, 5]]));
        assert_eq!(outcome("[[],[]]"), Ok(vec![]));
        assert_eq!(outcome("[[1]]"), Err(StatusCode::BAD_REQUEST));
        assert_eq!(outcome(&format!("[[{}1],[]]", "1,".repeat(DIFF_LINES_MAX))), Err(StatusCode::PAYLOAD_TOO_LARGE));
    }
}
