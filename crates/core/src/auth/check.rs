//! Permission checks.
//!
//! INVARIANT(auth-at-apply): [`apply`](crate::apply()) calls [`authorize`] first, so every command is checked against
//! the state it is applied to, even if permissions changed after it was proposed.

use super::{AuthCommand, AuthState, Caller, Grants};
use crate::{Command, Compare, DeleteRange, KeyRange, LeaseId, Op, Put, Rejection, Txn, View};

/// A caller's effective privileges.
enum Privileges<'a> {
    /// Authentication is disabled, or the caller is the system.
    Unrestricted,
    /// The caller is limited to its user's grants.
    Granted(&'a Grants),
}

impl AuthState {
    /// Checks that the caller is authenticated and its credentials are still valid. This is sufficient for requests
    /// that access no keys.
    ///
    /// # Errors
    /// - [`Rejection::UserEmpty`] if the caller has no user name.
    /// - [`Rejection::PermissionDenied`] if the user does not exist.
    /// - [`Rejection::AuthOldRevision`] if the password was changed or the user recreated after authentication.
    pub fn check_user(&self, caller: &Caller) -> Result<(), Rejection> {
        self.privileges(caller).map(|_| ())
    }

    /// Checks that the caller has the root role.
    ///
    /// # Errors
    /// As [`check_user`](Self::check_user); [`Rejection::PermissionDenied`].
    pub fn check_root(&self, caller: &Caller) -> Result<(), Rejection> {
        match self.privileges(caller)? {
            Privileges::Unrestricted => Ok(()),
            Privileges::Granted(grants) if grants.is_root => Ok(()),
            Privileges::Granted(_) => Err(Rejection::PermissionDenied),
        }
    }

    /// Checks that the caller may read every key in `range`.
    ///
    /// # Errors
    /// As [`check_user`](Self::check_user); [`Rejection::PermissionDenied`]; [`Rejection::AuthOldRevision`] if any user
    /// or role has changed since the caller authenticated.
    pub fn check_read(&self, caller: &Caller, range: &KeyRange) -> Result<(), Rejection> {
        self.key_privileges(caller)?.read(range)
    }

    /// Whether the caller may write every key attached to `lease`, which renewing it requires. A lease without keys
    /// passes for any caller.
    ///
    /// Current permissions decide, whatever the caller's auth revision: a keep-alive stream cannot replace its token,
    /// and must survive changes to other users.
    ///
    /// # Errors
    /// As [`check_user`](Self::check_user); [`Rejection::PermissionDenied`].
    pub fn check_lease_renew<V: View>(&self, view: &V, caller: &Caller, lease: LeaseId) -> Result<(), Rejection> {
        view.lease_keys(lease).into_iter().try_for_each(|key| self.privileges(caller)?.write(&KeyRange::Single(key)))
    }

    /// Whether the caller may read every key attached to `lease`, which listing it requires.
    ///
    /// # Errors
    /// As [`check_read`](Self::check_read).
    pub fn check_lease_list<V: View>(&self, view: &V, caller: &Caller, lease: LeaseId) -> Result<(), Rejection> {
        view.lease_keys(lease).into_iter().try_for_each(|key| self.check_read(caller, &KeyRange::Single(key)))
    }

    /// Checks that the caller may view `user` and its roles. Root may view any user; other users only themselves.
    ///
    /// # Errors
    /// As [`check_root`](Self::check_root).
    pub fn check_user_get(&self, caller: &Caller, user: &str) -> Result<(), Rejection> {
        match caller {
            Caller::User { name, .. } if **name == *user => self.check_user(caller),
            Caller::User { .. } | Caller::System | Caller::Anonymous => self.check_root(caller),
        }
    }

    /// Checks that the caller may view `role` and its permissions. Root may view any role; other users only their own.
    ///
    /// # Errors
    /// As [`check_root`](Self::check_root).
    pub fn check_role_get(&self, caller: &Caller, role: &str) -> Result<(), Rejection> {
        match caller {
            Caller::User { name, .. } if self.users.get(&**name).is_some_and(|user| user.roles.contains(role)) => {
                self.check_user(caller)
            }
            Caller::User { .. } | Caller::System | Caller::Anonymous => self.check_root(caller),
        }
    }

    fn privileges(&self, caller: &Caller) -> Result<Privileges<'_>, Rejection> {
        if !self.enabled {
            return Ok(Privileges::Unrestricted);
        }
        let (name, auth_revision) = match caller {
            Caller::System => return Ok(Privileges::Unrestricted),
            Caller::Anonymous => return Err(Rejection::UserEmpty),
            Caller::User { name, .. } if name.is_empty() => return Err(Rejection::UserEmpty),
            Caller::User { name, auth_revision } => (&**name, *auth_revision),
        };
        let (Some(user), Some(grants)) = (self.users.get(name), self.grants.get(name)) else {
            return Err(Rejection::PermissionDenied);
        };
        if auth_revision < user.credentials_revision {
            return Err(Rejection::AuthOldRevision);
        }
        Ok(Privileges::Granted(grants))
    }

    /// Privileges for key access. As in etcd, any change to users or roles forces every caller, including root, to
    /// authenticate again.
    fn key_privileges(&self, caller: &Caller) -> Result<Privileges<'_>, Rejection> {
        match caller {
            Caller::User { auth_revision, .. } if self.enabled && *auth_revision < self.revision => {
                Err(Rejection::AuthOldRevision)
            }
            Caller::User { .. } | Caller::System | Caller::Anonymous => self.privileges(caller),
        }
    }
}

impl Privileges<'_> {
    fn read(&self, range: &KeyRange) -> Result<(), Rejection> {
        match self {
            Privileges::Unrestricted => Ok(()),
            Privileges::Granted(grants) if grants.is_root || grants.read.covers(range) => Ok(()),
            Privileges::Granted(_) => Err(Rejection::PermissionDenied),
        }
    }

    fn write(&self, range: &KeyRange) -> Result<(), Rejection> {
        match self {
            Privileges::Unrestricted => Ok(()),
            Privileges::Granted(grants) if grants.is_root || grants.write.covers(range) => Ok(()),
            Privileges::Granted(_) => Err(Rejection::PermissionDenied),
        }
    }

    fn is_unrestricted(&self) -> bool {
        match self {
            Privileges::Unrestricted => true,
            Privileges::Granted(grants) => grants.is_root,
        }
    }

    /// Revoking a lease deletes its keys, so using one requires write access to all of them.
    fn write_lease_keys<V: View>(&self, view: &V, lease: LeaseId) -> Result<(), Rejection> {
        if !lease.is_some() || self.is_unrestricted() {
            return Ok(());
        }
        view.lease_keys(lease).into_iter().try_for_each(|key| self.write(&KeyRange::Single(key)))
    }

    fn txn<V: View>(&self, view: &V, txn: &Txn) -> Result<(), Rejection> {
        if self.is_unrestricted() {
            return Ok(());
        }
        // A compare reveals data, so it needs read access. Both branches are checked, because checking only the one
        // that runs would reveal the result of the compares.
        txn.compares.iter().try_for_each(|Compare { range, .. }| self.read(range))?;
        txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
            Op::Range(request) => self.read(&request.range),
            Op::Put(put) => self.put(view, put),
            Op::DeleteRange(delete) => self.delete(delete),
            Op::Txn(nested) => self.txn(view, nested),
        })
    }

    fn put<V: View>(&self, view: &V, put: &Put) -> Result<(), Rejection> {
        let key = KeyRange::Single(put.key.clone());
        self.write(&key)?;
        self.write_lease_keys(view, put.lease)?;
        if put.prev_kv { self.read(&key) } else { Ok(()) }
    }

    fn delete(&self, delete: &DeleteRange) -> Result<(), Rejection> {
        self.write(&delete.range)?;
        if delete.prev_kv { self.read(&delete.range) } else { Ok(()) }
    }
}

/// Checks that `caller` may execute `command` against `view`.
///
/// # Errors
/// As [`AuthState::check_root`] and [`AuthState::check_read`].
pub fn authorize<V: View>(view: &V, caller: &Caller, command: &Command) -> Result<(), Rejection> {
    if *caller == Caller::System {
        return Ok(());
    }
    let auth = view.auth();
    if !auth.enabled {
        return Ok(());
    }
    match command {
        Command::Txn(txn) => auth.key_privileges(caller)?.txn(view, txn),
        Command::LeaseRevoke { id } => auth.key_privileges(caller)?.write_lease_keys(view, *id),
        Command::LeaseGrant { .. } => auth.check_user(caller),
        Command::Compact { .. }
        | Command::AlarmActivate(_)
        | Command::AlarmDeactivate(_)
        | Command::DowngradeEnable(_)
        | Command::DowngradeCancel => auth.check_root(caller),
        Command::Auth(command) => match command {
            AuthCommand::Enable
            | AuthCommand::Disable
            | AuthCommand::UserAdd { .. }
            | AuthCommand::UserDelete { .. }
            | AuthCommand::UserChangePassword { .. }
            | AuthCommand::UserGrantRole { .. }
            | AuthCommand::UserRevokeRole { .. }
            | AuthCommand::RoleAdd { .. }
            | AuthCommand::RoleDelete { .. }
            | AuthCommand::RoleGrantPermission { .. }
            | AuthCommand::RoleRevokePermission { .. } => auth.check_root(caller),
            // Proposed by the member that verified the password. The client is not authenticated yet.
            AuthCommand::TokenAssign { .. } => Ok(()),
            // Proposed by the member to which the client has presented the token.
            AuthCommand::TokenRevoke { .. } => Ok(()),
        },
        // Only members propose these.
        Command::LeaseCheckpoint { .. }
        | Command::MemberPublish { .. }
        | Command::MemberForget { .. }
        | Command::ClusterVersionSet(_) => Ok(()),
    }
}
