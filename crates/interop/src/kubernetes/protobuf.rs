//! Decodes the protobuf envelope in which the API server stores built-in kinds.
//!
//! Fields in the schema get the name and the form that they have in JSON. Any other field is shown under its number, so
//! objects of a newer Kubernetes lose nothing.

use super::json;
use super::schema::{self, Field};
use super::tree::{Budget, DecodeError, Node};
use prost::encoding::{WireType, decode_key, decode_varint};
use std::collections::BTreeMap;
use time::OffsetDateTime;

const MALFORMED: DecodeError = DecodeError::Malformed("protobuf");

/// Below this depth, bytes of unknown type are no longer tried as a message, because each try scans them.
const GUESS_DEPTH_MAX: usize = 24;

type Entries = Vec<(String, Node)>;

/// A field's value as it is encoded.
#[derive(Clone, Copy)]
enum Wire<'a> {
    Number(u64),
    Bytes(&'a [u8]),
    /// 32 or 64 bits, which no built-in kind uses.
    Fixed(&'a [u8]),
}

/// Decodes a `runtime.Unknown`, which holds the kind and the object.
pub fn decode(envelope: &[u8], budget: &mut Budget) -> Result<Node, DecodeError> {
    let type_meta = bytes_field(envelope, 1)?.ok_or(DecodeError::Truncated)?;
    let object = bytes_field(envelope, 2)?.ok_or(DecodeError::Truncated)?;
    let api_version = text_field(type_meta, 1)?;
    let kind = text_field(type_meta, 2)?;
    let fields = schema::of_kind(&api_version, &kind);
    let mut entries = vec![("apiVersion".into(), Node::Text(api_version)), ("kind".into(), Node::Text(kind))];
    entries.extend(message(fields, object, budget, 1)?);
    Ok(Node::Map(entries))
}

fn message(known: &[Field], mut input: &[u8], budget: &mut Budget, depth: usize) -> Result<Entries, DecodeError> {
    let mut found: BTreeMap<u32, Vec<Wire<'_>>> = BTreeMap::new();
    while let Some((number, wire)) = next_field(&mut input)? {
        budget.spend(depth)?;
        found.entry(number).or_default().push(wire);
    }
    let mut entries = Vec::new();
    for field in known {
        let Some(wires) = found.remove(&field.number) else { continue };
        if field.hides_zero && matches!(wires[..], [Wire::Number(0) | Wire::Bytes([])]) {
            continue;
        }
        match field_value(field.type_name, &wires, budget, depth)? {
            Node::Map(inlined) if field.name.is_empty() => entries.extend(inlined),
            Node::Literal(literal) if literal == "null" => {}
            value => entries.push((field.name.to_owned(), value)),
        }
    }
    for (number, wires) in found {
        let value = match wires[..] {
            [wire] => guess(wire, budget, depth)?,
            _ => Node::List(wires.iter().map(|wire| guess(*wire, budget, depth + 1)).collect::<Result<_, _>>()?),
        };
        entries.push((format!("field {number}"), value));
    }
    Ok(entries)
}

/// `wires` has every occurrence of the field, and at least one.
fn field_value(type_name: &str, wires: &[Wire<'_>], budget: &mut Budget, depth: usize) -> Result<Node, DecodeError> {
    if let Some(element) = type_name.strip_prefix("[]") {
        let items = wires.iter().map(|wire| value(element, *wire, budget, depth + 1));
        return items.collect::<Result<_, _>>().map(Node::List);
    }
    if let Some(element) = type_name.strip_prefix("{}") {
        let entries = wires.iter().map(|wire| {
            let Wire::Bytes(entry) = *wire else { return Err(MALFORMED) };
            let wire = last_field(entry, 2)?.unwrap_or(Wire::Bytes(&[]));
            Ok((text_field(entry, 1)?, value(element, wire, budget, depth + 1)?))
        });
        return entries.collect::<Result<_, _>>().map(Node::Map);
    }
    value(type_name, *wires.last().ok_or(MALFORMED)?, budget, depth)
}

fn value(type_name: &str, wire: Wire<'_>, budget: &mut Budget, depth: usize) -> Result<Node, DecodeError> {
    Ok(match (type_name, wire) {
        ("bool", Wire::Number(number)) => Node::literal(number != 0),
        ("int", Wire::Number(number)) => Node::literal(number.cast_signed()),
        ("string", Wire::Bytes(bytes)) => Node::string(bytes),
        ("bytes", Wire::Bytes(bytes)) => Node::binary(bytes),
        ("quantity", Wire::Bytes(bytes)) => Node::Text(text_field(bytes, 1)?),
        ("intorstring", Wire::Bytes(bytes)) => match number_field(bytes, 1)? {
            0 => Node::literal(number_field(bytes, 2)?),
            _ => Node::Text(text_field(bytes, 3)?),
        },
        ("time" | "microtime", Wire::Bytes([])) => Node::literal("null"),
        ("time" | "microtime", Wire::Bytes(bytes)) => timestamp(bytes, type_name == "microtime")?,
        ("json", Wire::Bytes(bytes)) => match bytes_field(bytes, 1)? {
            Some(raw) => json::decode(raw, budget, depth).unwrap_or_else(|_| Node::string(raw)),
            None => Node::literal("null"),
        },
        // A list in a map is wrapped in a message.
        ("[]string", Wire::Bytes(bytes)) => {
            let items = [Field { number: 1, name: "items", type_name: "[]string", hides_zero: false }];
            let first = message(&items, bytes, budget, depth)?.into_iter().next();
            first.map_or(Node::List(Vec::new()), |(_, list)| list)
        }
        _ => match (schema::message(type_name), wire) {
            (Some(fields), Wire::Bytes(bytes)) => Node::Map(message(fields, bytes, budget, depth + 1)?),
            _ => guess(wire, budget, depth)?,
        },
    })
}

fn timestamp(message: &[u8], has_micros: bool) -> Result<Node, DecodeError> {
    let seconds = number_field(message, 1)?;
    let Ok(time) = OffsetDateTime::from_unix_timestamp(seconds) else { return Ok(Node::literal(seconds)) };
    let (hour, minute, second) = time.to_hms();
    let fraction = if has_micros { format!(".{:06}", number_field(message, 2)? / 1000) } else { String::new() };
    Ok(Node::Text(format!("{}T{hour:02}:{minute:02}:{second:02}{fraction}Z", time.date())))
}

/// Decodes a field of unknown type. Text, binary data and messages have the same wire type.
fn guess(wire: Wire<'_>, budget: &mut Budget, depth: usize) -> Result<Node, DecodeError> {
    Ok(match wire {
        Wire::Number(number) => Node::literal(number.cast_signed()),
        Wire::Fixed(bytes) => Node::binary(bytes),
        Wire::Bytes(bytes) => {
            // A message that starts with field 1 starts with a newline, so only one line counts as certain text.
            let is_line = str::from_utf8(bytes).is_ok_and(|text| !text.contains(char::is_control));
            if !is_line && depth < GUESS_DEPTH_MAX && is_message(bytes) {
                Node::Map(message(&[], bytes, budget, depth + 1)?)
            } else {
                Node::string(bytes)
            }
        }
    })
}

fn is_message(mut input: &[u8]) -> bool {
    loop {
        match next_field(&mut input) {
            Ok(Some((_, Wire::Number(_) | Wire::Bytes(_)))) => {}
            Ok(None) => return true,
            Ok(Some((_, Wire::Fixed(_)))) | Err(_) => return false,
        }
    }
}

fn next_field<'a>(input: &mut &'a [u8]) -> Result<Option<(u32, Wire<'a>)>, DecodeError> {
    if input.is_empty() {
        return Ok(None);
    }
    let (number, wire_type) = decode_key(input).map_err(|_| MALFORMED)?;
    let varint = |input: &mut &[u8]| decode_varint(input).map_err(|_| DecodeError::Truncated);
    let take = |input: &mut &'a [u8], length: u64| {
        usize::try_from(length).ok().and_then(|length| input.split_off(..length)).ok_or(DecodeError::Truncated)
    };
    let wire = match wire_type {
        WireType::Varint => Wire::Number(varint(input)?),
        WireType::LengthDelimited => {
            let length = varint(input)?;
            Wire::Bytes(take(input, length)?)
        }
        WireType::ThirtyTwoBit => Wire::Fixed(take(input, 4)?),
        WireType::SixtyFourBit => Wire::Fixed(take(input, 8)?),
        WireType::StartGroup | WireType::EndGroup => return Err(MALFORMED),
    };
    Ok(Some((number, wire)))
}

/// The last occurrence of a field, which is the one that counts.
fn last_field(mut message: &[u8], wanted: u32) -> Result<Option<Wire<'_>>, DecodeError> {
    let mut last = None;
    while let Some((number, wire)) = next_field(&mut message)? {
        if number == wanted {
            last = Some(wire);
        }
    }
    Ok(last)
}

fn bytes_field(message: &[u8], number: u32) -> Result<Option<&[u8]>, DecodeError> {
    match last_field(message, number)? {
        None => Ok(None),
        Some(Wire::Bytes(bytes)) => Ok(Some(bytes)),
        Some(Wire::Number(_) | Wire::Fixed(_)) => Err(MALFORMED),
    }
}

fn text_field(message: &[u8], number: u32) -> Result<String, DecodeError> {
    Ok(String::from_utf8_lossy(bytes_field(message, number)?.unwrap_or_default()).into_owned())
}

fn number_field(message: &[u8], number: u32) -> Result<i64, DecodeError> {
    match last_field(message, number)? {
        None => Ok(0),
        Some(Wire::Number(value)) => Ok(value.cast_signed()),
        Some(Wire::Bytes(_) | Wire::Fixed(_)) => Err(MALFORMED),
    }
}
