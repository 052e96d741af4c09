//! Generates the CRDs from the types, and checks that the chart has the result.

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, json_schema};
use serde_json::{Value, json};

use super::schema::rule;
use super::{ClusterSpec, GROUP, KeyspaceSpec, Spec, VERSION};

pub fn path<S: Spec>() -> String {
    format!("{}/../../deploy/helm/quorate-operator/crds/{}.yaml", env!("CARGO_MANIFEST_DIR"), S::PLURAL)
}

/// Rewrites one level of a JSON Schema in the dialect that Kubernetes accepts.
fn make_structural(schema: &mut Schema) {
    let schema = schema.ensure_object();
    schema.remove("title");
    match schema.get_mut("type") {
        // An optional field is absent, not null.
        Some(types @ Value::Array(_)) => *types = types[0].take(),
        Some(_) => {}
        None => {
            schema.insert("type".into(), json!("object"));
            schema.insert("x-kubernetes-preserve-unknown-fields".into(), json!(true));
        }
    }
    match schema.get("format").and_then(Value::as_str) {
        Some("uint64") => schema["format"] = json!("int64"),
        Some("uint16" | "uint32") => drop(schema.remove("format")),
        Some(_) | None => {}
    }
    if let Some(Value::String(description)) = schema.get_mut("description") {
        *description = description.replace('\n', " ");
    }
    if let Some(Value::Array(mut required)) = schema.remove("required") {
        required.retain(|name| schema["properties"][name.as_str().unwrap()].get("default").is_none());
        schema.extend((!required.is_empty()).then(|| ("required".to_owned(), json!(required))));
    }
}

fn structural_schema<T: JsonSchema>() -> Value {
    let mut settings = SchemaSettings::default().with_transform(RecursiveTransform(make_structural));
    settings.inline_subschemas = true;
    settings.meta_schema = None;
    settings.into_generator().into_root_schema_for::<T>().to_value()
}

fn resource_schema<S: Spec>(description: &str) -> Schema {
    let mut status = structural_schema::<S::Status>();
    // Only the operator fills in the status.
    for field in status["properties"].as_object_mut().unwrap().values_mut() {
        field.as_object_mut().unwrap().remove("default");
    }
    let properties = json!({ "spec": structural_schema::<S>(), "status": status });
    json_schema!({ "description": description, "type": "object", "required": ["spec"], "properties": properties })
}

fn column(name: &str, kind: &str, path: &str) -> Value {
    json!({ "name": name, "type": kind, "jsonPath": path })
}

fn definition<S: Spec>(schema: &Schema, own_columns: [Value; 2]) -> Value {
    let condition = |name, kind: &str, field: &str| {
        column(name, "string", &format!(".status.conditions[?(@.type==\"{kind}\")].{field}"))
    };
    let mut detail = condition("Detail", "Progressing", "message");
    detail["priority"] = json!(1);
    let mut columns = vec![condition("Ready", "Ready", "status"), condition("Degraded", "Degraded", "status")];
    columns.extend(own_columns);
    columns.extend([
        condition("Status", "Progressing", "reason"),
        column("Age", "date", ".metadata.creationTimestamp"),
        detail,
    ]);
    let singular = S::KIND.to_lowercase();
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": { "name": format!("{}.{GROUP}", S::PLURAL) },
        "spec": {
            "group": GROUP,
            "scope": "Namespaced",
            "names": { "kind": S::KIND, "plural": S::PLURAL, "singular": singular, "categories": ["quorate"] },
            "versions": [{
                "name": VERSION,
                "served": true,
                "storage": true,
                "subresources": { "status": {} },
                "additionalPrinterColumns": columns,
                "schema": { "openAPIV3Schema": schema },
            }],
        },
    })
}

fn assert_in_chart<S: Spec>(mut definition: Value) {
    definition.sort_all_objects();
    let header = "# Generated from crates/operator/src/api by `UPDATE_EXPECT=1 cargo test -p quorate-operator`.";
    expect_test::expect_file![path::<S>()]
        .assert_eq(&format!("{header}\n{}", serde_saphyr::to_string(&definition).unwrap()));
}

#[test]
fn the_chart_has_the_crd_of_clusters() {
    let mut schema = resource_schema::<ClusterSpec>("A Quorate cluster with mutual TLS.");
    rule(
        "self.metadata.name.matches('^[a-z][a-z0-9-]{0,44}$')",
        "the name must start with a letter, have no dots and be at most 45 characters long",
    )(&mut schema);
    let columns = [column("Members", "integer", ".spec.members"), column("Up", "integer", ".status.readyMembers")];
    let mut definition = definition::<ClusterSpec>(&schema, columns);
    definition["spec"]["names"]["shortNames"] = json!(["qc"]);
    assert_in_chart::<ClusterSpec>(definition);
}

#[test]
fn the_chart_has_the_crd_of_keyspaces() {
    let mut schema = resource_schema::<KeyspaceSpec>(
        "A keyspace, which is a complete etcd inside a QuorateCluster. It has the name of this resource.",
    );
    rule(
        "self.metadata.name.matches('^[a-z0-9-]{1,45}$')",
        "the name must have no dots and be at most 45 characters long",
    )(&mut schema);
    rule("self.metadata.name != 'default'", "every cluster already has the keyspace default; choose another name")(
        &mut schema,
    );
    rule(
        "self.spec.users.all(user, !has(user.secretName) || size(user.name) + size(self.metadata.name) < 64)",
        "USER@KEYSPACE must fit the 64 characters of a certificate's common name",
    )(&mut schema);
    let columns = [column("Cluster", "string", ".spec.cluster"), column("Secret", "string", ".status.secrets[0]")];
    assert_in_chart::<KeyspaceSpec>(definition::<KeyspaceSpec>(&schema, columns));
}
