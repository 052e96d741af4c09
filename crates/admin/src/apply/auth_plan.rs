//! Plans the users, roles and authentication of one keyspace. Does no I/O.
//!
//! Additions come before deletions, and authentication is switched last. So a client whose access moves from one role
//! to another keeps it throughout, and authentication is never on with only some of the users.

use std::collections::BTreeSet;

use super::change::{Action, Change, Kind};
use super::desired::{Scope, User};
use super::observe::{Observed, ObservedUser, Password};
use super::step::{AuthOperation, Operation, Steps};
use super::text::shown;
use super::{Error, RESCUE_USER_PREFIX, ROOT};

/// The users as which the caller is known in one keyspace.
#[derive(Debug, Default)]
pub(super) struct Caller {
    pub by_password: Option<String>,
    pub by_certificate: Option<String>,
}

pub(super) struct AuthPlanner<'a, 'p> {
    pub keyspace: &'p str,
    pub scope: &'a Scope,
    /// Whether authentication is to be on. `None` leaves it as it is.
    pub auth: Option<bool>,
    pub observed: &'p Observed,
    pub caller: &'p Caller,
    pub prune: bool,
    pub steps: &'p mut Steps<'a>,
}

impl<'a> AuthPlanner<'a, '_> {
    pub fn plan(mut self) -> Result<(), Error> {
        self.add_roles();
        for (name, user) in self.scope.users.iter().flatten() {
            self.add_user(name, user)?;
        }
        self.delete_users();
        self.delete_roles();
        self.switch_auth()
    }

    fn is_enabling(&self) -> bool {
        self.auth == Some(true) && !self.observed.is_auth_on
    }

    /// Root and the caller keep their account and their root role, so that the next run can log in.
    fn is_protected(&self, name: &str) -> bool {
        let Caller { by_password, by_certificate } = self.caller;
        name == ROOT || by_password.as_deref() == Some(name) || by_certificate.as_deref() == Some(name)
    }

    fn change(&self, action: Action, kind: Kind, name: &str, detail: impl Into<String>) -> Change {
        Change { action, kind, keyspace: self.keyspace.to_owned(), name: name.to_owned(), detail: detail.into() }
    }

    fn push(&mut self, change: Change, operation: AuthOperation<'a>) {
        self.steps.push(change, Operation::Auth { scope: self.scope, operation });
    }

    fn delete(&mut self, change: Change, operation: AuthOperation<'a>) {
        if self.prune { self.push(change, operation) } else { self.steps.keep(&change) }
    }

    fn spare(&mut self, deletion: &Change) {
        self.steps.notes.push(format!("{}: not declared, and kept because it is the caller's", deletion.subject()));
    }

    fn add_roles(&mut self) {
        for (name, permissions) in self.scope.roles.iter().flatten() {
            let existing = self.observed.roles.get(name);
            if existing.is_none() {
                self.push(self.change(Action::Create, Kind::Role, name, ""), AuthOperation::AddRole);
            }
            for (range, access) in permissions.iter().flatten() {
                let (action, detail) = match existing.and_then(|existing| existing.get(range)) {
                    Some(old) if old == access => continue,
                    Some(old) => (Action::Update, format!("{old} -> {access} on {range}")),
                    None => (Action::Create, format!("{access} on {range}")),
                };
                let operation = AuthOperation::GrantPermission(range.clone(), *access);
                self.push(self.change(action, Kind::Permission, name, detail), operation);
            }
        }
    }

    fn add_user(&mut self, name: &str, user: &'a User) -> Result<(), Error> {
        let existing = self.observed.users.get(name);
        match existing {
            Some(existing) => self.update_password(name, user, existing)?,
            None => {
                let detail = if user.password.is_some() { "" } else { "no password" };
                let operation = AuthOperation::AddUser(user.password.as_ref());
                self.push(self.change(Action::Create, Kind::User, name, detail), operation);
            }
        }
        for role in user.roles.iter().filter(|role| existing.is_none_or(|existing| !existing.roles.contains(*role))) {
            let change = self.change(Action::Create, Kind::Grant, name, format!("role {}", shown(role)));
            self.push(change, AuthOperation::GrantRole(role.clone()));
        }
        Ok(())
    }

    fn update_password(&mut self, name: &str, user: &'a User, existing: &ObservedUser) -> Result<(), Error> {
        let keyspace = self.keyspace;
        let replace = || replacement(keyspace, name, user, existing);
        let Some(password) = &user.password else {
            let has_password = matches!(existing.password, Password::Same | Password::Different);
            // The password is looked for only when pruning. A new keyspace's root has one that nobody knows.
            if has_password && name != ROOT {
                let change = self.change(Action::Delete, Kind::User, name, "password");
                if self.is_protected(name) {
                    self.spare(&change);
                } else {
                    self.delete(change, replace()?);
                }
            }
            return Ok(());
        };
        let operation = match existing.password {
            Password::Same => return Ok(()),
            Password::Different => AuthOperation::SetPassword(password),
            Password::Absent if self.is_protected(name) => {
                return Err(Error::Refused(format!(
                    "user {} of keyspace {} was created without a password and must be recreated to get one, which \
                     would lock the administrator out; declare it without one, or apply this while \
                     authentication is off",
                    shown(name),
                    self.keyspace
                )));
            }
            Password::Absent => replace()?,
            Password::NotCompared if !self.is_enabling() => return Ok(()),
            // If a user was created without a password, setting one succeeds and has no effect. For other users the
            // next comparison finds that, but root cannot be replaced once authentication is on.
            Password::NotCompared if name == ROOT => replace()?,
            Password::NotCompared => AuthOperation::SetPassword(password),
        };
        self.push(self.change(Action::Update, Kind::User, name, "password"), operation);
        Ok(())
    }

    fn delete_users(&mut self) {
        let scope = self.scope;
        let observed = self.observed;
        let Some(users) = &scope.users else { return };
        for (name, existing) in &observed.users {
            let change = self.change(Action::Delete, Kind::User, name, "");
            match users.get(name) {
                Some(user) if user.has_exact_roles => self.revoke_roles(name, &existing.roles, &user.roles),
                Some(_) => {}
                None if name == ROOT => {}
                None if self.is_protected(name) => self.spare(&change),
                // An interrupted run left it behind. While authentication is off, a concurrent run may still need it.
                None if name.starts_with(RESCUE_USER_PREFIX) => {
                    if observed.is_auth_on {
                        self.push(change, AuthOperation::DeleteUser);
                    }
                }
                None => self.delete(change, AuthOperation::DeleteUser),
            }
        }
    }

    fn revoke_roles(&mut self, name: &str, existing: &BTreeSet<String>, declared: &BTreeSet<String>) {
        for role in existing.difference(declared) {
            let change = self.change(Action::Delete, Kind::Grant, name, format!("role {}", shown(role)));
            if role == ROOT && self.is_protected(name) {
                self.spare(&change);
            } else {
                self.push(change, AuthOperation::RevokeRole(role.clone()));
            }
        }
    }

    fn delete_roles(&mut self) {
        let scope = self.scope;
        let observed = self.observed;
        let Some(roles) = &scope.roles else { return };
        for (name, existing) in observed.roles.iter().filter(|(name, _)| *name != ROOT) {
            let Some(permissions) = roles.get(name) else {
                self.delete(self.change(Action::Delete, Kind::Role, name, ""), AuthOperation::DeleteRole);
                continue;
            };
            let Some(permissions) = permissions else { continue };
            for (range, access) in existing.iter().filter(|(range, _)| !permissions.contains_key(range)) {
                let change = self.change(Action::Delete, Kind::Permission, name, format!("{access} on {range}"));
                self.push(change, AuthOperation::RevokePermission(range.clone()));
            }
        }
    }

    fn switch_auth(&mut self) -> Result<(), Error> {
        if self.is_enabling() {
            let operation = self.enable()?;
            self.push(self.change(Action::Update, Kind::Auth, "", "off -> on"), operation);
        } else if self.auth == Some(false) && self.observed.is_auth_on {
            self.push(self.change(Action::Update, Kind::Auth, "", "on -> off"), AuthOperation::Disable);
        } else if !self.observed.is_auth_on && self.scope.users.as_ref().is_some_and(|users| !users.is_empty()) {
            self.steps.notes.push(format!(
                "{}: authentication is off, so permissions are not enforced and passwords are not compared",
                self.keyspace
            ));
        }
        Ok(())
    }

    /// Chooses how to turn authentication on, or refuses if the caller could not log in afterwards.
    fn enable(&self) -> Result<AuthOperation<'a>, Error> {
        let keyspace = self.keyspace;
        let Some(root) = self.scope.user(ROOT) else {
            return Err(Error::Refused(format!(
                "to turn authentication on in keyspace {keyspace}, declare its user root"
            )));
        };
        if root.password.is_some() {
            return Ok(AuthOperation::Enable);
        }
        let has_root_role = |name: &str| {
            self.scope.user(name).is_some_and(|user| user.roles.contains(ROOT))
                || self.observed.users.get(name).is_some_and(|user| user.roles.contains(ROOT))
        };
        if self.caller.by_certificate.as_deref().is_some_and(has_root_role) {
            return Ok(AuthOperation::EnableForCertificate);
        }
        Err(Error::Refused(format!(
            "turning authentication on would lock you out of keyspace {keyspace}; give root a password, or use the \
             certificate of a user of that keyspace who has the root role"
        )))
    }
}

/// Deletes a user and adds it again. If the run is killed in between, the next one knows only the declared roles.
fn replacement<'a>(
    keyspace: &str,
    name: &str,
    user: &'a User,
    existing: &ObservedUser,
) -> Result<AuthOperation<'a>, Error> {
    let is_roots_own = |role: &str| name == ROOT && role == ROOT;
    let undeclared = existing.roles.iter().find(|role| !user.roles.contains(*role) && !is_roots_own(role));
    if let Some(role) = undeclared.filter(|_| !user.has_exact_roles) {
        return Err(Error::Refused(format!(
            "user {} of keyspace {keyspace} must be recreated for its password, and an interruption would lose its \
             role {}; declare its `roles`",
            shown(name),
            shown(role)
        )));
    }
    Ok(AuthOperation::ReplaceUser { password: user.password.as_ref(), roles: existing.roles.clone() })
}
