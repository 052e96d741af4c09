//! Splits a line of `txn` or `watch -i` into words, with etcdctl's quoting.
//!
//! A word is a double-quoted Go string, a single-quoted literal, or a run of non-whitespace that does not begin with a
//! quote. An unclosed quote is skipped.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use crate::error::{CliError, Exit};
use crate::go_compat::unquote_prefix;
use crate::input::excerpt;

/// Far more than any command takes. Parsing a word costs much more memory than its bytes.
const WORDS_MAX: usize = 4096;

/// Splits a line into words. Fails if there are too many, or if a double-quoted word has an invalid escape.
pub fn split(line: &[u8]) -> Result<Vec<OsString>, CliError> {
    let invalid = |message: String| CliError::new(Exit::InvalidInput, message);
    let mut words = Vec::new();
    let mut rest = line;
    while let Some(&first) = rest.first() {
        let end = match first {
            b'"' => double_quoted_end(rest),
            b'\'' => rest[1..].iter().position(|byte| *byte == b'\'').map(|at| at + 2),
            _ if first.is_ascii_whitespace() => None,
            _ => Some(rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len())),
        };
        // Whitespace or an unclosed quote.
        let Some(end) = end else {
            rest = &rest[1..];
            continue;
        };
        if words.len() == WORDS_MAX {
            return Err(invalid(format!("line is too long: more than {WORDS_MAX} words")));
        }
        let (word, tail) = rest.split_at(end);
        words.push(OsString::from_vec(match first {
            b'"' => unquote_prefix(word).ok_or_else(|| invalid(format!("bad quoted string {}", excerpt(word))))?.0,
            b'\'' => word[1..word.len() - 1].to_vec(),
            _ => word.to_vec(),
        }));
        rest = tail;
    }
    Ok(words)
}

/// Position after the closing quote.
fn double_quoted_end(text: &[u8]) -> Option<usize> {
    let mut escaped = false;
    for (at, byte) in text.iter().enumerate().skip(1) {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = true,
            b'"' => return Some(at + 1),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_split_as_etcdctl_splits_them() {
        let cases: &[(&str, &[&str])] = &[
            ("", &[]),
            ("put a b", &["put", "a", "b"]),
            ("  put\ta  b ", &["put", "a", "b"]),
            (r#"put a "x y""#, &["put", "a", "x y"]),
            ("put a 'x \"y'", &["put", "a", "x \"y"]),
            (r#"put a "x\n\"\x41""#, &["put", "a", "x\n\"A"]),
            (r#"put "a"b"#, &["put", "a", "b"]),
            (r#"put a"b c"#, &["put", "a\"b", "c"]),
            (r#"put a "x"#, &["put", "a", "x"]),
            (r#"put a """#, &["put", "a", ""]),
            ("put é 'ü'", &["put", "é", "ü"]),
        ];
        for (line, expected) in cases {
            assert_eq!(split(line.as_bytes()).unwrap(), *expected, "{line}");
        }
        assert_eq!(split(br#"put a "\q""#).unwrap_err().exit, Exit::InvalidInput);
        assert_eq!(split(&b"a ".repeat(WORDS_MAX + 1)).unwrap_err().exit, Exit::InvalidInput);
    }

    #[test]
    fn words_may_hold_any_bytes() {
        assert_eq!(split(br#""\xff\x00""#).unwrap(), [OsString::from_vec(vec![0xff, 0])]);
    }
}
