//! Undoes the backslash escapes of cqlsh's `COPY TO`.
//!
//! cqlsh formats text for display, which doubles each backslash and spells control characters as `\n` or `\x00`. It
//! then passes the text to Python's CSV writer, which writes a quote as `\"`. Since Python 3.10, that writer also
//! doubles each backslash again. The file does not say which version wrote it.

use std::borrow::Cow;
use std::io::BufRead;

use crate::Backslashes;
use crate::error::Stop;

/// Reads a whole file to decide how it is escaped.
///
/// One escape that cannot be doubled proves single escaping, but nothing proves double escaping: `CORP\\nancy` may hold
/// a backslash or a line break. A file that the two read differently, and that fits both, is an error.
pub(crate) fn detect_backslashes(text: impl BufRead) -> Result<Backslashes, Stop> {
    // The newline ends a run of backslashes at the end of the file.
    let mut text = text.chain(&b"\n"[..]);
    let mut line = 1;
    let mut first_double = None;
    // The length of the current run of backslashes.
    let mut run = 0_u64;
    loop {
        let buffer = text.fill_buf().map_err(|error| Stop::at(line, error))?;
        if buffer.is_empty() {
            break;
        }
        for &byte in buffer {
            if byte == b'\\' {
                run += 1;
                continue;
            }
            if run > u64::from(byte == b'"') {
                match (run % 4, byte) {
                    (1, b'"') | (0, _) | (2, b'n' | b'r' | b't' | b'x') => {}
                    _ => return Ok(Backslashes::Single),
                }
                first_double.get_or_insert(line);
            }
            run = 0;
            line += u64::from(byte == b'\n');
        }
        let count = buffer.len();
        text.consume(count);
    }
    let Some(line) = first_double else { return Ok(Backslashes::Single) };
    let message = "ambiguous backslashes: cqlsh escapes them once or twice, and this file fits both; pass --backslashes \
                   double if cqlsh ran on Python 3.10 or later, otherwise --backslashes single";
    Err(Stop::at(line, message))
}

pub(super) fn unescape(cell: &str, backslashes: Backslashes, separator: u8) -> Cow<'_, str> {
    match backslashes {
        _ if !cell.contains('\\') => cell.into(),
        Backslashes::Single => unescape_once(cell, separator).into(),
        Backslashes::Double => unescape_once(&unescape_once(cell, separator), separator).into(),
    }
}

/// A backslash that starts no known escape is kept.
fn unescape_once(mut rest: &str, separator: u8) -> String {
    let mut text = String::with_capacity(rest.len());
    while let Some((before, after)) = rest.split_once('\\') {
        let (byte, length) = match *after.as_bytes() {
            [b'n', ..] => (b'\n', 1),
            [b'r', ..] => (b'\r', 1),
            [b't', ..] => (b'\t', 1),
            [b'x', high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {
                (u8::from_str_radix(&after[1..3], 16).expect("two hexadecimal digits are a byte"), 3)
            }
            [byte, ..] if byte == separator || b"\\\"\r\n".contains(&byte) => (byte, 1),
            _ => (b'\\', 0),
        };
        text.push_str(before);
        text.push(byte.into());
        rest = &after[length..];
    }
    text + rest
}
