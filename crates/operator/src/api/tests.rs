//! Checks the types against the CRDs, and builds resources for other tests as the API server would.

use serde_json::{Map, Value, json};

use super::*;

fn crd<S: Spec>() -> Value {
    serde_saphyr::from_str(&std::fs::read_to_string(crd::path::<S>()).unwrap()).unwrap()
}

fn schema<S: Spec>(part: &str) -> Value {
    crd::<S>()["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"][part].clone()
}

fn add_defaults(value: &mut Value, schema: &Value) {
    for item in value.as_array_mut().into_iter().flatten() {
        add_defaults(item, &schema["items"]);
    }
    let Some(object) = value.as_object_mut() else { return };
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        if let Some(default) = field.get("default") {
            object.entry(name).or_insert_with(|| default.clone());
        }
        if let Some(value) = object.get_mut(name) {
            add_defaults(value, field);
        }
    }
}

/// A value with every field of the schema, or with only the required ones.
fn example(schema: &Value, is_full: bool) -> Value {
    match schema["type"].as_str().unwrap_or("string") {
        "object" => {
            let is_required = |name: &str| schema["required"].as_array().is_some_and(|all| all.contains(&json!(name)));
            let fields = schema["properties"].as_object().into_iter().flatten();
            // Nested objects and lists are always included, so that their own required fields are checked.
            let fields = fields.filter(|(name, field)| {
                is_full || is_required(name) || field.get("items").is_some() || field.get("properties").is_some()
            });
            Value::Object(fields.map(|(name, field)| (name.clone(), example(field, is_full))).collect::<Map<_, _>>())
        }
        "array" => json!([example(&schema["items"], is_full)]),
        "integer" => schema.get("maximum").cloned().unwrap_or(json!(1)),
        "boolean" => json!(true),
        _ => schema["enum"].as_array().and_then(|all| all.last()).cloned().unwrap_or(json!("2026-01-01T00:00:00Z")),
    }
}

fn resource<S: Spec>(name: &str, mut spec: Value) -> Object<S> {
    add_defaults(&mut spec, &schema::<S>("spec"));
    serde_json::from_value(json!({ "metadata": { "name": name, "namespace": "ns", "uid": "1" }, "spec": spec }))
        .unwrap()
}

/// The cluster `db` in the namespace `ns`.
pub fn cluster(mut spec: Value) -> QuorateCluster {
    spec.as_object_mut().unwrap().entry("image").or_insert(json!("quorate"));
    resource("db", spec)
}

/// The keyspace `team` of the cluster `db`.
pub fn keyspace(mut spec: Value) -> Keyspace {
    spec["cluster"] = json!("db");
    resource("team", spec)
}

/// A field that only the CRD has is lost in the round trip, and one that only the type has is added or fails it.
fn check_agreement<S: Spec + Serialize>() {
    let names = &crd::<S>()["spec"];
    assert_eq!([&names["group"], &names["versions"][0]["name"], &names["names"]["kind"]], [GROUP, VERSION, S::KIND]);

    let spec = example(&schema::<S>("spec"), true);
    assert_eq!(json!(serde_json::from_value::<S>(spec.clone()).unwrap()), spec);
    let status = example(&schema::<S>("status"), true);
    assert_eq!(json!(serde_json::from_value::<S::Status>(status.clone()).unwrap()), status);
    // One resource that the operator cannot read would stop it from listing all the others.
    resource::<S>("least", example(&schema::<S>("spec"), false));
}

#[test]
fn the_types_and_the_crds_have_the_same_fields() {
    check_agreement::<ClusterSpec>();
    check_agreement::<KeyspaceSpec>();
}

/// The paths of the fields without a description. Those inside Kubernetes' own types need none.
fn undescribed(schema: &Value, path: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for (name, field) in schema.get("items").unwrap_or(schema)["properties"].as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        if !matches!(name.as_str(), "affinity" | "imagePullSecrets") {
            paths.extend(undescribed(field, &path));
        }
        paths.extend(field.get("description").is_none().then_some(path));
    }
    paths
}

#[test]
fn kubectl_explain_describes_every_field() {
    assert_eq!(undescribed(&schema::<ClusterSpec>("spec"), "cluster"), [""; 0]);
    assert_eq!(undescribed(&schema::<KeyspaceSpec>("spec"), "keyspace"), [""; 0]);
}

#[test]
fn only_the_clusters_own_pods_have_an_ordinal() {
    let cluster = cluster(json!({}));
    assert_eq!(["db-12", "db-2-0", "db", "other-1"].map(|it| cluster.ordinal(it)), [Some(12), None, None, None]);
}
