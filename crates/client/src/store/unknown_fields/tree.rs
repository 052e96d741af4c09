//! JSON as a tree that, unlike `serde_json::Value`, keeps the order of fields and every digit of a number.

use std::fmt;

use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Error, Value};

/// serde_json's limit for what a type reads. Deeper values can only be inside an unknown field, and stay text.
const DEPTH_MAX: usize = 128;

#[derive(Clone)]
pub enum Node<'a> {
    Object(Vec<Field<'a>>),
    List(Vec<Node<'a>>),
    /// Any other value, as it is written.
    Text(&'a str),
}

#[derive(Clone)]
pub struct Field<'a> {
    pub name: String,
    pub value: Node<'a>,
    /// The stored value has this field, and the type does not write it.
    pub is_extra: bool,
}

impl<'a> Node<'a> {
    pub fn parse(json: &'a [u8]) -> Result<Self, Error> {
        Self::expand(serde_json::from_slice(json)?, 0)
    }

    fn expand(raw: &'a RawValue, depth: usize) -> Result<Self, Error> {
        let text = raw.get();
        if depth < DEPTH_MAX && text.starts_with('{') {
            let fields = serde_json::Deserializer::from_str(text).deserialize_map(RawFields)?;
            let expand = |(name, raw)| Ok(Field { name, value: Self::expand(raw, depth + 1)?, is_extra: false });
            fields.into_iter().map(expand).collect::<Result<_, _>>().map(Node::Object)
        } else if depth < DEPTH_MAX && text.starts_with('[') {
            let elements: Vec<&RawValue> = serde_json::from_str(text)?;
            elements.into_iter().map(|raw| Self::expand(raw, depth + 1)).collect::<Result<_, _>>().map(Node::List)
        } else {
            Ok(Node::Text(text))
        }
    }

    pub fn to_json(&self) -> String {
        match self {
            Node::Object(fields) => {
                let fields: Vec<_> = fields.iter().map(|field| field.with_value(&field.value.to_json())).collect();
                format!("{{{}}}", fields.join(","))
            }
            Node::List(elements) => format!("[{}]", elements.iter().map(Node::to_json).collect::<Vec<_>>().join(",")),
            Node::Text(text) => (*text).to_owned(),
        }
    }

    /// Equal for values that differ only in extra fields, or in their order, which is random for a `HashSet`.
    pub fn identity(&self) -> String {
        let sorted = |mut parts: Vec<String>| {
            parts.sort_unstable();
            parts.join(",")
        };
        match self {
            Node::Object(fields) => {
                let known = fields.iter().filter(|field| !field.is_extra);
                format!("{{{}}}", sorted(known.map(|field| field.with_value(&field.value.identity())).collect()))
            }
            Node::List(elements) => format!("[{}]", sorted(elements.iter().map(Node::identity).collect())),
            Node::Text(text) => (*text).to_owned(),
        }
    }

    pub fn has_extras(&self) -> bool {
        match self {
            Node::Object(fields) => fields.iter().any(|field| field.is_extra || field.value.has_extras()),
            Node::List(elements) => elements.iter().any(Node::has_extras),
            Node::Text(_) => false,
        }
    }

    /// Visits the extra fields at any depth, and removes those for which `keep` returns false.
    pub fn retain_extras(&mut self, keep: &mut impl FnMut(&mut Field<'a>) -> bool) {
        match self {
            Node::Object(fields) => fields.retain_mut(|field| {
                field.value.retain_extras(keep);
                !field.is_extra || keep(field)
            }),
            Node::List(elements) => elements.iter_mut().for_each(|element| element.retain_extras(keep)),
            Node::Text(_) => {}
        }
    }
}

impl Field<'_> {
    fn with_value(&self, value: &str) -> String {
        format!("{}:{value}", Value::from(self.name.as_str()))
    }
}

struct RawFields;

impl<'de> Visitor<'de> for RawFields {
    type Value = Vec<(String, &'de RawValue)>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        std::iter::from_fn(|| map.next_entry().transpose()).collect()
    }
}
