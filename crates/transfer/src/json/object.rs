//! One level of a JSON object, with each value as its source text.

use std::borrow::Cow;
use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::display_key;

/// A JSON string, borrowed unless it has escapes.
#[derive(Deserialize)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

/// The fields of an object in their order, including repeated names.
#[derive(Default)]
pub(crate) struct Object<'a>(Vec<(Cow<'a, str>, &'a str)>);

impl<'a> Object<'a> {
    /// Returns `None` if the text is not an object.
    pub fn parse(json: &'a str) -> Option<Self> {
        serde_json::from_str(json).ok()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &'a str)> {
        self.0.iter().map(|(name, json)| (&**name, *json))
    }

    pub fn get(&self, name: &str) -> Option<&'a str> {
        self.iter().find_map(|(candidate, json)| (candidate == name).then_some(json))
    }

    /// The name and value of the only field.
    pub fn single(&self) -> Option<(&str, &'a str)> {
        self.iter().next().filter(|_| self.0.len() == 1)
    }

    /// Looks up a key field: by its exact name, then in any case, then as a dotted path into nested objects.
    pub fn find(&self, path: &str) -> Result<Option<&'a str>, String> {
        if let Some(json) = self.find_name(path)? {
            return Ok(Some(json));
        }
        let Some((name, rest)) = path.split_once('.') else { return Ok(None) };
        self.find_name(name)?.and_then(Object::parse).map_or(Ok(None), |inner| inner.find(rest))
    }

    fn find_name(&self, name: &str) -> Result<Option<&'a str>, String> {
        let is_exact = self.get(name).is_some();
        let is_match = |other: &str| if is_exact { other == name } else { other.eq_ignore_ascii_case(name) };
        let mut matches = self.iter().filter(|(other, _)| is_match(other));
        match (matches.next(), matches.next()) {
            (Some((first, _)), Some((second, _))) => Err(format!("is ambiguous: it matches {first:?} and {second:?}")),
            (first, _) => Ok(first.map(|(_, json)| json)),
        }
    }

    pub fn check_distinct_names(&self) -> Result<(), String> {
        let mut names: Vec<&str> = self.iter().map(|(name, _)| name).collect();
        names.sort_unstable();
        match names.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => Err(format!("duplicate field {}", display_key(pair[0].as_bytes()))),
            None => Ok(()),
        }
    }
}

impl<'de> Deserialize<'de> for Object<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor)
    }
}

struct ObjectVisitor;

impl<'de> Visitor<'de> for ObjectVisitor {
    type Value = Object<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut fields = Vec::new();
        while let Some((Text(name), value)) = map.next_entry::<Text<'de>, &'de RawValue>()? {
            fields.push((name, value.get()));
        }
        Ok(Object(fields))
    }
}

/// The content of a JSON string. Returns `None` for any other value.
pub(crate) fn string(json: &str) -> Option<Cow<'_, str>> {
    serde_json::from_str(json).ok().map(|Text(text)| text)
}

/// Removes the white space between the tokens of valid JSON.
pub(crate) fn compact(json: &str) -> Vec<u8> {
    let mut is_in_string = false;
    let mut is_escaped = false;
    let mut bytes = json.as_bytes().to_vec();
    bytes.retain(|byte| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_in_string = !is_in_string,
            _ => {}
        }
        is_in_string || !byte.is_ascii_whitespace()
    });
    bytes
}
