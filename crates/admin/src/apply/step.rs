//! The requests that a plan consists of.

use std::collections::BTreeSet;

use quorate_client::KeyspaceSettings;

use super::change::Change;
use super::desired::{Access, KeyRange, Scope, Secret};

/// An operation, with the line that describes it.
#[derive(Debug)]
pub(super) struct Step<'a> {
    pub change: Change,
    pub operation: Operation<'a>,
}

#[derive(Debug)]
pub(super) enum Operation<'a> {
    CreateKeyspace {
        settings: KeyspaceSettings,
        root_password: Option<&'a Secret>,
    },
    UpdateKeyspace {
        scope: &'a Scope,
        settings: KeyspaceSettings,
    },
    DeleteKeyspace {
        may_hold_data: bool,
    },
    /// A change inside the keyspace that `scope` describes.
    Auth {
        scope: &'a Scope,
        operation: AuthOperation<'a>,
    },
}

/// The user or role concerned is the [`Change::name`] of the step.
#[derive(Debug)]
pub(super) enum AuthOperation<'a> {
    AddRole,
    DeleteRole,
    GrantPermission(KeyRange, Access),
    RevokePermission(KeyRange),
    AddUser(Option<&'a Secret>),
    SetPassword(&'a Secret),
    /// Deletes and adds the user, because the API cannot give it a first password or take its password away.
    ReplaceUser {
        password: Option<&'a Secret>,
        roles: BTreeSet<String>,
    },
    DeleteUser,
    GrantRole(String),
    RevokeRole(String),
    Enable,
    /// Enables authentication although root has no password, and undoes that if the certificate is not accepted.
    EnableForCertificate,
    Disable,
}

/// The steps and notes that the planners have produced so far.
#[derive(Debug, Default)]
pub(super) struct Steps<'a> {
    pub list: Vec<Step<'a>>,
    pub notes: Vec<String>,
}

impl<'a> Steps<'a> {
    pub fn push(&mut self, change: Change, operation: Operation<'a>) {
        self.list.push(Step { change, operation });
    }

    /// Notes something that only pruning would delete.
    pub fn keep(&mut self, deletion: &Change) {
        self.notes.push(format!("{}: not declared, and kept without --prune", deletion.subject()));
    }
}
