//! Lets a namespace be deleted although its resources have the operator's finalizer.
//!
//! The deletion takes away the operator's Role there, and perhaps its pod, after which nothing could remove the
//! finalizer. Kubernetes waits five seconds before it empties a namespace, and the operator uses that time. The
//! finalizer has no work left, because the volume claims go with the namespace.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::Namespace;
use kube::api::ListParams;
use kube::{Api, Client};

use crate::api::{ClusterSpec, KeyspaceSpec, Object, Spec};
use crate::controller::set_finalizer;
use crate::error::Error;

/// A Role allows reading its namespace, but not a watch on the list of namespaces.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const CONCURRENT_PATCHES_MAX: usize = 32;

/// False if the namespace cannot be read, as after it is gone.
pub async fn is_terminating(namespaces: Api<Namespace>, name: &str) -> bool {
    namespaces.get(name).await.is_ok_and(|namespace| namespace.metadata.deletion_timestamp.is_some())
}

/// Runs until it is dropped.
pub async fn release_on_deletion(client: &Client, namespace: &str) {
    loop {
        if is_terminating(Api::all(client.clone()), namespace).await {
            let (clusters, keyspaces) =
                tokio::join!(release::<ClusterSpec>(client, namespace), release::<KeyspaceSpec>(client, namespace));
            if let Err(error) = clusters.and(keyspaces) {
                tracing::warn!(namespace, %error, "cannot remove the finalizers in a namespace that is being deleted");
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn release<S: Spec>(client: &Client, namespace: &str) -> Result<(), Error> {
    let api = Api::<Object<S>>::namespaced(client.clone(), namespace);
    let resources = api.list(&ListParams::default()).await?.items;
    let patches = stream::iter(&resources).map(|resource| set_finalizer(&api, resource, false));
    patches.buffer_unordered(CONCURRENT_PATCHES_MAX).collect::<Vec<_>>().await.into_iter().collect()
}
