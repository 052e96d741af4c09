//! What can be wrong with a keyspace, and how an operator is told.

use crate::fleet::placement::Unplaceable;
use quorate_core::MemberId;
use quorate_proto::quorate_v1::KeyspaceAlarm;

/// Members are given by name. Any other text is passed on from the member that reported it.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(super) enum Problem {
    #[error("{0}")]
    SplitBrain(String),
    #[error("no replica leads with a quorum")]
    NoLeader,
    #[error("only {voters} of {wanted} replicas can vote yet; stop no member until all can")]
    MissingVoters { voters: usize, wanted: usize },
    #[error("alarm {} on {member}", alarm.kind)]
    Alarm { alarm: KeyspaceAlarm, member: String },

    #[error("the replica on {member} is catching up from a snapshot")]
    ReceivingSnapshot { member: String },
    #[error("the replica on {member} is still applying its log")]
    Backlog { member: String },
    #[error("the replica on {member} has stalled: {cause}")]
    Stalled { member: String, cause: String },
    #[error("the replica on {member} has failed: {cause}")]
    Failed { member: String, cause: String },
    #[error("member {member} has rejoined without its replica")]
    Wiped { member: String },
    #[error("member {member} does not respond")]
    Unreachable { member: String },
    #[error("member {member} responds only through other members; repair the network")]
    Relayed { member: String },
    #[error("member {member} has left the cluster")]
    Removed { member: String },

    #[error("{0}")]
    Unplaceable(Unplaceable),
    #[error("the replica on {member} is outside the allowed zones")]
    OutsideZones { member: String },

    #[error("only {members} of the {wanted} voters that --cluster-size asks for exist; start more, or lower it")]
    TooFewMembers { members: usize, wanted: usize },
    #[error("only {voters} of the {wanted} voters that --cluster-size asks for can vote; the rest are learners")]
    TooManyLearners { voters: usize, wanted: usize },
    #[error("{name} has returned after a recovery, but does not vote; run `quorate member promote {id:x}`")]
    Unpromoted { id: MemberId, name: String },
    #[error("no standby can replace {voter} while {standby} is draining; cancel the drain or start another member")]
    StandbysDrain { voter: String, standby: String },
    /// Another database runs at one of the cluster's addresses.
    #[error("{0}")]
    Stranger(String),
}
