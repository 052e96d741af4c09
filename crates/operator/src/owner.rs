//! Reads and writes Kubernetes objects on behalf of one custom resource.
//!
//! The operator can write every Secret in a namespace, and users choose the names. It therefore changes or deletes an
//! object only if that resource owns it.

use std::collections::BTreeMap;
use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, Preconditions};
use kube::runtime::events::{Event, EventType, Recorder};
use kube::{Api, Client, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use crate::conditions::shorten;
use crate::error::Error;

pub const FIELD_MANAGER: &str = "quorate-operator";

/// Argo CD takes an object without an owner for its own if the instance label is an application's name, and prunes it.
const SYNC_OPTIONS: &str = "argocd.argoproj.io/sync-options";
const NEVER_PRUNE: &str = "Prune=false,Delete=false";

pub type Labels = BTreeMap<String, String>;

/// A kind of object that lives in a namespace.
pub trait Kind: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned {}
impl<K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned> Kind for K {}

pub struct Owner {
    client: Client,
    recorder: Recorder,
    namespace: String,
    reference: OwnerReference,
    subject: ObjectReference,
}

impl Owner {
    pub fn new(client: Client, recorder: Recorder, resource: &impl Kind) -> Self {
        Self {
            client,
            recorder,
            namespace: resource.namespace().unwrap_or_default(),
            reference: resource.controller_owner_ref(&()).unwrap_or_default(),
            subject: resource.object_ref(&()),
        }
    }

    pub fn api<K: Kind>(&self) -> Api<K> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    pub fn operator_namespace(&self) -> &str {
        self.client.default_namespace()
    }

    /// For reading a kind that has no namespace.
    pub fn cluster_api<K: Resource<DynamicType = ()>>(&self) -> Api<K> {
        Api::all(self.client.clone())
    }

    /// OpenShift assigns each namespace its user IDs, and rejects pods that ask for others.
    pub async fn assigns_user_ids(&self) -> Result<bool, Error> {
        static IS_OPENSHIFT: OnceCell<bool> = OnceCell::const_new();
        let detect = || async {
            let groups = self.client.list_api_groups().await?.groups;
            Ok(groups.iter().any(|group| group.name == "security.openshift.io"))
        };
        IS_OPENSHIFT.get_or_try_init(detect).await.copied()
    }

    pub async fn get<K: Kind>(&self, name: &str) -> Result<Option<K>, Error> {
        Ok(self.api().get_opt(name).await?)
    }

    pub fn owns(&self, object: &impl Kind, labels: &Labels) -> bool {
        belongs_to(object.meta(), &self.reference.uid, labels)
    }

    /// Like [`get`](Self::get), but fails if the object belongs to something else.
    pub async fn get_own<K: Kind>(&self, name: &str, labels: &Labels) -> Result<Option<K>, Error> {
        match self.get::<K>(name).await? {
            Some(object) if !self.owns(&object, labels) => Err(Error::blocked(
                "NameTaken",
                format!("{} {name} exists and belongs to something else; use another name", K::kind(&())),
            )),
            object => Ok(object),
        }
    }

    pub async fn list<K: Kind>(&self, labels: &Labels) -> Result<Vec<K>, Error> {
        let selector: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        Ok(self.api::<K>().list(&ListParams::default().labels(&selector.join(","))).await?.items)
    }

    /// Creates or updates an object that Kubernetes deletes together with the resource.
    pub async fn apply<K: Kind>(&self, name: &str, labels: &Labels, mut body: Value) -> Result<K, Error> {
        body["metadata"]["ownerReferences"] = json!([self.reference]);
        self.get_own::<K>(name, labels).await?;
        identify::<K>(&mut body, name, labels);
        Ok(self.api().patch(name, &PatchParams::apply(FIELD_MANAGER).force(), &Patch::Apply(body)).await?)
    }

    /// Creates an object that outlives the resource. Fails if it exists, so that a key is never replaced.
    pub async fn create_retained<K: Kind>(&self, name: &str, labels: &Labels, mut body: Value) -> Result<K, Error> {
        identify::<K>(&mut body, name, labels);
        body["metadata"]["annotations"][SYNC_OPTIONS] = json!(NEVER_PRUNE);
        let request = kube::core::Request::new(K::url_path(&(), Some(&self.namespace)))
            .create(&kube::api::PostParams::default(), body.to_string().into_bytes())
            .map_err(kube::Error::BuildRequest)?;
        Ok(self.client.request(request).await?)
    }

    /// Takes over an object that `--cascade=orphan` has left, so that it is deleted with this resource.
    pub async fn adopt<K: Kind>(&self, object: &K) -> Result<(), Error> {
        if object.owner_references().is_empty() {
            self.merge::<K>(&object.name_any(), json!({ "metadata": { "ownerReferences": [self.reference] } })).await?;
        }
        Ok(())
    }

    /// Protects a retained object that an earlier release created.
    pub async fn keep_retained<K: Kind>(&self, object: &K, labels: &Labels) -> Result<(), Error> {
        if self.owns(object, labels) && !object.annotations().contains_key(SYNC_OPTIONS) {
            let patch = json!({ "metadata": { "annotations": { SYNC_OPTIONS: NEVER_PRUNE } } });
            self.merge::<K>(&object.name_any(), patch).await?;
        }
        Ok(())
    }

    pub async fn merge<K: Kind>(&self, name: &str, patch: Value) -> Result<K, Error> {
        Ok(self.api().patch(name, &PatchParams::default(), &Patch::Merge(patch)).await?)
    }

    /// Deletes this very object, and not a successor with the same name.
    pub async fn delete<K: Kind>(&self, object: &K) -> Result<(), Error> {
        self.delete_with(object, DeleteParams::background()).await
    }

    /// Like [`delete`](Self::delete), but does not wait for a kubelet to confirm that a pod has stopped.
    pub async fn force_delete<K: Kind>(&self, object: &K) -> Result<(), Error> {
        self.delete_with(object, DeleteParams::background().grace_period(0)).await
    }

    async fn delete_with<K: Kind>(&self, object: &K, params: DeleteParams) -> Result<(), Error> {
        let same = Preconditions { uid: object.uid(), resource_version: None };
        self.api::<K>().delete_opt(&object.name_any(), &params.preconditions(same)).await?;
        Ok(())
    }

    /// Deletes the object if it exists and belongs to the resource.
    pub async fn delete_own<K: Kind>(&self, name: &str, labels: &Labels) -> Result<(), Error> {
        match self.get::<K>(name).await? {
            Some(object) if self.owns(&object, labels) => self.delete(&object).await,
            Some(_) | None => Ok(()),
        }
    }

    /// Logs and publishes an event. Events are only for people, so a failure does not stop the pass.
    pub async fn event(&self, type_: EventType, reason: &str, note: impl Into<String>) {
        let note = shorten(note.into());
        match type_ {
            EventType::Normal => tracing::info!(reason, note),
            EventType::Warning => tracing::warn!(reason, note),
        }
        // The recorder merges events with the same reason and action, whatever their notes say.
        let action = format!("Reconcile-{}", crate::pod::digest(&json!(note)));
        let event = Event { type_, reason: reason.into(), note: Some(note), action, secondary: None };
        if let Err(error) = self.recorder.publish(&event, &self.subject).await {
            tracing::warn!(%error, "cannot publish an event");
        }
    }
}

fn identify<K: Kind>(body: &mut Value, name: &str, labels: &Labels) {
    body["apiVersion"] = json!(K::api_version(&()));
    body["kind"] = json!(K::kind(&()));
    body["metadata"]["name"] = json!(name);
    body["metadata"]["labels"] = json!(labels);
}

/// An object without an owner, such as a retained one, is recognized by the labels that the operator gave it.
fn belongs_to(object: &ObjectMeta, uid: &str, labels: &Labels) -> bool {
    match object.owner_references.as_deref().unwrap_or_default() {
        [] => labels.iter().all(|(key, value)| object.labels.as_ref().and_then(|it| it.get(key)) == Some(value)),
        owners => owners.iter().any(|owner| owner.uid == uid),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_belongs_to_its_owner_or_else_to_its_labels() {
        let labels = Labels::from([("component".to_owned(), "ca".to_owned())]);
        let owners = |uid| json!([{ "apiVersion": "v1", "kind": "K", "name": "n", "uid": uid }]);
        for (metadata, expected) in [
            (json!({}), false),
            (json!({ "labels": { "component": "member" } }), false),
            (json!({ "labels": { "component": "ca", "team": "a" } }), true),
            (json!({ "ownerReferences": owners("mine") }), true),
            (json!({ "ownerReferences": owners("other"), "labels": labels }), false),
        ] {
            let object = serde_json::from_value(metadata.clone()).unwrap();
            assert_eq!(belongs_to(&object, "mine", &labels), expected, "{metadata}");
        }
    }
}
