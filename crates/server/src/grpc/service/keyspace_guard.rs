//! Keeps a keyspace from being open by accident, because another keyspace has authentication on or off.
//!
//! Each keyspace has its own switch, which allows two mixed states:
//!
//! - The default keyspace is locked and a named one is open. `AuthEnable` leads there only if that one is declared open.
//! - The default keyspace is open and a named one is locked. Any client may then manage keyspaces, so a locked one is
//!   changed only for its own root, or for the holder of an administrator's certificate.

use crate::grpc::context::RequestContext;
use crate::request::status::{keyspace_status, rejected, status};
use quorate_core::Rejection;
use quorate_node::{DEFAULT_KEYSPACE, KeyspaceError, Node};
use quorate_proto::quorate_v1::KeyspaceStatus;
use tonic::Status;

/// The most keyspaces that one error names.
const NAMES_MAX: usize = 10;

/// How to do without the keyspace's own root, where it cannot log in.
const WITHOUT_LOGIN: &str = "connect directly to a member, from its own machine or with a certificate for root, or first \
                             turn authentication on in the default keyspace";

/// What a call does to a named keyspace.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    /// Updates or deletes it.
    Manage,
    /// Puts a migration's restore in its place. That stream cannot run in the keyspace that it deletes.
    Replace,
    /// Rebuilds it from a survivor, which reveals nothing and erases nothing.
    Recover,
}

/// Something in the trash.
#[derive(Clone, Copy)]
pub(super) enum Trashed<'a> {
    /// The deleted keyspaces that had this name.
    Named(&'a str),
    /// The entries and deleted keyspaces with these IDs.
    Ids(&'a [String]),
}

impl RequestContext {
    /// Fails if turning authentication on in the call's keyspace would leave others open that are not declared so.
    pub(super) async fn check_none_left_open(&self) -> Result<(), Status> {
        if self.system.keyspace_name() != DEFAULT_KEYSPACE {
            return Ok(());
        }
        // This also brings the catalog up to date.
        let auth = self.system.auth_linearizable().await.map_err(status)?;
        if auth.body.enabled() || !self.system.has_named_keyspaces() {
            return Ok(());
        }
        let mut keyspaces = self.system.keyspaces().await.map_err(keyspace_status)?;
        keyspaces.retain(|keyspace| {
            keyspace.name != DEFAULT_KEYSPACE && !keyspace.is_locked() && !keyspace.is_declared_open()
        });
        let (open, unknown): (Vec<_>, Vec<_>) = keyspaces.into_iter().partition(KeyspaceStatus::is_open);
        if !open.is_empty() {
            return Err(Status::failed_precondition(format!(
                "quorate: authentication would stay off in {}; first run `quorate --keyspace NAME user add root` and \
                 `quorate --keyspace NAME auth enable`, or allow that with `quorate keyspace update NAME --open`",
                list(&open)
            )));
        }
        if !unknown.is_empty() {
            return Err(Status::failed_precondition(format!(
                "quorate: cannot tell whether authentication is on in {}; start or upgrade the members with the \
                 replicas, or allow it to be off with `quorate keyspace update NAME --open`",
                list(&unknown)
            )));
        }
        Ok(())
    }

    /// Returns the handle with which the client may make this change to the keyspace `name`.
    pub(super) async fn manager_of(&self, name: &str, change: Change) -> Result<Node, Status> {
        if self.system.keyspace_name() != DEFAULT_KEYSPACE {
            return self.manager_for_own_root(name, change).await;
        }
        if name == DEFAULT_KEYSPACE || self.is_cluster_root() {
            return Ok(self.node.clone());
        }
        match self.node.keyspace_status(name).await {
            Ok(keyspace) => self.check_stranger(&keyspace, change)?,
            // The call fails in the same way, unless it purges the trash.
            Err(KeyspaceError::NotFound(_)) => {}
            Err(error) => return Err(keyspace_status(error)),
        }
        Ok(self.node.clone())
    }

    /// Fails if the client may not bring back or erase the data of a locked keyspace.
    pub(super) async fn check_trashed(&self, trashed: Trashed<'_>) -> Result<(), Status> {
        if self.is_cluster_root() || self.is_local() {
            return Ok(());
        }
        let trash = self.node.trash().await.map_err(keyspace_status)?;
        let is_meant = |id: &str, name: &str| match trashed {
            Trashed::Named(meant) => meant == name,
            Trashed::Ids(ids) => ids.iter().any(|meant| meant.eq_ignore_ascii_case(id)),
        };
        let deleted = trash.deleted_keyspaces.iter().filter(|deleted| deleted.is_auth_enabled == Some(true));
        if let Some(deleted) = deleted.clone().find(|deleted| is_meant(&deleted.id, &deleted.name)) {
            return Err(locked(&deleted.name, WITHOUT_LOGIN));
        }
        // The side that lost a recovery does not record its switch, so that of its keyspace counts.
        let entries = trash.entries.iter().filter(|entry| is_meant(&entry.id, &entry.keyspace));
        let entries: Vec<_> = entries.filter(|_| matches!(trashed, Trashed::Ids(_))).collect();
        if entries.is_empty() {
            return Ok(());
        }
        let running = self.node.keyspaces().await.map_err(keyspace_status)?;
        let running = running.iter().filter(|keyspace| keyspace.is_locked()).map(|keyspace| &keyspace.name);
        let mut names = running.chain(deleted.map(|deleted| &deleted.name));
        match names.find(|name| entries.iter().any(|entry| entry.keyspace == **name)) {
            Some(name) => Err(locked(name, WITHOUT_LOGIN)),
            None => Ok(()),
        }
    }

    /// For a call that has selected a named keyspace. If it has a user, the method's rule has required the root role.
    async fn manager_for_own_root(&self, name: &str, change: Change) -> Result<Node, Status> {
        let cluster = &self.shared().system;
        let is_own_root = self.system.keyspace_name() == name && self.user().is_some();
        if is_own_root && change == Change::Manage && !self.is_tenant() {
            cluster.local().catch_up().await.map_err(status)?;
            if !cluster.auth().enabled() {
                return Ok(cluster.clone());
            }
        }
        Err(rejected(Rejection::PermissionDenied))
    }

    /// For a client of the open default keyspace.
    fn check_stranger(&self, keyspace: &KeyspaceStatus, change: Change) -> Result<(), Status> {
        let name = &keyspace.name;
        let has_leader = keyspace.leader().is_some();
        match keyspace.is_auth_enabled {
            Some(false) => Ok(()),
            // The client recognizes the words "its own root", and then logs in there.
            Some(true) if has_leader && !keyspace.is_being_set_up() && change == Change::Manage => Err(locked(
                name,
                "log in as its own root, with --user or a certificate for that keyspace, or first turn authentication \
                 on in the default keyspace",
            )),
            _ if self.is_local() => Ok(()),
            Some(true) => Err(locked(name, WITHOUT_LOGIN)),
            // A leader that does not tell runs version 0.4.0, and would execute the call for anyone.
            None if has_leader || change == Change::Recover => Ok(()),
            None => Err(Status::failed_precondition(format!(
                "quorate: no replica of keyspace {name:?} responds, so it may have authentication on; start one, \
                 {WITHOUT_LOGIN}"
            ))),
        }
    }

    /// Whether the client is the default keyspace's root, or has a certificate that would make it so.
    fn is_cluster_root(&self) -> bool {
        let has_certificate =
            self.direct_caller.as_ref().is_some_and(|caller| caller.has_admin_certificate(&self.member_common_names));
        self.user().is_some() || has_certificate
    }

    fn is_local(&self) -> bool {
        self.direct_caller.as_ref().is_some_and(|caller| caller.is_local)
    }
}

fn locked(name: &str, remedy: &str) -> Status {
    Status::permission_denied(format!(
        "quorate: keyspace {name:?} has authentication on, and the default keyspace does not; {remedy}"
    ))
}

/// Such as "keyspaces a, b".
fn list(keyspaces: &[KeyspaceStatus]) -> String {
    let names: Vec<_> = keyspaces.iter().take(NAMES_MAX).map(|keyspace| keyspace.name.as_str()).collect();
    let names = names.join(", ");
    match keyspaces.len() {
        1 => format!("keyspace {names}"),
        ..=NAMES_MAX => format!("keyspaces {names}"),
        count => format!("keyspaces {names} and {} more", count - NAMES_MAX),
    }
}
