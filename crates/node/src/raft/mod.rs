//! The openraft adapter: type configuration, log store, state machine and network.
//!
//! No code outside this module names an openraft type. The rest of the crate uses [`RaftGroup`].

mod codec;
mod durable_marks;
mod follower_acks;
mod handle;
mod leader_contact;
mod log_store;
mod network;
mod offline;
mod purge;
mod runtime;
mod state_machine;
#[cfg(test)]
mod tests;
mod tick_grid;
mod types;

pub(crate) use codec::{
    RaftMember, applied_of, catalog_body, check_entry, commands_of, first_membership, is_joint, last_of, members_of,
    membership_body, membership_index, vote_of,
};
pub(crate) use handle::{ProposeError, RaftGroup, RaftOptions, Role, entry_body};
pub(crate) use offline::apply_whole_log;
pub(crate) use state_machine::{AppliedBatch, AppliedCommand, ApplyHooks, ApplyTimes};
pub(crate) use tick_grid::TickGrid;
pub(crate) use types::{LogId, MemberNode};
