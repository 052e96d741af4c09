//! Inputs to the state machine. A [`Command`] goes through the log and changes state; a [`RangeRequest`] only reads.

use crate::{Alarm, AuthCommand, Caller, ClusterVersion, KeyRange, LeaseId, MemberAttributes, MemberId, Revision};
use alloc::vec::Vec;
use bytes::Bytes;

/// A replicated operation. A standalone put or delete is a [`Txn`] with one op, so revisions, leases and events have a
/// single code path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Evaluate the compares, then run one of two branches in a single revision.
    Txn(Txn),
    /// Discard history older than `revision`.
    Compact {
        /// The oldest revision that stays readable.
        revision: Revision,
    },
    /// Create a lease. The proposer has already chosen the id and enforced the minimum TTL.
    LeaseGrant {
        /// The lease id. Must not be 0.
        id: LeaseId,
        /// Time to live, in seconds.
        ttl_seconds: i64,
    },
    /// Delete a lease and, in a single revision, all keys attached to it.
    LeaseRevoke {
        /// The lease.
        id: LeaseId,
    },
    /// Record the remaining TTL of leases, so that a new leader does not reset them to their full TTL.
    LeaseCheckpoint {
        /// Pairs of lease id and remaining seconds.
        remaining: Vec<(LeaseId, i64)>,
    },
    /// Publish a member's name and client URLs.
    MemberPublish {
        /// The publishing member.
        member: MemberId,
        /// Its attributes.
        attributes: MemberAttributes,
    },
    /// Record that a member was removed from the Raft membership, so that its id is never reused.
    MemberForget {
        /// The removed member.
        member: MemberId,
    },
    /// Raise an alarm.
    AlarmActivate(Alarm),
    /// Clear an alarm.
    AlarmDeactivate(Alarm),
    /// Set the cluster version. All members support it, so its features may be used.
    ClusterVersionSet(ClusterVersion),
    /// Start a downgrade to this version, which must be the previous minor version.
    DowngradeEnable(ClusterVersion),
    /// Cancel or complete the downgrade.
    DowngradeCancel,
    /// Change users, roles or the authentication setting.
    Auth(AuthCommand),
}

/// A command and its caller, as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The identity to authorize the command against.
    pub caller: Caller,
    /// The command to execute.
    pub command: Command,
}

/// A transaction. All compares, including nested ones, see the state from before the outermost transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Txn {
    /// All must hold for `success` to run.
    pub compares: Vec<Compare>,
    /// Runs if all compares hold.
    pub success: Vec<Op>,
    /// Runs otherwise.
    pub failure: Vec<Op>,
}

impl Txn {
    /// Wraps a single operation in an unconditional transaction.
    pub fn of(op: Op) -> Self {
        Self { compares: Vec::new(), success: alloc::vec![op], failure: Vec::new() }
    }

    /// Whether the transaction only reads, and so needs no log entry. Any nested transaction counts as a write.
    pub fn is_read_only(&self) -> bool {
        self.ops().all(|op| matches!(op, Op::Range(_)))
    }

    /// Whether the transaction can be served from local state: every op is a serializable read. True if it has no ops.
    pub fn is_serializable(&self) -> bool {
        self.ops().all(|op| matches!(op, Op::Range(request) if request.serializable))
    }

    fn ops(&self) -> impl Iterator<Item = &Op> {
        self.success.iter().chain(&self.failure)
    }
}

/// One operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Read.
    Range(RangeRequest),
    /// Write one key.
    Put(Put),
    /// Delete keys.
    DeleteRange(DeleteRange),
    /// A nested transaction.
    Txn(Txn),
}

/// Write one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Put {
    /// The key.
    pub key: Bytes,
    /// The value. Must be empty if `ignore_value` is set.
    pub value: Bytes,
    /// The lease to attach the key to. [`LeaseId::NONE`] detaches it.
    pub lease: LeaseId,
    /// Return the previous key-value pair.
    pub prev_kv: bool,
    /// Keep the current value. The key must exist.
    pub ignore_value: bool,
    /// Keep the current lease. The key must exist.
    pub ignore_lease: bool,
}

/// Delete all keys in a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeleteRange {
    /// The keys to delete.
    pub range: KeyRange,
    /// Return the deleted key-value pairs.
    pub prev_kv: bool,
}

/// Read the keys in a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeRequest {
    /// The keys to read.
    pub range: KeyRange,
    /// Maximum number of keys to return. 0 or less means no limit.
    pub limit: i64,
    /// The revision to read at. 0 or less means the latest, but a transaction rejects a negative one as compacted.
    pub revision: Revision,
    /// Sort direction.
    pub sort_order: SortOrder,
    /// The field to sort by.
    pub sort_target: SortTarget,
    /// Allow a possibly stale read of local state. Interpreted by the caller; [`range`](crate::range()) ignores it.
    pub serializable: bool,
    /// Omit values.
    pub keys_only: bool,
    /// Return only the count.
    pub count_only: bool,
    /// Omit keys last modified before this revision. 0 disables the filter.
    pub min_mod_revision: Revision,
    /// Omit keys last modified after this revision. 0 disables the filter.
    pub max_mod_revision: Revision,
    /// Omit keys created before this revision. 0 disables the filter.
    pub min_create_revision: Revision,
    /// Omit keys created after this revision. 0 disables the filter.
    pub max_create_revision: Revision,
}

impl RangeRequest {
    /// A request for all keys in `range` at the latest revision, in key order.
    pub fn new(range: KeyRange) -> Self {
        Self {
            range,
            limit: 0,
            revision: Revision::ZERO,
            sort_order: SortOrder::None,
            sort_target: SortTarget::Key,
            serializable: false,
            keys_only: false,
            count_only: false,
            min_mod_revision: Revision::ZERO,
            max_mod_revision: Revision::ZERO,
            min_create_revision: Revision::ZERO,
            max_create_revision: Revision::ZERO,
        }
    }
}

/// Sort direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortOrder {
    /// Unspecified: key order. If the sort target is not the key, see the etcd quirk in [`range`](crate::range()).
    #[default]
    None,
    /// Smallest first.
    Ascend,
    /// Largest first.
    Descend,
}

/// The field to sort by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SortTarget {
    /// The key.
    #[default]
    Key,
    /// The version.
    Version,
    /// The create revision.
    Create,
    /// The mod revision.
    Mod,
    /// The value.
    Value,
}

/// A transaction condition. It must hold for every key in the range. A range without keys counts as one missing key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Compare {
    /// The keys to test.
    pub range: KeyRange,
    /// The operator. The key's field is the left operand.
    pub result: CompareResult,
    /// The field to compare and the right operand.
    pub target: CompareTarget,
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CompareResult {
    /// Left == right.
    #[default]
    Equal,
    /// Left > right.
    Greater,
    /// Left < right.
    Less,
    /// Left != right.
    NotEqual,
}

/// The field and right operand of a [`Compare`]. For a missing key, numeric fields are 0 and a value compare always
/// fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompareTarget {
    /// The version.
    Version(i64),
    /// The create revision.
    Create(Revision),
    /// The mod revision.
    Mod(Revision),
    /// The value.
    Value(Bytes),
    /// The lease.
    Lease(LeaseId),
}
