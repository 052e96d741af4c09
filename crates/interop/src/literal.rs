//! Booleans, integers and durations in the syntax of Go's `flag` package, shared by the server and the CLI.
//! Durations may also have days, weeks, spaces and spelled-out units.

use std::time::Duration;

/// The longest duration Go can represent, about 292 years. Adding it to an `Instant` cannot overflow.
pub const DURATION_MAX: Duration = Duration::from_nanos(i64::MAX as u64);

/// Parses `true`, `T`, `1`, `False` and the other spellings of `strconv.ParseBool`.
pub fn parse_boolean(text: &str) -> Option<bool> {
    match text {
        "true" | "1" | "t" | "T" | "TRUE" | "True" => Some(true),
        "false" | "0" | "f" | "F" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Parses `-5`, `10_000`, `0x10`, `0b11`, `0o17` or `017` (octal). The result is wide enough for both `i64` and `u64`.
pub fn parse_integer(text: &str) -> Option<i128> {
    let (is_negative, text) = split_sign(text);
    if text.starts_with('_') || text.ends_with('_') || text.contains("__") {
        return None;
    }
    let (radix, digits) = match text.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => (16, digits),
        Some(("0o" | "0O", digits)) => (8, digits),
        Some(("0b" | "0B", digits)) => (2, digits),
        _ if text.starts_with('0') && !text.contains(['8', '9']) => (8, text),
        _ => (10, text),
    };
    if digits.contains(['+', '-']) {
        return None;
    }
    let magnitude = i128::from_str_radix(&digits.replace('_', ""), radix).ok()?;
    Some(if is_negative { -magnitude } else { magnitude })
}

/// Parses `300ms`, `1.5s`, `1h30m`, `7d`, `2 hours` or `0`. A negative duration is read as zero, which is how Go's
/// timers treat it. A day has 24 hours. Months and years have no fixed length, and are rejected.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let (is_negative, mut rest) = split_sign(text);
    match rest {
        "" => return None,
        "0" => return Some(Duration::ZERO),
        _ => {}
    }
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut nanos = 0u64;
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        nanos = nanos.checked_add(to_nanos(number, unit.trim_matches(' '))?)?;
        rest = tail;
    }
    let duration = Duration::from_nanos(nanos);
    (duration <= DURATION_MAX).then_some(if is_negative { Duration::ZERO } else { duration })
}

/// Parses a positive TTL: a number of seconds, or a duration, which is rounded up to whole seconds.
pub fn parse_ttl_seconds(text: &str) -> Option<i64> {
    let from_duration = || i64::try_from(parse_duration(text)?.as_nanos().div_ceil(1_000_000_000)).ok();
    text.parse().ok().or_else(from_duration).filter(|seconds| *seconds > 0)
}

fn to_nanos(number: &str, unit: &str) -> Option<u64> {
    let mut scale: u64 = match unit {
        "ns" => 1,
        "us" | "µs" | "μs" => 1_000,
        "ms" => 1_000_000,
        "s" | "sec" | "secs" | "second" | "seconds" => 1_000_000_000,
        "m" | "min" | "mins" | "minute" | "minutes" => 60_000_000_000,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000_000_000,
        "d" | "day" | "days" => 86_400_000_000_000,
        "w" | "week" | "weeks" => 604_800_000_000_000,
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let whole: u64 = if whole.is_empty() && !fraction.is_empty() { 0 } else { whole.parse().ok()? };
    let mut nanos = whole.checked_mul(scale)?;
    for digit in fraction.chars() {
        scale /= 10;
        nanos = nanos.checked_add(u64::from(digit.to_digit(10)?) * scale)?;
    }
    Some(nanos)
}

fn split_sign(text: &str) -> (bool, &str) {
    (text.starts_with('-'), text.trim_prefix(['+', '-']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers() {
        for text in ["16", "+16", "1_6", "0x10", "0X_10", "0o20", "020", "0b10000"] {
            assert_eq!(parse_integer(text), Some(16), "{text}");
        }
        for (text, number) in [("0", 0), ("-0x1", -1), ("09", 9), ("18446744073709551615", u64::MAX.into())] {
            assert_eq!(parse_integer(text), Some(number), "{text}");
        }
        for text in ["", "-", "0x", "--1", "0x-1", "_1", "1_", "1__0", "1.0", "1e3", " 1", "1é"] {
            assert_eq!(parse_integer(text), None, "{text}");
        }
    }

    #[test]
    fn durations() {
        let valid =
            [("0", 0), ("-0", 0), ("-1s", 0), ("+300ms", 300), ("1h30m", 5_400_000), (".5s", 500), ("1.s", 1000)];
        for (text, millis) in valid {
            assert_eq!(parse_duration(text), Some(Duration::from_millis(millis)), "{text}");
        }
        for (text, go_text) in [("7d", "168h"), ("1.5d", "36h"), ("1w 1d", "192h"), ("1 hour 5 min", "1h5m")] {
            assert_eq!(parse_duration(text), Some(parse_duration(go_text).unwrap()), "{text}");
        }
        assert_eq!(parse_duration("2562047h47m16.854775807s"), Some(DURATION_MAX));
        for text in [
            "",
            "-",
            "5",
            "s",
            ".s",
            "5x",
            "1M",
            "1mo",
            "1y",
            "1 2s",
            "1s5",
            "1..2s",
            "2562048h",
            "9999999999999999999h",
        ] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }
}
