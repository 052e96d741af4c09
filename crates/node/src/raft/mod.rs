//! The openraft adapter: type configuration, log store, state machine and network.
//!
//! No code outside this module names an openraft type. The rest of the crate uses [`RaftGroup`].
//!
//! Imports point one way, which a test enforces: from the handle to the jobs (such as `read_quorum`, `pulses` and
//! `elections`), from those to openraft's storage and network, and from all of them to shared state (such as `view`,
//! `lineage` and `liveness`).

mod append_check;
mod append_stream;
mod catalog_only;
mod codec;
mod deferral;
mod durable_marks;
mod early_commit;
mod elections;
mod error;
mod follower_acks;
mod follower_matches;
mod fork;
mod handle;
mod leader_contact;
mod lineage;
mod liveness;
mod log_reads;
mod log_store;
mod membership;
mod network;
mod offline;
mod options;
mod pulses;
mod purge;
mod read_quorum;
mod replay;
mod reply;
mod role;
mod role_watcher;
mod runtime;
mod snapshot_sender;
mod sole_voter;
mod standing;
mod state_machine;
mod takeover;
#[cfg(test)]
mod tests;
mod types;
mod view;

pub(crate) use catalog_only::{filter_snapshot, is_catalog_only, is_on_user_data};
pub(crate) use codec::{
    RaftMember, applied_of, catalog_body, check_entry, commands_of, entry_body, first_membership, is_joint, last_of,
    members_of, membership_body, membership_index, stamp_body, vote_of,
};
pub(crate) use elections::ElectionPermits;
pub(crate) use error::ProposeError;
pub(crate) use fork::{
    ArchivedData, CatalogUpdate, NewTimeline, Provenance, addresses_of, leave_timeline, rewrite_membership,
};
pub(crate) use handle::RaftGroup;
pub(crate) use lineage::Hold;
pub(crate) use liveness::{Liveness, TICKS_PER_ELECTION};
pub(crate) use offline::{apply_whole_log, apply_whole_log_in_memory, raise_term, reset_log_after};
pub(crate) use options::RaftOptions;
pub(crate) use reply::{AppliedReply, DeferredReply};
pub(crate) use role::Role;
pub(crate) use standing::{Stored, is_client_write, log_continues, snapshot_standing};
pub(crate) use state_machine::{AppliedBatch, AppliedCommand, ApplyHooks, ApplyTimes, copy_store};
pub(crate) use types::{LogId, MemberNode};
