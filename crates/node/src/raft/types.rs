//! The types that openraft is instantiated with.

use super::runtime::Runtime;
use bytes::Bytes;
use openraft::raft::responder::Responder;
use openraft::{OptionalSend, RaftTypeConfig};
use quorate_core::{MemberId, Term};
use quorate_proto::fleet_v1::LogPosition;
use quorate_proto::peer as pb;
use std::fmt;

/// Allows one leader per term, so that a term identifies its leader, as etcd's `raft_term` does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Types;

type LeaderId = openraft::impls::leader_id_std::LeaderId<u64, MemberId>;
pub(crate) type CommittedLeaderId = <LeaderId as openraft::vote::RaftLeaderId>::Committed;

impl RaftTypeConfig for Types {
    type D = EntryData;
    type R = ();
    type NodeId = MemberId;
    type Node = MemberNode;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = openraft::impls::Vote<LeaderId>;
    type Membership = Membership;
    type MembershipEdit = openraft::ChangeMembers<MemberId, MemberNode>;
    type Payload = openraft::EntryPayload<EntryData, Membership>;
    type Entry = openraft::Entry<CommittedLeaderId, Self::Payload>;
    type AsyncRuntime = Runtime;
    type Responder<T>
        = Callback<T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub(crate) type RaftLogId = openraft::type_config::alias::LogIdOf<Types>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<Types>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<Types>;
pub(crate) type Membership = openraft::Membership<MemberId, MemberNode>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<Types>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

/// Identifies a log entry. Ordered by term, and then by index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LogId {
    pub term: Term,
    pub index: u64,
}

impl From<RaftLogId> for LogId {
    fn from(id: RaftLogId) -> Self {
        Self { term: Term::new(id.committed_leader_id().term), index: id.index() }
    }
}

impl From<pb::LogId> for LogId {
    fn from(id: pb::LogId) -> Self {
        Self { term: Term::new(id.term), index: id.index }
    }
}

impl From<LogId> for pb::LogId {
    fn from(id: LogId) -> Self {
        Self { term: id.term.get(), index: id.index }
    }
}

impl From<LogPosition> for LogId {
    fn from(position: LogPosition) -> Self {
        Self { term: Term::new(position.term), index: position.index }
    }
}

impl From<LogId> for LogPosition {
    fn from(id: LogId) -> Self {
        Self { term: id.term.get(), index: id.index }
    }
}

/// An encoded [`quorate_core`] entry. Encoded once; the same bytes go to the WAL and to the peers.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct EntryData(pub Bytes);

impl fmt::Debug for EntryData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl fmt::Display for EntryData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The data that the Raft membership stores for each member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberNode {
    /// The URLs that other members dial.
    pub peer_urls: Vec<String>,
    /// Whether this learner is promoted as soon as it catches up. This is how `member add` without `--learner` adds a
    /// voter without risking the quorum.
    pub promote: bool,
    /// The group number to which Raft's messages for this member are addressed: 0 in the default keyspace, and otherwise
    /// the ID of its replica.
    ///
    /// INVARIANT(replica-id): a member that leaves a keyspace deletes its vote and log. If it returns, it has a new
    /// replica ID, so a peer with an outdated membership cannot count it towards a quorum.
    pub replica: u32,
    /// Whether this learner of the default keyspace receives none of its keys and leases; see
    /// [`catalog_only`](super::catalog_only). It is stored only for a learner.
    pub catalog_only: bool,
}

/// Calls a function with the outcome of a proposal.
pub(crate) struct Callback<T>(Box<dyn FnOnce(T) + Send>);

impl<T> Callback<T> {
    pub(crate) fn new(f: impl FnOnce(T) + Send + 'static) -> Self {
        Self(Box::new(f))
    }
}

impl<C: RaftTypeConfig, T: OptionalSend + 'static> Responder<C, T> for Callback<T> {
    fn on_complete(self, result: T) {
        (self.0)(result);
    }
}
