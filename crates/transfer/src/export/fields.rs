//! Reads one record of an export.

use crate::export::cell;
use crate::json::object::{Object, string};
use crate::{Lease, Record, display_key};

/// The header of a CSV export. The first two columns are required.
pub(crate) const COLUMNS: [&str; 4] = ["key", "value", "lease", "ttl"];

/// The longest TTL that a server grants.
const TTL_SECONDS_MAX: i64 = 9_000_000_000;

pub(crate) const NEEDS_KEY: &str = "to import a file that `quorate export` did not write, pass --key FIELD";

/// The fields that have been read so far.
#[derive(Default)]
pub(crate) struct Fields {
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    lease: Option<Vec<u8>>,
    ttl: Option<Vec<u8>>,
}

impl Fields {
    /// Sets a field to the result of decoding it. An error is a predicate, such as "is not a string".
    pub fn set(&mut self, name: &str, bytes: Result<Vec<u8>, String>) -> Result<(), String> {
        let field = match name {
            "key" => &mut self.key,
            "value" => &mut self.value,
            "lease" => &mut self.lease,
            "ttl" => &mut self.ttl,
            _ => return Err(format!("unknown field {}; {NEEDS_KEY}", display_key(name.as_bytes()))),
        };
        match field.replace(bytes.map_err(|cause| format!("the {name} {cause}"))?) {
            Some(_) => Err(format!("the {name} is given twice")),
            None => Ok(()),
        }
    }

    pub fn into_record(self) -> Result<Record, String> {
        let (Some(key), Some(value)) = (self.key, self.value) else {
            return Err(format!("the record needs a key and a value; {NEEDS_KEY}"));
        };
        if key.is_empty() {
            return Err("the key is empty".to_owned());
        }
        let lease = parse_lease(&self.lease.unwrap_or_default(), &self.ttl.unwrap_or_default())?;
        Ok(Record { key, value, lease })
    }
}

pub(crate) fn from_json(object: &Object<'_>) -> Result<Record, String> {
    let mut fields = Fields::default();
    for (name, json) in object.iter() {
        let text = || string(json).ok_or_else(|| format!("is not a string; {NEEDS_KEY}"));
        match name {
            "key_base64" => fields.set("key", text().and_then(|text| cell::decode_base64(&text))),
            "value_base64" => fields.set("value", text().and_then(|text| cell::decode_base64(&text))),
            "lease" | "ttl" if json == "null" => Ok(()),
            "ttl" => fields.set(name, Ok(json.trim_matches('"').into())),
            _ => fields.set(name, text().map(|text| text.into_owned().into_bytes())),
        }?;
    }
    fields.into_record()
}

fn parse_lease(id: &[u8], ttl: &[u8]) -> Result<Option<Lease>, String> {
    // R writes an empty cell as `NA`, and pandas writes integers as `60.0` in a column that has empty cells.
    if matches!(id, b"" | b"NA") && matches!(ttl, b"" | b"NA") {
        return Ok(None);
    }
    let ttl = ttl.trim_suffix(b".0");
    let parsed_id = u64::from_str_radix(&String::from_utf8_lossy(id), 16).ok().filter(|id| *id != 0);
    let parsed_ttl = String::from_utf8_lossy(ttl).parse().ok().filter(|ttl| (1..=TTL_SECONDS_MAX).contains(ttl));
    match (parsed_id, parsed_ttl) {
        (Some(id), Some(ttl)) => Ok(Some(Lease::new(id.cast_signed(), ttl))),
        (None, _) => Err(format!("the lease {} is not a hexadecimal lease ID", display_key(id))),
        (_, None) => Err(format!("the ttl {} is not between 1 and {TTL_SECONDS_MAX} seconds", display_key(ttl))),
    }
}
