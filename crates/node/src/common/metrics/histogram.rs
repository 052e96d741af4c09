//! A latency histogram that takes durations. It never reads a clock, so the simulation stays deterministic.

use prometheus::core::Metric as _;
use prometheus::proto::Metric;
use prometheus::{DEFAULT_BUCKETS, HistogramOpts, exponential_buckets};
use std::time::Duration;

/// A histogram of durations, in seconds. Clones share their counts. The default has Prometheus' default buckets.
#[derive(Clone, Debug)]
pub struct Histogram(prometheus::Histogram);

impl Default for Histogram {
    fn default() -> Self {
        Self::new(DEFAULT_BUCKETS)
    }
}

impl Histogram {
    /// A histogram with the given upper bounds.
    ///
    /// # Panics
    /// If the bounds are not increasing.
    pub fn new(bounds_seconds: &[f64]) -> Self {
        // A scrape replaces the name and the help text.
        let options = HistogramOpts::new("duration_seconds", "Durations.").buckets(bounds_seconds.to_vec());
        Self(prometheus::Histogram::with_opts(options).expect("bucket bounds are increasing"))
    }

    /// A histogram whose upper bounds double, as most of etcd's do.
    ///
    /// # Panics
    /// If an argument is not positive.
    pub fn doubling(first_seconds: f64, buckets: usize) -> Self {
        Self::new(&exponential_buckets(first_seconds, 2.0, buckets).expect("the arguments are positive"))
    }

    /// A histogram with etcd's buckets for requests: 0.1 ms to 52 s.
    pub fn for_requests() -> Self {
        Self::doubling(0.000_1, 20)
    }

    /// A histogram with etcd's buckets for disk writes and fsyncs: 1 ms to 8 s.
    pub fn for_disk_sync() -> Self {
        Self::doubling(0.001, 14)
    }

    /// Records one duration.
    pub fn observe(&self, took: Duration) {
        self.0.observe(took.as_secs_f64());
    }

    /// Whether nothing has been observed yet.
    pub fn is_empty(&self) -> bool {
        self.0.get_sample_count() == 0
    }

    /// Each bucket's upper bound in seconds, and its own count. The last bucket also counts the longer durations.
    pub fn buckets(&self) -> Vec<(f64, u64)> {
        let snapshot = self.snapshot();
        let histogram = snapshot.get_histogram();
        let mut counted = 0;
        let mut buckets = Vec::new();
        for bucket in histogram.get_bucket() {
            buckets.push((bucket.upper_bound(), bucket.cumulative_count() - counted));
            counted = bucket.cumulative_count();
        }
        if let Some((_, count)) = buckets.last_mut() {
            *count += histogram.get_sample_count() - counted;
        }
        buckets
    }

    /// A consistent copy of the buckets, the sum and the count.
    pub(super) fn snapshot(&self) -> Metric {
        self.0.metric()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::metrics::Scrape;

    #[test]
    fn buckets_are_cumulative_and_include_their_bound() {
        let histogram = Histogram::doubling(0.001, 2);
        assert!(histogram.is_empty());
        for millis in [1, 2, 3] {
            histogram.observe(Duration::from_millis(millis));
        }
        assert!(!histogram.is_empty());
        assert_eq!(histogram.buckets(), [(0.001, 1), (0.002, 2)]);
        let mut scrape = Scrape::default();
        scrape.histogram("h", "H.", &histogram);
        let expected = "# HELP h H.\n# TYPE h histogram\n\
                        h_bucket{le=\"0.001\"} 1\nh_bucket{le=\"0.002\"} 2\nh_bucket{le=\"+Inf\"} 3\n\
                        h_sum 0.006\nh_count 3\n";
        assert_eq!(scrape.encode(), expected);
    }

    #[test]
    fn durations_fall_into_the_smallest_matching_bucket() {
        let histogram = Histogram::for_disk_sync();
        for millis in [0, 1, 2, 3, 10_000] {
            histogram.observe(Duration::from_millis(millis));
        }
        let snapshot = histogram.snapshot();
        let snapshot = snapshot.get_histogram();
        let cumulative: Vec<_> = snapshot.get_bucket().iter().map(|bucket| bucket.cumulative_count()).collect();
        assert_eq!((&cumulative[..4], cumulative[13], snapshot.get_sample_count()), (&[2, 3, 4, 4][..], 4, 5));
        assert!((snapshot.get_sample_sum() - 10.006).abs() < 1e-9);
    }

    /// Queries select buckets by the text of the `le` label.
    #[test]
    fn doubled_bounds_have_no_rounding_error() {
        for (first_micros, buckets) in [(100_u64, 20), (1000, 14), (10_000, 15), (100_000, 13)] {
            let snapshot = Histogram::doubling(first_micros as f64 / 1e6, buckets).snapshot();
            let bounds: Vec<_> = snapshot.get_histogram().get_bucket().iter().map(|it| it.upper_bound()).collect();
            let exact: Vec<_> = (0..buckets).map(|index| (first_micros << index) as f64 / 1e6).collect();
            assert_eq!(bounds, exact);
        }
    }
}
