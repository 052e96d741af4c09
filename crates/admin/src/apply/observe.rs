//! Reads the cluster's current state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::select_ok;
use quorate_client::raw::Auth;
use quorate_client::{Client, Error as ClientError, KeyspaceStatus};
use quorate_proto::authpb::{Permission, permission::Type};
use quorate_proto::etcdserverpb::{
    AuthRoleGetRequest, AuthRoleListRequest, AuthStatusRequest, AuthUserGetRequest, AuthUserListRequest,
    AuthenticateRequest,
};
use quorate_proto::quorate_v1::KeyspaceListRequest;
use tokio::time::{Instant, sleep};

use super::cluster::unthrottled;
use super::desired::{Access, KeyRange, Permissions, Scope, Secret};
use super::error::{is_rejected, rejection};
use super::{DEFAULT_KEYSPACE, Error, ROOT};

const READY_WAIT_MAX: Duration = Duration::from_secs(60);
const READY_POLL: Duration = Duration::from_millis(200);

/// The users and roles of one keyspace.
#[derive(Debug, Default)]
pub(super) struct Observed {
    pub is_auth_on: bool,
    pub users: BTreeMap<String, ObservedUser>,
    /// Permissions are read only for declared roles.
    pub roles: BTreeMap<String, Permissions>,
}

#[derive(Debug)]
pub(super) struct ObservedUser {
    pub roles: BTreeSet<String>,
    pub password: Password,
}

/// How a user's password compares with the declared one. The API reveals that only through a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Password {
    Same,
    Different,
    /// The user was created without a password.
    Absent,
    NotCompared,
}

impl Observed {
    /// The state in which the server creates a keyspace.
    pub fn new_keyspace(is_auth_on: bool) -> Self {
        if !is_auth_on {
            return Self::default();
        }
        let root = ObservedUser { roles: BTreeSet::from([ROOT.to_owned()]), password: Password::Same };
        Self {
            is_auth_on,
            users: BTreeMap::from([(ROOT.to_owned(), root)]),
            roles: BTreeMap::from([(ROOT.to_owned(), Permissions::new())]),
        }
    }

    /// Finding a password that is not declared costs a failed login, so it is done only if the run may delete it.
    pub async fn read(client: &Client, scope: &Scope, is_auth_on: bool, prune: bool) -> Result<Self, ClientError> {
        let auth = client.auth();
        let mut observed = Self { is_auth_on, ..Self::default() };
        for name in unthrottled(|| auth.user_list(AuthUserListRequest {})).await?.users {
            let roles = match unthrottled(|| auth.user_get(AuthUserGetRequest { name: name.clone() })).await {
                Err(error) if is_rejected(&error, &[rejection::USER_NOT_FOUND]) => continue,
                response => response?.roles.into_iter().collect(),
            };
            let password = match scope.user(&name).filter(|_| is_auth_on).map(|user| &user.password) {
                Some(Some(Secret(password))) => compare_password(&auth, &name, password).await?,
                Some(None) if prune && name != ROOT => compare_password(&auth, &name, "").await?,
                Some(None) | None => Password::NotCompared,
            };
            observed.users.insert(name, ObservedUser { roles, password });
        }
        for name in unthrottled(|| auth.role_list(AuthRoleListRequest {})).await?.roles {
            let mut permissions = Permissions::new();
            if name != ROOT && scope.roles.as_ref().is_some_and(|roles| roles.contains_key(&name)) {
                let role = unthrottled(|| auth.role_get(AuthRoleGetRequest { role: name.clone() })).await?;
                permissions.extend(role.perm.into_iter().map(permission));
            }
            observed.roles.insert(name, permissions);
        }
        Ok(observed)
    }
}

async fn compare_password(auth: &Auth, name: &str, password: &str) -> Result<Password, ClientError> {
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    match unthrottled(|| auth.authenticate(request.clone())).await {
        Ok(_) => Ok(Password::Same),
        Err(error) if is_rejected(&error, &[rejection::AUTH_FAILED]) => Ok(Password::Different),
        Err(error) if is_rejected(&error, &[rejection::NO_PASSWORD_USER]) => Ok(Password::Absent),
        Err(error) => Err(error),
    }
}

fn permission(permission: Permission) -> (KeyRange, Access) {
    let access = match permission.perm_type() {
        Type::Read => Access::Read,
        Type::Write => Access::Write,
        Type::Readwrite => Access::ReadWrite,
    };
    (KeyRange { key: permission.key, range_end: permission.range_end }, access)
}

/// Lists the keyspaces, including every change that was acknowledged before this call.
///
/// A member answers from its own copy of the catalog, which may lag. The catalog is part of the default keyspace, so
/// this first makes a linearizable read, and then asks the member that served it.
pub(super) async fn keyspaces(client: &Client) -> Result<Vec<KeyspaceStatus>, Error> {
    let failed = || Error::during("cannot list the keyspaces");
    let mut reads = Vec::new();
    for endpoint in client.endpoints() {
        reads.push(Box::pin(catch_up(client.at(&endpoint).map_err(failed())?)));
    }
    let (member, _) = select_ok(reads).await.map_err(failed())?;
    member.keyspace_list().await.map_err(failed())
}

/// Fails if the cluster keeps one of these names for the tenant of a deleted keyspace.
pub(super) async fn check_new_names(client: &Client, names: Vec<String>) -> Result<(), Error> {
    if names.is_empty() {
        return Ok(());
    }
    let mut request = KeyspaceListRequest::default();
    // Spares the members a survey of all keyspaces.
    DEFAULT_KEYSPACE.clone_into(&mut request.name);
    request.new_names = names;
    let listed = client.keyspaces().keyspace_list(request).await;
    listed.map(drop).map_err(Error::during("cannot create the declared keyspaces"))
}

/// The zone of each member. `None` if one does not respond.
pub(super) async fn zones(client: &Client) -> Result<Option<Vec<String>>, Error> {
    let overview = client.overview().cluster_overview(Default::default()).await;
    let members = overview.map_err(Error::during("cannot look up the members' zones"))?.members;
    Ok(members.into_iter().map(|member| Some(member.report?.zone)).collect())
}

async fn catch_up(member: Client) -> Result<Client, ClientError> {
    member.auth().auth_status(AuthStatusRequest {}).await?;
    Ok(member)
}

/// Waits until a keyspace that is being created or restored serves requests.
pub(super) async fn wait_until_ready(client: &Client, mut status: KeyspaceStatus) -> Result<(), Error> {
    let deadline = Instant::now() + READY_WAIT_MAX;
    while status.is_being_set_up() {
        let KeyspaceStatus { name, state, .. } = status;
        if Instant::now() >= deadline {
            return Err(Error::Unsettled(format!(
                "keyspace {name} is still {state}; see `quorate keyspace status {name}`, and apply again later"
            )));
        }
        sleep(READY_POLL).await;
        let failed = Error::during(format!("cannot read the status of keyspace {name}"));
        status = client.keyspace_status(&name).await.map_err(failed)?;
    }
    Ok(())
}

/// Whether a keyspace has certainly never been written to. Without a leader, the revision may be a stale replica's.
pub(super) fn is_unused(status: &KeyspaceStatus) -> bool {
    status.revision <= 1 && status.keys == 0 && status.leader().is_some()
}
