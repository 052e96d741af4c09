//! The header names that several parts of the server use. As constants, they are not parsed for each request.

use http::HeaderName;

pub const STATUS_HEADER: HeaderName = HeaderName::from_static("grpc-status");
pub const TIMEOUT_HEADER: HeaderName = HeaderName::from_static("grpc-timeout");
pub const TOKEN_HEADER: HeaderName = HeaderName::from_static("token");

/// With the value `true`, asks the member to fail the call while it has no leader.
pub const REQUIRES_LEADER_HEADER: HeaderName = HeaderName::from_static("hasleader");
