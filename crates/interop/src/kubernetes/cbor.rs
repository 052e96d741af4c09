//! Decodes CBOR (RFC 8949), in which the API server stores custom resources if `CBORServingAndStorage` is on.
//!
//! The API server writes strings as byte strings, and never uses indefinite lengths, which are rejected here.

use super::tree::{Budget, DecodeError, Node};

const MALFORMED: DecodeError = DecodeError::Malformed("CBOR");

/// Major types.
const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;

pub fn decode(mut input: &[u8], budget: &mut Budget) -> Result<Node, DecodeError> {
    let root = item(&mut input, budget, 0)?;
    if input.is_empty() { Ok(root) } else { Err(MALFORMED) }
}

fn item(input: &mut &[u8], budget: &mut Budget, depth: usize) -> Result<Node, DecodeError> {
    budget.spend(depth)?;
    let head = take(input, 1)?[0];
    let major = head >> 5;
    let minor = head & 31;
    let argument = match minor {
        0..24 => u64::from(minor),
        24..28 => take(input, 1 << (minor - 24))?.iter().fold(0, |number, byte| (number << 8) | u64::from(*byte)),
        _ => return Err(MALFORMED),
    };
    // A length is never used to reserve memory, so a false one only runs into the end of the input.
    let mut child = |input: &mut &[u8]| item(input, budget, depth + 1);
    Ok(match major {
        UNSIGNED => Node::literal(argument),
        NEGATIVE => Node::literal(-1 - i128::from(argument)),
        BYTES | TEXT => Node::string(take(input, argument)?),
        ARRAY => {
            let mut items = Vec::new();
            for _ in 0..argument {
                items.push(child(input)?);
            }
            Node::List(items)
        }
        MAP => {
            let mut entries = Vec::new();
            for _ in 0..argument {
                let Node::Text(name) = child(input)? else { return Err(MALFORMED) };
                entries.push((name, child(input)?));
            }
            Node::Map(entries)
        }
        TAG => child(input)?,
        _ => simple(minor, argument)?,
    })
}

fn simple(minor: u8, bits: u64) -> Result<Node, DecodeError> {
    Ok(match minor {
        20 => Node::literal(false),
        21 => Node::literal(true),
        22 | 23 => Node::literal("null"),
        25 => Node::float(half_precision(bits as u16)),
        26 => Node::float(f32::from_bits(bits as u32).into()),
        27 => Node::float(f64::from_bits(bits)),
        _ => return Err(MALFORMED),
    })
}

fn half_precision(bits: u16) -> f64 {
    let exponent = i32::from((bits >> 10) & 0x1f);
    let fraction = f64::from(bits & 0x3ff) / 1024.0;
    let magnitude = match exponent {
        0 => fraction * 2f64.powi(-14),
        31 if fraction == 0.0 => f64::INFINITY,
        31 => f64::NAN,
        _ => (1.0 + fraction) * 2f64.powi(exponent - 15),
    };
    if bits >> 15 == 0 { magnitude } else { -magnitude }
}

fn take<'a>(input: &mut &'a [u8], length: u64) -> Result<&'a [u8], DecodeError> {
    usize::try_from(length).ok().and_then(|length| input.split_off(..length)).ok_or(DecodeError::Truncated)
}
