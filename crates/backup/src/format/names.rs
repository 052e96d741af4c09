//! Object names. They hold everything needed to find the restorable windows, so that takes only a listing, and no key.

use quorate_core::{ClusterId, Revision};
use std::fmt;

/// One history of one cluster. Ids of a cluster sort by age.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TimelineId {
    pub cluster: ClusterId,
    /// The creation time in milliseconds, followed by [`Self::RANDOM_BITS`] random bits.
    stamp: u64,
}

impl TimelineId {
    const RANDOM_BITS: u32 = 20;

    /// A new id, which sorts after `previous` even if the clock has gone back.
    pub(crate) fn new(cluster: ClusterId, now_ms: u64, previous: Option<Self>) -> Self {
        let time_ms = now_ms.max(previous.map_or(0, |previous| previous.created_ms() + 1));
        Self { cluster, stamp: time_ms << Self::RANDOM_BITS | rand::random_range(0..1 << Self::RANDOM_BITS) }
    }

    /// Identifies the timeline among those of its cluster. Never 0.
    pub(crate) fn stamp(self) -> u64 {
        self.stamp
    }

    pub(crate) fn created_ms(self) -> u64 {
        self.stamp >> Self::RANDOM_BITS
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let [cluster, stamp] = fields(text)?;
        let id = Self { cluster: ClusterId::new(hex(cluster)?), stamp: hex(stamp)? };
        (id.to_string() == text).then_some(id)
    }
}

impl fmt::Display for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:016x}", self.cluster.get(), self.stamp)
    }
}

/// The name of one kind of object.
pub(crate) trait Name: fmt::Display + Ord + Sized {
    const PARENT: &str = "default";
    const DIRECTORY: &str;

    fn from_fields(text: &str) -> Option<Self>;

    /// Accepts only what `Display` writes.
    fn parse(text: &str) -> Option<Self> {
        Self::from_fields(text).filter(|name| name.to_string() == text)
    }

    fn directory(timeline: TimelineId) -> String {
        format!("{timeline}/{}/{}", Self::PARENT, Self::DIRECTORY)
    }

    /// The full name, relative to the archive's URL.
    fn path(&self, timeline: TimelineId) -> String {
        format!("{}/{self}", Self::directory(timeline))
    }
}

/// The log entries `first..next`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Segment {
    pub first: u64,
    pub next: u64,
    /// No write that was acknowledged before this time is in a later segment.
    pub time_ms: u64,
    /// The revision after the last entry, or 0 if it is unknown because the upload was catching up.
    pub revision: Revision,
    /// The hash of the entry before `first`. 0 at the start of a timeline and after a gap.
    pub previous_hash: u64,
    pub last_hash: u64,
}

impl Name for Segment {
    const DIRECTORY: &str = "log";

    fn from_fields(text: &str) -> Option<Self> {
        let [first, next, time_ms, revision, previous_hash, last_hash] = fields(text)?;
        let segment = Self {
            first: first.parse().ok()?,
            next: next.parse().ok()?,
            time_ms: time(time_ms)?,
            revision: Revision::new(revision.parse().ok()?),
            previous_hash: hex(previous_hash)?,
            last_hash: hex(last_hash)?,
        };
        (segment.first < segment.next).then_some(segment)
    }
}

impl fmt::Display for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, next, time_ms, revision, previous_hash, last_hash } = self;
        write!(f, "{first:020}-{next:020}-{time_ms}-{revision}-{previous_hash:016x}-{last_hash:016x}")
    }
}

/// The state after the entries before `next`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Base {
    pub next: u64,
    pub time_ms: u64,
    pub revision: Revision,
    /// The hash of the entry before `next`, or 0 if it is unknown.
    pub last_hash: u64,
    /// The id of the master key, or `plain`.
    pub key: String,
}

impl Base {
    /// The [`Self::key`] of a base that is not encrypted.
    pub(crate) const PLAIN: &str = "plain";

    pub(crate) fn is_encrypted(&self) -> bool {
        self.key != Self::PLAIN
    }
}

impl Name for Base {
    const DIRECTORY: &str = "base";

    fn from_fields(text: &str) -> Option<Self> {
        let [next, time_ms, revision, last_hash, key] = fields(text)?;
        key.chars().all(|character| character.is_ascii_alphanumeric()).then_some(())?;
        Some(Self {
            next: next.parse().ok()?,
            time_ms: time(time_ms)?,
            revision: Revision::new(revision.parse().ok()?),
            last_hash: hex(last_hash)?,
            key: key.to_owned(),
        })
    }
}

impl fmt::Display for Base {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { next, time_ms, revision, last_hash, key } = self;
        write!(f, "{next:020}-{time_ms}-{revision}-{last_hash:016x}-{key}")
    }
}

/// An empty object which states that the segment `first..next` was still the newest at a later time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Head {
    pub next: u64,
    pub time_ms: u64,
    pub first: u64,
}

impl Name for Head {
    const DIRECTORY: &str = "head";

    fn from_fields(text: &str) -> Option<Self> {
        let [first, next, time_ms] = fields(text)?;
        Some(Self { first: first.parse().ok()?, next: next.parse().ok()?, time_ms: time(time_ms)? })
    }
}

impl fmt::Display for Head {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:020}-{:020}-{}", self.first, self.next, self.time_ms)
    }
}

/// An empty object which states that the data directory with this id belongs to the timeline's cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Member(pub u64);

impl Name for Member {
    const DIRECTORY: &str = "members";

    fn from_fields(text: &str) -> Option<Self> {
        hex(text).map(Self)
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// An empty object which states that the timeline has archived a catalog of named keyspaces. It lies outside their
/// directory, so that the loss of that whole directory can be told from a cluster without named keyspaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IncludesKeyspaces;

impl Name for IncludesKeyspaces {
    const DIRECTORY: &str = "includes";

    fn from_fields(_: &str) -> Option<Self> {
        Some(Self)
    }
}

impl fmt::Display for IncludesKeyspaces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("keyspaces")
    }
}

/// The zones to which a keyspace with a URL of its own is limited, and its number of replicas. The highest is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Placement {
    pub number: u64,
    /// Keeps the objects of two leaders apart.
    pub time_ms: u64,
}

impl Name for Placement {
    const DIRECTORY: &str = "placement";

    fn from_fields(text: &str) -> Option<Self> {
        let [number, time_ms] = fields(text)?;
        Some(Self { number: number.parse().ok()?, time_ms: time(time_ms)? })
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.number, self.time_ms)
    }
}

pub(super) fn fields<const N: usize>(text: &str) -> Option<[&str; N]> {
    text.split('-').collect::<Vec<_>>().try_into().ok()
}

pub(super) fn hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text, 16).ok()
}

/// Rejects times that have no RFC 3339 form.
pub(super) fn time(text: &str) -> Option<u64> {
    const YEAR_9999_MS: u64 = 253_370_764_800_000;
    text.parse().ok().filter(|time_ms| *time_ms < YEAR_9999_MS)
}
