//! Undoes the backslash escapes of cqlsh's `COPY TO`.
//!
//! cqlsh formats text for display, which doubles each backslash and spells control characters as `\n` or `\x00`. It
//! then passes the text to Python's CSV writer, which writes a quote as `\"`. Since Python 3.10, that writer also
//! doubles each backslash again. The file does not say which version wrote it.

use std::borrow::Cow;
use std::io::BufRead;

use crate::Backslashes;
use crate::collector::Collector;
use crate::error::Stop;

/// Reads a whole file to decide how it is escaped.
///
/// One escape that cannot be doubled proves single escaping, but nothing proves double escaping. It is assumed, with a
/// warning, if every escape allows it. Text such as `C:\\new` makes that a mere guess, so it is an error instead.
pub(crate) fn detect_backslashes(text: impl BufRead, collector: &mut Collector<'_>) -> Result<Backslashes, Stop> {
    // The newline ends a run of backslashes at the end of the file.
    let mut text = text.chain(&b"\n"[..]);
    let mut line = 1;
    let mut first_double = None;
    let mut first_path = None;
    // The length of the current run of backslashes, and the bytes before it.
    let mut run = 0_u64;
    let mut before = [b' '; 3];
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
                let is_windows_path =
                    matches!(before, [a, b'A'..=b'Z' | b'a'..=b'z', b':'] if !a.is_ascii_alphanumeric());
                match (run % 4, byte) {
                    (1, b'"') | (0, _) => {}
                    (2, b'n' | b'r' | b't' | b'x') => first_path = first_path.or(is_windows_path.then_some(line)),
                    _ => return Ok(Backslashes::Single),
                }
                first_double.get_or_insert(line);
            }
            run = 0;
            before = [before[1], before[2], byte];
            line += u64::from(byte == b'\n');
        }
        let count = buffer.len();
        text.consume(count);
    }
    if let Some(line) = first_path {
        let message = "ambiguous backslashes: this line has either a Windows path or an escape after a colon; pass \
                       --backslashes double if cqlsh ran on Python 3.10+, otherwise --backslashes single";
        return Err(Stop::at(line, message));
    }
    let Some(line) = first_double else { return Ok(Backslashes::Single) };
    let message = r"reading \\n as a newline and \\\\ as one backslash, as cqlsh writes them on Python 3.10+";
    collector.warn(collector.at(line), format!("{message}; if that is wrong, pass --backslashes single"));
    Ok(Backslashes::Double)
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
