//! Converts between openraft's types and their encodings in peer messages and log bodies.

use super::types::{
    CommittedLeaderId, Entry, EntryData, LogId, MemberNode, Membership, RaftLogId, StoredMembership, Types, Vote,
};
use crate::common::error::FatalError;
use bytes::{BufMut, Bytes, BytesMut};
use openraft::entry::{EntryPayload, RaftEntry};
use openraft::raft::{AppendEntriesRequest, VoteRequest, VoteResponse};
use openraft::vote::RaftLeaderId;
use prost::Message;
use quorate_core::{MemberId, Term};
use quorate_proto::fleet_v1::{CatalogChange, Stamp};
use quorate_proto::peer as pb;
use quorate_storage::Applied;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// First byte of a log body. If an encoded `quorate.fleet.v1.Stamp` follows, openraft sees a normal entry.
const BLANK: u8 = 0;
/// Followed by an encoded `quorate_core` entry.
pub(super) const NORMAL: u8 = 1;
/// Followed by an encoded `quorate.peer.v1.Membership`.
pub(super) const MEMBERSHIP: u8 = 2;
/// Followed by an encoded `quorate.fleet.v1.CatalogChange`. To openraft, it is a normal entry.
const CATALOG: u8 = 3;

pub(super) fn log_id(term: u64, index: u64) -> RaftLogId {
    RaftLogId::new(CommittedLeaderId::new(term), index)
}

/// Converts the id of the last applied entry to the form that storage keeps.
///
/// [`Applied::index`] is not a log index. It is the number of applied entries, which is the last applied index plus
/// one: the log begins at index 0, and storage needs 0 to mean that nothing is applied.
pub(crate) fn applied_of(last: LogId) -> Applied {
    Applied { term: last.term.get(), index: last.index + 1 }
}

/// The last applied entry; `None` if nothing is applied.
pub(crate) fn last_of(applied: Applied) -> Option<LogId> {
    Some(LogId { term: Term::new(applied.term), index: applied.index.checked_sub(1)? })
}

pub(super) fn log_id_to_pb(id: &RaftLogId) -> pb::LogId {
    LogId::from(*id).into()
}

pub(super) fn log_id_from_pb(id: pb::LogId) -> RaftLogId {
    log_id(id.term, id.index)
}

pub(super) fn vote_to_pb(vote: &Vote) -> pb::Vote {
    pb::Vote {
        term: vote.leader_id().term(),
        node_id: vote.leader_id().node_id().get(),
        committed: vote.is_committed(),
    }
}

pub(super) fn vote_from_pb(vote: pb::Vote) -> Vote {
    let member = MemberId::new(vote.node_id);
    if vote.committed { Vote::new_committed(vote.term, member) } else { Vote::new(vote.term, member) }
}

pub(super) fn vote_to_bytes(vote: &Vote) -> Bytes {
    vote_to_pb(vote).encode_to_vec().into()
}

pub(super) fn vote_from_bytes(bytes: &Bytes) -> io::Result<Vote> {
    Ok(vote_from_pb(pb::Vote::decode(bytes.as_ref()).map_err(invalid)?))
}

pub(super) fn log_id_to_bytes(id: &RaftLogId) -> Bytes {
    log_id_to_pb(id).encode_to_vec().into()
}

pub(super) fn log_id_from_bytes(bytes: &Bytes) -> io::Result<RaftLogId> {
    Ok(log_id_from_pb(pb::LogId::decode(bytes.as_ref()).map_err(invalid)?))
}

pub(super) fn blank_body() -> Bytes {
    Bytes::from_static(&[BLANK])
}

pub(crate) fn stamp_body(stamp: &Stamp) -> Bytes {
    [&[BLANK][..], &stamp.encode_to_vec()].concat().into()
}

/// `None` for any other kind of entry.
pub(super) fn stamp_of(body: &Bytes) -> Option<io::Result<Stamp>> {
    Some(Stamp::decode(body.strip_prefix(&[BLANK]).filter(|stamp| !stamp.is_empty())?).map_err(invalid))
}

/// The log body of a normal entry with these encoded batches.
pub(crate) fn entry_body(time_ms: u64, batches: &[Bytes]) -> Bytes {
    quorate_core::codec::encode_entry_after(&[NORMAL], time_ms, batches)
}

/// The log body of an entry. For a normal entry, these are the bytes that the proposer encoded.
pub(super) fn entry_to_body(entry: &Entry) -> Bytes {
    match &entry.payload {
        EntryPayload::Blank => blank_body(),
        EntryPayload::Normal(data) => data.0.clone(),
        EntryPayload::Membership(membership) => {
            let message = membership_to_pb(membership, None);
            let mut body = BytesMut::with_capacity(1 + message.encoded_len());
            body.put_u8(MEMBERSHIP);
            body.extend_from_slice(&message.encode_to_vec());
            body.freeze()
        }
    }
}

/// The encoded commands in a log body. Empty for any other kind of entry.
pub(crate) fn commands_of(body: &Bytes) -> Bytes {
    if body.first() == Some(&NORMAL) { body.slice(1..) } else { Bytes::new() }
}

/// The log body of a change to the catalog.
pub(crate) fn catalog_body(change: &CatalogChange) -> Bytes {
    [&[CATALOG][..], &change.encode_to_vec()].concat().into()
}

/// `None` for any other kind of entry.
pub(super) fn catalog_change_of(body: &Bytes) -> Option<io::Result<CatalogChange>> {
    Some(CatalogChange::decode(body.strip_prefix(&[CATALOG])?).map_err(invalid))
}

pub(super) fn entry_from_body(term: u64, index: u64, body: Bytes) -> io::Result<Entry> {
    let payload = match body.first() {
        Some(&BLANK) if body.len() == 1 => EntryPayload::Blank,
        Some(&(BLANK | NORMAL | CATALOG)) => EntryPayload::Normal(EntryData(body)),
        Some(&MEMBERSHIP) => {
            EntryPayload::Membership(membership_from_pb(&pb::Membership::decode(&body[1..]).map_err(invalid)?)?)
        }
        Some(kind) => {
            return Err(invalid(format!(
                "log entry {index} of term {term} has unknown kind {kind}; \
                 start the version that wrote it"
            )));
        }
        None => return Err(invalid(format!("log entry {index} of term {term} is empty"))),
    };
    Ok(Entry::new(log_id(term, index), payload))
}

fn membership_to_pb(membership: &Membership, log_id: Option<&RaftLogId>) -> pb::Membership {
    pb::Membership {
        configs: membership
            .get_joint_config()
            .iter()
            .map(|set| pb::VoterSet { ids: set.iter().copied().map(MemberId::get).collect() })
            .collect(),
        nodes: membership
            .nodes()
            .map(|(id, node)| pb::Node {
                id: id.get(),
                peer_urls: node.peer_urls.clone(),
                promote: node.promote,
                replica: node.replica,
                // A voter may lead, so any promotion ends the filtering, and with that requires a full snapshot.
                catalog_only: node.catalog_only && !membership.voter_ids().any(|voter| voter == *id),
            })
            .collect(),
        log_id: log_id.map(log_id_to_pb),
    }
}

fn membership_from_pb(message: &pb::Membership) -> io::Result<Membership> {
    let configs: Vec<BTreeSet<MemberId>> =
        message.configs.iter().map(|set| set.ids.iter().copied().map(MemberId::new).collect()).collect();
    let node = |pb::Node { id, peer_urls, promote, replica, catalog_only }| {
        (MemberId::new(id), MemberNode { peer_urls, promote, replica, catalog_only })
    };
    let nodes: BTreeMap<MemberId, MemberNode> = message.nodes.iter().cloned().map(node).collect();
    Membership::new(configs, nodes).map_err(invalid)
}

pub(super) fn stored_membership_to_pb(stored: &StoredMembership) -> pb::Membership {
    membership_to_pb(stored.membership(), stored.log_id().as_ref())
}

pub(super) fn stored_membership_from_pb(message: &pb::Membership) -> io::Result<StoredMembership> {
    if message.configs.is_empty() && message.nodes.is_empty() {
        return Ok(StoredMembership::default());
    }
    Ok(StoredMembership::new(message.log_id.map(log_id_from_pb), membership_from_pb(message)?))
}

/// Encodes a membership and its log id for storage.
pub(super) fn encode_membership(stored: &StoredMembership) -> Bytes {
    stored_membership_to_pb(stored).encode_to_vec().into()
}

pub(super) fn decode_membership(bytes: &[u8]) -> io::Result<StoredMembership> {
    stored_membership_from_pb(&pb::Membership::decode(bytes).map_err(invalid)?)
}

/// Encodes for storage the initial membership of a cluster whose log starts after `last`. All nodes vote.
pub(crate) fn first_membership(nodes: BTreeMap<MemberId, MemberNode>, last: LogId) -> Result<Bytes, FatalError> {
    let voters: BTreeSet<MemberId> = nodes.keys().copied().collect();
    let membership = Membership::new(vec![voters], nodes).map_err(invalid)?;
    Ok(encode_membership(&StoredMembership::new(Some(log_id(last.term.get(), last.index)), membership)))
}

/// As [`first_membership`], with all nodes but `voter` as learners.
pub(super) fn sole_voter_membership(
    voter: MemberId,
    nodes: BTreeMap<MemberId, MemberNode>,
    last: LogId,
) -> Result<Bytes, FatalError> {
    let membership = Membership::new(vec![[voter].into()], nodes).map_err(invalid)?;
    Ok(encode_membership(&StoredMembership::new(Some(log_id(last.term.get(), last.index)), membership)))
}

/// The log body of a membership change that makes all of `nodes` voters.
pub(crate) fn membership_body(nodes: BTreeMap<MemberId, MemberNode>) -> Result<Bytes, FatalError> {
    let voters: BTreeSet<MemberId> = nodes.keys().copied().collect();
    let membership = Membership::new(vec![voters], nodes).map_err(invalid)?;
    Ok(entry_to_body(&Entry::new(log_id(0, 0), EntryPayload::Membership(membership))))
}

/// Checks that this version can decode the body of a log entry.
pub(crate) fn check_entry(term: u64, index: u64, body: Bytes) -> io::Result<()> {
    if let Some(stamp) = stamp_of(&body) {
        return stamp.map(drop);
    }
    match entry_from_body(term, index, body)?.payload {
        EntryPayload::Blank | EntryPayload::Membership(_) => Ok(()),
        EntryPayload::Normal(data) => match catalog_change_of(&data.0) {
            Some(change) => change.map(drop),
            None => quorate_core::codec::decode_entry(data.0.slice(1..)).map(drop).map_err(io::Error::other),
        },
    }
}

/// Encodes an uncommitted vote for `member` in `term`, as the log stores it.
pub(crate) fn vote_of(term: Term, member: MemberId) -> Bytes {
    vote_to_bytes(&Vote::new(term.get(), member))
}

/// A member of the Raft membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RaftMember {
    pub id: MemberId,
    pub node: MemberNode,
    pub voter: bool,
}

/// Whether a stored membership is a joint configuration.
pub(crate) fn is_joint(bytes: &[u8]) -> Result<bool, FatalError> {
    Ok(decode_membership(bytes)?.membership().get_joint_config().len() > 1)
}

/// The log index of a stored membership, or 0 if it is empty.
pub(crate) fn membership_index(bytes: &[u8]) -> Result<u64, FatalError> {
    Ok(decode_membership(bytes)?.log_id().map_or(0, |id| id.index()))
}

/// The members of a stored membership, sorted by id.
pub(crate) fn members_of(bytes: &[u8]) -> Result<Vec<RaftMember>, FatalError> {
    let stored = decode_membership(bytes)?;
    let voters: BTreeSet<MemberId> = stored.membership().voter_ids().collect();
    let members = stored.membership().nodes();
    Ok(members.map(|(id, node)| RaftMember { id: *id, node: node.clone(), voter: voters.contains(id) }).collect())
}

pub(super) fn append_to_pb(request: &AppendEntriesRequest<Types>) -> pb::Append {
    pb::Append {
        vote: Some(vote_to_pb(&request.vote)),
        prev: request.prev_log_id.as_ref().map(log_id_to_pb),
        entries: request
            .entries
            .iter()
            .map(|entry| pb::LogEntry {
                term: entry.log_id.committed_leader_id().term,
                index: entry.log_id.index(),
                body: entry_to_body(entry),
            })
            .collect(),
        leader_commit: request.leader_commit.as_ref().map(log_id_to_pb),
        catalog_only: false,
        standing: None,
    }
}

pub(super) fn append_from_pb(message: pb::Append) -> io::Result<AppendEntriesRequest<Types>> {
    Ok(AppendEntriesRequest {
        vote: vote_from_pb(message.vote.ok_or_else(|| invalid("append request has no vote"))?),
        prev_log_id: message.prev.map(log_id_from_pb),
        entries: message
            .entries
            .into_iter()
            .map(|entry| entry_from_body(entry.term, entry.index, entry.body))
            .collect::<io::Result<_>>()?,
        leader_commit: message.leader_commit.map(log_id_from_pb),
    })
}

pub(super) fn vote_request_to_pb(request: &VoteRequest<Types>) -> pb::VoteRequest {
    pb::VoteRequest {
        vote: Some(vote_to_pb(&request.vote)),
        last_log_id: request.last_log_id.as_ref().map(log_id_to_pb),
        leadership_transfer: request.leadership_transfer_from.is_some(),
        standing: None,
    }
}

/// openraft wants to know which leader has authorized a transfer. That is the one of the term before the candidate's,
/// so it is the one that this member follows if `own_vote` is of that term.
pub(super) fn vote_request_from_pb(message: pb::VoteRequest, own_vote: Vote) -> io::Result<VoteRequest<Types>> {
    let vote = vote_from_pb(message.vote.ok_or_else(|| invalid("vote request has no vote"))?);
    let mut request = VoteRequest::new(vote, message.last_log_id.map(log_id_from_pb));
    let is_next_term = vote.leader_id().term == own_vote.leader_id().term + 1;
    request.leadership_transfer_from = (message.leadership_transfer && is_next_term).then_some(own_vote);
    Ok(request)
}

pub(super) fn vote_response_to_pb(response: &VoteResponse<Types>) -> pb::VoteReply {
    pb::VoteReply {
        vote: Some(vote_to_pb(&response.vote)),
        granted: response.vote_granted,
        last_log_id: response.last_log_id.as_ref().map(log_id_to_pb),
    }
}

pub(super) fn vote_response_from_pb(message: pb::VoteReply) -> io::Result<VoteResponse<Types>> {
    let vote = vote_from_pb(message.vote.ok_or_else(|| invalid("vote response has no vote"))?);
    Ok(VoteResponse::new(vote, message.last_log_id.map(log_id_from_pb), message.granted))
}

pub(super) fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
