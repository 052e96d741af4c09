//! Converts JSON to protobuf without building a tree, so memory use is proportional to the input.
//!
//! Like etcd's gateway, it accepts both field name styles and `null` for unset fields, and ignores unknown fields.

use super::boundary::EndFinder;
use super::error::Error;
use super::scalar;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde::de::{Deserialize, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt;

/// The maximum nesting of arrays and objects. Each level of a transaction takes three.
const DEPTH_MAX: usize = 300;

/// serde_json's parser stops at 128 levels, so a new parser takes over after this many.
const PARSER_DEPTH_MAX: usize = 100;

/// The protobuf encoding of a value. A mismatch with the schema does not stop the parser, because a later duplicate of
/// the field replaces the value.
type Encoded = Result<Vec<u8>, Error>;

/// Returns the protobuf encoding of the first value in `json`. As in Go, invalid UTF-8 in strings becomes U+FFFD.
///
/// # Errors
/// Fails if the value is not valid JSON, is nested too deeply or does not match the schema.
pub fn message(descriptor: MessageDescriptor, json: &[u8]) -> Encoded {
    if EndFinder::nesting(json) > DEPTH_MAX {
        return Err(Error::TooDeep);
    }
    IgnoredAny::deserialize(&mut serde_json::Deserializer::from_slice(json))
        .map_err(|error| Error::from_syntax(json, error))?;
    Shape::Message(descriptor).parse(&String::from_utf8_lossy(json)).unwrap_or(Ok(Vec::new()))
}

/// What the schema expects of an object or array.
enum Shape<'a> {
    Message(MessageDescriptor),
    List(&'a FieldDescriptor),
}

impl Shape<'_> {
    /// Encodes the contents of the first value in `json` with a new parser. Returns `None` for `null`.
    fn parse(self, json: &str) -> Option<Encoded> {
        let parsed = serde_json::Deserializer::from_str(json).deserialize_any(Container { shape: self, depth: 0 });
        parsed.unwrap_or_else(|error| Some(Err(error.into())))
    }
}

/// Encodes one value of a field, with its key.
struct FieldValue<'a> {
    field: &'a FieldDescriptor,
    /// Whether the value is one element of a repeated field. Elements are encoded even if they are `null` or zero.
    is_element: bool,
    /// The nesting within the current parser.
    depth: usize,
}

impl<'de> DeserializeSeed<'de> for FieldValue<'_> {
    type Value = Encoded;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Encoded, D::Error> {
        let Self { field, is_element, depth } = self;
        let is_list = field.is_list() && !is_element;
        let shape = match field.kind() {
            _ if is_list => Shape::List(field),
            Kind::Message(descriptor) => Shape::Message(descriptor),
            _ => return Ok(encode_scalar(field, <&RawValue>::deserialize(deserializer)?.get(), is_element)),
        };
        let contents = if depth < PARSER_DEPTH_MAX {
            deserializer.deserialize_any(Container { shape, depth })?
        } else {
            shape.parse(<&RawValue>::deserialize(deserializer)?.get())
        };
        Ok(match contents {
            Some(elements) if is_list => elements,
            Some(fields) => fields.map(|fields| length_delimited(field, fields)),
            None if is_element => Ok(length_delimited(field, Vec::new())),
            None => Ok(Vec::new()),
        })
    }
}

/// Encodes the fields of an object or the elements of an array. Yields `None` for `null`.
struct Container<'a> {
    shape: Shape<'a>,
    depth: usize,
}

impl Container<'_> {
    fn wrong_type(&self, found: &'static str) -> Option<Encoded> {
        let go_type = match self.shape {
            Shape::Message(_) => "map[string]json.RawMessage",
            Shape::List(_) => "[]json.RawMessage",
        };
        Some(Err(Error::WrongType { found, go_type }))
    }
}

impl<'de> Visitor<'de> for Container<'_> {
    type Value = Option<Encoded>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let Shape::Message(message) = &self.shape else {
            while map.next_entry::<&RawValue, IgnoredAny>()?.is_some() {}
            return Ok(self.wrong_type("object"));
        };
        let mut by_name = BTreeMap::new();
        let mut by_json_name = BTreeMap::new();
        while let Some(name) = map.next_key::<&RawValue>()? {
            let name = scalar::string(name.get()).unwrap_or_default();
            let (field, values) = if let Some(field) = message.get_field_by_json_name(&name) {
                (field, &mut by_json_name)
            } else if let Some(field) = message.get_field_by_name(&name) {
                (field, &mut by_name)
            } else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            let value = map.next_value_seed(FieldValue { field: &field, is_element: false, depth: self.depth + 1 })?;
            values.insert(field.number(), value);
        }
        // As in Go, the camel-case name wins if both are given, and the first invalid field in the schema is reported.
        by_name.append(&mut by_json_name);
        Ok(Some(by_name.into_values().collect::<Result<Vec<_>, _>>().map(|fields| fields.concat())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
        let Shape::List(field) = self.shape else {
            return IgnoredAny.visit_seq(seq).map(|_| self.wrong_type("array"));
        };
        let mut wire = Vec::new();
        while let Some(element) =
            seq.next_element_seed(FieldValue { field, is_element: true, depth: self.depth + 1 })?
        {
            match element {
                Ok(element) => wire.extend(element),
                Err(error) => return IgnoredAny.visit_seq(seq).map(|_| Some(Err(error))),
            }
        }
        Ok(Some(Ok(wire)))
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Self::Value, E> {
        Ok(self.wrong_type("bool"))
    }

    fn visit_str<E>(self, _: &str) -> Result<Self::Value, E> {
        Ok(self.wrong_type("string"))
    }

    fn visit_i64<E>(self, _: i64) -> Result<Self::Value, E> {
        Ok(self.wrong_type("number"))
    }

    fn visit_u64<E>(self, _: u64) -> Result<Self::Value, E> {
        Ok(self.wrong_type("number"))
    }

    fn visit_f64<E>(self, _: f64) -> Result<Self::Value, E> {
        Ok(self.wrong_type("number"))
    }
}

fn encode_scalar(field: &FieldDescriptor, json: &str, is_element: bool) -> Encoded {
    let keep_zero = is_element || (field.supports_presence() && json != "null");
    let bytes = |bytes: Vec<u8>| if keep_zero || !bytes.is_empty() { length_delimited(field, bytes) } else { bytes };
    let number = match field.kind() {
        Kind::Bool => u64::from(scalar::boolean(json)?),
        Kind::Int32 => i64::from(scalar::integer::<i32>(json, "int32")?).cast_unsigned(),
        Kind::Int64 => scalar::integer::<i64>(json, "int64")?.cast_unsigned(),
        Kind::Uint32 => u64::from(scalar::integer::<u32>(json, "uint32")?),
        Kind::Uint64 => scalar::integer(json, "uint64")?,
        Kind::Enum(descriptor) => i64::from(scalar::enum_number(json, &descriptor)?).cast_unsigned(),
        Kind::String => return scalar::string(json).map(String::into_bytes).map(bytes),
        Kind::Bytes => return scalar::bytes(json).map(bytes),
        _ => return Err(Error::UnsupportedField { field: field.full_name().to_owned() }),
    };
    let mut wire = Vec::new();
    if keep_zero || number != 0 {
        prost::encoding::uint64::encode(field.number(), &number, &mut wire);
    }
    Ok(wire)
}

fn length_delimited(field: &FieldDescriptor, contents: Vec<u8>) -> Vec<u8> {
    let mut wire = Vec::new();
    prost::encoding::bytes::encode(field.number(), &contents, &mut wire);
    wire
}
