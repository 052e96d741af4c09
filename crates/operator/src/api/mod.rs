//! The custom resources.
//!
//! The CRDs in `deploy/helm/quorate-operator/crds` are generated from these types, with
//! `UPDATE_EXPECT=1 cargo test -p quorate-operator`. The API server applies their defaults and validation rules.

mod cluster;
#[cfg(test)]
mod crd;
mod keyspace;
mod names;
mod schema;
#[cfg(test)]
pub mod tests;

use std::borrow::Cow;
use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use cluster::{ClusterRestore, ClusterSpec, RecoveryPhase, RecoveryRequest, RecoveryStatus, Tls};
pub use keyspace::{KeyspaceRestore, KeyspaceSpec};

pub type QuorateCluster = Object<ClusterSpec>;
pub type Keyspace = Object<KeyspaceSpec>;

const GROUP: &str = "quorate.io";
const VERSION: &str = "v1alpha1";

/// The `spec` of a custom resource.
pub trait Spec: Clone + Debug + DeserializeOwned + JsonSchema + Send + Sync + 'static {
    const KIND: &str;
    const PLURAL: &str;
    type Status: Clone + Debug + Default + PartialEq + Serialize + DeserializeOwned + JsonSchema + Send + Sync;

    fn deletion_policy(&self) -> DeletionPolicy;
    fn conditions(status: &mut Self::Status) -> &mut Vec<Condition>;
}

#[derive(Clone, Debug, Deserialize)]
#[serde(bound = "")]
pub struct Object<S: Spec> {
    pub metadata: ObjectMeta,
    pub spec: S,
    #[serde(default)]
    pub status: S::Status,
}

impl<S: Spec> Object<S> {
    pub fn name(&self) -> &str {
        self.metadata.name.as_deref().unwrap_or_default()
    }

    pub fn namespace(&self) -> &str {
        self.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub fn uid(&self) -> &str {
        self.metadata.uid.as_deref().unwrap_or_default()
    }

    pub fn is_being_deleted(&self) -> bool {
        self.metadata.deletion_timestamp.is_some()
    }
}

impl<S: Spec> kube::Resource for Object<S> {
    type DynamicType = ();
    type Scope = NamespaceResourceScope;

    fn kind((): &()) -> Cow<'_, str> {
        S::KIND.into()
    }

    fn group((): &()) -> Cow<'_, str> {
        GROUP.into()
    }

    fn version((): &()) -> Cow<'_, str> {
        VERSION.into()
    }

    fn plural((): &()) -> Cow<'_, str> {
        S::PLURAL.into()
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

/// What happens to the data when its resource is deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DeletionPolicy {
    Retain,
    Delete,
}
