//! Parses the JSON forms of protobuf scalars. Each function takes the text of one valid JSON value.
//!
//! As in etcd's gateway, integers may be quoted, enums are given by name or number, and `null` is the zero value. Bytes
//! may be standard or URL-safe base64, padded or not, or an array of numbers.

use super::error::Error;
use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use prost_reflect::EnumDescriptor;
use serde::de::{Deserializer, IgnoredAny, Visitor};
use std::fmt;
use std::str::FromStr;

const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// The name of a value's type in Go's error messages.
fn type_name(json: &str) -> &'static str {
    match json.as_bytes().first() {
        Some(b'n') | None => "null",
        Some(b't' | b'f') => "bool",
        Some(b'"') => "string",
        Some(b'[') => "array",
        Some(b'{') => "object",
        Some(_) => "number",
    }
}

/// Returns the zero value for `null`, and rejects any other value as having the wrong type.
fn zero_if_null<T: Default>(json: &str, go_type: &'static str) -> Result<T, Error> {
    if json == "null" { Ok(T::default()) } else { Err(Error::WrongType { found: type_name(json), go_type }) }
}

/// The text between the quotes of a string, with its escapes intact.
fn quoted_text(json: &str) -> Option<&str> {
    json.strip_circumfix('"', '"')
}

pub fn boolean(json: &str) -> Result<bool, Error> {
    json.parse().or_else(|_| zero_if_null(json, "bool"))
}

/// Parses an integer that may be quoted. Go parses the quoted text as JSON.
pub fn integer<T: FromStr + Default>(json: &str, go_type: &'static str) -> Result<T, Error> {
    let Some(text) = quoted_text(json) else { return number(json, go_type) };
    match serde_json::from_str(text).map_err(|error| Error::from_syntax(text.as_bytes(), error)) {
        Ok(IgnoredAny) => number(text.trim(), go_type),
        Err(Error::Truncated) => Err(Error::TruncatedInteger),
        Err(error) => Err(error),
    }
}

/// Parses an unquoted integer. Like etcd 3.6, it accepts whole numbers such as `30.0` or `3e1`.
fn number<T: FromStr + Default>(json: &str, go_type: &'static str) -> Result<T, Error> {
    if type_name(json) != "number" {
        return zero_if_null(json, go_type);
    }
    // From 2^53 up, parsing may have rounded the value.
    let is_exact = |float: &f64| float.fract() == 0.0 && float.abs() < 9_007_199_254_740_992.0;
    let from_float = || json.parse().ok().filter(is_exact)?.to_string().parse().ok();
    json.parse().ok().or_else(from_float).ok_or_else(|| Error::InvalidInteger { number: json.to_owned(), go_type })
}

pub fn enum_number(json: &str, descriptor: &EnumDescriptor) -> Result<i32, Error> {
    let Some(name) = quoted_text(json) else { return number(json, "protoreflect.EnumNumber") };
    let unknown = || Error::UnknownEnumValue { json: json.to_owned(), name: descriptor.full_name().to_owned() };
    descriptor.get_value_by_name(name).map(|value| value.number()).ok_or_else(unknown)
}

pub fn string(json: &str) -> Result<String, Error> {
    if !json.starts_with('"') {
        return zero_if_null(json, "string");
    }
    Ok(serde_json::Deserializer::from_str(json).deserialize_bytes(LossyString)?)
}

/// Replaces each lone surrogate with U+FFFD, as Go does. serde_json accepts them only in byte strings.
struct LossyString;

impl Visitor<'_> for LossyString {
    type Value = String;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a string")
    }

    fn visit_bytes<E>(self, wtf8: &[u8]) -> Result<String, E> {
        // A surrogate is three invalid chunks, of which the first is 0xED.
        let replacement = |invalid: &[u8]| if invalid == [0xed] { "\u{fffd}" } else { "" };
        Ok(wtf8.utf8_chunks().flat_map(|chunk| [chunk.valid(), replacement(chunk.invalid())]).collect())
    }
}

pub fn bytes(json: &str) -> Result<Vec<u8>, Error> {
    use base64::DecodeError::{InvalidByte, InvalidLastSymbol, InvalidLength, InvalidPadding};
    if let Some(list) = json.strip_circumfix('[', ']') {
        // An element that contains a comma is rejected by its first character.
        return list.trim().split_terminator(',').map(|element| number(element.trim(), "uint8")).collect();
    }
    if !json.starts_with('"') {
        return zero_if_null(json, "[]uint8");
    }
    // Go ignores newlines and accepts both alphabets.
    let mut text = string(json)?.into_bytes();
    text.retain(|byte| !matches!(byte, b'\r' | b'\n'));
    for byte in &mut text {
        match byte {
            b'-' => *byte = b'+',
            b'_' => *byte = b'/',
            _ => {}
        }
    }
    BASE64.decode(&text).map_err(|error| {
        let offset = match error {
            InvalidByte(offset, _) | InvalidLastSymbol { offset, .. } => offset,
            InvalidLength(length) => length - length % 4,
            InvalidPadding => text.len(),
        };
        Error::InvalidBase64 { offset }
    })
}
