//! Converts DynamoDB's typed attributes to plain JSON, and checks that an export is complete.

use std::path::Path;

use serde_json::value::RawValue;

use super::object::{Object, string};
use crate::{Error, Problems, display_key, input};

/// Twice DynamoDB's own limit on nesting.
const DEPTH_MAX: usize = 64;

/// The requests in the input of `batch-write-item`, which lists them by table. Returns `None` for any other object.
pub(super) fn batch_requests<'a>(object: &Object<'a>) -> Result<Option<Vec<Object<'a>>>, String> {
    let inner = object.get("RequestItems").and_then(Object::parse);
    let parse = |json: &'a str| {
        let requests = json.starts_with('[').then(|| serde_json::from_str::<Vec<Object<'a>>>(json).ok()).flatten()?;
        matches!(requests.first()?.single()?, ("PutRequest" | "DeleteRequest", _)).then_some(requests)
    };
    let mut tables = inner.as_ref().unwrap_or(object).iter().filter_map(|(name, json)| Some((name, parse(json)?)));
    match (tables.next(), tables.next()) {
        (Some((first, _)), Some((second, _))) => Err(format!(
            "this batch writes to the tables {} and {}; split it, and import each table with its own --prefix",
            display_key(first.as_bytes()),
            display_key(second.as_bytes())
        )),
        (table, _) => Ok(table.map(|(_, requests)| requests)),
    }
}

/// Converts an item, which may be wrapped in `{"Item": ...}` or in a `PutRequest`, to a JSON object.
pub(super) fn unwrap_item(object: &Object<'_>) -> Result<String, String> {
    let request = |kind, field| object.get(kind).and_then(Object::parse).filter(|inner| inner.get(field).is_some());
    if request("DeleteRequest", "Key").is_some() {
        return Err("this is a DeleteRequest of a batch, but an import never deletes keys".to_owned());
    }
    let put = request("PutRequest", "Item").filter(|_| object.single().is_some());
    let object = put.as_ref().unwrap_or(object);
    if object.get("Metadata").is_some_and(|json| json.contains("WriteTimestampMicros")) {
        return Err("this is an incremental export, which lists changes; import a full export".to_owned());
    }
    // Every field of a bare item is a typed attribute.
    let is_attribute = |json| Object::parse(json).is_some_and(|typed| typed.single().is_some());
    let is_wrapper = object.iter().all(|(name, json)| name == "Item" || !is_attribute(json));
    let inner = object.get("Item").filter(|_| is_wrapper).and_then(Object::parse);
    let mut plain = String::new();
    write_map(inner.as_ref().unwrap_or(object), 0, &mut plain)?;
    Ok(plain)
}

fn write_map(attributes: &Object<'_>, depth: usize, out: &mut String) -> Result<(), String> {
    attributes.check_distinct_names()?;
    // DynamoDB returns attributes in any order. Sorting gives an item the same value in every export.
    let mut sorted: Vec<_> = attributes.iter().collect();
    sorted.sort_unstable();
    out.push('{');
    for (index, (name, json)) in sorted.into_iter().enumerate() {
        out.push_str(if index > 0 { "," } else { "" });
        out.push_str(&serde_json::Value::from(name).to_string());
        out.push(':');
        write_attribute(json, depth, out).map_err(|cause| match depth {
            0 => format!("attribute {}: {cause}", display_key(name.as_bytes())),
            _ => cause,
        })?;
    }
    out.push('}');
    Ok(())
}

fn write_attribute(json: &str, depth: usize, out: &mut String) -> Result<(), String> {
    if depth > DEPTH_MAX {
        return Err(format!("nested more than {DEPTH_MAX} levels deep"));
    }
    let typed = Object::parse(json).unwrap_or_default();
    let (kind, json) = typed.single().ok_or(r#"expected a DynamoDB type, as in {"S": "text"}"#)?;
    write_typed(kind, json, depth, out)
}

fn write_typed(kind: &str, json: &str, depth: usize, out: &mut String) -> Result<(), String> {
    let invalid = || format!("{} is not a valid value of type {kind}", display_key(json.trim_matches('"').as_bytes()));
    match kind {
        "S" | "B" if json.starts_with('"') => out.push_str(json),
        "BOOL" if matches!(json, "true" | "false") => out.push_str(json),
        "NULL" if json == "true" => out.push_str("null"),
        "S" | "B" | "BOOL" | "NULL" => return Err(invalid()),
        "N" => {
            let digits = string(json).unwrap_or(json.into());
            let is_number = digits.contains(|c: char| c.is_ascii_digit()) && digits.parse::<f64>().is_ok();
            if !is_number {
                return Err(invalid());
            }
            // JSON has no numbers like `007` or `.5`, so those stay strings.
            out.push_str(if serde_json::from_str::<&RawValue>(&digits).is_ok() { &digits } else { json });
        }
        "M" => write_map(&Object::parse(json).ok_or_else(invalid)?, depth + 1, out)?,
        "L" | "SS" | "NS" | "BS" => {
            let elements: Vec<&RawValue> = serde_json::from_str(json).map_err(|_| invalid())?;
            out.push('[');
            for (index, element) in elements.into_iter().enumerate() {
                out.push_str(if index > 0 { "," } else { "" });
                match kind {
                    "L" => write_attribute(element.get(), depth + 1, out)?,
                    set => write_typed(&set[..1], element.get(), depth, out)?,
                }
            }
            out.push(']');
        }
        _ => return Err(format!("unknown DynamoDB type {}", display_key(kind.as_bytes()))),
    }
    Ok(())
}

/// Compares the number of items read with the number in an export's `manifest-summary.json`.
pub(crate) fn check_manifest(path: &Path, item_count: u64) -> Result<(), Error> {
    let manifest: serde_json::Value =
        serde_json::from_reader(input::open(path)?).map_err(|error| input::open_error(path, error.into()))?;
    let mut problems = Problems::default();
    if let Some(expected) = manifest["itemCount"].as_u64().filter(|expected| *expected != item_count) {
        let message = format!("the export has {expected} items, but the files hold {item_count}; download all of them");
        problems.push(input::name(path), message);
    }
    problems.into_result()
}
