//! The gRPC status code of each error. They match etcd's, because clients use them to decide whether to retry.

use crate::common::error::Error;
use crate::fleet::KeyspaceError;
use quorate_core::Rejection;
use tonic::Code;

/// The code of a failure to select or manage a keyspace.
pub fn keyspace_status_code(error: &KeyspaceError) -> Code {
    match error {
        KeyspaceError::Node(error) => status_code(error),
        KeyspaceError::NotFound(_) => Code::NotFound,
        KeyspaceError::Exists(_) => Code::AlreadyExists,
        KeyspaceError::Invalid(_) => Code::InvalidArgument,
        KeyspaceError::Placement(_) | KeyspaceError::Upload(_) => Code::FailedPrecondition,
        KeyspaceError::NotServedHere { .. } | KeyspaceError::RestoreStalled { .. } => Code::Unavailable,
    }
}

/// The code of a failed request.
pub fn status_code(error: &Error) -> Code {
    match error {
        Error::Rejected(rejection) => rejection_code(*rejection),
        Error::NoLeader
        | Error::LeaderChanged
        | Error::Timeout
        | Error::TimeoutLeaderFailure
        | Error::TimeoutConnectionLost
        | Error::TimeoutWaitAppliedIndex
        | Error::Stopped
        | Error::UnhealthyCluster => Code::Unavailable,
        Error::NotLeader
        | Error::NotSupportedForLearner
        | Error::MemberExists
        | Error::PeerUrlExists
        | Error::NotEnoughStartedMembers
        | Error::MemberNotLearner
        | Error::LearnerNotReady
        | Error::TooManyLearners
        | Error::BadLeaderTransferee
        | Error::InvalidConfig(_)
        | Error::NotCapable => Code::FailedPrecondition,
        Error::TooManyWaiting
        | Error::TooManyHeavy
        | Error::TooManyProposalBytes
        | Error::TooManyAnswerBytes
        | Error::AnswerTooLarge { .. } => Code::ResourceExhausted,
        Error::MemberBadUrls => Code::InvalidArgument,
        Error::MemberNotFound => Code::NotFound,
        Error::LeaderTransferTimeout => Code::Unknown,
        Error::Rebuild(_) | Error::Removed(_) | Error::Fatal(_) => Code::Unavailable,
    }
}

fn rejection_code(rejection: Rejection) -> Code {
    match rejection {
        Rejection::EmptyKey
        | Rejection::KeyNotFound
        | Rejection::ValueProvided
        | Rejection::LeaseProvided
        | Rejection::TooManyOps
        | Rejection::DuplicateKey
        | Rejection::InvalidSortOption
        | Rejection::RequestTooLarge
        | Rejection::DowngradeTarget
        | Rejection::UserEmpty
        | Rejection::RoleEmpty
        | Rejection::AuthFailed
        | Rejection::PermissionNotGiven
        | Rejection::InvalidAuthManagement
        | Rejection::AuthOldRevision => Code::InvalidArgument,
        Rejection::Compacted | Rejection::FutureRevision | Rejection::LeaseTtlTooLarge => Code::OutOfRange,
        Rejection::NoSpace => Code::ResourceExhausted,
        Rejection::Corrupt => Code::DataLoss,
        Rejection::LeaseNotFound => Code::NotFound,
        Rejection::LeaseExists
        | Rejection::VersionUnknown
        | Rejection::DowngradeInProcess
        | Rejection::NoDowngrade
        | Rejection::RootUserNotExist
        | Rejection::RootRoleNotExist
        | Rejection::UserAlreadyExists
        | Rejection::UserNotFound
        | Rejection::RoleAlreadyExists
        | Rejection::RoleNotFound
        | Rejection::RoleNotGranted
        | Rejection::PermissionNotGranted
        | Rejection::AuthNotEnabled => Code::FailedPrecondition,
        Rejection::PermissionDenied => Code::PermissionDenied,
        Rejection::InvalidAuthToken => Code::Unauthenticated,
        // Missing from etcd's error table.
        Rejection::NoPasswordUser => Code::Unknown,
    }
}
