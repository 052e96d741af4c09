//! Turns MongoDB's Extended JSON values into key text. The relaxed and canonical forms of a value give the same text.

use std::borrow::Cow;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use time::OffsetDateTime;

use super::object::{Object, string};

/// The text of a typed value such as `{"$oid": "..."}`. Returns `None` for other objects.
pub(super) fn scalar(object: &Object<'_>) -> Option<String> {
    // mongoexport wrote this form before version 4.2.
    if let (Some(data), Some(subtype)) = (object.get("$binary"), object.get("$type")) {
        return binary(data, subtype);
    }
    let (name, json) = object.single()?;
    match name {
        "$oid" | "$uuid" | "$symbol" | "$numberInt" | "$numberLong" | "$numberDouble" | "$numberDecimal" => {
            string(json).map(Cow::into_owned)
        }
        "$date" => string(json).map(|time| without_trailing_zeros(&time)).or_else(|| {
            let millis = Object::parse(json).map_or(Some(json.into()), |inner| string(inner.get("$numberLong")?))?;
            millis.parse().ok().map(date)
        }),
        "$binary" => Object::parse(json).and_then(|inner| binary(inner.get("base64")?, inner.get("subType")?)),
        "$timestamp" => Object::parse(json).and_then(|inner| Some(format!("{}.{}", inner.get("t")?, inner.get("i")?))),
        _ => None,
    }
}

/// A UUID in its usual form, and other data as base64.
fn binary(data: &str, subtype: &str) -> Option<String> {
    let data = string(data)?;
    let bytes = BASE64_STANDARD.decode(&*data).ok()?;
    match (<[u8; 16]>::try_from(bytes), u8::from_str_radix(&string(subtype)?, 16)) {
        (Ok(uuid), Ok(4)) => {
            let hex = format!("{:032x}", u128::from_be_bytes(uuid));
            Some([&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-"))
        }
        _ => Some(data.into_owned()),
    }
}

/// Formats a time as mongoexport's relaxed form does. A time outside the years 0 to 9999 stays a number.
fn date(unix_millis: i64) -> String {
    let time = OffsetDateTime::from_unix_timestamp(unix_millis.div_euclid(1000));
    let Some(time) = time.ok().filter(|time| (0..=9999).contains(&time.year())) else { return unix_millis.to_string() };
    let (hour, minute, second) = time.to_hms();
    let millis = unix_millis.rem_euclid(1000);
    without_trailing_zeros(&format!("{}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z", time.date()))
}

/// mongoexport shortens the fraction of a second, but other exporters do not.
fn without_trailing_zeros(time: &str) -> String {
    match time.strip_suffix('Z').filter(|time| time.contains('.')) {
        Some(time) => format!("{}Z", time.trim_end_matches('0').trim_end_matches('.')),
        None => time.to_owned(),
    }
}
