//! What a run may delete.

use std::collections::BTreeSet;

/// What to delete of the things that the desired state does not declare. A list that the state leaves out altogether is
/// not managed, and is never pruned. The roles that a user lists and the permissions that a role lists are always exact.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Prune {
    pub(super) auth: bool,
    pub(super) keyspaces: bool,
    pub(super) data_of: BTreeSet<String>,
}

impl Prune {
    /// Deletes no keyspace, user, role or password.
    pub fn nothing() -> Self {
        Self::default()
    }

    /// Deletes users, roles and passwords, but no keyspace. For a caller that declares one keyspace of many.
    pub fn users_and_roles() -> Self {
        Self { auth: true, ..Self::default() }
    }

    /// Also deletes keyspaces. One that was ever written to must be named in `data_of`, or else planning fails.
    pub fn everything(data_of: impl IntoIterator<Item = String>) -> Self {
        Self { auth: true, keyspaces: true, data_of: data_of.into_iter().collect() }
    }
}
