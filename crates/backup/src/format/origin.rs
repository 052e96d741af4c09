//! The objects that say where a timeline came from, and whether it is still wanted.

use super::names::{fields, hex, time};
use super::{Head, Name};
use quorate_core::{GroupId, Revision};
use std::collections::BTreeSet;
use std::fmt;

/// Why a timeline began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// The first backup of a cluster that started empty.
    Created,
    /// The first backup of a cluster that started from a backup or a snapshot.
    Restored,
    /// The same, if the operator declared that cluster a copy.
    Copied,
    /// The first backup of a cluster that does not know how it started.
    Enabled,
    /// The cluster was recovered from a lost quorum.
    Recovered,
    /// The previous timeline holds entries that the cluster never committed, and no recovery explains that.
    Diverged,
    /// The previous timeline has the same history, but a gap or lost objects.
    Repaired,
}

impl Cause {
    const ALL: [Self; 7] =
        [Self::Created, Self::Restored, Self::Copied, Self::Enabled, Self::Recovered, Self::Diverged, Self::Repaired];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Restored => "restored",
            Self::Copied => "copied",
            Self::Enabled => "enabled",
            Self::Recovered => "recovered",
            Self::Diverged => "diverged",
            Self::Repaired => "repaired",
        }
    }
}

/// A timeline's first object. It has a frame with the name and the peer URLs of each voter at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin {
    pub cause: Cause,
    pub time_ms: u64,
    /// The ID of the latest recovery or restore in the history of the replicas, or 0.
    pub fork: u64,
    /// The stamp of the timeline that the cluster wrote before, or 0.
    pub parent: u64,
    /// Where that timeline ended at the time, or 0 if this is unknown.
    pub parent_revision: Revision,
    /// The stamp of the last timeline that [diverged](Cause::Diverged), among this one and its predecessors, or 0.
    /// Copies of a cluster share all their IDs, so only this tells their timelines apart.
    pub branch: u64,
    /// On a branch, the index after an entry that no copy of the writer has, and its hash. Otherwise both are 0.
    pub anchor_next: u64,
    pub anchor_hash: u64,
}

impl Origin {
    /// Whether replicas with these [`Fork`]s have accounted for this timeline's. They have not if it began with a
    /// recovery that took place without them.
    pub(crate) fn is_known_to(&self, forks: &BTreeSet<u64>) -> bool {
        self.fork == 0 || forks.contains(&self.fork)
    }
}

impl Name for Origin {
    const DIRECTORY: &str = "origin";

    fn from_fields(text: &str) -> Option<Self> {
        let [cause, time_ms, fork, parent, parent_revision, branch, anchor_next, anchor_hash] = fields(text)?;
        Some(Self {
            cause: Cause::ALL.into_iter().find(|known| known.name() == cause)?,
            time_ms: time(time_ms)?,
            fork: hex(fork)?,
            parent: hex(parent)?,
            parent_revision: Revision::new(parent_revision.parse().ok()?),
            branch: hex(branch)?,
            anchor_next: anchor_next.parse().ok()?,
            anchor_hash: hex(anchor_hash)?,
        })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cause, time_ms, fork, parent, parent_revision, branch, anchor_next, anchor_hash } = self;
        let cause = cause.name();
        write!(f, "{cause}-{time_ms}-{fork:016x}-{parent:016x}-{parent_revision}-")?;
        write!(f, "{branch:016x}-{anchor_next}-{anchor_hash:016x}")
    }
}

/// A member, as a frame of an [`Origin`] describes it: `NAME (URL URL)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Founder {
    /// Empty if the member had not published it yet.
    name: String,
    peer_urls: Vec<String>,
}

impl Founder {
    pub(crate) fn new(name: &str, peer_urls: &[String]) -> Self {
        Self { name: name.to_owned(), peer_urls: peer_urls.to_vec() }
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (name, urls) = text.strip_suffix(')')?.rsplit_once('(')?;
        Some(Self { name: name.trim().to_owned(), peer_urls: urls.split_whitespace().map(str::to_owned).collect() })
    }

    pub(crate) fn shares_url_with(&self, other: &Self) -> bool {
        self.peer_urls.iter().any(|url| other.peer_urls.contains(url))
    }

    /// An address alone does not identify a member, because every sole member may have the default one.
    pub(crate) fn is_same_member(&self, other: &Self) -> bool {
        let is_unnamed = self.name.is_empty() || other.name.is_empty();
        self.shares_url_with(other) && (is_unnamed || self.name == other.name)
    }
}

impl fmt::Display for Founder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let space = if self.name.is_empty() { "" } else { " " };
        write!(f, "{}{space}({})", self.name, self.peer_urls.join(" "))
    }
}

/// An empty object which states that the timeline's replicas went through this recovery or restore, or discarded it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fork(pub u64);

impl Name for Fork {
    const DIRECTORY: &str = "forks";

    fn from_fields(text: &str) -> Option<Self> {
        hex(text).map(Self)
    }
}

impl fmt::Display for Fork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// An empty object which states that the restore with this ID made the timeline's cluster a copy, whether or not the
/// operator declared that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CopyFork(pub u64);

impl CopyFork {
    /// States that a restored cluster is no copy. Version 0.4.0 recorded neither.
    pub(crate) const NONE: Self = Self(0);
}

impl Name for CopyFork {
    const DIRECTORY: &str = "copies";

    fn from_fields(text: &str) -> Option<Self> {
        hex(text).map(Self)
    }
}

impl fmt::Display for CopyFork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A copy of the timeline's origin, members, forks and copies at one time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Record {
    pub time_ms: u64,
}

impl Name for Record {
    const DIRECTORY: &str = "record";

    fn from_fields(text: &str) -> Option<Self> {
        time(text).map(|time_ms| Self { time_ms })
    }
}

impl fmt::Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.time_ms)
    }
}

/// An empty object by which the leader of a named keyspace asks for a new timeline, because this one holds entries of
/// the keyspace that it never committed. Only the default keyspace's leader begins timelines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ForkRequest(pub GroupId);

impl Name for ForkRequest {
    const DIRECTORY: &str = "diverged";

    fn from_fields(text: &str) -> Option<Self> {
        Some(Self(GroupId::new(text.parse().ok()?)))
    }
}

impl fmt::Display for ForkRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.get())
    }
}

/// An empty object which states that an operator has set the timeline aside. It names the newest head, so that it has
/// no effect on a timeline that is still being written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Retired(Head);

impl Retired {
    pub(crate) fn at(head: Option<Head>) -> Self {
        Self(head.unwrap_or(Head { next: 0, time_ms: 0, first: 0 }))
    }
}

impl Name for Retired {
    const DIRECTORY: &str = "retired";

    fn from_fields(text: &str) -> Option<Self> {
        Head::from_fields(text).map(Self)
    }
}

impl fmt::Display for Retired {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_recognized_by_its_name_and_address() {
        let own = Founder::new("db1", &["http://a:2380".into(), "http://b:2380".into()]);
        assert_eq!(own.to_string(), "db1 (http://a:2380 http://b:2380)");
        for (text, is_same) in [
            ("db1 (http://b:2380)", true),
            ("(http://a:2380)", true),
            ("db2 (http://a:2380)", false),
            ("db1 (http://c:2380)", false),
        ] {
            assert_eq!(Founder::parse(text).unwrap().is_same_member(&own), is_same, "{text}");
        }
    }

    #[test]
    fn the_name_of_an_origin_is_stable() {
        let origin =
            Origin::parse("diverged-1-0000000000000009-0000000000000002-3-0000000000000004-5-0000000000000006")
                .unwrap();
        assert_eq!((origin.cause, origin.time_ms, origin.fork, origin.parent), (Cause::Diverged, 1, 9, 2));
        assert_eq!((origin.parent_revision.get(), origin.branch, origin.anchor_next, origin.anchor_hash), (3, 4, 5, 6));
    }
}
