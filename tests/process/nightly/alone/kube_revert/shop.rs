//! The namespace that the test deletes, and the cluster-scoped objects that it depends on.

use serde_json::{Value, json};

use super::control_plane::ControlPlane;

pub const SHOP: &str = "/api/v1/namespaces/shop";
pub const APPS: &str = "/apis/apps/v1/namespaces/shop";
pub const CUSTOM: &str = "/apis/example.org/v1/namespaces/shop";
pub const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
pub const CLUSTER_ROLE: &str = "/apis/rbac.authorization.k8s.io/v1/clusterroles/shop";
pub const PASSWORD: &str = "aHVudGVyMg==";

pub async fn create(plane: &ControlPlane) {
    plane.create(SHOP, json!({}));
    let mut custom = Vec::new();
    for (kind, plural) in [("Widget", "widgets"), ("Gadget", "gadgets")] {
        define(plane, kind, plural, "v1").await;
        // The Widget owns the Gadget, although its key sorts later.
        let metadata = custom.last().map_or(json!({}), owned_by);
        let object =
            json!({ "apiVersion": "example.org/v1", "kind": kind, "metadata": metadata, "spec": { "x": 0.5 } });
        custom.push(plane.create(&format!("{CUSTOM}/{plural}/main"), object));
    }
    let secret = json!({ "metadata": owned_by(&custom[0]), "data": { "password": PASSWORD } });
    plane.create(&format!("{SHOP}/secrets/password"), secret);
    let role = plane.create(CLUSTER_ROLE, json!({}));
    plane.create(&format!("{SHOP}/configmaps/settings"), json!({ "metadata": owned_by(&role) }));
    plane.create(&format!("{SHOP}/services/web"), service());
    create_chain(plane, &custom[1]);
    create_accounts(plane).await;
    create_claims(plane).await;
    create_workloads(plane).await;
}

pub async fn define(plane: &ControlPlane, kind: &str, plural: &str, version: &str) {
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    let spec = json!({
        "group": "example.org",
        "scope": "Namespaced",
        "names": { "kind": kind, "plural": plural },
        "versions": [{ "name": version, "served": true, "storage": true, "schema": schema }],
    });
    plane.create(&format!("{DEFINITIONS}/{plural}.example.org"), json!({ "spec": spec }));
    plane.wait_for(&format!("/apis/example.org/{version}/{plural}"), |_| true).await;
}

/// Until the garbage collector watches a kind, it deletes those of its restored objects that have owners and dependants.
pub async fn wait_until_gadgets_are_collected(plane: &ControlPlane) {
    let path = "/apis/example.org/v1/namespaces/default/gadgets/orphan";
    let owner = json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": { "name": "none", "uid": "none" } });
    plane.create(path, json!({ "apiVersion": "example.org/v1", "kind": "Gadget", "metadata": owned_by(&owner) }));
    plane.wait_until_gone(path).await;
}

pub fn service() -> Value {
    let ports = json!([{ "port": 80, "nodePort": 30080 }]);
    json!({ "spec": { "type": "NodePort", "clusterIP": "10.0.0.80", "selector": { "app": "web" }, "ports": ports } })
}

pub async fn wait_for_pods(plane: &ControlPlane) {
    for (selector, count) in [("app=web,version=2", 2), ("app=db", 1), ("", 4)] {
        let path = format!("{SHOP}/pods?labelSelector={selector}");
        plane.wait_for(&path, |pods| pods["items"].as_array().unwrap().len() == count).await;
    }
}

fn owned_by(owner: &Value) -> Value {
    let name = &owner["metadata"]["name"];
    let uid = &owner["metadata"]["uid"];
    let reference = json!({ "apiVersion": owner["apiVersion"], "kind": owner["kind"], "name": name, "uid": uid });
    json!({ "ownerReferences": [reference] })
}

/// The garbage collector deletes parts of this chain again if they are restored without pauses.
fn create_chain(plane: &ControlPlane, root: &Value) {
    let mut owner = root.clone();
    for (link, resource) in ["limitranges", "serviceaccounts", "configmaps"].repeat(2).into_iter().enumerate() {
        owner = plane.create(&format!("{SHOP}/{resource}/link-{link}"), json!({ "metadata": owned_by(&owner) }));
    }
}

async fn create_accounts(plane: &ControlPlane) {
    let default = format!("{SHOP}/serviceaccounts/default");
    plane.wait_for(&default, |_| true).await;
    plane.replace(&default, json!({ "imagePullSecrets": [{ "name": "password" }] }));
    plane.create(&format!("{SHOP}/serviceaccounts/robot"), json!({}));
    let token = format!("{SHOP}/secrets/token");
    let metadata = json!({ "annotations": { "kubernetes.io/service-account.name": "robot" } });
    plane.create(&token, json!({ "type": "kubernetes.io/service-account-token", "metadata": metadata }));
    plane.wait_for(&token, |secret| secret["data"]["token"].is_string()).await;
}

async fn create_claims(plane: &ControlPlane) {
    let modes = ["ReadWriteOnce"];
    let size = json!({ "storage": "1Gi" });
    for (name, policy) in [("kept", "Retain"), ("lost", "Retain"), ("scratch", "Delete")] {
        let volume = format!("pv-{name}");
        let disk = json!({ "driver": "disk.example.org", "volumeHandle": name });
        let spec =
            json!({ "accessModes": modes, "capacity": size, "csi": disk, "persistentVolumeReclaimPolicy": policy });
        plane.create(&format!("/api/v1/persistentvolumes/{volume}"), json!({ "spec": spec }));
        let claim = format!("{SHOP}/persistentvolumeclaims/{name}");
        let spec = json!({ "accessModes": modes, "resources": { "requests": size }, "volumeName": volume });
        plane.create(&claim, json!({ "spec": spec }));
        plane.wait_for(&claim, |claim| claim["status"]["phase"] == "Bound").await;
    }
}

/// There is no node, so the pods stay pending.
async fn create_workloads(plane: &ControlPlane) {
    let pod = json!({ "containers": [{ "name": "main", "image": "localhost/app" }] });
    let workload = |app: &str, version: &str, replicas: u32| {
        let template = json!({ "metadata": { "labels": { "app": app, "version": version } }, "spec": pod });
        json!({ "spec": { "replicas": replicas, "selector": { "matchLabels": { "app": app } }, "template": template } })
    };
    plane.create(&format!("{SHOP}/pods/debug"), json!({ "spec": pod }));
    let mut db = workload("db", "1", 1);
    let claim = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "9Gi" } } });
    db["spec"]["volumeClaimTemplates"] = json!([{ "metadata": { "name": "data" }, "spec": claim }]);
    db["spec"]["persistentVolumeClaimRetentionPolicy"] = json!({ "whenDeleted": "Delete" });
    plane.create(&format!("{APPS}/statefulsets/db"), db);
    let is_owned = |claim: &Value| claim["metadata"]["ownerReferences"].is_array();
    plane.wait_for(&format!("{SHOP}/persistentvolumeclaims/data-db-0"), is_owned).await;
    // Only a Job that is known to have finished returns from the archive.
    let job = "/apis/batch/v1/namespaces/shop/jobs/done";
    let template = json!({ "spec": { "restartPolicy": "Never", "containers": pod["containers"] } });
    plane.create(job, json!({ "spec": { "completions": 0, "template": template } }));
    plane.wait_for(job, |job| job["status"]["completionTime"].is_string()).await;
    let web = format!("{APPS}/deployments/web");
    plane.create(&web, workload("web", "1", 2));
    plane.wait_for(&web, |deployment| deployment["status"]["replicas"] == 2).await;
    let mut rollout = workload("web", "2", 2);
    rollout["spec"]["strategy"] = json!({ "type": "Recreate" });
    plane.replace(&web, rollout);
    wait_for_pods(plane).await;
}
