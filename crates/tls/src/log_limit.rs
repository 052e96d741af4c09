//! Rate-limits log lines about rejected connections. A member with an expired certificate may redial twice a second for
//! days.

use crate::handshake::HandshakeError;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// The limit across all remote addresses.
const LINES_PER_SECOND_MAX: u32 = 10;

/// How long repeats with the same address and cause are suppressed.
const REPEAT_AFTER: Duration = Duration::from_secs(60);

/// How many address and cause pairs are tracked. Beyond that, only the per-second limit applies.
const TRACKED_MAX: usize = 1024;

#[derive(Default)]
pub(crate) struct LogLimit(Mutex<LogState>);

#[derive(Default)]
struct LogState {
    window_start: Option<Instant>,
    lines: u32,
    suppressed: u64,
    /// When each address and cause pair was last logged, keyed by its hash.
    last_logged: HashMap<u64, Instant>,
}

impl LogLimit {
    /// Returns `None` if this rejection should be suppressed, or else the number suppressed since the last logged one.
    pub(crate) fn take(&self, from: Option<IpAddr>, error: &HandshakeError, now: Instant) -> Option<u64> {
        let mut state = self.0.lock();
        if state.window_start.is_none_or(|start| now.duration_since(start) >= Duration::from_secs(1)) {
            state.window_start = Some(now);
            state.lines = 0;
        }
        let cause = cause(from, error);
        let is_recent = |at: &Instant| now.duration_since(*at) < REPEAT_AFTER;
        if state.lines == LINES_PER_SECOND_MAX || state.last_logged.get(&cause).is_some_and(is_recent) {
            state.suppressed += 1;
            return None;
        }
        if state.last_logged.len() == TRACKED_MAX {
            state.last_logged.retain(|_, at| is_recent(at));
        }
        if state.last_logged.len() < TRACKED_MAX || state.last_logged.contains_key(&cause) {
            state.last_logged.insert(cause, now);
        }
        state.lines += 1;
        Some(std::mem::take(&mut state.suppressed))
    }
}

/// Hashes the address and the cause. Digits are ignored, because some messages contain a timestamp.
fn cause(from: Option<IpAddr>, error: &HandshakeError) -> u64 {
    let mut hasher = DefaultHasher::new();
    let text: String = error.to_string().chars().filter(|char| !char.is_ascii_digit()).collect();
    (from, error.reason as u8, text).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handshake::Reason;

    fn expired(after: u64) -> HandshakeError {
        HandshakeError::new(Reason::Expired, format!("the certificate has expired {after} seconds ago"))
    }

    fn address(number: u32) -> Option<IpAddr> {
        Some(IpAddr::from(number.to_be_bytes()))
    }

    #[test]
    fn lines_per_second_are_limited() {
        let limit = LogLimit::default();
        let start = Instant::now();
        let count = (0..100).filter(|from| limit.take(address(*from), &expired(1), start).is_some()).count();
        assert_eq!(count, LINES_PER_SECOND_MAX as usize);
        assert_eq!(limit.take(address(100), &expired(1), start + Duration::from_secs(1)), Some(90));
        assert_eq!(limit.take(address(101), &expired(1), start + Duration::from_secs(1)), Some(0));
    }

    #[test]
    fn repeated_rejections_are_logged_once_a_minute() {
        let limit = LogLimit::default();
        let start = Instant::now();
        let at = |half_seconds: u64| start + Duration::from_millis(500 * half_seconds);
        let lines: Vec<_> = (0..241).filter_map(|i| Some((i, limit.take(address(1), &expired(i), at(i))?))).collect();
        assert_eq!(lines, [(0, 0), (120, 119), (240, 119)], "two rejections a second for two minutes");
        // A different cause or a different address is logged immediately.
        let unknown = HandshakeError::new(Reason::UnknownIssuer, "not signed by a trusted CA");
        assert_eq!(limit.take(address(1), &unknown, at(241)), Some(0));
        assert_eq!(limit.take(address(2), &expired(241), at(241)), Some(0));
        assert_eq!(limit.take(None, &expired(241), at(241)), Some(0));
    }

    #[test]
    fn untracked_addresses_are_still_logged() {
        let limit = LogLimit::default();
        let start = Instant::now();
        let many = 2 * TRACKED_MAX as u32;
        let mut count = 0;
        for from in 0..many {
            // Ten a second, so that it takes longer than a minute.
            let now = start + Duration::from_millis(100 * u64::from(from));
            count += u32::from(limit.take(address(from), &expired(1), now).is_some());
        }
        assert_eq!(count, many);
        assert!(limit.0.lock().last_logged.len() <= TRACKED_MAX);
    }
}
