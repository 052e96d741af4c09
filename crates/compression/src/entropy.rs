//! Recognizes data that is unlikely to compress.

/// This many random bytes have about 160 distinct values, and text or protobuf has fewer than 100.
const SAMPLE_BYTES: usize = 256;
const RANDOM_DISTINCT_MIN: usize = 128;

/// Whether a sample of `content` looks encrypted or already compressed.
#[doc(hidden)]
pub fn looks_random(content: &[u8]) -> bool {
    let mut is_seen = [false; 256];
    for byte in content.iter().rev().step_by((content.len() / SAMPLE_BYTES).max(1)).take(SAMPLE_BYTES) {
        is_seen[usize::from(*byte)] = true;
    }
    is_seen.iter().filter(|is_seen| **is_seen).count() >= RANDOM_DISTINCT_MIN
}
