//! Replaces `metrics` in a build without that feature. Nothing can read a histogram, so it records nothing.

use std::time::Duration;

#[derive(Clone, Debug, Default)]
pub(crate) struct Histogram;

impl Histogram {
    pub fn doubling(_first_seconds: f64, _buckets: usize) -> Self {
        Self
    }

    pub fn for_requests() -> Self {
        Self
    }

    pub fn for_disk_sync() -> Self {
        Self
    }

    pub fn observe(&self, _took: Duration) {}
}
