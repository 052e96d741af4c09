//! What the resources' schemas are made of, besides their types.

use schemars::{JsonSchema, Schema};
use serde::Serialize;
use serde_json::{Value, json};

pub const OBJECT_NAME: &str = "^[a-z0-9][a-z0-9.-]*$";
pub const STORE_URL: &str = r"^((s3|gs|az)://[^/@\s]+(/.*)?|file:///.+)$";
pub const ZONE: &str = "^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$";
pub const SIZE: &str = "^[1-9][0-9]{0,6}[MGT]i?$";
pub const RETENTION: &str = "^(0|([0-9]{1,6}[hms]){1,3})$";
pub const USER_NAME: &str = "^[A-Za-z0-9_][A-Za-z0-9._-]*$";

/// Adds a validation rule in CEL.
pub fn rule(rule: &'static str, message: &'static str) -> impl FnMut(&mut Schema) {
    move |schema| {
        let rules = schema.ensure_object().entry("x-kubernetes-validations").or_insert(json!([]));
        rules.as_array_mut().expect("a list").push(json!({ "rule": rule, "message": message }));
    }
}

/// Marks a list whose items must differ.
pub fn set(schema: &mut Schema) {
    schema.insert("x-kubernetes-list-type".into(), json!("set"));
}

/// Marks a list whose items must differ in the field `key`.
pub fn keyed_by(key: &'static str) -> impl FnMut(&mut Schema) {
    move |schema| {
        schema.insert("x-kubernetes-list-type".into(), json!("map"));
        schema.insert("x-kubernetes-list-map-keys".into(), json!([key]));
    }
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Condition {
    r#type: String,
    status: String,
    reason: String,
    message: String,
    observed_generation: Option<i64>,
    #[schemars(extend("format" = "date-time"))]
    last_transition_time: String,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Affinity {
    node_affinity: Option<Value>,
    pod_affinity: Option<Value>,
    pod_anti_affinity: Option<Value>,
}

#[derive(Serialize, JsonSchema)]
pub struct Reference {
    name: String,
}
