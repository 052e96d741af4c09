//! The node's error type. A failure is a rejection (the client's fault; nothing changed), unavailability (retry; each
//! variant documents whether the outcome is unknown), an invalid configuration (the node does not start), or fatal (disk
//! failure or corruption; the node stops).

use quorate_core::Rejection;
use quorate_storage::StorageError;
use quorate_wal::WalError;
use std::fmt::Display;

/// Why a request failed. `Display` gives etcd's text where etcd has the error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The state machine or a limit rejected the request. Nothing changed.
    #[error("{0}")]
    Rejected(#[from] Rejection),
    /// No leader is known.
    #[error("etcdserver: no leader")]
    NoLeader,
    /// Only the leader can do this.
    #[error("etcdserver: not leader")]
    NotLeader,
    /// The leader changed while the request was in flight. The outcome of a write is unknown.
    #[error("etcdserver: leader changed")]
    LeaderChanged,
    /// The request timed out. The outcome of a write is unknown.
    #[error("etcdserver: request timed out")]
    Timeout,
    /// The request timed out after the leader was lost. The outcome of a write is unknown.
    #[error("etcdserver: request timed out, possibly due to previous leader failure")]
    TimeoutLeaderFailure,
    /// The connection to the leader broke. The outcome of a write is unknown.
    #[error("etcdserver: request timed out, possibly due to connection lost")]
    TimeoutConnectionLost,
    /// This member did not catch up with the leader's index in time.
    #[error("etcdserver: request timed out, waiting for the applied index took too long")]
    TimeoutWaitAppliedIndex,
    /// The queue of commands or reads has reached [`Config::waiting_max`](crate::Config::waiting_max). Nothing changed.
    #[error("etcdserver: too many requests")]
    TooManyWaiting,
    /// The number of full scans in flight has reached [`Config::heavy_max`](crate::Config::heavy_max). Nothing changed.
    #[error("etcdserver: too many requests")]
    TooManyHeavy,
    /// The write is larger than [`Config::inflight_bytes_max`](crate::Config::inflight_bytes_max), or has waited for
    /// room under that limit until its timeout. Nothing changed.
    #[error("etcdserver: too many requests")]
    TooManyProposalBytes,
    /// The responses being built for long reads together exceed
    /// [`Config::answer_bytes_max`](crate::Config::answer_bytes_max).
    #[error("etcdserver: too many requests")]
    TooManyAnswerBytes,
    /// A single response exceeds [`Config::answer_bytes_max`](crate::Config::answer_bytes_max). Nothing changed.
    #[error("grpc: trying to send message larger than max ({bytes} vs. {bytes_max})")]
    AnswerTooLarge {
        /// The size of the response when the read was aborted.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The node is stopping or has stopped.
    #[error("etcdserver: server stopped")]
    Stopped,
    /// A learner cannot serve this request.
    #[error("etcdserver: rpc not supported for learner")]
    NotSupportedForLearner,
    /// The member id is taken.
    #[error("etcdserver: member ID already exist")]
    MemberExists,
    /// Another member has this peer URL.
    #[error("etcdserver: Peer URLs already exists")]
    PeerUrlExists,
    /// The change would leave too few started members for a quorum.
    #[error("etcdserver: re-configuration failed due to not enough started members")]
    NotEnoughStartedMembers,
    /// A peer URL does not parse.
    #[error("etcdserver: given member URLs are invalid")]
    MemberBadUrls,
    /// No such member.
    #[error("etcdserver: member not found")]
    MemberNotFound,
    /// Only a learner can be promoted.
    #[error("etcdserver: can only promote a learner member")]
    MemberNotLearner,
    /// The learner lags too far behind.
    #[error("etcdserver: can only promote a learner member which is in sync with leader")]
    LearnerNotReady,
    /// The cluster already has the maximum number of learners.
    #[error("etcdserver: too many learner members in cluster")]
    TooManyLearners,
    /// The change would break the currently active quorum.
    #[error("etcdserver: unhealthy cluster")]
    UnhealthyCluster,
    /// The target of a leader transfer is missing or a learner.
    #[error("etcdserver: bad leader transferee")]
    BadLeaderTransferee,
    /// Some members may run an older version that does not support this request.
    #[error("etcdserver: not capable")]
    NotCapable,
    /// The leader transfer did not finish.
    #[error("etcdserver: request timed out, leader transfer took too long")]
    LeaderTransferTimeout,
    /// This member's data cannot be trusted, so it serves no requests until it has rebuilt from its peers. If this is
    /// why the node stopped, the rebuild runs on the next start. A member also rejects requests this way during a
    /// split brain or a [recovery](crate::Node::recover).
    #[error("{0}")]
    Rebuild(String),
    /// This member is not part of the cluster, so it stops. The message explains what to do.
    #[error("{0}")]
    Removed(String),
    /// A setting is invalid, or does not fit the data directory or the cluster. The message names it.
    #[error("{0}")]
    InvalidConfig(String),
    /// The disk failed or data is corrupt, so the node stops serving. The message gives the location and the fix.
    #[error("{0}")]
    Fatal(String),
}

impl Error {
    /// The conversion of the private error types. [`Error`] is `Clone` and `Eq`, so it keeps only their message.
    pub(crate) fn fatal(error: impl std::error::Error) -> Self {
        Self::Fatal(error.to_string())
    }
}

/// An unavailable revision is a rejection, even if compaction overtook the read. Everything else is fatal.
impl From<StorageError> for Error {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::Rejected(rejection) => Self::Rejected(rejection),
            StorageError::Engine(_) | StorageError::Corrupt { .. } | StorageError::NewerFormat { .. } => {
                Self::fatal(error)
            }
        }
    }
}

impl From<WalError> for Error {
    fn from(error: WalError) -> Self {
        Self::fatal(error)
    }
}

impl From<FatalError> for Error {
    fn from(error: FatalError) -> Self {
        Self::fatal(error)
    }
}

/// The cause of an [`Error::Fatal`], with its source.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FatalError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// Data that decodes but breaks a rule of its format.
    #[error("{0}")]
    Invalid(String),
    #[error("{context}: {source}")]
    Failed { context: String, source: Box<dyn std::error::Error + Send + Sync> },
    #[error("unexpected reply from the state machine: {reply}")]
    UnexpectedReply { reply: String },
    #[error("the catalog has used all its IDs")]
    CatalogFull,
    #[error("the task {name:?} panicked; please report this bug, and restart")]
    TaskPanicked { name: &'static str },
    #[error("this member is outside the keyspace's zones")]
    OutsideZones,
    #[error("Raft has stopped: {reason}; restart the member")]
    RaftStopped { reason: String },
    #[error("cannot listen for peers on {url}: {reason} (--listen-peer-urls)")]
    CannotListen { url: String, reason: String },
    #[error("the WAL is blocked")]
    WalBlocked,
}

/// Names the operation or the file that an error is about.
pub(crate) trait Context<T> {
    fn context(self, context: impl Display) -> Result<T, FatalError>;
}

impl<T, E: Into<Box<dyn std::error::Error + Send + Sync>>> Context<T> for Result<T, E> {
    fn context(self, context: impl Display) -> Result<T, FatalError> {
        self.map_err(|source| FatalError::Failed { context: context.to_string(), source: source.into() })
    }
}
