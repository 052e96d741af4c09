//! Converts protobuf to JSON field by field, so memory use is proportional to the output.
//!
//! The format matches etcd's gateway: `.proto` field names, 64-bit integers as strings, enums by name, bytes in base64,
//! zero values omitted, and HTML-sensitive characters escaped.

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::ser::{CharEscape, CompactFormatter, Formatter};
use std::io::{self, Write};

/// The gateway of etcd up to 3.7 does not have this field.
const GRPC_ONLY_FIELD: &str = "etcdserverpb.ResponseHeader.leader_id";

/// Appends `value` as JSON, formatted as by Go's `encoding/json`.
pub fn append(value: &impl Serialize, out: &mut Vec<u8>) {
    // Neither the gateway's types nor writing to a Vec can fail.
    let _ = value.serialize(&mut serde_json::Serializer::with_formatter(out, GoFormatter));
}

/// An encoded message. It comes from the server's own encoder; malformed input ends the object early.
pub struct Message<'a>(pub &'a MessageDescriptor, pub &'a [u8]);

impl Serialize for Message<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(descriptor, mut rest) = *self;
        let mut map = serializer.serialize_map(None)?;
        let mut previous = None;
        while let (start, Some((number, value))) = (rest, next_field(&mut rest)) {
            let Some(field) = descriptor.get_field(number).filter(|field| field.full_name() != GRPC_ONLY_FIELD) else {
                continue;
            };
            if !field.is_list() {
                map.serialize_entry(field.name(), &Value(&field.kind(), value))?;
            } else if previous != Some(number) {
                map.serialize_entry(field.name(), &List(&field, start))?;
            }
            previous = Some(number);
        }
        map.end()
    }
}

/// A repeated field and the rest of the message from its first element. The elements are adjacent on the wire.
struct List<'a>(&'a FieldDescriptor, &'a [u8]);

impl Serialize for List<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(field, mut rest) = *self;
        let kind = field.kind();
        if field.is_packed()
            && let Some((_, Wire::Bytes(mut packed))) = next_field(&mut rest)
        {
            let numbers = std::iter::from_fn(|| decode_varint(&mut packed).ok());
            return serializer.collect_seq(numbers.map(|number| Value(&kind, Wire::Number(number))));
        }
        let elements = std::iter::from_fn(|| next_field(&mut rest)).take_while(|(number, _)| *number == field.number());
        serializer.collect_seq(elements.map(|(_, value)| Value(&kind, value)))
    }
}

struct Value<'a>(&'a Kind, Wire<'a>);

impl Serialize for Value<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (self.0, self.1) {
            (Kind::Bool, Wire::Number(number)) => serializer.serialize_bool(number != 0),
            (Kind::Int64, Wire::Number(number)) => serializer.collect_str(&number.cast_signed()),
            (Kind::Uint64, Wire::Number(number)) => serializer.collect_str(&number),
            // Negative values are sign-extended to 64 bits on the wire.
            (Kind::Int32, Wire::Number(number)) => serializer.serialize_i32(number as i32),
            (Kind::Uint32, Wire::Number(number)) => serializer.serialize_u32(number as u32),
            (Kind::Enum(descriptor), Wire::Number(number)) => match descriptor.get_value(number as i32) {
                Some(value) => serializer.serialize_str(value.name()),
                None => serializer.serialize_i32(number as i32),
            },
            (Kind::String, Wire::Bytes(text)) => serializer.serialize_str(&String::from_utf8_lossy(text)),
            (Kind::Bytes, Wire::Bytes(contents)) => serializer.serialize_bytes(contents),
            (Kind::Message(descriptor), Wire::Bytes(wire)) => Message(descriptor, wire).serialize(serializer),
            // A test checks that the API uses no other types.
            _ => serializer.serialize_unit(),
        }
    }
}

#[derive(Clone, Copy)]
enum Wire<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

fn next_field<'a>(wire: &mut &'a [u8]) -> Option<(u32, Wire<'a>)> {
    if wire.is_empty() {
        return None;
    }
    let (number, wire_type) = decode_key(wire).ok()?;
    let varint = decode_varint(wire).ok()?;
    match wire_type {
        WireType::Varint => Some((number, Wire::Number(varint))),
        WireType::LengthDelimited => Some((number, Wire::Bytes(wire.split_off(..usize::try_from(varint).ok()?)?))),
        // The API uses none of these wire types.
        WireType::SixtyFourBit | WireType::ThirtyTwoBit | WireType::StartGroup | WireType::EndGroup => None,
    }
}

/// Writes strings and bytes as Go does.
struct GoFormatter;

impl Formatter for GoFormatter {
    fn write_string_fragment<W: ?Sized + Write>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        fragment.chars().try_for_each(|character| match character {
            '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => write!(writer, "\\u{:04x}", u32::from(character)),
            _ => writer.write_all(character.encode_utf8(&mut [0; 4]).as_bytes()),
        })
    }

    fn write_char_escape<W: ?Sized + Write>(&mut self, writer: &mut W, escape: CharEscape) -> io::Result<()> {
        match escape {
            CharEscape::Backspace => writer.write_all(br"\u0008"),
            CharEscape::FormFeed => writer.write_all(br"\u000c"),
            other => CompactFormatter.write_char_escape(writer, other),
        }
    }

    fn write_byte_array<W: ?Sized + Write>(&mut self, writer: &mut W, bytes: &[u8]) -> io::Result<()> {
        write!(writer, "\"{}\"", Base64Display::new(bytes, &STANDARD))
    }
}
