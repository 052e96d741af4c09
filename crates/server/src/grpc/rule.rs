//! Per-method access rules, enforced while authentication is enabled. The match is exhaustive, so a method without a
//! rule does not compile.
//!
//! This is the first of two checks. [`quorate_core::auth`] checks anything that depends on keys or replicated state
//! when the request is read or applied.

use crate::request::method::Method;
use quorate_core::{AuthState, Caller, Rejection};

/// Who may call a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Any client.
    Open,
    /// Any authenticated user.
    User,
    /// Users with the root role.
    Root,
    /// Authenticated users with permission for the keys in the request.
    Keys,
    /// Any client may open the stream. Each watcher is authorized separately when it is created.
    Watchers,
    /// Authenticated users for their own user and roles, and root for all.
    Own,
    /// Authenticated users may read, and root may also modify.
    RootToChange,
}

impl Method {
    /// The method's access rule.
    pub const fn rule(self) -> Rule {
        match self {
            Self::Authenticate | Self::AuthStatus | Self::HealthCheck | Self::HealthWatch => Rule::Open,
            // Reflection describes only the public API.
            Self::Reflection | Self::ReflectionAlpha => Rule::Open,
            Self::Range | Self::RangeStream | Self::Put | Self::DeleteRange | Self::Txn => Rule::Keys,
            Self::List | Self::History | Self::Diff | Self::Usage | Self::Changes | Self::PutWithTtl => Rule::Keys,
            // Lease requests are checked against the attached keys, since revoking a lease deletes them.
            Self::LeaseRevoke | Self::LeaseTimeToLive | Self::LeaseKeepAlive | Self::LeaseLeases => Rule::Keys,
            // Their internal KV requests run with the caller's permissions.
            Self::Lock | Self::Unlock => Rule::Keys,
            Self::Campaign | Self::Proclaim | Self::Leader | Self::Observe | Self::Resign => Rule::Keys,
            Self::Watch => Rule::Watchers,
            Self::LeaseGrant | Self::RevisionAt => Rule::User,
            Self::MemberList | Self::Status | Self::ClusterHealth | Self::MaintenanceProgress => Rule::User,
            Self::MemberZone | Self::MemberReport | Self::ClusterOverview => Rule::User,
            Self::Alarm => Rule::RootToChange,
            Self::UserGet | Self::RoleGet => Rule::Own,
            Self::Compact | Self::Defragment | Self::Hash | Self::HashKv | Self::Snapshot => Rule::Root,
            Self::MemberAdd | Self::MemberRemove | Self::MemberUpdate | Self::MemberPromote => Rule::Root,
            Self::MoveLeader | Self::Downgrade | Self::Top | Self::ArchiveDiff | Self::ArchiveRead => Rule::Root,
            Self::KeyspaceCreate | Self::KeyspaceUpdate | Self::KeyspaceDelete => Rule::Root,
            Self::KeyspaceRestore | Self::KeyspaceList | Self::MemberDrain => Rule::Root,
            Self::KeyspaceRecover | Self::ScaleDown => Rule::Root,
            Self::Recover | Self::TrashList | Self::TrashRestore | Self::TrashPurge | Self::KeyspaceUndelete => {
                Rule::Root
            }
            Self::AuthEnable | Self::AuthDisable => Rule::Root,
            Self::UserAdd | Self::UserList | Self::UserDelete | Self::UserChangePassword => Rule::Root,
            Self::UserGrantRole | Self::UserRevokeRole => Rule::Root,
            Self::RoleAdd | Self::RoleList | Self::RoleDelete => Rule::Root,
            Self::RoleGrantPermission | Self::RoleRevokePermission => Rule::Root,
        }
    }
}

impl Rule {
    /// Whether the caller must be authenticated before the method runs.
    pub const fn needs_authentication(self) -> bool {
        match self {
            Self::Open | Self::Watchers => false,
            Self::User | Self::Root | Self::Keys | Self::Own | Self::RootToChange => true,
        }
    }

    /// Performs the checks that do not depend on the request message.
    ///
    /// # Errors
    /// As [`AuthState::check_user`] and [`AuthState::check_root`].
    pub fn check(self, auth: &AuthState, caller: &Caller) -> Result<(), Rejection> {
        match self {
            Self::Open | Self::Watchers => Ok(()),
            Self::Root => auth.check_root(caller),
            Self::User | Self::Keys | Self::Own | Self::RootToChange => auth.check_user(caller),
        }
    }
}
