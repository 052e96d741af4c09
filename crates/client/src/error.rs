//! The client's error type, and the classification of failed attempts by gRPC code and etcd error string.
//!
//! A write with an uncertain outcome is never reported as rejected and never classified as safe to retry.

use std::error::Error as StdError;

use quorate_proto::limit::Limit;
use quorate_proto::state::REPLACES_LOST_CLUSTER;
use tonic::{Code, ConnectError, Status};

use crate::connector::SPEAKS_TLS;

/// Why a call failed.
///
/// The variant determines what to do next: fix the request ([`Rejected`](Error::Rejected)), retry later
/// ([`Unavailable`](Error::Unavailable)), or first check whether the write was applied
/// ([`UnknownOutcome`](Error::UnknownOutcome)).
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) {
/// use quorate_client::Error;
///
/// match client.put("config/mode", "fast", None).await {
///     Ok(response) => println!("written at revision {}", response.revision),
///     Err(Error::Unavailable { .. }) => println!("not written; safe to retry"),
///     Err(Error::UnknownOutcome { .. }) => println!("possibly written; read the key to find out"),
///     Err(error) => println!("not written: {error}"),
/// }
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// An argument or option is invalid. Nothing was sent.
    #[error("{0}")]
    InvalidArgument(String),

    /// A server rejected the request. The call had no effect.
    #[error("{message}")]
    Rejected {
        /// The gRPC status code.
        code: Code,
        /// The server's error message, which uses etcd's wording.
        message: String,
    },

    /// No endpoint served the call before its deadline. A write had no effect and is safe to retry.
    #[error("{message}")]
    Unavailable {
        /// The gRPC status code of the most informative failed attempt.
        code: Code,
        /// The error message of that attempt.
        message: String,
    },

    /// A write was sent but its result is unknown. It may have been applied, may be applied later, or may be lost.
    ///
    /// The client never resends such a write. Read the key to find out what happened, or make the write idempotent with
    /// a [`Txn`](crate::Txn) that compares revisions.
    #[error("outcome unknown: {message}")]
    UnknownOutcome {
        /// The gRPC status code.
        code: Code,
        /// The error message.
        message: String,
    },

    /// A watch needs revisions that have been compacted. Read the keys again and watch from the revision after that
    /// read.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    WatchCompacted {
        /// The oldest revision that can still be watched.
        compact_revision: i64,
    },

    /// The server canceled a watch.
    #[error("watch canceled: {reason}")]
    WatchCanceled {
        /// The server's reason.
        reason: String,
    },

    /// A lease expired, was revoked, or could not be renewed within its TTL.
    #[error("lease {id:x} lost: {reason}")]
    LeaseLost {
        /// The lease id.
        id: i64,
        /// Why the lease was lost.
        reason: String,
    },

    /// A typed value could not be decoded or encoded. Nothing was written.
    #[error("invalid value for key {:?}: {reason}", String::from_utf8_lossy(.key))]
    #[non_exhaustive]
    InvalidValue {
        /// The key.
        key: Vec<u8>,
        /// What is wrong, and where in the value.
        reason: String,
    },

    /// The [fence](crate::store::Transaction::fence) of a transaction does not hold. Nothing was written.
    #[error("the transaction's fence does not hold; its lock or leadership may be lost")]
    Fenced,
}

impl Error {
    /// The gRPC status code, if the error came from a server or the transport.
    pub fn code(&self) -> Option<Code> {
        match self {
            Error::Rejected { code, .. } | Error::Unavailable { code, .. } | Error::UnknownOutcome { code, .. } => {
                Some(*code)
            }
            Error::WatchCompacted { .. } => Some(Code::OutOfRange),
            Error::InvalidArgument(_)
            | Error::WatchCanceled { .. }
            | Error::LeaseLost { .. }
            | Error::InvalidValue { .. }
            | Error::Fenced => None,
        }
    }

    /// Whether the requested revision has been compacted.
    pub fn is_compacted(&self) -> bool {
        matches!(self, Error::WatchCompacted { .. }) || self.is_rejected_with(text::COMPACTED)
    }

    /// Why a member does not read its backup, if this is the error of such a read and says so.
    #[doc(hidden)]
    pub fn backup_refusal(&self) -> Option<&str> {
        match self {
            _ if self.is_permission_denied() => {
                Some("permission denied: only the keyspace's root may read its backup, if it has one")
            }
            _ if self.is_unimplemented() => Some("the member is too old to read its backup"),
            Error::Rejected { code: Code::FailedPrecondition, message } => Some(message),
            _ => None,
        }
    }

    /// Whether the requested revision does not exist yet.
    pub fn is_future_revision(&self) -> bool {
        self.is_rejected_with(text::FUTURE_REVISION)
    }

    /// Whether the lease was lost or does not exist.
    pub fn is_lease_lost(&self) -> bool {
        matches!(self, Error::LeaseLost { .. }) || self.is_rejected_with(text::LEASE_NOT_FOUND)
    }

    /// Whether the database has reached its quota.
    pub fn is_no_space(&self) -> bool {
        self.is_rejected_with(text::NO_SPACE)
    }

    /// Whether the call failed because the members that responded have no leader.
    pub fn is_no_leader(&self) -> bool {
        matches!(self, Error::Unavailable { message, .. } if message == text::NO_LEADER)
    }

    /// Whether the user lacks a required permission.
    pub fn is_permission_denied(&self) -> bool {
        // The lock and election services do not preserve the status code.
        self.code() == Some(Code::PermissionDenied)
            || self.is_rejected_with(text::PERMISSION_DENIED)
            || matches!(self, Error::WatchCanceled { reason } if reason.ends_with(text::PERMISSION_DENIED))
    }

    /// Whether a keyspace could not be managed from the open default keyspace, but could by its own root.
    #[doc(hidden)]
    pub fn needs_own_root(&self) -> bool {
        matches!(self, Error::Rejected { code: Code::PermissionDenied, message, .. } if message.contains("its own root"))
    }

    /// Whether the call was a write that may or may not have been applied.
    pub fn is_unknown_outcome(&self) -> bool {
        matches!(self, Error::UnknownOutcome { .. })
    }

    /// Whether the server does not implement the RPC, such as `RangeStream` on an older etcd.
    pub fn is_unimplemented(&self) -> bool {
        self.code() == Some(Code::Unimplemented)
    }

    /// Whether an outage or an overload has caused it, so that an idempotent call may be repeated.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Error::Unavailable { .. } | Error::UnknownOutcome { .. })
            || matches!(self, Error::Rejected { message, .. } if message.starts_with(text::TOO_MANY_REQUESTS))
    }

    fn is_rejected_with(&self, text: &str) -> bool {
        matches!(self, Error::Rejected { message, .. } if message == text)
    }

    pub(crate) fn rejected(status: &Status) -> Self {
        // When a request exceeds a limit, Quorate names the flag that sets it.
        let limit = status.metadata().get("quorate-limit").and_then(|limit| limit.to_str().ok());
        let message = match limit {
            // This one has no flag.
            Some(label) if Limit::parse(label) == Some(Limit::Backlog) => {
                format!("{} (the member is overloaded; retry after a pause)", status.message())
            }
            Some(limit) => format!("{} (--{limit})", status.message()),
            None => status.message().to_owned(),
        };
        Error::Rejected { code: status.code(), message }
    }

    pub(crate) fn unavailable(status: &Status) -> Self {
        Error::Unavailable { code: status.code(), message: describe(status) }
    }

    /// Like [`Self::unavailable`], for an attempt on one endpoint.
    pub(crate) fn unavailable_at(url: &str, status: &Status) -> Self {
        match Self::unavailable(status) {
            // Transport errors come from the operating system and do not name the endpoint.
            Error::Unavailable { code, message } if status.source().is_some() && !message.contains(url) => {
                Error::Unavailable { code, message: format!("{url}: {message}") }
            }
            other => other,
        }
    }

    /// Like [`Self::unavailable`], with the reason why the server rejected the connection.
    pub(crate) fn connection_rejected(status: &Status, reason: String) -> Self {
        Error::Unavailable { code: status.code(), message: reason }
    }

    pub(crate) fn unknown_outcome(status: &Status) -> Self {
        Error::UnknownOutcome { code: status.code(), message: describe(status) }
    }
}

/// The etcd error strings that the client matches on.
pub(crate) mod text {
    pub const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
    pub const FUTURE_REVISION: &str = "etcdserver: mvcc: required revision is a future revision";
    pub const LEASE_NOT_FOUND: &str = "etcdserver: requested lease not found";
    pub const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
    pub const LEADER_CHANGED: &str = "etcdserver: leader changed";
    pub const NO_LEADER: &str = "etcdserver: no leader";
    /// What a member that is cut off tells etcd's Go client, whose calls the gRPC proxy passes on.
    pub const SENT_AWAY: &str = "there is no connection available";
    pub const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";
    pub const LEARNER: &str = "etcdserver: rpc not supported for learner";
    pub const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
    pub const AUTH_OLD_REVISION: &str = "etcdserver: revision of auth store is old";
    pub const USER_EMPTY: &str = "etcdserver: user name is empty";
    pub const PERMISSION_DENIED: &str = "etcdserver: permission denied";
    pub const AUTH_NOT_ENABLED: &str = "etcdserver: authentication is not enabled";
}

/// What a failed attempt implies about its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The request was not sent, or certainly was not processed. It is safe to retry on another endpoint.
    NotProcessed,
    /// The server rejected the request. A retry would fail in the same way.
    Rejected,
    /// The request may have been executed, or may be executed later.
    Unknown,
}

/// Classifies a failed attempt. Anything uncertain is [`Verdict::Unknown`].
pub(crate) fn classify(status: &Status) -> Verdict {
    if let Some(source) = status.source() {
        // Only transport errors have a source. A status from a server has none.
        return if is_connect_error(source) || failed_before_any_request(source) || is_unprocessed_stream(source) {
            Verdict::NotProcessed
        } else {
            Verdict::Unknown
        };
    }
    match status.code() {
        // The server checks these before it processes the request.
        Code::Unavailable if status.message() == text::NO_LEADER => Verdict::NotProcessed,
        Code::Unavailable if status.message() == text::SENT_AWAY => Verdict::NotProcessed,
        Code::Unavailable if status.message().starts_with(REPLACES_LOST_CLUSTER) => Verdict::NotProcessed,
        Code::FailedPrecondition if status.message() == text::LEARNER => Verdict::NotProcessed,
        // etcd sends some rejections with code `Unknown`. They have its prefix, but so do its timeouts, which are not
        // rejections.
        Code::Unknown if status.message().starts_with("etcdserver: ") && !status.message().contains("timed out") => {
            Verdict::Rejected
        }
        Code::Ok | Code::Cancelled | Code::Unknown | Code::DeadlineExceeded => Verdict::Unknown,
        Code::Aborted | Code::Internal | Code::Unavailable => Verdict::Unknown,
        Code::InvalidArgument | Code::NotFound | Code::AlreadyExists | Code::PermissionDenied => Verdict::Rejected,
        Code::ResourceExhausted | Code::FailedPrecondition | Code::OutOfRange => Verdict::Rejected,
        Code::Unimplemented | Code::DataLoss | Code::Unauthenticated => Verdict::Rejected,
    }
}

/// Whether the failure is specific to this server or the connection to it, so that a read may succeed on another.
pub(crate) fn is_retryable_read(status: &Status) -> bool {
    // Only the client sets deadlines and cancels calls, so these codes mean that the server was too slow.
    let transient = matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded | Code::Cancelled);
    status.source().is_some() || transient || classify(status) == Verdict::NotProcessed
}

/// Whether the token was rejected or missing, so that a new login may help.
pub(crate) fn is_token_error(message: &str) -> bool {
    [text::INVALID_TOKEN, text::AUTH_OLD_REVISION, text::USER_EMPTY].iter().any(|text| message.ends_with(text))
}

fn is_connect_error(source: &(dyn StdError + 'static)) -> bool {
    let mut next = Some(source);
    while let Some(error) = next {
        if error.is::<ConnectError>() {
            return true;
        }
        next = error.source();
    }
    false
}

/// Whether the connection failed before the server could see any request.
///
/// A server may reject the client's certificate only after the client has queued its first request. h2 preserves only
/// the text of that error. hyper reports a request as canceled if it was still queued when the connection closed.
fn failed_before_any_request(source: &(dyn StdError + 'static)) -> bool {
    let mut next = Some(source);
    while let Some(error) = next {
        if error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_canceled)
            || is_tls_rejection(&error.to_string())
        {
            return true;
        }
        next = error.source();
    }
    false
}

/// Whether HTTP/2 guarantees that the server did not process the request: its stream is above the last stream id in a
/// graceful `GOAWAY`, or was reset with `REFUSED_STREAM`. See RFC 9113, section 8.7.
fn is_unprocessed_stream(source: &(dyn StdError + 'static)) -> bool {
    let mut next = Some(source);
    while let Some(error) = next {
        if let Some(error) = error.downcast_ref::<h2::Error>() {
            let reason = error.reason();
            return error.is_remote()
                && (error.is_go_away() && reason == Some(h2::Reason::NO_ERROR)
                    || error.is_reset() && reason == Some(h2::Reason::REFUSED_STREAM));
        }
        next = error.source();
    }
    false
}

/// Whether an error message means that the server rejected the TLS handshake or expected one.
pub(crate) fn is_tls_rejection(text: &str) -> bool {
    crate::tls::is_refusal(text) || text.contains(SPEAKS_TLS)
}

/// Appends the innermost cause to the status message, which is often just "transport error".
pub(crate) fn describe(status: &Status) -> String {
    let mut next = status.source();
    let mut innermost = None;
    while let Some(error) = next {
        innermost = Some(error.to_string());
        next = error.source();
    }
    match innermost {
        Some(cause) if cause != status.message() => format!("{}: {cause}", status.message()),
        _ => status.message().to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    /// Returns the error of the first request to a server that responds with `frames` and closes the connection.
    async fn error_after(frames: &[u8]) -> h2::Error {
        const EMPTY_SETTINGS: &[u8] = &[0, 0, 0, 4, 0, 0, 0, 0, 0];
        let (client, mut server) = tokio::io::duplex(1 << 16);
        let (mut requests, connection) = h2::client::handshake(client).await.unwrap();
        tokio::spawn(connection);
        let (response, _) = requests.send_request(http::Request::new(()), true).unwrap();
        server.write_all(EMPTY_SETTINGS).await.unwrap();
        // Read the preface and the settings, up to the request's HEADERS frame.
        let mut read = Vec::new();
        let mut headers = false;
        while !headers {
            read.push(server.read_u8().await.unwrap());
            // Type HEADERS, flags END_STREAM and END_HEADERS.
            headers = read.windows(3).any(|window| window == [1, 5, 0]);
        }
        server.write_all(frames).await.unwrap();
        drop(server);
        response.await.unwrap_err()
    }

    #[tokio::test]
    async fn streams_that_the_server_did_not_process_are_retryable() {
        const GOAWAY_BEFORE_REQUEST: &[u8] = &[0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        const GOAWAY_AFTER_REQUEST: &[u8] = &[0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0];
        const REFUSED: &[u8] = &[0, 0, 4, 3, 0, 0, 0, 0, 1, 0, 0, 0, 7];
        const CANCELED: &[u8] = &[0, 0, 4, 3, 0, 0, 0, 0, 1, 0, 0, 0, 8];
        for (frames, expected) in [
            (GOAWAY_BEFORE_REQUEST, Verdict::NotProcessed),
            (REFUSED, Verdict::NotProcessed),
            // The server accepted the stream before the connection closed.
            (GOAWAY_AFTER_REQUEST, Verdict::Unknown),
            (CANCELED, Verdict::Unknown),
            (&[], Verdict::Unknown),
        ] {
            let error = error_after(frames).await;
            let text = error.to_string();
            assert_eq!(classify(&Status::from_error(Box::new(error))), expected, "{frames:?}: {text}");
        }
    }

    #[test]
    fn a_server_rejection_is_final() {
        for (code, message) in [
            (Code::InvalidArgument, "etcdserver: key is not provided"),
            (Code::OutOfRange, text::COMPACTED),
            (Code::ResourceExhausted, text::NO_SPACE),
            (Code::DataLoss, "etcdserver: corrupt cluster"),
            (Code::Unknown, "etcdserver: re-configuration failed due to not enough started members"),
        ] {
            assert_eq!(classify(&Status::new(code, message)), Verdict::Rejected, "{message}");
        }
    }

    #[test]
    fn a_write_that_may_have_been_proposed_has_an_unknown_outcome() {
        for (code, message) in [
            (Code::Unavailable, "etcdserver: request timed out"),
            (Code::Unavailable, "etcdserver: request timed out, possibly due to previous leader failure"),
            (Code::Unavailable, "etcdserver: leader changed"),
            (Code::Unavailable, "etcdserver: server stopped"),
            (Code::Unknown, "etcdserver: request timed out, leader transfer took too long"),
            (Code::Unknown, "something else"),
            (Code::DeadlineExceeded, "etcdserver: context deadline exceeded"),
            (Code::Cancelled, "etcdserver: request canceled"),
            (Code::Internal, "stream terminated"),
        ] {
            assert_eq!(classify(&Status::new(code, message)), Verdict::Unknown, "{message}");
        }
    }

    #[test]
    fn only_unprocessed_requests_are_retryable() {
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        let connect = Status::from_error(Box::new(ConnectError(Box::new(refused))));
        assert_eq!(classify(&connect), Verdict::NotProcessed);
        assert_eq!(classify(&Status::unavailable(text::NO_LEADER)), Verdict::NotProcessed);
        assert_eq!(classify(&Status::unavailable(text::SENT_AWAY)), Verdict::NotProcessed);
        assert_eq!(classify(&Status::failed_precondition(text::LEARNER)), Verdict::NotProcessed);

        let broken = std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        assert_eq!(classify(&Status::from_error(Box::new(broken))), Verdict::Unknown);
    }
}
