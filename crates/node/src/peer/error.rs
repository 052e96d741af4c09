//! Failures of an exchange with a peer.

use crate::common::error::Error;

/// A peer sent something that does not fit the state of the exchange. The API reports it as [`Error::Fatal`].
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProtocolError {
    #[error("unexpected response to a rebuild permit request")]
    UnexpectedPermitResponse,
    #[error("received PullNext before PullBegin")]
    PullNotBegun,
    #[error("unexpected response to a pull request")]
    UnexpectedPullResponse,
    #[error("the peer's state is older than the start of this member's log")]
    PulledStateTooOld,
    #[error("unexpected request type")]
    UnexpectedRequest,
    #[error("received part of a snapshot before SnapshotBegin")]
    SnapshotNotBegun,
    #[error("unexpected request during a snapshot transfer")]
    RequestDuringSnapshot,
    #[error("received {records} snapshot records, but {sent} were sent")]
    SnapshotIncomplete { sent: u64, records: u64 },
    #[error("this snapshot transfer is no longer in progress")]
    SnapshotAbandoned,
    #[error("a member's view has no standing")]
    NoStanding,
}

impl From<ProtocolError> for Error {
    fn from(error: ProtocolError) -> Self {
        Self::fatal(error)
    }
}

/// Why a follower has no reply to an append. The leader receives the message.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AppendFailure {
    #[error(transparent)]
    Invalid(std::io::Error),
    #[error(transparent)]
    Raft(Box<dyn std::error::Error + Send + Sync>),
    #[error("raft ended the append stream")]
    StreamEnded,
    #[error("an earlier append was rejected")]
    EarlierRejected,
}
