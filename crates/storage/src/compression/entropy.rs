//! Saves the time of compressing records that are encrypted or already compressed.
//!
//! Random-looking bytes can still repeat, so such records are skipped only after several have failed to compress, and a
//! few are still tried. Other records are never skipped, however they are mixed with those.

use quorate_compression::looks_random;

/// After this many failures in a row, only one in this many records is tried.
const FAILURES_MAX: u32 = 32;

#[derive(Default)]
pub(crate) struct EntropyFilter {
    /// The random-looking records since one of them compressed.
    uncompressed: u32,
}

impl EntropyFilter {
    /// Calls `compress` unless it is very likely to return `None`.
    pub fn attempt<T>(&mut self, content: &[u8], compress: impl FnOnce() -> Option<T>) -> Option<T> {
        if !looks_random(content) {
            return compress();
        }
        let is_tried = self.uncompressed < FAILURES_MAX || self.uncompressed.is_multiple_of(FAILURES_MAX);
        let compressed = if is_tried { compress() } else { None };
        self.uncompressed = if compressed.is_some() { 0 } else { self.uncompressed.wrapping_add(1) };
        compressed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_random_looking_records_are_skipped_and_only_while_they_fail() {
        let random: Vec<u8> = (0..=255).collect();
        let mut filter = EntropyFilter::default();
        for _ in 0..=FAILURES_MAX {
            filter.attempt(&random, || None::<()>);
            assert!(filter.attempt(b"text", || Some(())).is_some());
        }
        let skipped = (0..1000).filter(|_| filter.attempt(&random, || Some(())).is_none());
        assert_eq!(skipped.count() as u32, FAILURES_MAX - 1);
    }
}
