//! Replicated users, roles and key range permissions.
//!
//! Authentication and password hashing happen outside this crate: a [`Caller`] is already authenticated and a
//! [`PasswordHash`] is already hashed, so no plaintext password reaches the log or storage.
//!
//! With authentication enabled, access is denied by default. Every operation of a transaction is checked, in both
//! branches and at every depth. Indirect access is checked too: compares and `prev_kv` need read access, and attaching
//! a key to a lease needs write access to the lease's other keys.
//!
//! The rules follow etcd's auth store, including the fixes from its security advisories.

mod change;
mod check;
mod ranges;

pub(crate) use change::apply;
pub use check::authorize;

use crate::{KeyRange, Rejection, SystemChange};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use ranges::Ranges;

/// The user that must exist before authentication can be enabled.
pub const ROOT_USER: &str = "root";

/// The role that grants every permission.
pub const ROOT_ROLE: &str = "root";

/// The identity under which a request executes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The cluster itself, or the program that embeds the node. Bypasses all permission checks.
    System,
    /// An unauthenticated client.
    Anonymous,
    /// An authenticated client.
    User {
        /// The user name.
        name: Arc<str>,
        /// [`AuthState::revision`] at the time of authentication. Key access is rejected once this is out of date.
        auth_revision: u64,
    },
}

/// A password hash in text form, including its salt and parameters. Opaque to this crate.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordHash(Arc<str>);

impl PasswordHash {
    /// Wraps the output of a password hashing function.
    pub fn new(text: &str) -> Self {
        Self(text.into())
    }

    /// Returns the hash, for verifying a password.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Keep hashes out of logs.
        f.write_str("PasswordHash(..)")
    }
}

/// Identifies a token by the SHA-256 of its secret, so the token cannot be recovered from the log or from memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenId(pub [u8; 32]);

/// What a permission allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Read only.
    Read,
    /// Put and delete only.
    Write,
    /// Read, put and delete.
    ReadWrite,
}

/// What a role allows on a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Permission {
    /// The keys that the permission covers.
    pub range: KeyRange,
    /// The access it allows.
    pub access: Access,
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// `None` if the user can authenticate only with a certificate.
    pub password: Option<PasswordHash>,
    /// The user's roles. All of them exist, except possibly [`ROOT_ROLE`].
    pub roles: BTreeSet<String>,
    /// [`AuthState::revision`] when the user was created or its password last changed. Callers that authenticated
    /// earlier are rejected, because the name may now belong to a different person.
    pub credentials_revision: u64,
}

/// A role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// Sorted by start key, with at most one entry per range.
    pub permissions: Vec<Permission>,
}

/// The auth store: users, roles and whether authentication is enabled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthState {
    enabled: bool,
    revision: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
    /// Effective permissions by user name, derived from `users` and `roles`.
    grants: BTreeMap<String, Grants>,
}

/// One user's effective permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Grants {
    is_root: bool,
    read: Ranges,
    write: Ranges,
}

impl Default for AuthState {
    /// etcd's initial state: disabled, with no users or roles, at revision 1.
    fn default() -> Self {
        Self { enabled: false, revision: 1, users: BTreeMap::new(), roles: BTreeMap::new(), grants: BTreeMap::new() }
    }
}

impl AuthState {
    /// Whether authentication is enabled.
    pub fn enabled(&self) -> bool {
        self.enabled
    }

    /// The auth revision. Increments on every change to users or roles, and when authentication is disabled.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The users by name.
    pub fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    /// The roles by name.
    pub fn roles(&self) -> &BTreeMap<String, Role> {
        &self.roles
    }

    /// Returns the caller for a client that has just authenticated as `name`.
    pub fn authenticated_caller(&self, name: &str) -> Caller {
        Caller::User { name: name.into(), auth_revision: self.revision }
    }

    /// Applies a change to the auth tables. Changes to other system tables are ignored.
    pub fn apply_change(&mut self, change: &SystemChange) {
        match change {
            SystemChange::AuthSet { enabled, revision } => {
                self.enabled = *enabled;
                self.revision = *revision;
            }
            SystemChange::UserSet(name, user) => {
                self.users.insert(name.clone(), user.clone());
                self.refresh(name);
            }
            SystemChange::UserRemove(name) => {
                self.users.remove(name);
                self.grants.remove(name);
            }
            SystemChange::RoleSet(name, role) => {
                self.roles.insert(name.clone(), role.clone());
                self.refresh_holders(name);
            }
            SystemChange::RoleRemove(name) => {
                self.roles.remove(name);
                self.refresh_holders(name);
            }
            SystemChange::TokenAssign { .. }
            | SystemChange::TokenRevoke(_)
            | SystemChange::LeaseSet(_)
            | SystemChange::LeaseRemove(_)
            | SystemChange::MemberSet(..)
            | SystemChange::MemberRemove(_)
            | SystemChange::AlarmSet(_)
            | SystemChange::AlarmRemove(_)
            | SystemChange::VersionsSet(_) => {}
        }
    }

    fn refresh_holders(&mut self, role: &str) {
        let holders: Vec<String> =
            self.users.iter().filter(|(_, user)| user.roles.contains(role)).map(|(name, _)| name.clone()).collect();
        for name in holders {
            self.refresh(&name);
        }
    }

    /// Recomputes a user's effective permissions.
    fn refresh(&mut self, name: &str) {
        let Some(user) = self.users.get(name) else { return };
        let mut grants = Grants { is_root: user.roles.contains(ROOT_ROLE), ..Grants::default() };
        let permissions = user.roles.iter().filter_map(|role| self.roles.get(role)).flat_map(|role| &role.permissions);
        for permission in permissions {
            let (read, write) = match permission.access {
                Access::Read => (true, false),
                Access::Write => (false, true),
                Access::ReadWrite => (true, true),
            };
            if read {
                grants.read.add(&permission.range);
            }
            if write {
                grants.write.add(&permission.range);
            }
        }
        grants.read.merge();
        grants.write.merge();
        self.grants.insert(name.into(), grants);
    }
}

/// A change to users, roles, tokens or the authentication setting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthCommand {
    /// Enable authentication. Requires a root user with the root role.
    Enable,
    /// Disable authentication and invalidate all tokens.
    Disable,
    /// Add a user.
    UserAdd {
        /// The user name.
        user: String,
        /// `None` creates a user without a password.
        password: Option<PasswordHash>,
    },
    /// Delete a user.
    UserDelete {
        /// The user name.
        user: String,
    },
    /// Change a user's password. A user that was created without a password remains without one.
    UserChangePassword {
        /// The user name.
        user: String,
        /// The new password.
        password: PasswordHash,
    },
    /// Grant a role to a user.
    UserGrantRole {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Revoke a role from a user.
    UserRevokeRole {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Add a role.
    RoleAdd {
        /// The role name.
        role: String,
    },
    /// Delete a role and revoke it from all users.
    RoleDelete {
        /// The role name.
        role: String,
    },
    /// Grant a permission to a role, replacing any permission for exactly the same range.
    RoleGrantPermission {
        /// The role.
        role: String,
        /// The permission.
        permission: Permission,
    },
    /// Revoke a role's permission for exactly this range.
    RoleRevokePermission {
        /// The role.
        role: String,
        /// The range.
        range: KeyRange,
    },
    /// Register a token on all members after the user's password has been verified.
    TokenAssign {
        /// The user.
        user: String,
        /// The token.
        token: TokenId,
        /// [`User::credentials_revision`] of the verified password. The command is rejected if it has changed since.
        credentials_revision: u64,
    },
    /// Invalidate a token on all members. Version 0.4.0 cannot decode this.
    TokenRevoke {
        /// The token, which may be unknown or expired.
        token: TokenId,
    },
}

/// Checks that `range` is valid in a permission: neither the range nor its start key is empty.
///
/// # Errors
/// [`Rejection::InvalidAuthManagement`].
pub fn check_permission_range(range: &KeyRange) -> Result<(), Rejection> {
    if range.start().is_empty() || range.is_empty() { Err(Rejection::InvalidAuthManagement) } else { Ok(()) }
}
