//! Maps errors to gRPC statuses. Codes and messages match etcd's exactly, because clients match on the message and use
//! the code to decide whether to retry.

use crate::request::limits::Limit;
use quorate_core::Rejection;
use quorate_node::{Error, KeyspaceError, wire};
use std::borrow::Borrow;
use tonic::{Code, Status};

/// The status for a failed request.
pub fn status(error: impl Borrow<Error>) -> Status {
    let error = error.borrow();
    let code = match error {
        Error::Rejected(rejection) => return rejected(*rejection),
        Error::TooManyWaiting => return Limit::Waiting.rejection(),
        Error::TooManyHeavy => return Limit::Heavy.rejection(),
        Error::TooManyProposalBytes => return Limit::ProposalBytes.rejection(),
        Error::TooManyAnswerBytes => return Limit::ResponseBytes.rejection(),
        Error::AnswerTooLarge { .. } => {
            return Limit::ResponseBytes.annotate(Status::resource_exhausted(error.to_string()));
        }
        // The details belong in the log. The client only needs to know that it should try another member.
        Error::Removed(_) | Error::Fatal(_) => return Status::new(Code::Unavailable, Error::Stopped.to_string()),
        other => wire::status_code(other),
    };
    Status::new(code, error.to_string())
}

/// The status for a write that was rejected because of what it would delete, return or copy.
pub fn write_too_large(bytes_max: usize) -> Status {
    Limit::ResponseBytes.annotate(Status::resource_exhausted(format!(
        "etcdserver: the write needs more than {bytes_max} bytes of memory, so nothing was changed; omit prev_kv, or \
         change fewer keys at a time"
    )))
}

/// The status for a delete whose tombstones do not fit in memory. No flag but the member's memory raises that limit.
pub fn delete_too_large(bytes_max: usize) -> Status {
    Status::resource_exhausted(format!(
        "etcdserver: the delete needs more than {bytes_max} bytes of memory, so nothing was changed; delete the range \
         in parts"
    ))
}

/// The status for a write that was applied, but whose response does not fit in memory. Clients do not retry its code.
pub fn response_dropped() -> Status {
    Status::unknown(format!(
        "etcdserver: the write was applied, but its response does not fit in memory (--{})",
        Limit::ResponseBytes.flag()
    ))
}

/// The status for a lock or election request whose inner request failed. etcd implements these services as clients of
/// their own server, which loses the original code.
pub fn unknown(inner: Status) -> Status {
    // When an etcd member stops, its clients see the connection close and retry on another member.
    if inner.message() == Error::Stopped.to_string() {
        return Status::with_metadata(Code::Unavailable, inner.message(), inner.metadata().clone());
    }
    Status::with_metadata(Code::Unknown, inner.message(), inner.metadata().clone())
}

/// The status for a request rejected by validation or by the state machine.
pub fn rejected(rejection: Rejection) -> Status {
    let status = Status::new(wire::status_code(&rejection.into()), rejection.to_string());
    let limits = [(Rejection::RequestTooLarge, Limit::RequestBytes), (Rejection::TooManyOps, Limit::TxnOps)];
    match limits.into_iter().find(|(cause, _)| *cause == rejection) {
        Some((_, limit)) => limit.annotate(status),
        None => status,
    }
}

/// Converts an error from selecting or managing a keyspace.
pub fn keyspace_status(error: KeyspaceError) -> Status {
    match error {
        KeyspaceError::Node(error) => status(error),
        other => Status::new(wire::keyspace_status_code(&other), other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Transcribed from etcd's error contract: code number and text.
    #[test]
    fn codes_and_messages_match_etcd() {
        let rejected = Error::Rejected;
        for (error, code, text) in [
            (rejected(Rejection::EmptyKey), 3, "etcdserver: key is not provided"),
            (rejected(Rejection::KeyNotFound), 3, "etcdserver: key not found"),
            (rejected(Rejection::ValueProvided), 3, "etcdserver: value is provided"),
            (rejected(Rejection::LeaseProvided), 3, "etcdserver: lease is provided"),
            (rejected(Rejection::TooManyOps), 3, "etcdserver: too many operations in txn request"),
            (rejected(Rejection::DuplicateKey), 3, "etcdserver: duplicate key given in txn request"),
            (rejected(Rejection::InvalidSortOption), 3, "etcdserver: invalid sort option"),
            (rejected(Rejection::Compacted), 11, "etcdserver: mvcc: required revision has been compacted"),
            (rejected(Rejection::FutureRevision), 11, "etcdserver: mvcc: required revision is a future revision"),
            (rejected(Rejection::NoSpace), 8, "etcdserver: mvcc: database space exceeded"),
            (rejected(Rejection::LeaseNotFound), 5, "etcdserver: requested lease not found"),
            (rejected(Rejection::LeaseExists), 9, "etcdserver: lease already exists"),
            (rejected(Rejection::LeaseTtlTooLarge), 11, "etcdserver: too large lease TTL"),
            (rejected(Rejection::RequestTooLarge), 3, "etcdserver: request is too large"),
            (rejected(Rejection::Corrupt), 15, "etcdserver: corrupt cluster"),
            (rejected(Rejection::DowngradeTarget), 3, "etcdserver: invalid downgrade target version"),
            (rejected(Rejection::VersionUnknown), 9, "etcdserver: cluster version not found during downgrade"),
            (rejected(Rejection::DowngradeInProcess), 9, "etcdserver: cluster has a downgrade job in progress"),
            (rejected(Rejection::NoDowngrade), 9, "etcdserver: no inflight downgrade job"),
            (rejected(Rejection::RootUserNotExist), 9, "etcdserver: root user does not exist"),
            (rejected(Rejection::RootRoleNotExist), 9, "etcdserver: root user does not have root role"),
            (rejected(Rejection::UserAlreadyExists), 9, "etcdserver: user name already exists"),
            (rejected(Rejection::UserEmpty), 3, "etcdserver: user name is empty"),
            (rejected(Rejection::UserNotFound), 9, "etcdserver: user name not found"),
            (rejected(Rejection::RoleAlreadyExists), 9, "etcdserver: role name already exists"),
            (rejected(Rejection::RoleNotFound), 9, "etcdserver: role name not found"),
            (rejected(Rejection::RoleEmpty), 3, "etcdserver: role name is empty"),
            (rejected(Rejection::AuthFailed), 3, "etcdserver: authentication failed, invalid user ID or password"),
            (
                rejected(Rejection::NoPasswordUser),
                2,
                "auth: authentication failed, password was given for no password user",
            ),
            (rejected(Rejection::PermissionNotGiven), 3, "etcdserver: permission not given"),
            (rejected(Rejection::PermissionDenied), 7, "etcdserver: permission denied"),
            (rejected(Rejection::RoleNotGranted), 9, "etcdserver: role is not granted to the user"),
            (rejected(Rejection::PermissionNotGranted), 9, "etcdserver: permission is not granted to the role"),
            (rejected(Rejection::AuthNotEnabled), 9, "etcdserver: authentication is not enabled"),
            (rejected(Rejection::InvalidAuthToken), 16, "etcdserver: invalid auth token"),
            (rejected(Rejection::InvalidAuthManagement), 3, "etcdserver: invalid auth management"),
            (rejected(Rejection::AuthOldRevision), 3, "etcdserver: revision of auth store is old"),
            (Error::MemberExists, 9, "etcdserver: member ID already exist"),
            (Error::PeerUrlExists, 9, "etcdserver: Peer URLs already exists"),
            (
                Error::NotEnoughStartedMembers,
                9,
                "etcdserver: re-configuration failed due to not enough started members",
            ),
            (Error::MemberBadUrls, 3, "etcdserver: given member URLs are invalid"),
            (Error::MemberNotFound, 5, "etcdserver: member not found"),
            (Error::MemberNotLearner, 9, "etcdserver: can only promote a learner member"),
            (Error::LearnerNotReady, 9, "etcdserver: can only promote a learner member which is in sync with leader"),
            (Error::TooManyLearners, 9, "etcdserver: too many learner members in cluster"),
            (Error::NotCapable, 9, "etcdserver: not capable"),
            (Error::TooManyWaiting, 8, "etcdserver: too many requests"),
            (Error::TooManyHeavy, 8, "etcdserver: too many requests"),
            (Error::TooManyProposalBytes, 8, "etcdserver: too many requests"),
            (Error::TooManyAnswerBytes, 8, "etcdserver: too many requests"),
            (
                Error::AnswerTooLarge { bytes: 3, bytes_max: 2 },
                8,
                "grpc: trying to send message larger than max (3 vs. 2)",
            ),
            (Error::NoLeader, 14, "etcdserver: no leader"),
            (Error::NotLeader, 9, "etcdserver: not leader"),
            (Error::LeaderChanged, 14, "etcdserver: leader changed"),
            (Error::Stopped, 14, "etcdserver: server stopped"),
            (Error::Timeout, 14, "etcdserver: request timed out"),
            (Error::TimeoutLeaderFailure, 14, "etcdserver: request timed out, possibly due to previous leader failure"),
            (Error::TimeoutConnectionLost, 14, "etcdserver: request timed out, possibly due to connection lost"),
            (
                Error::TimeoutWaitAppliedIndex,
                14,
                "etcdserver: request timed out, waiting for the applied index took too long",
            ),
            (Error::UnhealthyCluster, 14, "etcdserver: unhealthy cluster"),
            (Error::NotSupportedForLearner, 9, "etcdserver: rpc not supported for learner"),
            (Error::BadLeaderTransferee, 9, "etcdserver: bad leader transferee"),
            (Error::LeaderTransferTimeout, 2, "etcdserver: request timed out, leader transfer took too long"),
            (Error::Removed("start with a new data directory".into()), 14, "etcdserver: server stopped"),
            (Error::Fatal("segment 7 is damaged at 4096".into()), 14, "etcdserver: server stopped"),
        ] {
            let status = status(&error);
            assert_eq!((status.code() as i32, status.message()), (code, text), "{error:?}");
        }
    }
}
