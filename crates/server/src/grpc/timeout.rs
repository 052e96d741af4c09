//! Parses the `grpc-timeout` header: at most eight digits followed by a unit.

use crate::request::headers::TIMEOUT_HEADER;
use http::HeaderMap;
use std::time::Duration;
use tonic::Status;

const DIGITS_MAX: usize = 8;

/// The client's timeout. Returns `None`, meaning no deadline, if the header is missing or malformed.
pub fn timeout(headers: &HeaderMap) -> Option<Duration> {
    parse(headers.get(TIMEOUT_HEADER)?.to_str().ok()?)
}

/// grpc-go's error for a call that outlives its timeout.
pub fn deadline_exceeded() -> Status {
    Status::deadline_exceeded("context deadline exceeded")
}

fn parse(text: &str) -> Option<Duration> {
    let (unit, digits) = text.as_bytes().split_last()?;
    let is_valid = (1..=DIGITS_MAX).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit);
    if !is_valid {
        return None;
    }
    let number = digits.iter().fold(0, |number, digit| number * 10 + u64::from(digit - b'0'));
    match unit {
        b'H' => Some(Duration::from_secs(number * 3600)),
        b'M' => Some(Duration::from_secs(number * 60)),
        b'S' => Some(Duration::from_secs(number)),
        b'm' => Some(Duration::from_millis(number)),
        b'u' => Some(Duration::from_micros(number)),
        b'n' => Some(Duration::from_nanos(number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_grpc_timeouts() {
        for (text, expected) in [
            ("1H", Some(Duration::from_secs(3600))),
            ("2M", Some(Duration::from_secs(120))),
            ("10S", Some(Duration::from_secs(10))),
            ("4999998u", Some(Duration::from_micros(4_999_998))),
            ("99999999m", Some(Duration::from_millis(99_999_999))),
            ("0n", Some(Duration::ZERO)),
            ("99999999H", Some(Duration::from_secs(99_999_999 * 3600))),
        ] {
            assert_eq!(parse(text), expected, "{text}");
        }
        for text in ["", "S", "1", "123456789S", "-1S", "+1S", "1.5S", "1s", "1 S", "1é"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
