//! Estimates the memory of a replica's leases, users and roles.

use quorate_core::AuthState;
use quorate_core::auth::Role;
use quorate_storage::Store;

/// A lease's rows, its timers on a leader, and its part of the copy that a snapshot takes.
const LEASE_BYTES: usize = 400;
/// A user, a role, or a user's membership of a role, without its name.
const ITEM_BYTES: usize = 256;
/// A permission without its keys. Each user of a role has it again, for reading and for writing.
const PERMISSION_BYTES: usize = 80;

/// How often a snapshot copies the names and keys while it encodes them.
const SNAPSHOT_COPIES: usize = 3;
/// A user or a role is one row. Changing it takes a batch, an encrypted batch, and the engine's old and new page, which
/// are each up to twice its size. A snapshot may need two more copies meanwhile.
const LARGEST_ROW_COPIES: usize = 8;

#[derive(Default)]
pub(super) struct TableSizes {
    /// The revision of the users and roles that were last measured.
    auth_revision: u64,
    auth_bytes: usize,
}

impl TableSizes {
    pub fn bytes(&mut self, store: &Store) -> usize {
        let auth = store.auth();
        if auth.revision() != self.auth_revision {
            *self = Self { auth_revision: auth.revision(), auth_bytes: auth_bytes(&auth) };
        }
        store.lease_count() * LEASE_BYTES + self.auth_bytes
    }
}

fn auth_bytes(auth: &AuthState) -> usize {
    let permission_bytes = |role: &Role| role.permissions.len() * PERMISSION_BYTES;
    let mut copied_bytes = 0;
    for (name, role) in auth.roles() {
        copied_bytes += ITEM_BYTES + name.len() + permission_bytes(role);
    }
    for (name, user) in auth.users() {
        copied_bytes += ITEM_BYTES + 2 * name.len();
        for role in &user.roles {
            copied_bytes += ITEM_BYTES + role.len() + 2 * auth.roles().get(role).map_or(0, permission_bytes);
        }
    }
    // A change copies all but the keys while a request still uses the previous state.
    let largest_bytes = row_bytes(auth).max().unwrap_or(0);
    2 * copied_bytes + (1 + SNAPSHOT_COPIES) * text_bytes(auth) + LARGEST_ROW_COPIES * largest_bytes
}

/// The size of the names and keys, which a snapshot copies.
pub(crate) fn text_bytes(auth: &AuthState) -> usize {
    row_bytes(auth).sum()
}

/// The size of the names and keys in each role and user.
fn row_bytes(auth: &AuthState) -> impl Iterator<Item = usize> {
    let keys = |role: &Role| role.permissions.iter().map(|permission| permission.range.bytes()).sum::<usize>();
    let roles = auth.roles().iter().map(move |(name, role)| name.len() + keys(role));
    let users = auth.users().iter().map(|(name, user)| name.len() + user.roles.iter().map(String::len).sum::<usize>());
    roles.chain(users)
}
