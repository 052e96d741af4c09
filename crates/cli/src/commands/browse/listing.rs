//! Prints a list of items in the simple, JSON or table format.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate_client::KeyValue;
use quorate_interop::kubernetes::Object;
use serde_json::{Value, json};
use std::fmt::Write as _;

use crate::context::Context;
use crate::error::{CliError, Exit};
use crate::go_compat::hex_escape;
use crate::output::{Format, decoded, plain_or_quoted, print_line, table, write};

/// An item of a [`Listing`] whose table has `N` columns.
pub trait Row<const N: usize> {
    /// One line of the simple format.
    fn line(&self, style: Style) -> String;
    fn cells(&self, style: Style) -> [String; N];
    fn json(&self, style: Style) -> Value;
}

/// How to print keys and values.
#[derive(Clone, Copy)]
pub struct Style {
    hex: bool,
    pub keys_only: bool,
    decode: bool,
}

impl Style {
    /// The bytes on one line, in a form that cannot control the terminal.
    pub fn text(self, bytes: &[u8]) -> String {
        if self.hex {
            return bytes.iter().copied().flat_map(hex_escape).map(char::from).collect();
        }
        plain_or_quoted(bytes)
    }

    /// The Kubernetes object in a value, with `--decode`.
    pub fn object(self, kv: &KeyValue) -> Option<Object> {
        if self.decode { decoded::object(kv) } else { None }
    }

    /// A key-value pair with the field names of `get -w json`.
    pub fn json(self, kv: &KeyValue) -> Value {
        let mut json = json!({
            "key": base64(&kv.key),
            "create_revision": kv.create_revision,
            "mod_revision": kv.mod_revision,
            "version": kv.version,
            "lease": kv.lease,
        });
        if !self.keys_only {
            json["value"] = base64(&kv.value).into();
        }
        json
    }
}

pub fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// A lease id as other commands take it, or nothing.
pub fn lease(id: i64) -> String {
    if id == 0 { String::new() } else { format!("{id:016x}") }
}

/// The simple format is printed at once. The others are collected until [`Listing::finish`].
pub struct Listing<const N: usize> {
    format: Format,
    style: Style,
    /// The name of the JSON array.
    name: &'static str,
    titles: [&'static str; N],
    rows: Vec<[String; N]>,
    /// The elements of the JSON array, as text.
    json: String,
    /// Further members of the JSON object, each followed by a comma.
    fields: String,
}

impl<const N: usize> Listing<N> {
    /// Fails if `--write-out` names an unsupported format.
    pub fn new(context: &Context, name: &'static str, titles: [&'static str; N]) -> Result<Self, CliError> {
        let format = context.options.write_out;
        let style = Style { hex: context.options.hex, keys_only: false, decode: false };
        if matches!(format, Format::Fields | Format::Protobuf) {
            return Err(CliError::new(Exit::BadFeature, "--write-out must be simple, json or table"));
        }
        Ok(Self { format, style, name, titles, rows: Vec::new(), json: String::new(), fields: String::new() })
    }

    pub fn keys_only(self, keys_only: bool) -> Self {
        Self { style: Style { keys_only, ..self.style }, ..self }
    }

    /// Fails if the format cannot show decoded values.
    pub fn decode(self, decode: bool) -> Result<Self, CliError> {
        if decode {
            decoded::check_options(self.format, self.style.hex)?;
        }
        Ok(Self { style: Style { decode, ..self.style }, ..self })
    }

    pub fn with_fields(self, fields: String) -> Self {
        Self { fields, ..self }
    }

    pub fn add(&mut self, items: &[impl Row<N>]) -> Result<(), CliError> {
        match self.format {
            Format::Table => self.rows.extend(items.iter().map(|item| item.cells(self.style))),
            Format::Json => {
                for item in items {
                    let comma = if self.json.is_empty() { "" } else { "," };
                    write!(self.json, "{comma}{}", item.json(self.style)).expect("writing to a String cannot fail");
                }
            }
            Format::Simple | Format::Fields | Format::Protobuf => {
                let lines: String = items.iter().map(|item| item.line(self.style) + "\n").collect();
                write(lines.as_bytes(), std::io::stdout().lock())?;
            }
        }
        Ok(())
    }

    /// `more` is whether `--limit` ended the result early.
    pub fn finish(self, revision: i64, more: bool) -> Result<(), CliError> {
        let Self { name, json, fields, .. } = &self;
        match self.format {
            Format::Json => {
                print_line(format_args!(r#"{{"revision":{revision},{fields}"{name}":[{json}],"more":{more}}}"#))
            }
            Format::Table => {
                let mut out = Vec::new();
                table::draw(&self.titles, &self.rows, &mut out);
                write(&out, std::io::stdout().lock())
            }
            Format::Simple | Format::Fields | Format::Protobuf => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_printable_text_is_printed_as_it_is() {
        let cases: &[(&[u8], &str)] = &[
            (b"a/b c", "a/b c"),
            (br#"{"path":"C:\\"}"#, r#"{"path":"C:\\"}"#),
            ("größe".as_bytes(), "größe"),
            (b"", r#""""#),
            (br#""a""#, r#""\"a\"""#),
            (b"a\nb", r#""a\nb""#),
            (b"\x1b[2J", r#""\x1b[2J""#),
            (b"\xff", r#""\xff""#),
            ("a\u{202e}b".as_bytes(), r#""a\u202eb""#),
        ];
        for (bytes, expected) in cases {
            assert_eq!(Style { hex: false, keys_only: false, decode: false }.text(bytes), *expected);
        }
        assert_eq!(Style { hex: true, keys_only: false, decode: false }.text(b"a\n"), r"\x61\x0a");
    }
}
