//! `Keyspace`. Its CRD describes each field.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use serde::{Deserialize, Serialize};

use super::{DeletionPolicy, Spec};

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyspaceSpec {
    pub cluster: String,
    pub replicas: Option<u32>,
    pub zones: Vec<String>,
    pub leader_zone: Option<String>,
    pub weight: Option<u32>,
    pub quota: Option<String>,
    pub rate_limit: Option<u32>,
    pub retention: Option<String>,
    pub retention_revisions: Option<u64>,
    pub backup_url: Option<String>,
    pub roles: Vec<Role>,
    pub users: Vec<User>,
    pub restore: Option<KeyspaceRestore>,
    pub secret_name: Option<String>,
    pub deletion_policy: DeletionPolicy,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Role {
    pub name: String,
    pub permissions: Vec<Permission>,
}

/// Has either `key` or `prefix`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Permission {
    pub access: Access,
    pub key: Option<String>,
    pub prefix: Option<String>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Access {
    Read,
    Write,
    ReadWrite,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct User {
    pub name: String,
    pub roles: Vec<String>,
    pub password_secret: Option<String>,
    pub secret_name: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KeyspaceRestore {
    pub url: Option<String>,
    pub keyspace: Option<String>,
    pub to_time: Option<String>,
    pub to_revision: Option<i64>,
    pub timeline: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct KeyspaceStatus {
    pub conditions: Vec<Condition>,
    pub created: bool,
    pub state: Option<String>,
    pub endpoint: Option<String>,
    pub secrets: Vec<String>,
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
