//! Reads the JSON files that hold keys and values: `quorate export`, `etcdctl get -w json` and `consul kv export`.
//!
//! The last two hold base64 under the names that an export uses for plain text. They are recognized by fields that an
//! export never has.

use super::object::{Object, string};
use crate::error::Stop;
use crate::export::{cell, fields};
use crate::{ImportFormat, ImportOptions, Lease, Location, Record};

/// Converts the records of one file.
pub(super) struct Dump<'a> {
    options: &'a ImportOptions,
    first_etcd_record: Option<Location>,
    has_etcd_value: bool,
    first_consul_record: Option<Location>,
    first_consul_flags: Option<Location>,
}

impl<'a> Dump<'a> {
    pub fn new(options: &'a ImportOptions) -> Self {
        Dump {
            options,
            first_etcd_record: None,
            has_etcd_value: false,
            first_consul_record: None,
            first_consul_flags: None,
        }
    }

    pub fn record(&mut self, object: &Object<'_>, location: Location) -> Result<Record, String> {
        match self.options.format {
            Some(ImportFormat::Etcdctl) => self.etcd_record(object, location),
            Some(ImportFormat::Consul) => self.consul_record(object, location),
            _ if object.get("mod_revision").is_some() => self.etcd_record(object, location),
            _ if consul_flags(object).is_some() => self.consul_record(object, location),
            _ => fields::from_json(object),
        }
    }

    fn etcd_record(&mut self, object: &Object<'_>, location: Location) -> Result<Record, String> {
        self.first_etcd_record.get_or_insert(location);
        self.has_etcd_value |= object.get("value").is_some();
        let key = base64_field(object, "key")?;
        if key.is_empty() {
            return Err("the key is missing or empty".to_owned());
        }
        // The HTTP gateway writes numbers as strings.
        let id = object.get("lease").map(|json| json.trim_matches('"')).filter(|id| !matches!(*id, "0" | "null"));
        let id = id.map(str::parse).transpose().map_err(|_| "the lease is not a lease ID")?;
        if id.is_some() && !self.options.allows_unknown_ttl {
            return Err("the key has a lease, but etcdctl does not record its TTL; pass --leases detach to keep such \
                        keys forever, or --leases skip to leave them out"
                .to_owned());
        }
        Ok(Record { key, value: base64_field(object, "value")?, lease: id.map(|id| Lease::new(id, 0)) })
    }

    fn consul_record(&mut self, object: &Object<'_>, location: Location) -> Result<Record, String> {
        self.first_consul_record.get_or_insert(location);
        if consul_flags(object).is_some_and(|flags| flags != 0) {
            self.first_consul_flags.get_or_insert(location);
        }
        let key = object.find("key")?.and_then(string).filter(|key| !key.is_empty());
        let (Some(key), Some(_)) = (key, object.find("value")?) else {
            return Err(format!("the record needs a key and a value; {}", fields::NEEDS_KEY));
        };
        Ok(Record { key: key.into_owned().into_bytes(), value: base64_field(object, "value")?, lease: None })
    }

    /// Reports what only the whole file shows.
    pub fn finish(self) -> Result<(), Stop> {
        if let Some(location) = self.first_consul_record.filter(|_| self.options.format != Some(ImportFormat::Consul)) {
            let message = "this looks like `consul kv export`, whose values are base64; pass --format consul to decode \
                           them, or --key key to store each record as JSON";
            return Err(Stop::at(location.line, message));
        }
        if let Some(location) = self.first_consul_flags.filter(|_| !self.options.allows_incomplete) {
            let message = "this key has Consul flags, which cannot be stored; pass --allow-incomplete to drop them";
            return Err(Stop::at(location.line, message));
        }
        let may_be_keys_only = !self.has_etcd_value && self.options.format != Some(ImportFormat::Etcdctl);
        match self.first_etcd_record {
            Some(location) if may_be_keys_only => Err(Stop::at(
                location.line,
                "no key has a value, as after `etcdctl get --keys-only`; if the values are really empty, pass --format \
                 etcdctl",
            )),
            Some(_) | None => Ok(()),
        }
    }
}

/// Whether this is the response of `etcdctl get` to a range that has no keys.
pub(super) fn is_empty_response(object: &Object<'_>) -> bool {
    let header = object.get("header").and_then(Object::parse);
    header.is_some_and(|header| header.get("revision").is_some())
        && object.iter().all(|(name, _)| matches!(name, "header" | "count" | "more"))
}

/// Consul's HTTP API writes the same fields as its export, with capital letters.
fn consul_flags(object: &Object<'_>) -> Option<u64> {
    object.get("flags").or_else(|| object.get("Flags"))?.parse().ok()
}

/// A field that is missing or null is empty.
fn base64_field(object: &Object<'_>, name: &str) -> Result<Vec<u8>, String> {
    let decode = || match object.find(name)? {
        None | Some("null") => Ok(Vec::new()),
        Some(json) => cell::decode_base64(&string(json).ok_or("is not a string")?),
    };
    decode().map_err(|cause| format!("the {name} {cause}; {}", fields::NEEDS_KEY))
}
