//! The openraft adapter: type configuration, log store, state machine and network.
//!
//! No code outside this module names an openraft type. The rest of the crate uses [`RaftGroup`].

mod append_check;
mod append_stream;
mod catalog_only;
mod codec;
mod durable_marks;
mod early_commit;
mod follower_acks;
mod follower_matches;
mod fork;
mod handle;
mod leader_contact;
mod lineage;
mod liveness;
mod log_store;
mod membership;
mod network;
mod offline;
mod purge;
mod read_quorum;
mod reply;
mod role;
mod runtime;
mod snapshot_sender;
mod sole_voter;
mod standing;
mod state_machine;
#[cfg(test)]
mod tests;
mod types;

pub(crate) use catalog_only::{filter_snapshot, is_catalog_only, is_on_user_data};
pub(crate) use codec::{
    RaftMember, applied_of, catalog_body, check_entry, commands_of, entry_body, first_membership, is_joint, last_of,
    members_of, membership_body, membership_index, stamp_body, vote_of,
};
pub(crate) use fork::{
    ArchivedData, CatalogUpdate, NewTimeline, Provenance, addresses_of, leave_timeline, rewrite_membership,
};
pub(crate) use handle::{ProposeError, RaftGroup, RaftOptions};
pub(crate) use lineage::Hold;
pub(crate) use liveness::{ElectionPermits, Liveness, TICKS_PER_ELECTION};
pub(crate) use offline::{apply_whole_log, apply_whole_log_in_memory, raise_term, reset_log_after};
pub(crate) use reply::{AppliedReply, DeferredReply};
pub(crate) use role::Role;
pub(crate) use standing::{Stored, is_client_write, log_continues, snapshot_standing};
pub(crate) use state_machine::{AppliedBatch, AppliedCommand, ApplyHooks, ApplyTimes, copy_store};
pub(crate) use types::{LogId, MemberNode};
