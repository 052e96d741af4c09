//! Go's text formats, which etcdctl users and their scripts depend on: quoted strings, integers, durations, sizes and
//! process errors.
//!
//! Output matches Go 1.2x for every value that the commands print.

use std::fmt::Write as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use quorate_interop::literal;
use quorate_interop::printable::is_printable;

/// A parse error with Go's wording.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseError(String);

/// `%q`: a double-quoted Go string. Bytes that are not UTF-8 appear as `\xNN`.
pub fn quote(bytes: &[u8]) -> String {
    let mut quoted = String::with_capacity(bytes.len() + 2);
    quoted.push('"');
    for chunk in bytes.utf8_chunks() {
        let mut rest = chunk.valid();
        while let Some(special) = rest.bytes().position(|byte| !matches!(byte, b' ' | b'!' | b'#'..=b'[' | b']'..=b'~'))
        {
            quoted.push_str(&rest[..special]);
            let mut chars = rest[special..].chars();
            quote_char(chars.next().expect("a character begins there"), &mut quoted);
            rest = chars.as_str();
        }
        quoted.push_str(rest);
        chunk.invalid().iter().for_each(|byte| quoted.extend(hex_escape(*byte).map(char::from)));
    }
    quoted.push('"');
    quoted
}

fn quote_char(c: char, quoted: &mut String) {
    match c {
        '"' => quoted.push_str("\\\""),
        '\\' => quoted.push_str("\\\\"),
        '\x07' => quoted.push_str("\\a"),
        '\x08' => quoted.push_str("\\b"),
        '\x0c' => quoted.push_str("\\f"),
        '\n' => quoted.push_str("\\n"),
        '\r' => quoted.push_str("\\r"),
        '\t' => quoted.push_str("\\t"),
        '\x0b' => quoted.push_str("\\v"),
        _ if is_printable(c) => quoted.push(c),
        _ if c < ' ' || c == '\x7f' => quoted.extend(hex_escape(c as u8).map(char::from)),
        _ if u32::from(c) < 0x1_0000 => push(quoted, format_args!("\\u{:04x}", u32::from(c))),
        _ => push(quoted, format_args!("\\U{:08x}", u32::from(c))),
    }
}

/// `\xNN`.
#[inline]
pub(crate) fn hex_escape(byte: u8) -> [u8; 4] {
    let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
    [b'\\', b'x', digit(byte >> 4), digit(byte & 0xf)]
}

fn push(text: &mut String, arguments: std::fmt::Arguments<'_>) {
    text.write_fmt(arguments).expect("writing to a String cannot fail");
}

/// Reads a quoted Go string, `"..."` or `` `...` ``, from the start of `text`; returns its bytes and the rest of the
/// text. `None` if there is no complete quoted string.
pub(crate) fn unquote_prefix(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    if let Some(raw) = text.strip_prefix(b"`") {
        let end = raw.iter().position(|byte| *byte == b'`')?;
        return Some((raw[..end].to_vec(), &raw[end + 1..]));
    }
    let mut rest = text.strip_prefix(b"\"")?;
    let mut value = Vec::new();
    loop {
        match *rest.split_off_first()? {
            b'"' => return Some((value, rest)),
            b'\\' => rest = unescape(rest, &mut value)?,
            b'\n' => return None,
            byte => value.push(byte),
        }
    }
}

/// Decodes the escape sequence that follows a backslash.
fn unescape<'a>(text: &'a [u8], value: &mut Vec<u8>) -> Option<&'a [u8]> {
    let (first, rest) = text.split_first()?;
    let simple = match char::from(*first) {
        'a' => 0x07,
        'b' => 0x08,
        'f' => 0x0c,
        'n' => b'\n',
        'r' => b'\r',
        't' => b'\t',
        'v' => 0x0b,
        '\\' => b'\\',
        '"' => b'"',
        'x' => return number(rest, 2, 16).and_then(|(n, rest)| byte(n, value).map(|()| rest)),
        '0'..='7' => return number(text, 3, 8).and_then(|(n, rest)| byte(n, value).map(|()| rest)),
        'u' => return number(rest, 4, 16).and_then(|(n, rest)| scalar(n, value).map(|()| rest)),
        'U' => return number(rest, 8, 16).and_then(|(n, rest)| scalar(n, value).map(|()| rest)),
        _ => return None,
    };
    value.push(simple);
    Some(rest)
}

fn number(text: &[u8], digits: usize, radix: u32) -> Option<(u32, &[u8])> {
    let (head, rest) = text.split_at_checked(digits)?;
    let head = str::from_utf8(head).ok()?;
    let all_digits = head.chars().all(|c| c.is_digit(radix));
    all_digits.then(|| u32::from_str_radix(head, radix).ok().map(|n| (n, rest)))?
}

fn byte(number: u32, value: &mut Vec<u8>) -> Option<()> {
    value.push(u8::try_from(number).ok()?);
    Some(())
}

fn scalar(number: u32, value: &mut Vec<u8>) -> Option<()> {
    value.extend_from_slice(char::from_u32(number)?.encode_utf8(&mut [0; 4]).as_bytes());
    Some(())
}

/// `strconv.ParseInt(text, radix, 64)`.
pub(crate) fn parse_int(text: &str, radix: u32) -> Result<i64, ParseError> {
    i64::from_str_radix(text, radix).map_err(|error| unparsable("ParseInt", text, &error))
}

/// `strconv.ParseUint(text, radix, 64)`.
pub(crate) fn parse_uint(text: &str, radix: u32) -> Result<u64, ParseError> {
    // Rust's parser accepts a leading plus; Go's does not.
    let text_without_sign = if text.starts_with('+') { "" } else { text };
    u64::from_str_radix(text_without_sign, radix).map_err(|error| unparsable("ParseUint", text, &error))
}

fn unparsable(function: &str, text: &str, error: &std::num::ParseIntError) -> ParseError {
    use std::num::IntErrorKind;
    let what = match error.kind() {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
        _ => "invalid syntax",
    };
    ParseError(format!("strconv.{function}: parsing {}: {what}", quote(text.as_bytes())))
}

/// `strconv.ParseBool`.
pub fn parse_bool(text: &str) -> Result<bool, ParseError> {
    literal::parse_boolean(text)
        .ok_or_else(|| ParseError(format!("strconv.ParseBool: parsing {}: invalid syntax", quote(text.as_bytes()))))
}

/// The value of an integer flag: `1000`, `1_000`, `0x3e8`.
pub(crate) fn parse_flag_integer<T: TryFrom<i128>>(text: &str) -> Result<T, ParseError> {
    let malformed = |reason| ParseError(format!("strconv.ParseInt: parsing {}: {reason}", quote(text.as_bytes())));
    let number = literal::parse_integer(text).ok_or_else(|| malformed("invalid syntax"))?;
    T::try_from(number).map_err(|_| malformed("value out of range"))
}

/// `time.ParseDuration`: `1.5s`, `2m30s`, `0`. A negative duration is read as zero.
pub fn parse_duration(text: &str) -> Result<Duration, ParseError> {
    literal::parse_duration(text)
        .ok_or_else(|| ParseError(format!("time: invalid duration {}", quote(text.as_bytes()))))
}

/// `time.Duration.String`: `1.5s`, `2m30s`, `512.3µs`.
pub(crate) fn duration(duration: Duration) -> String {
    let nanos = duration.as_nanos();
    match nanos {
        0 => "0s".to_owned(),
        1..1_000 => format!("{nanos}ns"),
        1_000..1_000_000 => format!("{}µs", decimal(nanos, 3)),
        1_000_000..1_000_000_000 => format!("{}ms", decimal(nanos, 6)),
        _ => {
            let minutes = nanos / 60_000_000_000;
            let nanos = nanos % 60_000_000_000;
            let seconds = decimal(nanos, 9);
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{seconds}s"),
                (0, minutes) => format!("{minutes}m{seconds}s"),
                (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
            }
        }
    }
}

/// Formats `value / 10^places` without trailing zeros.
fn decimal(value: u128, places: usize) -> String {
    let scale = 10_u128.pow(u32::try_from(places).expect("places is at most 9"));
    let fraction = format!("{:0places$}", value % scale);
    match fraction.trim_end_matches('0') {
        "" => (value / scale).to_string(),
        fraction => format!("{}.{fraction}", value / scale),
    }
}

/// Formats a byte count in SI units: `25 kB`, `1.5 MB`.
pub fn human_bytes(bytes: u64) -> String {
    const NAMES: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let power = usize::try_from(bytes.ilog(1000)).expect("at most 6");
    let scale = 1000_u128.pow(bytes.ilog(1000));
    let tenths = (u128::from(bytes) * 10 + scale / 2) / scale;
    if tenths < 100 {
        format!("{}.{} {}", tenths / 10, tenths % 10, NAMES[power])
    } else {
        // Round half to even, like Go's `%.0f`.
        let whole = tenths / 10;
        let rest = tenths % 10;
        let up = rest > 5 || (rest == 5 && whole % 2 == 1);
        format!("{} {}", whole + u128::from(up), NAMES[power])
    }
}

/// Formats an OS error as Go does: in lower case and without the error number.
pub fn os_error(error: &std::io::Error) -> String {
    let text = error.to_string();
    let words = text.split(" (os error").next().unwrap_or_default();
    let mut letters = words.chars();
    letters.next().map_or_else(String::new, |first| first.to_lowercase().chain(letters).collect())
}

/// `os.ProcessState.String`: `exit status 1`, `signal: killed`.
pub(crate) fn exit_status(status: ExitStatus) -> String {
    let Some(signal) = status.signal() else { return format!("exit status {}", status.code().unwrap_or_default()) };
    // Linux numbers of the signals that commonly terminate a process.
    let name = match signal {
        1 => "hangup",
        2 => "interrupt",
        3 => "quit",
        6 => "aborted",
        9 => "killed",
        11 => "segmentation fault",
        13 => "broken pipe",
        14 => "alarm clock",
        15 => "terminated",
        _ => return format!("signal: signal {signal}"),
    };
    format!("signal: {name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn os_errors_use_go_wording() {
        let error = std::fs::File::open("/nonexistent/x").unwrap_err();
        assert_eq!(os_error(&error), "no such file or directory");
    }

    #[test]
    fn quoted_strings_are_go_strings() {
        let cases: &[(&[u8], &str)] = &[
            (b"", r#""""#),
            (b"a \"b\" \\ 'c'", r#""a \"b\" \\ 'c'""#),
            (b"\x00\x07\x08\t\n\x0b\x0c\r\x1f\x7f", r#""\x00\a\b\t\n\v\f\r\x1f\x7f""#),
            (b"x\xffy\xe2\x82", r#""x\xffy\xe2\x82""#),
            ("é€𝄞".as_bytes(), r#""é€𝄞""#),
            ("e\u{301}\u{a0}\u{feff}\u{2028}".as_bytes(), "\"e\u{301}\\u00a0\\ufeff\\u2028\""),
            ("\u{e0001}".as_bytes(), r#""\U000e0001""#),
        ];
        for (bytes, expected) in cases {
            assert_eq!(quote(bytes), *expected);
            assert_eq!(unquote_prefix(expected.as_bytes()), Some((bytes.to_vec(), &b""[..])), "{expected}");
        }
    }

    #[test]
    fn quoted_strings_are_read_up_to_their_end() {
        let whole =
            [(r#""a" b"#, "a", " b"), ("`a\\n` b", "a\\n", " b"), (r#""\x41\101\u00e9\U0001D11E""#, "AAé𝄞", "")];
        for (text, value, rest) in whole {
            assert_eq!(unquote_prefix(text.as_bytes()), Some((value.as_bytes().to_vec(), rest.as_bytes())), "{text}");
        }
        let broken =
            ["\"a", "`a", "a", "'a'", r#""\q""#, r#""\x4""#, r#""\x+1""#, r#""\400""#, r#""\ud800""#, "\"a\nb\""];
        for text in broken {
            assert_eq!(unquote_prefix(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn integer_errors_use_go_wording() {
        let error = |text: &str| parse_int(text, 16).unwrap_err().to_string();
        assert_eq!(parse_int("-7f", 16), Ok(-127));
        assert_eq!(error("zz"), r#"strconv.ParseInt: parsing "zz": invalid syntax"#);
        assert_eq!(error(""), r#"strconv.ParseInt: parsing "": invalid syntax"#);
        assert_eq!(error("8000000000000000"), r#"strconv.ParseInt: parsing "8000000000000000": value out of range"#);
        assert_eq!(parse_uint("ffffffffffffffff", 16), Ok(u64::MAX));
        assert_eq!(parse_uint("+1", 16).unwrap_err().to_string(), r#"strconv.ParseUint: parsing "+1": invalid syntax"#);
    }

    #[test]
    fn durations() {
        let cases: &[(&str, u64, &str)] = &[
            ("0", 0, "0s"),
            ("1ns", 1, "1ns"),
            ("1.5us", 1_500, "1.5µs"),
            ("1.860862ms", 1_860_862, "1.860862ms"),
            ("1.000502561s", 1_000_502_561, "1.000502561s"),
            ("100ms", 100_000_000, "100ms"),
            ("5s", 5_000_000_000, "5s"),
            ("1m30s", 90_000_000_000, "1m30s"),
            ("2h", 7_200_000_000_000, "2h0m0s"),
            ("1h0.5s", 3_600_500_000_000, "1h0m0.5s"),
        ];
        for (text, nanos, canonical) in cases {
            let parsed = parse_duration(text).unwrap();
            assert_eq!(parsed, Duration::from_nanos(*nanos), "{text}");
            assert_eq!(duration(parsed), *canonical);
        }
        for text in ["", "5", "s", ".s", "1x", "1..2s", "9999999999999999999h"] {
            assert_eq!(
                parse_duration(text).unwrap_err().to_string(),
                format!("time: invalid duration {}", quote(text.as_bytes()))
            );
        }
    }

    #[test]
    fn sizes() {
        let cases = [
            (0, "0 B"),
            (9, "9 B"),
            (10, "10 B"),
            (999, "999 B"),
            (1_000, "1.0 kB"),
            (9_949, "9.9 kB"),
            (9_950, "10 kB"),
            (20_480, "20 kB"),
            (24_576, "25 kB"),
            (2_147_483_648, "2.1 GB"),
            (u64::MAX, "18 EB"),
        ];
        for (bytes, expected) in cases {
            assert_eq!(human_bytes(bytes), expected);
        }
    }
}
