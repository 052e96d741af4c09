//! Why a migration stops, and which failures it waits out instead.

use std::io;

use quorate_client::Error as ClientError;

use crate::retries::{Failure, is_transient};

const SEED_AGAIN: &str = "start over with an empty keyspace or cluster";

/// The most differences that an error lists.
const DIFFERENCES_SHOWN: usize = 20;

pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A failure of a migration.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A request failed.
    #[error("{side}: {source}")]
    Request {
        /// "source" or "target".
        side: &'static str,
        /// The cause.
        source: ClientError,
    },

    /// One of the clusters cannot take part.
    #[error("cannot migrate: {0}")]
    Unsuitable(String),

    /// Another migration holds the target's lock.
    #[error("another `quorate migrate` is writing to this target; use --cutover to finish that migration")]
    AlreadyRunning,

    /// The source has compacted revisions that the target lacks.
    #[error(
        "the source has compacted its history up to revision {compacted}, but the target is at revision {applied}; \
         {SEED_AGAIN}"
    )]
    Overtaken {
        /// The target's revision.
        applied: i64,
        /// The source's oldest revision.
        compacted: i64,
    },

    /// The source's watch skipped a revision.
    #[error("the source did not send revision {missing}, probably because it was compacted; {SEED_AGAIN}")]
    Gap {
        /// That revision.
        missing: i64,
    },

    /// The source's revision has decreased.
    #[error("the source went back from revision {applied} to {found}, so it was restored or replaced; {SEED_AGAIN}")]
    SourceRewound {
        /// The target's revision.
        applied: i64,
        /// The source's revision.
        found: i64,
    },

    /// Something else has written to the target.
    #[error(
        "the target is at revision {found} instead of {expected}: another client wrote to it, or a lease expired on \
         it; {SEED_AGAIN}"
    )]
    ForeignWrite {
        /// The last revision that the migration wrote.
        expected: i64,
        /// The target's revision.
        found: i64,
    },

    /// The keys that a revision changes were not as expected.
    #[error("the target's keys do not match the source's before revision {revision}; {SEED_AGAIN}")]
    GuardFailed {
        /// The revision that could not be applied.
        revision: i64,
    },

    /// The target rejected a write. The migration can be resumed.
    #[error("the target rejected revision {revision}: {source}; correct the cause and run this command again")]
    Replay {
        /// The revision that could not be applied.
        revision: i64,
        /// The cause.
        source: ClientError,
    },

    /// The source was written during the cutover.
    #[error("the source is still changing (revision {from}, then {to}); stop its clients and cut over again")]
    StillChanging {
        /// Its revision at the start.
        from: i64,
        /// Its revision at the end.
        to: i64,
    },

    /// The clusters differ in these ways.
    #[error("the source and the target differ:{}", list(.0))]
    Mismatch(Vec<String>),

    /// The migration that holds the lock could not cut over.
    #[error("the cutover failed; the running `quorate migrate` reports why, and continues to follow the source")]
    CutoverFailed,

    /// A snapshot could not be written to disk.
    #[error("cannot store the snapshot: {0}")]
    Io(#[from] io::Error),

    /// The source's changes could not be kept until the target can take them.
    #[error("cannot keep the source's changes in a temporary file; set TMPDIR to a directory with free space: {0}")]
    Spool(#[source] io::Error),

    /// A snapshot could not be parsed.
    #[error("cannot read the users in the snapshot: {0}")]
    Snapshot(#[from] quorate_bolt::ReadError),

    /// The [`Reporter`](crate::report::Reporter) failed.
    #[error("cannot report the progress: {0}")]
    Report(#[source] io::Error),

    /// The caller stopped the migration.
    #[error("interrupted before the cutover; to resume, run the command again")]
    Interrupted,
}

/// Formats differences as indented lines, each preceded by a newline.
pub fn list(differences: &[String]) -> String {
    let mut text: String = differences.iter().take(DIFFERENCES_SHOWN).flat_map(|line| ["\n  ", line]).collect();
    if differences.len() > DIFFERENCES_SHOWN {
        text += &format!("\n  and {} more", differences.len() - DIFFERENCES_SHOWN);
    }
    text
}

impl Error {
    /// Whether this is a failed request whose error satisfies `predicate`.
    pub(super) fn is(&self, predicate: impl FnOnce(&ClientError) -> bool) -> bool {
        matches!(self, Error::Request { source, .. } if predicate(source))
    }
}

impl Failure for Error {
    fn is_transient(&self) -> bool {
        self.is(is_transient)
    }
}
