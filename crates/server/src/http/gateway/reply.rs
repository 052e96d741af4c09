//! Builds the gateway's HTTP responses, with etcd's status codes and error bodies.

use super::encode;
use crate::transport::Body;
use bytes::Bytes;
use http::{HeaderName, HeaderValue, Response, StatusCode, header};
use serde::Serialize;
use std::collections::BTreeMap;
use tonic::{Code, Status};

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

/// Maps a gRPC code to an HTTP status, as grpc-gateway does.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        // 499 is nginx's unregistered "client closed request".
        Code::Cancelled => StatusCode::from_u16(499).unwrap_or(StatusCode::REQUEST_TIMEOUT),
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

fn response(code: StatusCode, content_type: HeaderValue, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// A successful response that carries messages.
pub fn success(body: Body) -> Response<Body> {
    let mut response = response(StatusCode::OK, JSON, body);
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(HeaderName::from_static("grpc-metadata-content-type"), grpc);
    response
}

/// The response for a stream that ended without a message.
pub fn no_messages() -> Response<Body> {
    response(StatusCode::OK, JSON, Body::Empty)
}

/// The response for a failed request. The text appears twice, as in etcd up to 3.5, whose clients read `error`.
pub fn failure(status: &Status) -> Response<Body> {
    #[derive(Serialize)]
    struct Failure<'a> {
        error: &'a str,
        code: i32,
        message: &'a str,
    }
    let mut body = Vec::new();
    encode::append(
        &Failure { error: status.message(), code: status.code().into(), message: status.message() },
        &mut body,
    );
    response(http_status(status.code()), JSON, Body::Full(body.into()))
}

/// The response for a stream that failed before its first message.
pub fn stream_failure(status: &Status) -> Response<Body> {
    response(http_status(status.code()), JSON, Body::Full(error_line(status)))
}

/// The last line of a failed stream. It has the field names of both etcd 3.5 and 3.6.
pub fn error_line(status: &Status) -> Bytes {
    #[derive(Serialize)]
    struct StreamFailure<'a> {
        grpc_code: i32,
        http_code: u16,
        message: &'a str,
        http_status: &'a str,
        code: i32,
    }
    let code = status.code().into();
    let message = status.message();
    let http = http_status(status.code());
    let http_status = http.canonical_reason().unwrap_or_default();
    line("error", &StreamFailure { grpc_code: code, http_code: http.as_u16(), message, http_status, code }, 0)
}

/// One line of a streaming response: an object with the single member `name`.
pub fn line(name: &str, value: &impl Serialize, expected_bytes: usize) -> Bytes {
    let mut line = Vec::with_capacity(expected_bytes);
    encode::append(&BTreeMap::from([(name, value)]), &mut line);
    line.push(b'\n');
    line.into()
}

/// A plain-text error whose body is the reason phrase of `code`.
pub fn text(code: StatusCode) -> Response<Body> {
    let body = format!("{}\n", code.canonical_reason().unwrap_or_default());
    let mut response = response(code, TEXT, Body::Full(body.into()));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// A permanent redirect, used to add a trailing slash.
pub fn moved(to: &str) -> Response<Body> {
    let mut response = Response::new(Body::Empty);
    *response.status_mut() = StatusCode::MOVED_PERMANENTLY;
    if let Ok(to) = HeaderValue::from_str(to) {
        response.headers_mut().insert(header::LOCATION, to);
    }
    response
}
