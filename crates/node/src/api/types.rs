//! Response types of the API.

#[cfg(doc)]
use crate::api::Node;
use crate::replica::Work;
use bytes::Bytes;
use quorate_core::{Alarm, ClusterId, ClusterVersions, LeaseId, LogIndex, MemberId, Revision, Term};

/// The header of every response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The cluster's id.
    pub cluster_id: ClusterId,
    /// The member that responded.
    pub member_id: MemberId,
    /// The store's revision at the time of the response. For a write, the revision of that write.
    pub revision: Revision,
    /// The member's Raft term.
    pub raft_term: Term,
}

/// A response with its header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WithHeader<T> {
    /// The header.
    pub header: Header,
    /// The response.
    pub body: T,
}

/// Time to live of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseTimeToLive {
    /// The lease.
    pub id: LeaseId,
    /// Remaining whole seconds, or -1 if the lease does not exist.
    pub ttl_seconds: i64,
    /// The granted TTL in seconds, or 0 if the lease does not exist.
    pub granted_ttl_seconds: i64,
    /// The attached keys, if requested.
    pub keys: Vec<Bytes>,
}

/// State of this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The leader, if this member knows of one that has a quorum ([`Node::has_leader`]).
    pub leader: Option<MemberId>,
    /// Raft term.
    pub term: Term,
    /// The last committed log index.
    pub committed_index: LogIndex,
    /// The last applied log index.
    pub applied_index: LogIndex,
    /// Whether this member is a learner.
    pub is_learner: bool,
    /// Size of the engine's files.
    pub db_size_bytes: i64,
    /// The part of that size that holds rows. The quota limits this value.
    pub db_size_in_use_bytes: i64,
    /// The effective quota. Defaults to the size of the disk, or 0 if the engine has no disk. Negative means no quota.
    pub db_quota_bytes: i64,
    /// The newest revision.
    pub revision: Revision,
    /// The oldest readable revision.
    pub compacted: Revision,
    /// Alarms.
    pub alarms: Vec<Alarm>,
    /// Live keys.
    pub keys: u64,
    /// The agreed cluster version and any downgrade target.
    pub versions: ClusterVersions,
}

/// Progress of long-running storage maintenance on this member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MaintenanceProgress {
    /// The running defragmentation, in bytes of rows. `None` if there is none or the engine does not report progress.
    pub defragmentation: Option<Work>,
    /// The deletion of compacted history, in revisions. `None` if nothing is pending.
    pub compaction: Option<Work>,
}
