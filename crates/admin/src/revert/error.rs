//! Why a revert fails.

use bytes::Bytes;
use quorate_transfer::display_key;

use super::Outcome;

/// A failed revert. Nothing has been written, except after [`Error::Incomplete`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Neither the history nor the backup provides the point.
    #[error("{0}")]
    Point(String),
    /// The namespace cannot be brought back.
    #[error("{0}")]
    Kubernetes(String),
    /// The endpoints now lead to another keyspace than the one that the preview read.
    #[error("the keyspace has been replaced by another of the same name since the preview began")]
    Replaced,
    /// The keyspace is not the one that [`Revert::cluster_id`](super::Revert::cluster_id) names.
    #[error(
        "this revert is meant for cluster {expected:x}, but the endpoints and keyspace lead to cluster {found:x}; if \
             they are right, an undelete or a restore has changed the ID"
    )]
    OtherCluster {
        /// The caller's ID.
        expected: u64,
        /// The keyspace's ID.
        found: u64,
    },
    /// The quota or the disk has no room for all of the old values.
    #[error(
        "the revert needs about {needed_bytes} bytes, but the keyspace has room for {free_bytes}; raise its quota or \
         enlarge the disk, and do not compact, which discards the old values"
    )]
    NoRoom {
        /// An estimate.
        needed_bytes: u64,
        /// What the member that responded has left.
        free_bytes: u64,
    },
    /// An old value exceeds the members' limit for a request.
    #[error(
        "some keys cannot be written within the members' --max-request-bytes, such as {}; raise it, or exclude them",
        display_key(.0)
    )]
    TooLarge(Bytes),
    /// [`Plan::apply_atomically`](super::Plan::apply_atomically) would need more than one transaction.
    #[error("the revert does not fit in one transaction, so it cannot be atomic")]
    NotAtomic,
    /// This key changed or lost its lease after the preview, and the revert cannot go on without it.
    #[error("{} changed after the preview; preview the revert again", display_key(.0))]
    Changed(Bytes),
    /// A request failed.
    #[error(transparent)]
    Client(#[from] quorate_client::Error),
    /// The temporary file of a large plan failed.
    #[error("cannot keep the plan in a temporary file; set TMPDIR to a directory with free space: {0}")]
    Spool(#[from] std::io::Error),
    /// The revert stopped after it may have written some keys. Repeating it writes the rest.
    #[error("{source}; at least {} keys were reverted, and repeating the revert continues with the rest", outcome.counts.written())]
    Incomplete {
        /// What is known to have been done.
        outcome: Box<Outcome>,
        /// Why it stopped.
        source: Box<Error>,
    },
}
