//! Responses shared by members and the gRPC proxy, in etcd's formats.

use crate::transport::Body;
use axum::response::{IntoResponse, Response};
use http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, StatusCode};

/// The `/health` body of a healthy member.
pub const HEALTHY: &str = r#"{"health":"true","reason":""}"#;

/// A handler's error, which is sent as a [`failure`].
pub struct Failure(pub StatusCode, pub String);

impl Failure {
    /// A 503 with `reason` as its body.
    pub fn unavailable(reason: impl Into<String>) -> Self {
        Self(StatusCode::SERVICE_UNAVAILABLE, reason.into())
    }

    /// The `/health` response of an unhealthy member.
    pub fn unhealthy(reason: &str) -> Self {
        Self::unavailable(format!(r#"{{"health":"false","reason":{}}}"#, serde_json::Value::from(reason)))
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        failure(self.0, &self.1).into_response()
    }
}

/// Builds an error response like Go's `http.Error`: plain text with a trailing newline.
pub fn failure(code: StatusCode, text: &str) -> http::Response<Body> {
    let mut response = http::Response::new(Body::Full(format!("{text}\n").into()));
    *response.status_mut() = code;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Rejects a plain HTTP request because of `--max-concurrent-requests`.
pub fn too_many_requests() -> http::Response<Body> {
    failure(StatusCode::TOO_MANY_REQUESTS, "too many requests (--max-concurrent-requests)")
}

/// The handler for unknown paths.
pub async fn not_found() -> Response {
    failure(StatusCode::NOT_FOUND, "404 page not found").into_response()
}

/// Builds a JSON response.
pub fn json(value: &serde_json::Value) -> Response {
    ([(CONTENT_TYPE, "application/json"), (X_CONTENT_TYPE_OPTIONS, "nosniff")], value.to_string()).into_response()
}

/// Builds the `/metrics` response.
pub fn metrics(page: String) -> Response {
    ([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], page).into_response()
}

/// Builds the `/version` response.
pub fn version(cluster: &str) -> Response {
    ([(CONTENT_TYPE, "application/json")], quorate_node::version_json(cluster)).into_response()
}

/// Builds a response on another thread. A bug in `work` fails only this request.
pub async fn in_background(work: impl FnOnce() -> Response + Send + 'static) -> Result<Response, Failure> {
    let outcome = tokio::task::spawn_blocking(|| quorate_node::env::bulkhead::run(work)).await;
    let outcome = outcome.map_err(|_| Failure::unavailable("shutting down"))?;
    outcome.map_err(|panicked| Failure(StatusCode::INTERNAL_SERVER_ERROR, panicked.to_string()))
}

#[cfg(test)]
mod tests {
    #[test]
    fn versions_are_plain_numbers() {
        let json = quorate_node::version_json("3.6.0");
        assert_eq!(json, r#"{"etcdserver":"3.6.10","etcdcluster":"3.6.0","storage":"3.6.0"}"#);
    }
}
