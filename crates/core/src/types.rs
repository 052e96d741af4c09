//! Types of the data model. The newtypes have no setters: values come from the log, from storage or from `next()`.

use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;

macro_rules! id {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name($inner);

        impl $name {
            /// Wraps a raw value from the log, storage or the wire.
            pub const fn new(value: $inner) -> Self {
                Self(value)
            }

            /// Returns the raw value.
            pub const fn get(self) -> $inner {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

id!(
    /// The main revision of a keyspace. It starts at 1, and each command that changes keys adds 1.
    Revision(i64)
);
id!(
    /// A lease id. 0 means no lease.
    LeaseId(i64)
);
id!(
    /// A member id. Random and never reused.
    MemberId(u64)
);

impl From<u64> for MemberId {
    fn from(value: u64) -> Self {
        Self(value)
    }
}

/// Logs and commands show member ids in hexadecimal.
impl fmt::LowerHex for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

id!(
    /// A cluster id.
    ClusterId(u64)
);
id!(
    /// A Raft group id. Group 0 holds the `default` keyspace and the catalog.
    GroupId(u32)
);
id!(
    /// A Raft term.
    Term(u64)
);
id!(
    /// An index in a group's Raft log.
    LogIndex(u64)
);

impl Revision {
    /// Means "unspecified" in a request. No change has this revision.
    pub const ZERO: Self = Self(0);
    /// The revision of an empty store.
    pub const INITIAL: Self = Self(1);

    /// The revision of the next change.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl LeaseId {
    /// No lease.
    pub const NONE: Self = Self(0);

    /// Whether this is a real lease id rather than [`LeaseId::NONE`].
    pub const fn is_some(self) -> bool {
        self.0 != 0
    }
}

impl GroupId {
    /// The group of the `default` keyspace and the catalog.
    pub const DEFAULT: Self = Self(0);
}

/// Identifies one key change by its main revision and sub revision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rev {
    /// The main revision.
    pub main: Revision,
    /// The zero-based index of the change within its main revision.
    pub sub: u32,
}

impl Rev {
    /// The change `sub` of revision `main`.
    pub const fn new(main: Revision, sub: u32) -> Self {
        Self { main, sub }
    }
}

impl fmt::Display for Rev {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.main, self.sub)
    }
}

/// A key-value pair as returned to clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyValue {
    /// The key; never empty.
    pub key: Bytes,
    /// Revision of the put that created the key.
    pub create_revision: Revision,
    /// Revision of the last put.
    pub mod_revision: Revision,
    /// Number of puts since the key was created, starting at 1.
    pub version: i64,
    /// The lease that the key is attached to, or [`LeaseId::NONE`].
    pub lease: LeaseId,
    /// The value.
    pub value: Bytes,
}

/// The key index's entry for a live key at some revision: everything except the value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyMeta {
    /// Revision of the put that created the key.
    pub create_revision: Revision,
    /// The last put, which identifies the [`Record`] that holds the value.
    pub modified: Rev,
    /// Number of puts since the key was created, starting at 1.
    pub version: i64,
    /// The lease that the key is attached to, or [`LeaseId::NONE`].
    pub lease: LeaseId,
}

/// An immutable change to one key, identified by its [`Rev`]. Records also serve as watch events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The revision of this change.
    pub rev: Rev,
    /// The key that changed.
    pub key: Bytes,
    /// The put or delete.
    pub change: Change,
    /// The put of the same key that this change supersedes, possibly in the same main revision. `None` only for a put
    /// that creates the key.
    pub replaces: Option<Rev>,
}

/// What a [`Record`] did to its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The key was written.
    Put {
        /// Revision of the put that created the key (this one, if `version` is 1).
        create_revision: Revision,
        /// Number of puts since the key was created, starting at 1.
        version: i64,
        /// The lease that the key is now attached to, or [`LeaseId::NONE`].
        lease: LeaseId,
        /// The value.
        value: Bytes,
    },
    /// The key was deleted: a tombstone.
    Delete,
}

impl Record {
    /// The key-value pair that this put wrote, or `None` for a delete.
    pub fn key_value(&self) -> Option<KeyValue> {
        self.clone().into_key_value()
    }

    /// Like [`key_value`](Self::key_value), but consumes the record.
    pub fn into_key_value(self) -> Option<KeyValue> {
        match self.change {
            Change::Put { create_revision, version, lease, value } => {
                Some(KeyValue { key: self.key, create_revision, mod_revision: self.rev.main, version, lease, value })
            }
            Change::Delete => None,
        }
    }

    /// The index entry for this put, or `None` for a delete.
    pub fn meta(&self) -> Option<KeyMeta> {
        match &self.change {
            Change::Put { create_revision, version, lease, .. } => Some(KeyMeta {
                create_revision: *create_revision,
                modified: self.rev,
                version: *version,
                lease: *lease,
            }),
            Change::Delete => None,
        }
    }

    /// Combined length of the key and value: the record's memory use, excluding fixed overhead.
    pub fn payload_bytes(&self) -> usize {
        self.key.len()
            + match &self.change {
                Change::Put { value, .. } => value.len(),
                Change::Delete => 0,
            }
    }
}

/// A single key or an interval of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRange {
    /// Exactly this key.
    Single(Bytes),
    /// `start <= key < end`. Empty if `start >= end`.
    Interval {
        /// First key of the range.
        start: Bytes,
        /// First key after the range.
        end: Bytes,
    },
    /// `start <= key`, without an upper bound. An empty `start` covers all keys.
    From {
        /// First key of the range.
        start: Bytes,
    },
}

impl KeyRange {
    /// Converts from the wire form, where an empty `range_end` means a single key and `"\0"` means no upper bound.
    pub fn from_wire(key: Bytes, range_end: Bytes) -> Self {
        if range_end.is_empty() {
            Self::Single(key)
        } else if range_end.as_ref() == b"\0" {
            Self::From { start: key }
        } else {
            Self::Interval { start: key, end: range_end }
        }
    }

    /// The `range_end` of the wire form.
    pub fn wire_end(&self) -> Bytes {
        match self {
            Self::Single(_) => Bytes::new(),
            Self::Interval { end, .. } => end.clone(),
            Self::From { .. } => Bytes::from_static(b"\0"),
        }
    }

    /// Combined length of the range's bounds, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Single(key) | Self::From { start: key } => key.len(),
            Self::Interval { start, end } => start.len() + end.len(),
        }
    }

    /// The inclusive lower bound.
    pub fn start(&self) -> &Bytes {
        match self {
            Self::Single(key) => key,
            Self::Interval { start, .. } | Self::From { start } => start,
        }
    }

    /// Whether `key` is in the range.
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Single(single) => single.as_ref() == key,
            Self::Interval { start, end } => start.as_ref() <= key && key < end.as_ref(),
            Self::From { start } => start.as_ref() <= key,
        }
    }

    /// The part of the range that is greater than `key`.
    #[must_use]
    pub fn after(self, key: &[u8]) -> Self {
        // Appending a zero byte gives the key's immediate successor.
        let mut next = Vec::with_capacity(key.len() + 1);
        next.extend_from_slice(key);
        next.push(0);
        let next = Bytes::from(next);
        match self {
            Self::Single(single) if single > key => Self::Single(single),
            Self::Single(_) => Self::Interval { start: next.clone(), end: next },
            Self::Interval { start, end } => Self::Interval { start: start.max(next), end },
            Self::From { start } => Self::From { start: start.max(next) },
        }
    }

    /// Whether no key can be in the range.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Single(_) | Self::From { .. } => false,
            Self::Interval { start, end } => start >= end,
        }
    }
}

/// The replicated state of a lease. Its deadline is not replicated; the leader tracks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    /// The lease id.
    pub id: LeaseId,
    /// Time to live as granted, in seconds.
    pub ttl_seconds: i64,
    /// Remaining TTL at the last checkpoint, in seconds. 0 if there has been no checkpoint.
    pub remaining_ttl_seconds: i64,
}

/// Member metadata that is not part of the Raft membership (which holds the id, peer URLs and learner status).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberAttributes {
    /// The `--name` that the member started with.
    pub name: String,
    /// The URLs that it advertises to clients.
    pub client_urls: Vec<String>,
    /// Random id of the member's data directory. A different id after a restart means the directory was wiped.
    pub data_dir_id: u64,
}

/// A cluster API version, using etcd's version numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterVersion {
    /// The major version, currently 3.
    pub major: u32,
    /// The minor version.
    pub minor: u32,
}

impl ClusterVersion {
    /// The previous minor version, or `None` if the minor version is 0.
    pub fn before(self) -> Option<Self> {
        Some(Self { minor: self.minor.checked_sub(1)?, ..self })
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// The replicated cluster version and downgrade target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterVersions {
    /// The version that all members support. `None` until a leader has learned every member's version.
    pub current: Option<ClusterVersion>,
    /// The target of the downgrade in progress, if any.
    pub target: Option<ClusterVersion>,
}

/// The type of an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlarmKind {
    /// A member has exceeded its storage quota.
    NoSpace,
    /// A member's state has diverged from the others'.
    Corrupt,
}

impl AlarmKind {
    /// The name that etcd's clients and health endpoints show.
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoSpace => "NOSPACE",
            Self::Corrupt => "CORRUPT",
        }
    }
}

/// An alarm, and the member that raised it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Alarm {
    /// The affected member.
    pub member: MemberId,
    /// The alarm type.
    pub kind: AlarmKind,
}
