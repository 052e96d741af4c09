//! Prints a tree as YAML, much as kubectl does. Every character that is not visible is escaped.

use super::tree::Node;
use crate::printable::is_printable;

/// Indentation can make the output far larger than the input.
const OUTPUT_BYTES_MAX: usize = 16 << 20;

/// The field of `managedFields` that lists what a manager owns. It gets one line, because it is often most of the
/// object.
const OWNED_FIELDS: &str = "fieldsV1";

/// Words that YAML 1.1 reads as a boolean or as null.
const RESERVED: &[&str] = &["true", "false", "null", "yes", "no", "on", "off", "y", "n"];

/// The output has reached its limit.
struct Full;

pub fn document(root: &Node) -> String {
    let mut out = String::new();
    match block(root, 0, &mut out) {
        Ok(()) => out.push('\n'),
        Err(Full) => out.push_str("\n# The rest is not shown, because the output exceeds 16 MiB.\n"),
    }
    out
}

/// Writes `node` from the current position, which is in column `indent` if it is a map or a list.
fn block(node: &Node, indent: usize, out: &mut String) -> Result<(), Full> {
    match node {
        Node::Map(entries) if !entries.is_empty() => {
            for (index, (name, value)) in entries.iter().enumerate() {
                if index > 0 {
                    new_line(indent, out)?;
                }
                entry(name, value, indent, out)?;
            }
        }
        Node::List(items) if !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    new_line(indent, out)?;
                }
                out.push_str("- ");
                block(item, indent + 2, out)?;
            }
        }
        Node::Text(text) if fits_block_scalar(text) => {
            out.push_str(if text.ends_with('\n') { "|" } else { "|-" });
            for line in text.lines() {
                new_line(if line.is_empty() { 0 } else { indent }, out)?;
                out.push_str(line);
            }
        }
        _ => out.push_str(&one_line(node)),
    }
    Ok(())
}

fn entry(name: &str, value: &Node, indent: usize, out: &mut String) -> Result<(), Full> {
    out.push_str(&scalar(name));
    out.push(':');
    let inner = match value {
        _ if name == OWNED_FIELDS => {
            out.push(' ');
            flow(value, out);
            return Ok(());
        }
        Node::Map(entries) if !entries.is_empty() => indent + 2,
        Node::List(items) if !items.is_empty() => indent,
        _ => {
            out.push(' ');
            return block(value, indent + 2, out);
        }
    };
    new_line(inner, out)?;
    block(value, inner, out)
}

fn new_line(indent: usize, out: &mut String) -> Result<(), Full> {
    if out.len() > OUTPUT_BYTES_MAX {
        return Err(Full);
    }
    out.push('\n');
    out.extend(std::iter::repeat_n(' ', indent));
    Ok(())
}

/// Whether the text has several lines and reads back unchanged from a `|` block without further indicators.
fn fits_block_scalar(text: &str) -> bool {
    let body = text.trim_suffix('\n');
    body.contains('\n')
        && body.trim() == body
        && body.chars().all(|character| matches!(character, '\n' | '\t') || is_printable(character))
}

pub fn one_line(node: &Node) -> String {
    if let Node::Text(text) = node {
        return scalar(text);
    }
    let mut out = String::new();
    flow(node, &mut out);
    out
}

fn flow(node: &Node, out: &mut String) {
    match node {
        Node::Literal(literal) => out.push_str(literal),
        Node::Text(text) => out.push_str(&quoted(text)),
        Node::List(items) => {
            out.push('[');
            for (index, item) in items.iter().enumerate() {
                out.push_str(if index > 0 { ", " } else { "" });
                flow(item, out);
            }
            out.push(']');
        }
        Node::Map(entries) => {
            out.push('{');
            for (index, (name, value)) in entries.iter().enumerate() {
                out.push_str(if index > 0 { ", " } else { "" });
                out.push_str(&quoted(name));
                out.push_str(": ");
                flow(value, out);
            }
            out.push('}');
        }
    }
}

/// The text on one line, in quotes unless YAML certainly reads it as that text.
pub fn scalar(text: &str) -> String {
    let is_ordinary = |byte: u8| byte.is_ascii_alphanumeric() || b" ()+,-./:=@_".contains(&byte);
    let is_plain = text.bytes().all(is_ordinary)
        && !text.contains(": ")
        && !text.ends_with([' ', ':'])
        && match text.bytes().next() {
            Some(b'a'..=b'z' | b'A'..=b'Z' | b'/') => !RESERVED.iter().any(|word| word.eq_ignore_ascii_case(text)),
            Some(b'0'..=b'9') => !may_be_number_or_time(text),
            Some(_) | None => false,
        };
    if is_plain { text.to_owned() } else { quoted(text) }
}

/// False for quantities such as `64Mi`, and for UIDs.
fn may_be_number_or_time(text: &str) -> bool {
    let has_unit =
        text.contains(|it: char| it.is_ascii_alphabetic() && !it.is_ascii_hexdigit() && !"oOxX".contains(it));
    text.contains(':') || !has_unit && text.matches('-').count() < 4
}

pub fn quoted(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for character in text.chars() {
        match character {
            '"' | '\\' => out.extend(['\\', character]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            _ if is_printable(character) => out.push(character),
            '\0'..='\u{ffff}' => out.push_str(&format!("\\u{:04x}", u32::from(character))),
            _ => out.push_str(&format!("\\U{:08x}", u32::from(character))),
        }
    }
    out.push('"');
    out
}
