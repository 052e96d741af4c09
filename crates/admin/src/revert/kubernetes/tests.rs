use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::present::{Listing, Versions};
use super::*;
use crate::report::Silent;

const SHOP: &str = "namespaces/shop";
const MANAGER: &str = "leases/kube-system/kube-controller-manager";
const PORTS: &str = "ranges/servicenodeports";

tokio::task_local! {
    static STARTED: Instant;
}

/// Values by path, and the states that the history still has, from revision 10 on, and after how many seconds the
/// manager's lease is renewed.
#[derive(Clone, Default)]
struct Store(BTreeMap<String, Bytes>, Vec<Store>, Option<u64>);

impl Store {
    fn shop() -> Self {
        Self::default().plain(&[SHOP])
    }

    fn raw(mut self, path: &str, value: impl Into<Bytes>) -> Self {
        self.0.insert(path.to_owned(), value.into());
        self
    }

    /// The object's UID is its name.
    fn json(self, path: &str, mut object: Value) -> Self {
        object["metadata"]["uid"] = path.rsplit('/').next().into();
        self.raw(path, object.to_string())
    }

    fn plain(self, paths: &[&str]) -> Self {
        paths.iter().fold(self, |store, path| store.json(path, json!({})))
    }

    fn encrypted(self, key: &str, paths: &[&str]) -> Self {
        paths.iter().fold(self, |store, path| store.raw(path, format!("k8s:enc:aescbc:v1:{key}:a:b")))
    }

    fn spec(self, path: &str, spec: Value) -> Self {
        self.json(path, json!({ "spec": spec }))
    }

    fn terminating(self, path: &str) -> Self {
        self.json(path, json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }))
    }

    fn owned(self, path: &str, api_version: &str, kind: &str, name: &str) -> Self {
        let owner = json!({ "apiVersion": api_version, "kind": kind, "name": name, "uid": name, "controller": true });
        self.json(path, json!({ "metadata": { "ownerReferences": [owner] } }))
    }

    fn after(self, history: &[&Store]) -> Self {
        Self(self.0, history.iter().copied().cloned().collect(), self.2)
    }

    /// Its clock is years behind.
    fn manager(self, lease_seconds: u32, renewal_seconds: Option<u64>) -> Self {
        let lease = json!({ "leaseDurationSeconds": lease_seconds, "renewTime": "2001-01-01T00:00:00.000000Z" });
        let Self(values, history, _) = self.spec(MANAGER, lease);
        Self(values, history, renewal_seconds)
    }

    /// An object with the name `oldest` was created before the others.
    fn kv(&self, path: &str) -> Option<KeyValue> {
        let key = format!("/registry/{path}").into();
        let value = self.0.get(path)?.clone();
        let create_revision = if path.ends_with("/oldest") { 2 } else { 3 };
        Some(KeyValue { key, value, create_revision, version: 2, ..KeyValue::default() })
    }
}

impl Present for Store {
    async fn get(&self, path: &str) -> Result<Option<KeyValue>, quorate_client::Error> {
        let is_renewed = path == MANAGER
            && self.2.is_some_and(|seconds| STARTED.with(Instant::elapsed) >= Duration::from_secs(seconds));
        Ok(self.kv(path).map(|kv| KeyValue { mod_revision: is_renewed.into(), ..kv }))
    }

    async fn history(&self, path: &str) -> Result<Versions, quorate_client::Error> {
        let mut versions: Vec<_> = (10..).zip(self.1.iter().chain([self]).map(|state| state.kv(path))).collect();
        versions.dedup_by(|later, earlier| later.1 == earlier.1);
        Ok(stream::iter(versions.into_iter().rev().map(Ok)).boxed())
    }

    async fn list(&self, resource: &str) -> Result<Listing, quorate_client::Error> {
        let prefix = format!("{resource}/");
        let all = self.0.clone().into_iter();
        Ok(stream::iter(all.filter_map(move |(path, value)| Some(Ok((path.strip_prefix(&prefix)?.into(), value)))))
            .boxed())
    }
}

fn select(then: &Store, now: &Store) -> Result<Selection, Error> {
    select_excluding(then, now, "").map(|(selection, _)| selection)
}

/// Also returns the values to write.
fn select_excluding(then: &Store, now: &Store, excluded: &str) -> Result<(Selection, BTreeMap<Bytes, Bytes>), Error> {
    let mut namespace = Namespace::new(now.clone(), b"/registry/", "shop")?;
    let filter = String::from_utf8(namespace.key_contains().into()).unwrap();
    let mut values = BTreeMap::new();
    for path in then.0.keys().chain(now.0.keys()).collect::<BTreeSet<_>>() {
        let mut change = KeyChange::default();
        change.before = then.kv(path);
        change.after = now.kv(path);
        if change.before != change.after && namespace.observe(&mut change, path == excluded).now_or_never().unwrap()? {
            assert!(path.contains(&filter));
            values.extend(change.before.map(|kv| (kv.key, kv.value)));
        }
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let selection = runtime.block_on(async { STARTED.scope(Instant::now(), namespace.select(&Silent)).await })?;
    values.extend(selection.reservations.iter().map(|(map, value)| (map.key.clone(), value.clone())));
    values.retain(|key, _| selection.stages.contains_key(key));
    assert_eq!(values.len(), selection.stages.len());
    Ok((selection, values))
}

/// The names in each stage when everything was deleted, with `|` between the stages.
fn order(then: &Store) -> String {
    stages(&select(then, &Store::default()).unwrap())
}

fn stages(selection: &Selection) -> String {
    let mut stages = BTreeMap::<_, Vec<_>>::new();
    for (key, stage) in &selection.stages {
        stages.entry(*stage).or_default().push(str::from_utf8(key).unwrap().rsplit('/').next().unwrap());
    }
    assert!(stages.keys().copied().eq(0..stages.len()));
    selection.pauses.iter().for_each(|stage| stages.get_mut(stage).unwrap().insert(0, "PAUSE"));
    stages.values().map(|names| names.join(" ")).collect::<Vec<_>>().join(" | ")
}

#[track_caller]
fn assert_warns(then: &Store, now: &Store, expected: &[&str]) {
    let warnings = select(then, &now.clone().manager(15, None)).unwrap().warnings;
    assert_eq!(warnings.len(), expected.len(), "{warnings:#?}");
    for (warning, expected) in warnings.iter().zip(expected) {
        assert!(warning.contains(expected), "{warning}");
    }
}

#[test]
fn a_name_must_be_a_dns_label() {
    for name in ["", "Shop", "a/b", "a.b", "-a", "a-", &"a".repeat(64)] {
        assert!(Namespace::new(Store::default(), b"/registry/", name).is_err(), "{name}");
    }
    assert!(Namespace::new(Store::default(), b"/registry/", "0-a").is_ok());
}

#[test]
fn only_the_namespaces_own_objects_match() {
    let then = Store::shop()
        .plain(&["services/specs/shop/a", "services/endpoints/shop/b", "example.org/widgets/shop/c"])
        .plain(&["namespaces/shop2", "clusterroles/shop", "pods/other/shop", "pods/shop2/x", "pods/workshop/x"])
        .plain(&["example.org/shop/x", "example.org/shop/other/x", "example.org/sites/shop", "shop/other/x"]);
    assert_eq!(order(&then), "shop | b | c a");
    let selection = select(&then, &Store::default()).unwrap();
    assert!(selection.creates_namespace);
    let resources = ["example.org/widgets", "services/endpoints", "services/specs"];
    assert_eq!(selection.prefixes, resources.map(|resource| format!("/registry/{resource}/shop/")));
    assert_eq!(ObjectId::parse("services/specs/other/web", "specs"), None);
}

#[test]
fn existing_objects_are_left_alone() {
    let then = Store::shop().plain(&["secrets/shop/changed", "secrets/shop/lost", "secrets/shop/replaced"]);
    let now = Store::shop()
        .plain(&["secrets/shop/new"])
        .spec("secrets/shop/changed", json!(1))
        .raw("secrets/shop/replaced", r#"{"metadata":{"uid":"new"}}"#);
    let selection = select(&then, &now).unwrap();
    assert_eq!(selection.stages, BTreeMap::from([("/registry/secrets/shop/lost".into(), 0)]));
    assert!(!selection.creates_namespace);
    assert_warns(&then, &now, &["left alone: /registry/secrets/shop/replaced;"]);
}

#[test]
fn a_terminating_or_absent_namespace_is_refused() {
    let absent = Store::default();
    let active = Store::shop();
    let terminating = Store::default().terminating(SHOP);
    for (then, now, expected) in [
        (&absent, &absent, "did not exist"),
        (&absent, &active, "did not exist"),
        (&terminating, &absent, "was already terminating"),
        (&terminating, &terminating, "was already terminating"),
        (&active, &terminating, "is still terminating"),
    ] {
        let error = select(then, now).err().unwrap().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn what_kubernetes_would_replace_or_delete_is_skipped() {
    let then = Store::shop()
        .plain(&["events/shop/event", "pods/shop/bare"])
        .owned("pods/shop/web-1", "apps/v1", "ReplicaSet", "web")
        .owned("resourceclaims/shop/gpu", "v1", "Pod", "web-1")
        .owned("configmaps/shop/driver", "resource.k8s.io/v1", "ResourceClaim", "gpu")
        .owned("endpointslices/shop/slice", "v1", "Service", "web")
        .terminating("jobs/shop/done");
    assert_eq!(order(&then), "shop | bare");
    assert_eq!(select(&then, &Store::default()).unwrap().skipped, 6);
}

#[test]
fn owners_and_prerequisites_come_first() {
    let token = json!({ "metadata": { "annotations": { "kubernetes.io/service-account.name": "robot" } } });
    let then = Store::shop()
        .plain(&["serviceaccounts/shop/default", "secrets/shop/password", "example.org/apps/shop/app"])
        .owned("deployments/shop/web", "example.org/v1", "App", "app")
        .owned("serviceaccounts/shop/robot", "example.org/v1", "App", "app")
        .owned("replicasets/shop/web-1", "apps/v1", "Deployment", "web")
        .json("secrets/shop/token", token);
    assert_eq!(order(&then), "shop default | password | app | web robot | PAUSE token | web-1");
}

#[test]
fn objects_that_own_each_other_share_a_stage() {
    let then = Store::shop().owned("secrets/shop/a", "v1", "Secret", "b").owned("secrets/shop/b", "v1", "Secret", "a");
    assert_eq!(order(&then), "shop | PAUSE a b");
}

#[test]
fn an_encrypted_secret_follows_its_possible_owners_and_precedes_its_dependants() {
    let then = Store::shop().plain(&["example.org/apps/shop/app"]).encrypted("key", &["secrets/shop/password"]).owned(
        "configmaps/shop/hint",
        "v1",
        "Secret",
        "password",
    );
    assert_eq!(order(&then), "shop | app | password | PAUSE hint");
}

#[test]
fn an_encrypted_secret_pauses_only_for_a_custom_resource_that_has_an_owner() {
    let then = Store::shop()
        .plain(&["example.org/apps/shop/app"])
        .owned("deployments/shop/web", "example.org/v1", "App", "app")
        .owned("replicasets/shop/web-1", "apps/v1", "Deployment", "web")
        .encrypted("key", &["secrets/shop/password"]);
    assert_eq!(order(&then), "shop | app | web | password | PAUSE web-1");
    let then = then.owned("example.org/databases/shop/db", "example.org/v1", "App", "app");
    assert_eq!(order(&then), "shop | app | web db | PAUSE web-1 | password");
}

#[test]
fn kinds_decide_the_order_when_everything_is_encrypted() {
    let built_in = Store::default()
        .encrypted("key", &[SHOP, "events/shop/event", "pods/shop/pod", "replicasets/shop/set", "secrets/shop/secret"])
        .encrypted("key", &["deployments/shop/web", "persistentvolumeclaims/shop/data"]);
    let then = built_in.clone().encrypted("key", &["example.org/parts/shop/part", "example.org/wholes/shop/oldest"]);
    assert_eq!(order(&then), "shop | oldest | PAUSE part | PAUSE data | PAUSE web | PAUSE set | PAUSE pod secret");
    let now = Store::default().encrypted("key", &["namespaces/default"]);
    assert_warns(&built_in, &now, &["make sure that it was not terminating", "and 2 more"]);
}

#[test]
fn warns_of_retired_keys_and_missing_crds() {
    let then = Store::shop().encrypted("old", &["secrets/shop/a"]).encrypted("new", &["secrets/shop/b"]).plain(&[
        "x.org/as/shop/a",
        "x.org/bs/shop/b\x1b",
        "x.org/cs/shop/c",
    ]);
    let now = Store::default()
        .encrypted("new", &["secrets/other/c"])
        .plain(&[&format!("{}/as.x.org", layout::DEFINITIONS)])
        .terminating(&format!("{}/cs.x.org", layout::DEFINITIONS));
    assert_warns(
        &then,
        &now,
        &["aescbc:v1:old of secrets/a;", "not see x.org/bs/b\u{fffd}", "cs.x.org is being deleted"],
    );
}

#[test]
fn warns_of_volumes_that_will_not_bind() {
    let then = Store::shop().spec("persistentvolumeclaims/shop/data", json!({ "volumeName": "disk" }));
    let volume = |uid: &str, policy: &str| {
        let claim = json!({ "namespace": "other", "name": uid, "uid": uid });
        let spec = json!({ "claimRef": claim, "persistentVolumeReclaimPolicy": policy });
        Store::default().spec("persistentvolumes/disk", spec)
    };
    assert_warns(&then, &Store::default(), &["disk of claim data is missing"]);
    assert_warns(&then, &Store::default().terminating("persistentvolumes/disk"), &["is being deleted"]);
    assert_warns(&then, &volume("logs", "Retain"), &["belongs to the claim other/logs"]);
    assert_warns(&then, &volume("data", "Delete"), &["is released"]);
    assert_warns(&then, &volume("data", "Retain"), &[]);
}

#[test]
fn a_service_whose_address_is_taken_is_withheld() {
    let services = |store: Store, namespace: &str, ip: &str| {
        let spec = json!({ "clusterIP": ip, "clusterIPs": [ip, "fd00::1"], "ports": [{ "nodePort": 30080 }, {}] });
        let store = store.spec(&format!("services/specs/{namespace}/web"), spec);
        store.spec(&format!("services/specs/{namespace}/headless"), json!({ "clusterIP": "None" }))
    };
    let then = services(Store::shop(), "shop", "10.0.0.1");
    let now = services(Store::default(), "other", "10.0.0.2");
    assert_warns(&then, &now, &["IP fd00::1 of Service web now belongs to other/web", "node port 30080"]);
    assert_eq!(stages(&select(&then, &now).unwrap()), "shop | headless");
}

#[test]
fn warns_of_owners_that_are_missing_or_replaced() {
    let then = Store::shop()
        .owned("secrets/shop/a", "v1", "Node", "node")
        .owned("secrets/shop/b", "x.org/v1", "Person", "ann")
        .owned("secrets/shop/c", "x.org/v1", "Person", "bob")
        .owned("secrets/shop/d", "storage.k8s.io/v1", "StorageClass", "fast")
        .owned("secrets/shop/e", "apps/v1", "Deployment", "web");
    let definition = json!({ "group": "x.org", "names": { "kind": "Person", "plural": "people" } });
    let now = Store::default()
        .spec(&format!("{}/people.x.org", layout::DEFINITIONS), definition)
        .plain(&["minions/node", "x.org/people/ann", "storageclasses/fast"])
        .raw("deployments/shop/web", r#"{"metadata":{"uid":"new"}}"#);
    assert_warns(&then, &now, &["owner Deployment web", "owner Person bob"]);
}

#[test]
fn reads_protobuf_and_cbor_unless_they_are_truncated() {
    let protobuf = b"k8s\0\x12\x10\x0a\x0e\x2a\x01u\x4a\x02\x08\x01\x6a\x05\x22\x01o\x30\x01";
    // It has byte strings and a half-precision float, as the API server writes them.
    let cbor = b"\xd9\xd9\xf7\xa2\x44spec\xf9\x38\x00\x48metadata\xa3\x43uid\x41u\x51deletionTimestamp\x41t\
                 \x4fownerReferences\x81\xa2\x43uid\x41o\x4acontroller\xf5";
    for value in [Bytes::from_static(protobuf), Bytes::from_static(cbor)] {
        let metadata = decode::metadata(&value).unwrap();
        let owner = &metadata.owner_references[0];
        assert_eq!((&*metadata.uid, &*owner.uid), ("u", "o"));
        assert!(metadata.is_terminating() && owner.controller);
        assert!((0..value.len()).all(|length| decode::metadata(&value.slice(..length)).is_none()));
    }
}

#[test]
fn the_default_point_is_before_the_latest_deletion_began() {
    let absent = Store::default();
    let active = Store::shop();
    let terminating = Store::default().terminating(SHOP);
    let encrypted = Store::default().encrypted("key", &[SHOP]);
    let new_year = Point::Time(humantime::parse_rfc3339("2026-01-01T00:00:00Z").unwrap());
    for (history, expected) in [
        (&[&active, &active, &terminating, &terminating, &absent][..], Some(Point::Revision(11))),
        (&[&active, &absent], Some(Point::Revision(10))),
        (&[&active, &terminating], Some(Point::Revision(10))),
        (&[&active, &terminating, &absent, &active], Some(Point::Revision(10))),
        (&[&active, &absent, &active, &terminating, &absent], Some(Point::Revision(12))),
        (&[&terminating, &absent], Some(new_year)),
        (&[&absent], None),
        (&[&active], None),
        (&[&encrypted, &absent], None),
    ] {
        let (now, earlier) = history.split_last().unwrap();
        let namespace = Namespace::new(Store::clone(now).after(earlier), b"/registry/", "shop").unwrap();
        assert_eq!(namespace.before_deletion().now_or_never().unwrap().ok(), expected);
    }
}

#[test]
fn a_stateful_set_never_precedes_its_claims() {
    let set = "statefulsets/shop/my-db";
    let claim = "persistentvolumeclaims/shop/data-my-db-0";
    let app = || Store::shop().plain(&["example.org/apps/shop/app"]);
    let by_app = |store: Store, path| store.owned(path, "example.org/v1", "App", "app");
    let by_set = |store: Store, path| store.owned(path, "apps/v1", "StatefulSet", "my-db");
    let by_part =
        |store: Store| by_app(store, "example.org/parts/shop/part").owned(claim, "example.org/v1", "Part", "part");
    let revision = "controllerrevisions/shop/revision";
    for (then, expected, indivisible) in [
        (Store::shop().plain(&[set, claim]), "shop | data-my-db-0 | my-db", None),
        (by_set(Store::shop().plain(&[set]), claim), "shop | data-my-db-0 my-db", Some(1)),
        (
            by_set(by_set(by_app(app(), set), claim), revision),
            "shop | app | data-my-db-0 my-db | PAUSE revision",
            Some(2),
        ),
        (by_part(app().plain(&[set])), "shop | app | part | PAUSE data-my-db-0 my-db", Some(3)),
        (Store::shop().plain(&[set]).encrypted("key", &[claim]), "shop | data-my-db-0 my-db", Some(1)),
        (Store::shop().encrypted("key", &[set, claim]), "shop | PAUSE data-my-db-0 my-db", Some(1)),
    ] {
        let selection = select(&then, &Store::default()).unwrap();
        assert_eq!((&*stages(&selection), selection.indivisible.first().copied()), (expected, indivisible));
    }

    let then = Store::shop().plain(&[set, claim, "statefulsets/shop/cache"]);
    let now = Store::shop().raw(claim, r#"{"metadata":{"uid":"new"}}"#);
    assert_eq!(stages(&select(&then, &now).unwrap()), "cache");
    assert_warns(&then, &now, &["my-db, because its claim data-my-db-0 was created anew", "left alone"]);
    let (selection, _) = select_excluding(&then, &Store::default(), claim).unwrap();
    assert_eq!((&*stages(&selection), selection.excluded, selection.withheld), ("shop | cache", 2, 0));
}

#[test]
fn an_object_in_an_unlisted_version_is_withheld_with_what_it_owns_and_what_needs_it() {
    let then = Store::shop()
        .json("x.org/apps/shop/old", json!({ "apiVersion": "x.org/v1beta1" }))
        .json("x.org/apps/shop/new", json!({ "apiVersion": "x.org/v1" }))
        .owned("persistentvolumeclaims/shop/data-db-0", "x.org/v1beta1", "App", "old")
        .plain(&["statefulsets/shop/db"])
        .owned("controllerrevisions/shop/db-1", "apps/v1", "StatefulSet", "db");
    let listing = |versions: &[&str]| {
        let versions: Vec<_> = versions.iter().map(|name| json!({ "name": name })).collect();
        let spec = json!({ "group": "x.org", "names": { "kind": "App", "plural": "apps" }, "versions": versions });
        Store::default().spec(&format!("{}/apps.x.org", layout::DEFINITIONS), spec)
    };
    assert_warns(&then, &listing(&["v1", "v1beta1"]), &[]);
    let selection = select(&then, &listing(&["v1"])).unwrap();
    assert_eq!((&*stages(&selection), selection.withheld), ("shop | new", 4));
    for name in ["apps/shop/old", "no longer lists the version v1beta1", "data-db-0", "statefulsets/shop/db", "db-1"] {
        assert!(selection.warnings[0].contains(name), "{name}: {:?}", selection.warnings);
    }
}

#[test]
fn a_finished_job_never_runs_again() {
    const JOB: &str = "jobs/shop/charge";
    let job = |condition: &str, deleted: Option<&str>| {
        let status = json!({ "conditions": [{ "type": condition, "status": "True" }] });
        Store::shop().json(JOB, json!({ "metadata": { "deletionTimestamp": deleted }, "status": status }))
    };
    let running = job("Other", None);
    let complete = job("Complete", None);
    let failed = job("Failed", None);
    let deleted = Some("2026-01-01T00:00:00Z");
    let stopping = job("Other", deleted);
    let completed_late = job("Complete", deleted);
    let encrypted = Store::shop().encrypted("key", &[JOB]);
    for (case, (then, history, restored)) in [
        (&complete, &[][..], Some(&complete)),
        (&running, &[&running, &complete], Some(&complete)),
        (&running, &[&failed], Some(&failed)),
        (&running, &[&complete, &completed_late], Some(&complete)),
        (&running, &[&running, &stopping], Some(&running)),
        (&running, &[&running, &completed_late], None),
        (&running, &[], None),
        (&encrypted, &[&encrypted], Some(&encrypted)),
        (&encrypted, &[], None),
    ]
    .into_iter()
    .enumerate()
    {
        let (selection, values) = select_excluding(then, &Store::default().after(history), "").unwrap();
        assert_eq!(values.get(format!("/registry/{JOB}").as_bytes()), restored.map(|store| &store.0[JOB]), "{case}");
        assert_eq!(
            selection.warnings[0].contains("charge, because it may have finished"),
            restored.is_none(),
            "{case}"
        );
    }

    let schedule =
        |last| Store::shop().json("cronjobs/shop/nightly", json!({ "status": { "lastScheduleTime": last } }));
    let (_, values) =
        select_excluding(&schedule("Monday"), &Store::default().after(&[&schedule("Tuesday")]), "").unwrap();
    assert_eq!(values[&b"/registry/cronjobs/shop/nightly"[..]], schedule("Tuesday").0["cronjobs/shop/nightly"]);
    assert_warns(&schedule("Monday"), &Store::default(), &["cronjobs/nightly may repeat"]);
}

#[test]
fn a_job_keeps_no_failure_that_the_deletion_caused() {
    const JOB: &str = "jobs/shop/export";
    let condition = |kind: &str| json!({ "failed": 1, "conditions": [{ "type": kind, "status": "True" }] });
    let before = |status: Value| Store::shop().json(JOB, json!({ "status": status }));
    let during = |status: Value| before(status).terminating(SHOP);
    let running = before(json!({ "active": 2 }));
    let began = running.clone().terminating(SHOP);
    let retrying = before(json!({ "failed": 1 }));
    let failed_before = before(condition("Failed"));
    let counting = during(json!({ "uncountedTerminatedPods": { "failed": ["pod"] } }));
    let failed = during(condition("FailureTarget"));
    let halfway = during(json!({ "succeeded": 1 }));
    let mixed = during(json!({ "succeeded": 1, "failed": 1 }));
    let complete = during(condition("Complete"));
    let sealed = Store::default().terminating(SHOP).encrypted("key", &[JOB]);
    for (case, (history, restored, warning)) in [
        (&[&running, &began, &counting, &failed][..], Some(&running), None),
        (&[&running, &retrying, &failed], Some(&retrying), None),
        (&[&running, &failed_before, &failed_before.clone().terminating(SHOP)], Some(&failed_before), None),
        (&[&running, &halfway, &mixed], Some(&halfway), None),
        (&[&running, &counting, &complete], Some(&complete), None),
        (&[&running, &mixed], Some(&running), Some("jobs/export will repeat the work")),
        (&[&running, &sealed], Some(&sealed), Some("jobs/export is encrypted, and changed")),
        // The beginning of the deletion has been compacted.
        (&[&began, &failed], Some(&running), None),
        (&[&failed], None, Some("export, because it may have finished")),
    ]
    .into_iter()
    .enumerate()
    {
        let now = Store::default().manager(15, None).after(history);
        let (selection, values) = select_excluding(&running, &now, "").unwrap();
        assert_eq!(values.get(format!("/registry/{JOB}").as_bytes()), restored.map(|store| &store.0[JOB]), "{case}");
        let warnings = selection.warnings.join("\n");
        assert!(warning.map_or(warnings.is_empty(), |warning| warnings.contains(warning)), "{case}: {warnings}");
    }
}

#[test]
fn addresses_are_reserved_before_their_service_returns() {
    let spec = json!({ "clusterIP": "10.0.0.10", "ports": [{ "nodePort": 30000 }, { "nodePort": 30009 }] });
    let then = Store::shop().spec("services/specs/shop/web", spec);
    let map = |range: &str, data: &str| json!({ "range": range, "data": data }).to_string();
    let protobuf = |raw: &[u8]| [b"k8s\0\x0a\x01t\x12", &[raw.len() as u8][..], raw, b"\x1a\0\x22\0"].concat();
    for (path, now, expected) in [
        (PORTS, map("30000-32767", "").into_bytes(), Some(map("30000-32767", "AgE=").into_bytes())),
        (PORTS, map("30000-32767", "AQAC").into(), Some(map("30000-32767", "AQID").into())),
        (PORTS, map("30000-32767", "AgE=").into(), None),
        (PORTS, map("20000-29999", "").into(), None),
        ("ranges/serviceips", map("10.0.0.0/24", "AQ==").into(), Some(map("10.0.0.0/24", "AgE=").into())),
        ("ranges/secondaryserviceips", map("fd00::/108", "").into(), None),
        ("ranges/serviceips", map("", "").into(), None),
        (
            PORTS,
            protobuf(b"\x0a\x01m\x12\x0b30000-32767\x1a\x01\x02"),
            Some(protobuf(b"\x0a\x01m\x12\x0b30000-32767\x1a\x02\x02\x03")),
        ),
    ] {
        let selection = select(&then, &Store::default().raw(path, now.clone())).unwrap();
        let name = path.rsplit('/').next().unwrap();
        let order = if expected.is_some() { format!("{name} | shop | web") } else { "shop | web".into() };
        assert_eq!(stages(&selection), order);
        let parse = |value: &[u8]| serde_json::from_slice::<Value>(value).map_err(|_| value.to_vec());
        assert_eq!(selection.reservations.first().map(|(_, value)| parse(value)), expected.as_deref().map(parse));
    }
    assert_warns(&then, &Store::default().encrypted("key", &[PORTS]), &["cannot reserve"]);
}

#[test]
fn only_a_lease_that_is_not_renewed_shows_that_the_controllers_have_stopped() {
    let then = Store::shop()
        .plain(&["example.org/apps/shop/app"])
        .owned("deployments/shop/web", "example.org/v1", "App", "app")
        .owned("replicasets/shop/web-1", "apps/v1", "Deployment", "web");
    for (now, has_stopped) in [
        (Store::default(), false),
        (Store::default().manager(15, Some(2)), false),
        // Another replica takes over.
        (Store::default().manager(1, Some(19)), false),
        (Store::default().manager(137, Some(26)), false),
        (Store::default().manager(u32::MAX, None), false),
        (Store::default().encrypted("key", &[MANAGER]), false),
        (Store::default().manager(15, None), true),
    ] {
        let selection = select(&then, &now).unwrap();
        let is_warned = selection.warnings.iter().any(|warning| warning.contains("kube-controller-manager"));
        assert_eq!((selection.pauses.is_empty(), !is_warned), (has_stopped, has_stopped));
        assert_eq!(stages(&selection).replace("PAUSE ", ""), "shop | app | web | web-1");
    }
}

#[test]
fn every_replaced_object_is_named_and_secrets_come_first() {
    let paths = ["configmaps/shop/a", "configmaps/shop/b", "deployments/shop/c", "roles/shop/d", "secrets/shop/e"];
    let now = paths.iter().fold(Store::shop(), |store, path| store.raw(path, r#"{"metadata":{"uid":"new"}}"#));
    let listed = [4, 0, 1, 2, 3].map(|index| format!("/registry/{}", paths[index])).join(", ");
    assert_warns(&Store::shop().plain(&paths), &now, &[&listed]);
}

#[test]
fn a_rotated_kms_key_counts_as_another_key() {
    let sealed = |key_id: char| format!("k8s:enc:kms:v2:vault:\x0a\x02::\x12\x01{key_id}");
    let then = Store::shop().raw("secrets/shop/a", sealed('1'));
    assert_warns(&then, &Store::default().raw("secrets/other/b", sealed('1')), &[]);
    assert_warns(&then, &Store::default().raw("secrets/other/b", sealed('2')), &["kms:v2:vault:1 of secrets/a"]);
}
