//! Copies users and roles to an empty target, and reports later differences. The API offers no way to watch them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use quorate_client::Error as ClientError;
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb::*;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::cluster::{Cluster, FIRST_KEY};
use super::credentials::Credentials;
use super::error::{Result, list};
use super::passwords::Passwords;
use crate::retries::Retries;

/// etcd executes even reads of users through Raft, so they are kept infrequent.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
const REQUESTS_MAX: usize = 16;

const ROOT: &str = "root";

/// The access type for each key and range end.
type Permissions = BTreeMap<(Bytes, Bytes), i32>;

/// The users and roles of a cluster, without passwords.
pub struct Accounts {
    /// The roles of each user.
    users: BTreeMap<String, BTreeSet<String>>,
    roles: BTreeMap<String, Permissions>,
    /// `None` on etcd 3.4.
    status: Option<AuthStatusResponse>,
}

impl Accounts {
    pub async fn read(cluster: &Cluster) -> Result<Self> {
        let result = Self::request(cluster).await;
        // A user or role was deleted after it was listed.
        let is_stale = matches!(&result, Err(ClientError::Rejected { message, .. }) if message.ends_with("not found"));
        cluster.tag(if is_stale { Self::request(cluster).await } else { result })
    }

    async fn request(cluster: &Cluster) -> Result<Self, ClientError> {
        let auth = &cluster.client.auth();
        let users = stream::iter(auth.user_list(AuthUserListRequest {}).await?.users).map(|name| async move {
            let response = auth.user_get(AuthUserGetRequest { name: name.clone() }).await;
            response.map(|user| (name, BTreeSet::from_iter(user.roles)))
        });
        let users = users.buffer_unordered(REQUESTS_MAX).try_collect().await?;
        let roles = stream::iter(auth.role_list(AuthRoleListRequest {}).await?.roles).map(|role| async move {
            let response = auth.role_get(AuthRoleGetRequest { role: role.clone() }).await;
            // Root may do everything, which etcd versions report in different ways.
            response.map(|it| (role.clone(), if role == "root" { Permissions::new() } else { normalize(it.perm) }))
        });
        let roles = roles.buffer_unordered(REQUESTS_MAX).try_collect().await?;
        let status = match auth.auth_status(AuthStatusRequest {}).await {
            Err(error) if error.is_unimplemented() => None,
            result => Some(result?),
        };
        Ok(Accounts { users, roles, status })
    }

    pub fn is_empty(&self) -> bool {
        self.users.is_empty() && self.roles.is_empty()
    }

    pub fn is_enabled(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.enabled)
    }

    /// Without the user and the role, authentication is off.
    pub fn has_root(&self) -> bool {
        self.users.contains_key(ROOT) || self.roles.contains_key(ROOT)
    }

    /// Leaves out what a keyspace gets at its creation, in a cluster that has authentication on.
    pub fn without_root(mut self) -> Self {
        self.users.remove(ROOT);
        self.roles.remove(ROOT);
        self.status.iter_mut().for_each(|status| status.enabled = false);
        self
    }

    /// Creates these users and roles on a target that has none, and enables authentication if the source has.
    pub async fn copy_to(&self, target: &Cluster, credentials: &Credentials) -> Result<(), ClientError> {
        let auth = target.client.auth();
        for (name, permissions) in &self.roles {
            auth.role_add(AuthRoleAddRequest { name: name.clone() }).await?;
            for ((key, range_end), perm_type) in permissions.clone() {
                let perm = Some(Permission { perm_type, key, range_end });
                auth.role_grant_permission(AuthRoleGrantPermissionRequest { name: name.clone(), perm }).await?;
            }
        }
        for (name, roles) in &self.users {
            let hash = credentials.hashes.get(name);
            let request = AuthUserAddRequest {
                name: name.clone(),
                password: String::new(),
                options: Some(UserAddOptions { no_password: hash.is_none() }),
                hashed_password: hash.map(|hash| STANDARD.encode(hash)).unwrap_or_default(),
            };
            auth.user_add(request).await?;
            for role in roles {
                auth.user_grant_role(AuthUserGrantRoleRequest { user: name.clone(), role: role.clone() }).await?;
            }
        }
        if credentials.is_enabled {
            auth.auth_enable(AuthEnableRequest {}).await?;
        }
        Ok(())
    }
}

/// Removes what etcd stores but what grants nothing more: repeated and empty ranges.
fn normalize(permissions: Vec<Permission>) -> Permissions {
    let mut normalized = Permissions::new();
    for Permission { perm_type, key, range_end } in permissions {
        let key = if key.is_empty() && !range_end.is_empty() { FIRST_KEY } else { key };
        if !key.is_empty() && (range_end.is_empty() || range_end == FIRST_KEY || key < range_end) {
            normalized.entry((key, range_end)).or_insert(perm_type);
        }
    }
    normalized
}

/// Compares the users, roles, passwords and authentication setting of two clusters.
pub struct AuthComparison {
    source: Cluster,
    target: Cluster,
    /// Whether the target may have a root user and authentication on, although the source has authentication off.
    may_have_own_root: bool,
    /// Locked during a comparison, so that concurrent callers share its snapshots.
    passwords: Mutex<Passwords>,
}

/// Whether to download a snapshot from etcd 3.4, which has no other way to show that a password has changed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Depth {
    Periodic,
    Complete,
}

impl AuthComparison {
    pub fn new(source: Cluster, target: Cluster, may_have_own_root: bool) -> Self {
        AuthComparison { source, target, may_have_own_root, passwords: Mutex::default() }
    }

    /// Whether the last comparison met passwords that were set on the target.
    pub async fn has_unverified_passwords(&self) -> bool {
        !self.passwords.lock().await.unverified.is_empty()
    }

    /// Warns whenever the differences change.
    pub async fn report_changes(&self) -> Result<!> {
        let retries = Retries::new(&self.target.reporter);
        let mut reported = Vec::new();
        loop {
            if let Some(found) = retries.tolerate(self.differences(Depth::Periodic).await)?
                && found != reported
            {
                if found.is_empty() {
                    self.target.report("Users and roles match again")?;
                } else {
                    self.target.reporter.warning(&format!(
                        "changes to users and roles are not copied. Repeat them on the target before the \
                         cutover:{}",
                        list(&found)
                    ));
                }
                reported = found;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub async fn differences(&self, depth: Depth) -> Result<Vec<String>> {
        let (mut source, mut target) = tokio::try_join!(Accounts::read(&self.source), Accounts::read(&self.target))?;
        let mut credentials = None;
        if source.status.is_none() && !source.is_empty() && depth == Depth::Complete {
            let Credentials { is_enabled, revision, .. } =
                *credentials.insert(Credentials::download(&self.source).await?);
            source.status = Some(AuthStatusResponse { header: None, enabled: is_enabled, auth_revision: revision });
        }
        // A keyspace must not lose its authentication, which keeps the other tenants out.
        let is_stricter = target.is_enabled() && !source.is_enabled();
        let has_own_root = self.may_have_own_root && (!source.has_root() || is_stricter);
        if has_own_root {
            source = source.without_root();
            target = target.without_root();
        }
        let mut found: Vec<String> = compare("user", "roles", &source.users, &target.users).collect();
        found.extend(compare("role", "permissions", &source.roles, &target.roles));
        if !found.is_empty() || source.users.is_empty() {
            return Ok(found);
        }
        let Some(AuthStatusResponse { enabled: is_enabled, auth_revision: revision, .. }) = source.status else {
            return Ok(found);
        };
        let copy = target.status.unwrap_or_default();
        if is_enabled != copy.enabled {
            let side = if is_enabled { "source" } else { "target" };
            found.push(format!("authentication is enabled only on the {side}"));
        } else {
            // Equal auth revisions prove nothing: each side may have had a different change.
            found = self.password_differences((revision, copy.auth_revision), credentials, has_own_root).await?;
        }
        Ok(found)
    }

    async fn password_differences(
        &self,
        revisions: (u64, u64),
        source: Option<Credentials>,
        has_own_root: bool,
    ) -> Result<Vec<String>> {
        let mut passwords = self.passwords.lock().await;
        if passwords.revisions != Some(revisions) {
            let mut source = match source {
                Some(credentials) => credentials,
                None => Credentials::download(&self.source).await?,
            };
            let mut target = Credentials::download(&self.target).await?;
            if has_own_root {
                source.hashes.remove(ROOT);
                target.hashes.remove(ROOT);
            }
            passwords.compare(&source.hashes, &target.hashes);
            passwords.revisions = Some(revisions);
            for name in &passwords.unverified {
                let message = format!("the password of user {name:?} was set on the target and cannot be compared");
                self.target.reporter.warning(&message);
            }
        }
        Ok(passwords.different.iter().map(|name| format!("user {name:?} has a different password")).collect())
    }
}

fn compare<'a, T: PartialEq>(
    kind: &'a str,
    content: &'a str,
    source: &'a BTreeMap<String, T>,
    target: &'a BTreeMap<String, T>,
) -> impl Iterator<Item = String> {
    let names: BTreeSet<&String> = source.keys().chain(target.keys()).collect();
    names.into_iter().filter_map(move |name| match (source.get(name), target.get(name)) {
        (Some(original), Some(copy)) if original == copy => None,
        (Some(_), Some(_)) => Some(format!("{kind} {name:?} has different {content}")),
        (Some(_), None) => Some(format!("{kind} {name:?} is missing from the target")),
        (None, _) => Some(format!("{kind} {name:?} exists only on the target")),
    })
}
