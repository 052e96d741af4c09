//! Applies auth commands to users and roles. The caller has already been authorized.

use super::{AuthCommand, AuthState, Permission, ROOT_ROLE, ROOT_USER, Role, User, check_permission_range};
use crate::{Delta, KeyRange, Rejection, Reply, SystemChange, View};
use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;
use bytes::Bytes;

pub(crate) fn apply<V: View>(view: &V, command: &AuthCommand) -> Result<(Reply, Delta), Rejection> {
    let system = changes(&view.auth(), command)?;
    Ok((Reply::Auth, Delta { system, ..Delta::default() }))
}

fn changes(auth: &AuthState, command: &AuthCommand) -> Result<Vec<SystemChange>, Rejection> {
    match command {
        AuthCommand::Enable => enable(auth),
        AuthCommand::Disable if !auth.enabled => Ok(Vec::new()),
        AuthCommand::Disable => Ok(vec![SystemChange::AuthSet { enabled: false, revision: auth.revision + 1 }]),
        AuthCommand::UserAdd { user, password } => {
            if user.is_empty() {
                return Err(Rejection::UserEmpty);
            }
            if auth.users.contains_key(user) {
                return Err(Rejection::UserAlreadyExists);
            }
            let credentials_revision = auth.revision + 1;
            let new = User { password: password.clone(), roles: BTreeSet::new(), credentials_revision };
            Ok(with_revision(auth, vec![SystemChange::UserSet(user.clone(), new)]))
        }
        AuthCommand::UserDelete { user } => {
            if auth.enabled && user == ROOT_USER {
                return Err(Rejection::InvalidAuthManagement);
            }
            find_user(auth, user)?;
            Ok(with_revision(auth, vec![SystemChange::UserRemove(user.clone())]))
        }
        AuthCommand::UserChangePassword { user, password } => {
            let old = find_user(auth, user)?;
            let password = old.password.as_ref().map(|_| password.clone());
            let new = User { password, credentials_revision: auth.revision + 1, ..old.clone() };
            Ok(with_revision(auth, vec![SystemChange::UserSet(user.clone(), new)]))
        }
        AuthCommand::UserGrantRole { user, role } => grant_role(auth, user, role),
        AuthCommand::UserRevokeRole { user, role } => {
            if auth.enabled && user == ROOT_USER && role == ROOT_ROLE {
                return Err(Rejection::InvalidAuthManagement);
            }
            let mut new = find_user(auth, user)?.clone();
            if !new.roles.remove(role) {
                return Err(Rejection::RoleNotGranted);
            }
            Ok(with_revision(auth, vec![SystemChange::UserSet(user.clone(), new)]))
        }
        AuthCommand::RoleAdd { role } => {
            if role.is_empty() {
                return Err(Rejection::RoleEmpty);
            }
            if auth.roles.contains_key(role) {
                return Err(Rejection::RoleAlreadyExists);
            }
            Ok(with_revision(auth, vec![SystemChange::RoleSet(role.clone(), Role::default())]))
        }
        AuthCommand::RoleDelete { role } => delete_role(auth, role),
        AuthCommand::RoleGrantPermission { role, permission } => grant_permission(auth, role, permission),
        AuthCommand::RoleRevokePermission { role, range } => revoke_permission(auth, role, range),
        AuthCommand::TokenAssign { user, token, credentials_revision } => {
            if !auth.enabled {
                return Err(Rejection::AuthNotEnabled);
            }
            match auth.users.get(user) {
                Some(found) if found.credentials_revision == *credentials_revision => {}
                Some(_) => return Err(Rejection::AuthOldRevision),
                None => return Err(Rejection::AuthFailed),
            }
            let user = user.clone();
            let token = *token;
            let credentials_revision = *credentials_revision;
            Ok(vec![SystemChange::TokenAssign { user, token, credentials_revision }])
        }
        AuthCommand::TokenRevoke { token } => Ok(vec![SystemChange::TokenRevoke(*token)]),
    }
}

/// As in etcd, enabling authentication does not increment the auth revision.
fn enable(auth: &AuthState) -> Result<Vec<SystemChange>, Rejection> {
    if auth.enabled {
        return Ok(Vec::new());
    }
    let Some(root) = auth.users.get(ROOT_USER) else { return Err(Rejection::RootUserNotExist) };
    if !root.roles.contains(ROOT_ROLE) {
        return Err(Rejection::RootRoleNotExist);
    }
    Ok(vec![SystemChange::AuthSet { enabled: true, revision: auth.revision }])
}

fn grant_role(auth: &AuthState, user: &str, role: &str) -> Result<Vec<SystemChange>, Rejection> {
    let mut new = find_user(auth, user)?.clone();
    // As in etcd, the root role can be granted even if it has not been created.
    if role != ROOT_ROLE {
        find_role(auth, role)?;
    }
    if !new.roles.insert(role.into()) {
        return Ok(Vec::new());
    }
    Ok(with_revision(auth, vec![SystemChange::UserSet(user.into(), new)]))
}

fn delete_role(auth: &AuthState, role: &str) -> Result<Vec<SystemChange>, Rejection> {
    if auth.enabled && role == ROOT_ROLE {
        return Err(Rejection::InvalidAuthManagement);
    }
    find_role(auth, role)?;
    let mut changes = vec![SystemChange::RoleRemove(role.into())];
    for (name, user) in &auth.users {
        let mut user = user.clone();
        if user.roles.remove(role) {
            changes.push(SystemChange::UserSet(name.clone(), user));
        }
    }
    Ok(with_revision(auth, changes))
}

fn grant_permission(auth: &AuthState, role: &str, permission: &Permission) -> Result<Vec<SystemChange>, Rejection> {
    check_permission_range(&permission.range)?;
    let mut new = find_role(auth, role)?.clone();
    match find_permission(&new, &permission.range) {
        Ok(index) => new.permissions[index].access = permission.access,
        Err(index) => new.permissions.insert(index, Permission { range: copy(&permission.range), ..*permission }),
    }
    Ok(with_revision(auth, vec![SystemChange::RoleSet(role.into(), new)]))
}

/// The keys of a command share the buffer of its whole log entry, which a role must not keep in memory.
fn copy(range: &KeyRange) -> KeyRange {
    let copy = |key: &Bytes| Bytes::copy_from_slice(key);
    match range {
        KeyRange::Single(key) => KeyRange::Single(copy(key)),
        KeyRange::Interval { start, end } => KeyRange::Interval { start: copy(start), end: copy(end) },
        KeyRange::From { start } => KeyRange::From { start: copy(start) },
    }
}

fn revoke_permission(auth: &AuthState, role: &str, range: &KeyRange) -> Result<Vec<SystemChange>, Rejection> {
    let mut new = find_role(auth, role)?.clone();
    match find_permission(&new, range) {
        Ok(index) => drop(new.permissions.remove(index)),
        Err(_) => return Err(Rejection::PermissionNotGranted),
    }
    Ok(with_revision(auth, vec![SystemChange::RoleSet(role.into(), new)]))
}

/// Returns the index of the permission for exactly `range`, or the index at which to insert it. As in etcd, permissions
/// are sorted by start key, with ties in grant order.
fn find_permission(role: &Role, range: &KeyRange) -> Result<usize, usize> {
    let index = role.permissions.iter().position(|permission| permission.range == *range);
    index.ok_or_else(|| role.permissions.partition_point(|permission| permission.range.start() <= range.start()))
}

fn find_user<'a>(auth: &'a AuthState, name: &str) -> Result<&'a User, Rejection> {
    auth.users.get(name).ok_or(Rejection::UserNotFound)
}

fn find_role<'a>(auth: &'a AuthState, name: &str) -> Result<&'a Role, Rejection> {
    auth.roles.get(name).ok_or(Rejection::RoleNotFound)
}

fn with_revision(auth: &AuthState, mut changes: Vec<SystemChange>) -> Vec<SystemChange> {
    changes.push(SystemChange::AuthSet { enabled: auth.enabled, revision: auth.revision + 1 });
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::Access;

    #[test]
    fn a_permission_does_not_keep_its_log_entry_in_memory() {
        let mut auth = AuthState::default();
        auth.apply_change(&SystemChange::RoleSet("role".into(), Role::default()));
        let entry = Bytes::from(vec![b'k'; 1000]);
        let range = KeyRange::Interval { start: entry.slice(..1), end: entry.slice(..2) };
        let changes = grant_permission(&auth, "role", &Permission { range, access: Access::Read }).unwrap();
        assert!(entry.is_unique(), "{changes:?}");
    }
}
