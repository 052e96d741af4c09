//! Booleans, integers and durations in the syntax of Go's `flag` package.
//! Durations may also have days, weeks, spaces and spelled-out units.

// These are wrappers, because cargo-semver-checks takes a re-export from another crate for a removal.

use quorate_interop::literal;
use std::time::Duration;

/// Parses `true`, `T`, `1`, `False` and the other spellings of `strconv.ParseBool`.
pub fn parse_boolean(text: &str) -> Option<bool> {
    literal::parse_boolean(text)
}

/// Parses `-5`, `10_000`, `0x10`, `0b11`, `0o17` or `017` (octal). The result is wide enough for both `i64` and `u64`.
pub fn parse_integer(text: &str) -> Option<i128> {
    literal::parse_integer(text)
}

/// Parses `300ms`, `1.5s`, `1h30m`, `7d`, `2 hours` or `0`. A negative duration is read as zero, which is how Go's
/// timers treat it. A day has 24 hours. Months and years have no fixed length, and are rejected.
pub fn parse_duration(text: &str) -> Option<Duration> {
    literal::parse_duration(text)
}

/// Parses a positive TTL: a number of seconds, or a duration, which is rounded up to whole seconds.
pub fn parse_ttl_seconds(text: &str) -> Option<i64> {
    literal::parse_ttl_seconds(text)
}
