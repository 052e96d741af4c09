//! Puts and deletes that carry a [request ID](quorate_core::request_id) in their metadata.
//!
//! They have paths of their own, so that a server which would ignore the ID rejects the call instead. A member or a proxy
//! must therefore pass them on under those paths. In everything else, such as metrics and the audit log, they are plain
//! puts and deletes.

use super::method::{Method, unknown_method};
use http::{HeaderMap, HeaderName};
use quorate_core::Revision;
use quorate_core::request_id::RequestId;
use tonic::Status;

/// The two parts of the ID in decimal, with a colon between them.
const ID_HEADER: HeaderName = HeaderName::from_static("quorate-request-id");

const PUT: &str = "/quorate.Tracked/Put";
const DELETE_RANGE: &str = "/quorate.Tracked/DeleteRange";

/// The method of a request.
///
/// # Errors
/// The path is unknown, or needs an ID that is missing or malformed.
pub fn method_of(path: &str, headers: &HeaderMap) -> Result<Method, Status> {
    let method = match path {
        PUT => Method::Put,
        DELETE_RANGE => Method::DeleteRange,
        _ => return Method::from_path(path).ok_or_else(|| Status::unimplemented(unknown_method(path))),
    };
    // A proxy may have dropped the metadata. After this code, the client sends a plain call.
    let missing = || Status::unimplemented(format!("quorate: {path} needs the metadata {ID_HEADER}"));
    request_id(method, headers).map(|_| method).ok_or_else(missing)
}

/// The path under which to pass a request on.
pub fn path_of(method: Method, headers: &HeaderMap) -> &'static str {
    match (method, request_id(method, headers)) {
        (Method::Put, Some(_)) => PUT,
        (Method::DeleteRange, Some(_)) => DELETE_RANGE,
        _ => method.path(),
    }
}

/// The ID of a put or a delete, if it has one.
pub fn request_id(method: Method, headers: &HeaderMap) -> Option<RequestId> {
    if !matches!(method, Method::Put | Method::DeleteRange) {
        return None;
    }
    let (sent_after, nonce) = headers.get(ID_HEADER)?.to_str().ok()?.split_once(':')?;
    Some(RequestId { sent_after: Revision::new(sent_after.parse().ok()?), nonce: nonce.parse().ok()? })
}

/// The failure of a call whose ID has been used already, or is too old for the keyspace to tell.
pub fn not_executed(was_applied: bool) -> Status {
    if was_applied {
        Status::aborted("quorate: a request with this ID was already applied")
    } else {
        Status::out_of_range("quorate: the request ID is too old, or was settled")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    #[test]
    fn a_tracked_call_is_never_executed_or_passed_on_without_its_id() {
        let with_id = |id| HeaderMap::from_iter([(ID_HEADER, HeaderValue::from_static(id))]);
        for (path, method) in [(PUT, Method::Put), (DELETE_RANGE, Method::DeleteRange)] {
            assert_eq!(method_of(path, &with_id("7:-3")).unwrap(), method);
            assert_eq!(path_of(method, &with_id("7:-3")), path);
            assert_eq!(path_of(method, &HeaderMap::new()), method.path());
            for headers in [HeaderMap::new(), with_id("7"), with_id("7:x")] {
                assert_eq!(method_of(path, &headers).unwrap_err().code(), tonic::Code::Unimplemented);
            }
        }
    }
}
