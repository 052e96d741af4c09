//! The class of each method, and the limits that apply to each class. Both matches are exhaustive, so a new method or
//! limit does not compile until it has been decided here.

use super::method::Method;
use quorate_node::budget::Use;

/// What a call does for its application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Renews leases.
    Renewal,
    /// Opens a watch.
    Watch,
    /// Connects a client, or checks its endpoints.
    Probe,
    /// Clients log in before they reopen a watch or renew a lease. Password checks have a queue of their own.
    Login,
    Read,
    Write,
    /// Takes or gives up a lock or a lease. It may wait for another client, and others may wait for it.
    Coordination,
    /// Reads or rewrites much of the keyspace. The node limits how many run at once.
    Bulk,
    /// An operator must be able to act on an overload.
    Administration,
}

/// How the calls of a class are admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// The classes that keep an application alive or relieve a member each have room beyond the limits on calls.
    /// Reads and writes have [`Use::QuietCalls`], which only some connections may use.
    pub allowance: Option<Use>,
    /// Whether a call waits for its keyspace's rate limit.
    pub is_rate_limited: bool,
    /// Whether it waits for one of its keyspace's places for writes.
    pub needs_place: bool,
    /// Whether it only reads, and waits while there is no memory for a large response.
    pub may_return_much: bool,
}

impl Class {
    pub const fn policy(self) -> Policy {
        const UNLIMITED: Policy =
            Policy { allowance: None, is_rate_limited: false, needs_place: false, may_return_much: false };
        match self {
            Self::Renewal => Policy { allowance: Some(Use::Renewals), ..UNLIMITED },
            Self::Watch => Policy { allowance: Some(Use::Watches), ..UNLIMITED },
            Self::Probe => Policy { allowance: Some(Use::Probes), ..UNLIMITED },
            Self::Login | Self::Administration => Policy { allowance: Some(Use::Remedies), ..UNLIMITED },
            Self::Read => Policy { allowance: Some(Use::QuietCalls), ..Self::Bulk.policy() },
            Self::Bulk => Policy { is_rate_limited: true, may_return_much: true, ..UNLIMITED },
            Self::Write => {
                Policy { allowance: Some(Use::QuietCalls), is_rate_limited: true, needs_place: true, ..UNLIMITED }
            }
            Self::Coordination => Policy { is_rate_limited: true, ..UNLIMITED },
        }
    }
}

impl Method {
    /// The method's class. A transaction that only reads becomes a [`Class::Read`] once its message has arrived.
    pub const fn class(self) -> Class {
        match self {
            Self::LeaseKeepAlive => Class::Renewal,
            Self::Watch | Self::Observe => Class::Watch,
            Self::HealthCheck | Self::HealthWatch | Self::Status | Self::MemberList | Self::AuthStatus => Class::Probe,
            Self::Authenticate => Class::Login,
            Self::Range | Self::LeaseTimeToLive | Self::LeaseLeases | Self::Leader => Class::Read,
            Self::List | Self::History | Self::Diff | Self::Usage | Self::Changes | Self::RevisionAt => Class::Read,
            Self::Put | Self::PutWithTtl | Self::Txn | Self::DeleteRange | Self::LeaseGrant => Class::Write,
            Self::Lock | Self::Unlock | Self::Campaign | Self::Proclaim | Self::Resign => Class::Coordination,
            // It frees locks, and each lease has passed the rate limit when it was granted.
            Self::LeaseRevoke => Class::Administration,
            Self::RangeStream | Self::Snapshot | Self::Hash | Self::HashKv => Class::Bulk,
            Self::ArchiveDiff | Self::ArchiveRead => Class::Bulk,
            Self::Compact | Self::Defragment | Self::Alarm | Self::MoveLeader | Self::Downgrade => {
                Class::Administration
            }
            Self::MemberAdd | Self::MemberRemove | Self::MemberUpdate | Self::MemberPromote => Class::Administration,
            Self::AuthEnable | Self::AuthDisable | Self::SignOut => Class::Administration,
            Self::UserAdd | Self::UserGet | Self::UserList | Self::UserDelete => Class::Administration,
            Self::UserChangePassword | Self::UserGrantRole | Self::UserRevokeRole => Class::Administration,
            Self::RoleAdd | Self::RoleGet | Self::RoleList | Self::RoleDelete => Class::Administration,
            Self::RoleGrantPermission | Self::RoleRevokePermission => Class::Administration,
            Self::ClusterHealth | Self::ClusterOverview | Self::MaintenanceProgress => Class::Administration,
            Self::Events | Self::Traffic => Class::Administration,
            Self::MemberZone | Self::MemberReport | Self::Top => Class::Administration,
            Self::KeyspaceCreate | Self::KeyspaceUpdate | Self::KeyspaceDelete => Class::Administration,
            Self::KeyspaceRestore | Self::KeyspaceList | Self::KeyspaceRecover => Class::Administration,
            Self::KeyspaceUndelete | Self::MemberDrain | Self::ScaleDown | Self::Recover => Class::Administration,
            Self::TrashList | Self::TrashRestore | Self::TrashPurge => Class::Administration,
            Self::Reflection | Self::ReflectionAlpha => Class::Administration,
        }
    }
}
