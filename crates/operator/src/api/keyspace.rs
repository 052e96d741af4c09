//! `Keyspace`. The comments of its fields are what `kubectl explain` shows.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use quorate_proto::settings::{REPLICAS_MAX, WEIGHT_MAX, ZONES_MAX};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::schema::{self, OBJECT_NAME, SIZE, STORE_URL, USER_NAME, ZONE, keyed_by, rule, set};
use super::{DeletionPolicy, Spec};

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(transform = rule(
    "!has(self.retention) || !has(self.retentionRevisions)",
    "set only one of retention and retentionRevisions"
))]
#[schemars(transform = rule(
    "!has(self.restore) || has(oldSelf.restore)",
    "restore applies only to a new keyspace; create another Keyspace"
))]
pub struct KeyspaceSpec {
    /// The name of a QuorateCluster in the same namespace.
    #[schemars(pattern("^[a-z][a-z0-9-]*$"), length(max = 45))]
    #[schemars(transform = rule("self == oldSelf", "a keyspace cannot move to another cluster"))]
    pub cluster: String,
    /// The number of copies. The default is 3, or 1 in a cluster with one member.
    #[schemars(range(min = 1, max = REPLICAS_MAX))]
    pub replicas: Option<u32>,
    /// The zones that may store it. Such a keyspace is not in the cluster's backup; set backupUrl.
    #[schemars(length(max = ZONES_MAX), inner(pattern(ZONE)), transform = set, extend("default" = []))]
    pub zones: Vec<String>,
    /// The zone in which the leader should be. The default is any.
    #[schemars(length(max = 63))]
    pub leader_zone: Option<String>,
    /// The share of a member relative to other busy keyspaces. The default is 1.
    #[schemars(range(min = 1, max = WEIGHT_MAX))]
    pub weight: Option<u32>,
    /// The size at which the keyspace raises its NOSPACE alarm, such as 2Gi.
    #[schemars(pattern(SIZE))]
    pub quota: Option<String>,
    /// The calls per second that each replica accepts.
    #[schemars(range(min = 1, max = 1_000_000_000))]
    pub rate_limit: Option<u32>,
    /// How much history to keep, such as 1h. The default is the cluster's autoCompactionRetention.
    #[schemars(pattern("^([0-9]{1,5}h)?([0-9]{1,5}m)?([0-9]{1,5}s)?$"), length(min = 2))]
    pub retention: Option<String>,
    /// How many revisions of history to keep.
    #[schemars(range(min = 1))]
    pub retention_revisions: Option<u64>,
    /// An archive of its own, besides the cluster's. It uses the cluster's credentials.
    #[schemars(pattern(STORE_URL))]
    pub backup_url: Option<String>,
    /// The roles besides root. Once a user or a role is listed, the operator deletes all others.
    #[schemars(length(max = 128), transform = keyed_by("name"), extend("default" = []))]
    pub roles: Vec<Role>,
    /// Users besides root. Once a user or a role is listed, all that are not listed are deleted.
    #[schemars(length(max = 128), transform = keyed_by("name"), extend("default" = []))]
    #[schemars(transform = rule(
        "self.all(a, !has(a.secretName) || self.exists_one(b, has(b.secretName) && b.secretName == \
         a.secretName))",
        "each user needs a secretName of its own"
    ))]
    pub users: Vec<User>,
    /// A backup from which the new keyspace starts. It has no effect afterwards.
    pub restore: Option<KeyspaceRestore>,
    /// Lets the new keyspace take the name of a deleted one, whose certificates are then valid in it.
    pub reuse_name: Option<bool>,
    /// The Secret to create with the endpoints and root's certificate. The default is NAME-keyspace.
    #[schemars(pattern(OBJECT_NAME), length(max = 253))]
    pub secret_name: Option<String>,
    /// A Secret with a CA in tls.crt, whose client certificates are accepted for this keyspace only. If it does not
    /// exist, the operator generates it.
    #[schemars(pattern(OBJECT_NAME), length(max = 253))]
    pub client_ca_secret: Option<String>,
    /// Makes every deletion fail until it is set to false. If absent, it is left as is.
    pub protect: Option<bool>,
    /// Whether deleting this resource deletes the keyspace and its data.
    #[schemars(extend("default" = "Retain"))]
    pub deletion_policy: DeletionPolicy,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Role {
    /// The name by which users refer to the role.
    #[schemars(pattern(USER_NAME), length(max = 63))]
    #[schemars(transform = rule("self != 'root'", "the role root is built in"))]
    pub name: String,
    /// The keys that the role may access.
    #[schemars(length(max = 128), extend("default" = []))]
    pub permissions: Vec<Permission>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(transform = rule("has(self.key) != has(self.prefix)", "set either key or prefix"))]
pub struct Permission {
    /// What the role may do with the keys.
    pub access: Access,
    /// A single key. Set either this or prefix.
    #[schemars(length(min = 1))]
    pub key: Option<String>,
    /// An empty prefix covers all keys.
    pub prefix: Option<String>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Access {
    Read,
    Write,
    ReadWrite,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct User {
    /// The name with which the user logs in.
    #[schemars(pattern(USER_NAME), length(max = 63))]
    #[schemars(transform = rule(
        "self != 'root'",
        "the operator manages the user root; give another user the role root"
    ))]
    pub name: String,
    /// The names of the user's roles.
    #[schemars(length(max = 128), inner(length(min = 1)), transform = set, extend("default" = []))]
    pub roles: Vec<String>,
    /// A Secret with the user's password in `password`.
    #[schemars(pattern(OBJECT_NAME), length(max = 253))]
    pub password_secret: Option<String>,
    /// The Secret to create with the endpoints and this user's certificate.
    #[schemars(pattern(OBJECT_NAME), length(max = 253))]
    pub secret_name: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(transform = rule("!has(self.toTime) || !has(self.toRevision)", "set only one of toTime and toRevision"))]
pub struct KeyspaceRestore {
    /// An archive or a snapshot file. The default is the cluster's backup.
    #[schemars(pattern(STORE_URL))]
    pub url: Option<String>,
    /// The keyspace to take from a cluster's archive. The default is this one's name.
    #[schemars(pattern("^[a-z0-9-]{1,63}$"))]
    pub keyspace: Option<String>,
    /// Restores the state at this time. By default, everything that is archived.
    #[schemars(extend("format" = "date-time"))]
    pub to_time: Option<String>,
    /// Restores this revision of the keyspace.
    #[schemars(range(min = 1))]
    pub to_revision: Option<i64>,
    /// Chooses among the archive's timelines, as listed by `quorate backup list`.
    pub timeline: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct KeyspaceStatus {
    #[schemars(with = "Vec<schema::Condition>", transform = keyed_by("type"))]
    pub conditions: Vec<Condition>,
    /// Whether the keyspace has existed. If it disappears, the operator does not create it again.
    pub created: bool,
    /// As in `quorate keyspace list`.
    pub state: Option<String>,
    pub endpoint: Option<String>,
    /// The Secrets that the operator has created, root's first.
    pub secrets: Vec<String>,
    /// Whether the spec has ever listed users or roles. The operator then deletes all others.
    pub manages_users: bool,
}

impl Spec for KeyspaceSpec {
    const KIND: &str = "Keyspace";
    const PLURAL: &str = "keyspaces";
    type Status = KeyspaceStatus;

    fn deletion_policy(&self) -> DeletionPolicy {
        self.deletion_policy
    }

    fn conditions(status: &mut KeyspaceStatus) -> &mut Vec<Condition> {
        &mut status.conditions
    }
}
