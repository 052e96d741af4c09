//! Per-method access rules, enforced while authentication is enabled. The match is exhaustive, so a method without a
//! rule does not compile.
//!
//! This is the first of two checks. [`quorate_core::auth`] checks anything that depends on keys or replicated state
//! when the request is read or applied.

use crate::request::method::Method;
use quorate_core::{AuthState, Caller, Rejection};
use quorate_node::Confirmation;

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
            Self::LeaseGrant | Self::RevisionAt | Self::SignOut => Rule::User,
            Self::MemberList | Self::Status | Self::ClusterHealth | Self::MaintenanceProgress => Rule::User,
            Self::MemberZone | Self::MemberReport | Self::ClusterOverview => Rule::User,
            Self::Events | Self::Traffic => Rule::User,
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

    /// How the caller is confirmed against the latest users and roles, which this member may lack.
    pub const fn confirmation(self) -> Option<Confirmation> {
        match self {
            Self::MemberAdd | Self::MemberRemove | Self::MemberUpdate | Self::MemberPromote => {
                Some(Confirmation::Required)
            }
            Self::MoveLeader | Self::Downgrade | Self::MemberDrain | Self::ScaleDown => Some(Confirmation::Required),
            Self::KeyspaceCreate | Self::KeyspaceUpdate | Self::KeyspaceDelete => Some(Confirmation::Required),
            Self::KeyspaceRestore | Self::KeyspaceRecover | Self::KeyspaceUndelete => Some(Confirmation::Required),
            Self::TrashRestore => Some(Confirmation::Required),
            Self::Snapshot | Self::Defragment | Self::Recover | Self::TrashPurge => Some(Confirmation::Preferred),
            Self::Status | Self::MemberList | Self::Alarm | Self::Hash | Self::HashKv => Some(Confirmation::IfStale),
            Self::ClusterHealth | Self::ClusterOverview | Self::MaintenanceProgress => Some(Confirmation::IfStale),
            Self::MemberZone | Self::MemberReport | Self::Top => Some(Confirmation::IfStale),
            Self::KeyspaceList | Self::TrashList | Self::Events | Self::Traffic => Some(Confirmation::IfStale),
            // These are open to every client.
            Self::Authenticate | Self::AuthStatus | Self::HealthCheck | Self::HealthWatch => None,
            Self::Reflection | Self::ReflectionAlpha => None,
            // These are checked when they are applied.
            Self::Put | Self::PutWithTtl | Self::DeleteRange | Self::Txn | Self::Compact => None,
            Self::LeaseGrant | Self::LeaseRevoke => None,
            Self::Lock | Self::Unlock | Self::Campaign | Self::Proclaim | Self::Resign => None,
            Self::AuthEnable | Self::AuthDisable | Self::UserAdd | Self::UserDelete | Self::UserChangePassword => None,
            Self::UserGrantRole | Self::UserRevokeRole | Self::RoleAdd | Self::RoleDelete => None,
            Self::RoleGrantPermission | Self::RoleRevokePermission => None,
            // These are checked against the state that they read, so a stale replica reveals nothing newer than its users.
            Self::Range | Self::RangeStream | Self::Watch | Self::Leader | Self::Observe => None,
            Self::List | Self::History | Self::Diff | Self::Usage | Self::Changes | Self::RevisionAt => None,
            // These are checked after a read index.
            Self::LeaseTimeToLive | Self::LeaseLeases | Self::ArchiveDiff | Self::ArchiveRead => None,
            Self::UserGet | Self::UserList | Self::RoleGet | Self::RoleList => None,
            // It affects only the token that the caller has presented.
            Self::SignOut => None,
            // A renewal must not wait for a slow replica.
            Self::LeaseKeepAlive => None,
        }
    }

    /// Whether any user may call the method, but it tells root more.
    pub const fn reveals_more_to_root(self) -> bool {
        matches!(self, Self::MemberReport | Self::ClusterOverview | Self::Events)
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
