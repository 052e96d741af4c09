//! The output of a command: its reply, storage delta and watch events, produced together.

use crate::auth::{Role, TokenId, User};
use crate::{Alarm, ClusterVersions, Lease, LeaseId, MemberAttributes, MemberId, Record, Rejection, Reply, Revision};
use alloc::string::String;
use alloc::vec::Vec;

/// The outcome of one [`Command`](crate::Command).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effects {
    /// The reply to the client. If it is a rejection, the delta is empty.
    pub reply: Result<Reply, Rejection>,
    /// The changes for storage and watchers.
    pub delta: Delta,
}

/// A command's state changes, which storage writes atomically. `records` are also the watch events, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delta {
    /// The key changes. All have main revision `View::revision() + 1`, with `sub` counting from 0. If there are none,
    /// the revision does not advance. INVARIANT(revision-step): a command adds 0 or 1 revisions.
    pub records: Vec<Record>,
    /// The new compacted revision, if it changed.
    pub compacted: Option<Revision>,
    /// Changes to the system tables, in order.
    pub system: Vec<SystemChange>,
}

impl Delta {
    /// Whether nothing changes.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.compacted.is_none() && self.system.is_empty()
    }
}

/// A change to a replicated system table. Lease attachments are not stored here; they are derived from the records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SystemChange {
    /// A lease was granted or checkpointed.
    LeaseSet(Lease),
    /// A lease was revoked.
    LeaseRemove(LeaseId),
    /// A member published its attributes.
    MemberSet(MemberId, MemberAttributes),
    /// A member was removed. Its attributes are dropped and its id is recorded as used.
    MemberRemove(MemberId),
    /// An alarm was raised.
    AlarmSet(Alarm),
    /// An alarm was cleared.
    AlarmRemove(Alarm),
    /// The cluster version or the downgrade target changed.
    VersionsSet(ClusterVersions),
    /// Authentication was enabled or disabled, or the auth revision advanced.
    AuthSet {
        /// Whether authentication is enabled.
        enabled: bool,
        /// The auth revision.
        revision: u64,
    },
    /// A user was created or updated.
    UserSet(String, User),
    /// A user was deleted.
    UserRemove(String),
    /// A role was created or updated.
    RoleSet(String, Role),
    /// A role was deleted.
    RoleRemove(String),
    /// A token was issued to a user. Running members hold it in memory; it is not written to any table.
    TokenAssign {
        /// The user.
        user: String,
        /// The token.
        token: TokenId,
        /// [`User::credentials_revision`] of the password that the token was issued for.
        credentials_revision: u64,
    },
    /// A token was revoked. This too changes no table.
    TokenRevoke(TokenId),
}
