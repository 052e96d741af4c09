//! The error of requests that only a leader can serve.

/// Why a proposal or a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ProposeError {
    /// This member is not the leader. Nothing was proposed.
    NotLeader,
    /// Leadership was lost while the entry was in flight. The outcome is unknown.
    Unknown,
    /// Another membership change is in progress.
    ChangeInProgress,
    /// The change is invalid for the current membership.
    BadChange(String),
    /// Raft has stopped.
    Stopped,
}
