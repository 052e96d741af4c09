//! A history of client requests and their outcomes, with start and end times.

use std::time::Duration;

/// A client request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// An unconditional write. Every write in a history must have a unique value.
    Put {
        /// The key.
        key: String,
        /// The value.
        value: String,
    },
    /// A put that succeeds only if the key's mod revision is `expected` (0 if the key must not exist).
    Cas {
        /// The key.
        key: String,
        /// The expected mod revision.
        expected: i64,
        /// The value.
        value: String,
    },
    /// A read of one key.
    Get {
        /// The key.
        key: String,
        /// Whether the read may be served from stale local state.
        serializable: bool,
    },
}

/// The state of a key as returned by a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The value.
    pub value: String,
    /// Revision of the key's first write.
    pub create_revision: i64,
    /// Revision of the write that set this value.
    pub mod_revision: i64,
    /// Number of writes to the key, including this one.
    pub version: i64,
}

/// The result of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A successful write.
    Wrote {
        /// The revision of the write.
        revision: i64,
    },
    /// A get, or a compare-and-set whose condition failed.
    Read {
        /// The revision in the response header.
        revision: i64,
        /// The key's state at that revision, or `None` if it did not exist.
        seen: Option<Seen>,
    },
    /// A timeout or error. A write may have been applied, or may still be applied later.
    Unknown,
}

impl Outcome {
    /// The key's mod revision according to this outcome: 0 if the key does not exist, `None` if unknown.
    pub fn modified(&self) -> Option<i64> {
        match self {
            Outcome::Wrote { revision } => Some(*revision),
            Outcome::Read { seen, .. } => Some(seen.as_ref().map_or(0, |seen| seen.mod_revision)),
            Outcome::Unknown => None,
        }
    }
}

/// One request and its outcome.
#[derive(Clone, Debug)]
pub struct Entry {
    /// When the request was sent, relative to the start of the history.
    pub start: Duration,
    /// When the response arrived, relative to the start of the history.
    pub end: Duration,
    /// The request.
    pub op: Op,
    /// The outcome.
    pub outcome: Outcome,
}
