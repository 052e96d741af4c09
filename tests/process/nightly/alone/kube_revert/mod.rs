//! `quorate revert --kubernetes-namespace` under a real kube-apiserver and controller manager, which keep running.

mod control_plane;
mod shop;

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use quorate_client::{Client, GetOptions, KeyValue, WatchOptions};
use quorate_testkit::wait::{WAIT_TIMEOUT, eventually};
use serde_json::json;
use tokio::time::{sleep, timeout};

use self::control_plane::ControlPlane;
use self::shop::{APPS, CLUSTER_ROLE, CUSTOM, DEFINITIONS, PASSWORD, SHOP};

const NAMESPACE_KEY: &str = "/registry/namespaces/shop";
const RIVAL: &str = "/api/v1/namespaces/default/services/shop";

type Objects = BTreeMap<String, KeyValue>;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_namespace_returns_from_the_archive_and_stays() {
    let Some(plane) = ControlPlane::start().await else { return };
    shop::create(&plane).await;
    let (time, original) = quiet_moment(&plane.store).await;
    let original_uids = uids(&plane);
    assert!(original["/registry/secrets/shop/password"].value.starts_with(b"k8s:enc:aescbc:"));
    assert!(original["/registry/example.org/widgets/shop/main"].value.starts_with(b"\xd9\xd9\xf7"), "CBOR");

    let terminating: i64 = plane.delete(SHOP)["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap();
    plane.wait_until_gone(SHOP).await;
    assert_eq!(objects(&plane.store).await, Objects::new());
    eventually("kube-apiserver's compaction", async || {
        let past = plane.store.get(NAMESPACE_KEY, GetOptions::new().revision(terminating)).await;
        past.is_err_and(|error| error.is_compacted())
    })
    .await;

    let refusal = plane.revert(&format!("--kubernetes-namespace shop --to-revision {terminating} --yes")).unwrap_err();
    assert!(refusal.contains("was already terminating"), "{refusal}");
    let refusal = plane.revert(&format!("--kubernetes-namespace shoq --to-time {time} --yes")).unwrap_err();
    assert!(refusal.contains("did not exist"), "{refusal}");
    check_warnings(&plane, &time).await;
    assert_eq!(objects(&plane.store).await, Objects::new());

    let revert = format!("--kubernetes-namespace shop --to-time {time} --yes");
    let mut watch = plane.store.watch("/registry/", WatchOptions::new().prefix()).await.unwrap();
    let output = plane.revert(&revert).unwrap();
    for remedied in ["encryption key", "the CRD", "now belongs", "the owner", "skipping"] {
        assert!(!output.contains(remedied), "{output}");
    }
    let rival = json!({
        "metadata": { "name": "rival" },
        "spec": { "type": "NodePort", "ports": [{ "port": 80, "nodePort": 30080 }] },
    });
    let refusal = plane.request("POST", "/api/v1/namespaces/default/services", Some(&rival)).unwrap_err().to_string();
    assert!(refusal.contains("already allocated"), "{refusal}");
    // Controllers soon update some objects, so the first version of each is compared.
    let mut restored = Objects::new();
    while restored.len() < original.len() {
        for event in timeout(WAIT_TIMEOUT, watch.next()).await.unwrap().unwrap().unwrap().events {
            let key = String::from_utf8(event.kv.key.to_vec()).unwrap();
            if original.contains_key(&key) {
                restored.entry(key).or_insert(event.kv);
            }
        }
    }
    drop(watch);
    for (key, kv) in &original {
        assert_eq!(restored[key].value, kv.value, "{key}");
    }

    sleep(Duration::from_secs(120)).await;
    assert_eq!(creations(&objects(&plane.store).await), creations(&restored));
    assert_eq!(uids(&plane), original_uids);
    assert_eq!(plane.get(&format!("{SHOP}/secrets/password"))["data"]["password"], PASSWORD);
    shop::wait_for_pods(&plane).await;
    plane.wait_for("/api/v1/persistentvolumes/pv-kept", |volume| volume["status"]["phase"] == "Bound").await;
    plane.wait_for(&format!("{SHOP}/persistentvolumeclaims/lost"), |claim| claim["status"]["phase"] == "Lost").await;
    let address = "/apis/networking.k8s.io/v1/ipaddresses/10.0.0.80";
    plane.wait_for(address, |address| address["spec"]["parentRef"]["namespace"] == "shop").await;

    let (_, settled) = quiet_moment(&plane.store).await;
    plane.revert(&revert).unwrap();
    assert_eq!(objects(&plane.store).await, settled);

    // The body that the undo command gives to kubectl deletes no other namespace.
    let options = output.split_once("To undo: echo '").unwrap().1.split_once('\'').unwrap().0;
    let options = serde_json::from_str(options).unwrap();
    plane.create("/api/v1/namespaces/other", json!({}));
    let refusal = plane.request("DELETE", "/api/v1/namespaces/other", Some(&options)).unwrap_err().to_string();
    assert!(refusal.contains("Precondition failed"), "{refusal}");
    plane.request("DELETE", SHOP, Some(&options)).unwrap();
}

/// Breaks what the namespace needs from outside, reads the preview, and follows its advice except for the volumes.
async fn check_warnings(plane: &ControlPlane, time: &str) {
    for path in [&format!("{DEFINITIONS}/gadgets.example.org"), "/api/v1/persistentvolumes/pv-lost", CLUSTER_ROLE] {
        plane.delete(path);
        plane.wait_until_gone(path).await;
    }
    plane.create(RIVAL, shop::service());
    let preview = plane.revert(&format!("--kubernetes-namespace shop --to-time {time} --dry-run")).unwrap_err();
    for warning in [
        "no current object uses the encryption key aescbc:v1:key1",
        "the CRD gadgets.example.org is missing",
        "the volume pv-lost of claim lost is missing",
        "the volume pv-scratch of claim scratch is released",
        "the cluster IP 10.0.0.80 of Service web now belongs to default/shop",
        "the node port 30080 of Service web now belongs to default/shop",
        "the owner ClusterRole shop is missing",
        "kube-controller-manager's lease does not show that it has stopped",
    ] {
        assert!(preview.contains(warning), "{warning}: {preview}");
    }
    assert!(!preview.contains("pv-kept") && !preview.contains("unreadable"), "{preview}");

    plane.create("/api/v1/namespaces/default/secrets/shop", json!({}));
    shop::define(plane, "Gadget", "gadgets", "v2").await;
    let lease = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager";
    plane.create(lease, json!({ "spec": { "leaseDurationSeconds": 15, "renewTime": "2001-01-01T00:00:00.000000Z" } }));
    let preview = plane.revert(&format!("--kubernetes-namespace shop --to-time {time} --dry-run")).unwrap_err();
    assert!(preview.contains("no longer lists the version v1") && !preview.contains("has stopped"), "{preview}");
    for path in [lease, &format!("{DEFINITIONS}/gadgets.example.org")] {
        plane.delete(path);
        plane.wait_until_gone(path).await;
    }
    shop::define(plane, "Gadget", "gadgets", "v1").await;
    shop::wait_until_gadgets_are_collected(plane).await;
    plane.delete(RIVAL);
    plane.revert(&format!("--exact /registry/clusterroles/shop --to-time {time} --yes")).unwrap();
}

/// The namespace's objects, without those that a revert leaves to the controllers.
async fn objects(store: &Client) -> Objects {
    let skipped = ["/events/", "/endpointslices/", "/pods/shop/web-", "/pods/shop/db-"];
    let all = store.get("/registry/", GetOptions::new().prefix()).await.unwrap().kvs.into_iter();
    all.map(|kv| (String::from_utf8(kv.key.to_vec()).unwrap(), kv))
        .filter(|(key, _)| key == NAMESPACE_KEY || key.contains("/shop/"))
        .filter(|(key, _)| !skipped.iter().any(|part| key.contains(part)))
        .collect()
}

fn creations(objects: &Objects) -> BTreeMap<&str, i64> {
    objects.iter().map(|(key, kv)| (key.as_str(), kv.create_revision)).collect()
}

/// Returns a time and the objects at that time. Times are precise to a second, so the objects must be at rest.
async fn quiet_moment(store: &Client) -> (String, Objects) {
    let mut moment = None;
    eventually("the controllers to settle", async || {
        let before = objects(store).await;
        sleep(Duration::from_secs(3)).await;
        let time = Command::new("date").args(["-u", "+%FT%TZ"]).output().unwrap().stdout;
        sleep(Duration::from_secs(2)).await;
        moment = (objects(store).await == before).then(|| (String::from_utf8_lossy(&time).trim().to_owned(), before));
        moment.is_some()
    })
    .await;
    moment.unwrap()
}

/// The UIDs that the API server lists, by path.
fn uids(plane: &ControlPlane) -> BTreeMap<String, String> {
    let mut uids = BTreeMap::new();
    for (group, resources) in [
        (SHOP, "configmaps persistentvolumeclaims secrets serviceaccounts services"),
        (APPS, "controllerrevisions deployments replicasets statefulsets"),
        (CUSTOM, "gadgets widgets"),
    ] {
        for resource in resources.split(' ') {
            for object in plane.get(&format!("{group}/{resource}"))["items"].as_array().unwrap() {
                let field = |name: &str| object["metadata"][name].as_str().unwrap().to_owned();
                uids.insert(format!("{resource}/{}", field("name")), field("uid"));
            }
        }
    }
    uids
}
