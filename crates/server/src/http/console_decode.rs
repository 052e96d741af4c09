//! `POST /ui/decode`: decodes a Kubernetes value that the console has already read.
//!
//! The request brings its own data, so it needs no credentials. Memory and CPU are limited for all callers together.
//! Slow clients cannot keep others out: a new request takes the place of the oldest one that is still being received.

use super::response::{self, Failure};
use axum::body::{Body, to_bytes};
use axum::response::Response;
use bytes::Bytes;
use http::StatusCode;
use parking_lot::Mutex;
use quorate_interop::kubernetes::{self, VALUE_BYTES_MAX};
use serde_json::json;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::timeout;

/// The requests that may hold a value in memory.
static REQUESTS: Semaphore = Semaphore::const_new(8);

/// One sender for each request whose value is being received, oldest first. Sending ends that request.
static UPLOADS: Mutex<VecDeque<oneshot::Sender<()>>> = Mutex::new(VecDeque::new());

/// Values are decoded one at a time.
static DECODER: Semaphore = Semaphore::const_new(1);

const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// Responds with `summary` and `yaml`, with `error`, or with no fields if the value is not a Kubernetes object.
pub async fn decode(body: Body) -> Result<Response, Failure> {
    let Some(_request) = admit().await else {
        super::drain(body.into_data_stream()).await;
        return Err(Failure(StatusCode::TOO_MANY_REQUESTS, "too many values are being decoded".into()));
    };
    let value = receive(body).await?;
    let decoder = DECODER.acquire().await;
    let work = move || {
        // The thread keeps running if the client disconnects.
        let _decoder = decoder;
        response::json(&match kubernetes::decode(&value) {
            Ok(Some(object)) => json!({ "summary": object.summary(), "yaml": object.to_yaml() }),
            Ok(None) => json!({}),
            Err(error) => json!({ "error": error.to_string() }),
        })
    };
    response::in_background(work).await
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
