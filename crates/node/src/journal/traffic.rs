//! Counts the calls that the server finishes, and keeps the counts of the last hour.

use crate::common::ids::KeyspaceId;
use quorate_proto::peer::TrafficSample;
use quorate_proto::quorate_v1::TrafficInterval;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The length of a sample. Each ends at a multiple of it, so that those of different members can be added.
pub const INTERVAL: Duration = Duration::from_millis(INTERVAL_MILLIS);
pub(super) const INTERVAL_MILLIS: u64 = 5000;

/// An hour.
const SAMPLES_MAX: usize = 720;

/// The named keyspaces share this many samples, in equal parts. An idle one needs none.
const NAMED_SAMPLES_MAX: usize = 8 * SAMPLES_MAX;

/// A named keyspace keeps this many in any case, so that an open console misses none.
const NAMED_SAMPLES_MIN: usize = 4;

/// The upper bound of the first latency bucket. Each further one doubles it, up to 52 s.
const FIRST_BUCKET_MICROS: u64 = 100;
const BUCKETS: usize = 20;

/// The calls of one keyspace since the last sample. A call costs one atomic addition.
#[derive(Debug, Default)]
pub struct CallCounts {
    reads: [AtomicU64; BUCKETS],
    writes: [AtomicU64; BUCKETS],
    failed: AtomicU64,
    rejected: AtomicU64,
}

impl CallCounts {
    /// Counts a successful read.
    pub fn count_read(&self, took: Duration) {
        self.reads[bucket_of(took)].fetch_add(1, Relaxed);
    }

    /// Counts a successful write.
    pub fn count_write(&self, took: Duration) {
        self.writes[bucket_of(took)].fetch_add(1, Relaxed);
    }

    /// Counts a call that could not be served.
    pub fn count_failure(&self) {
        self.failed.fetch_add(1, Relaxed);
    }

    /// Counts a call that a limit has rejected.
    pub fn count_rejection(&self) {
        self.rejected.fetch_add(1, Relaxed);
    }

    /// Returns the counts and resets them. `None` if there was no call.
    pub fn take(&self) -> Option<TrafficSample> {
        let take = |count: &AtomicU64| if count.load(Relaxed) == 0 { 0 } else { count.swap(0, Relaxed) };
        let take_all = |buckets: &[AtomicU64; BUCKETS]| {
            let counts = buckets.each_ref().map(take);
            counts[..counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1)].to_vec()
        };
        let sample = TrafficSample {
            end_millis: 0,
            reads: take_all(&self.reads),
            writes: take_all(&self.writes),
            failed: take(&self.failed),
            rejected: take(&self.rejected),
        };
        (sample != TrafficSample::default()).then_some(sample)
    }
}

fn bucket_of(took: Duration) -> usize {
    let units = (took.as_micros() as u64).div_ceil(FIRST_BUCKET_MICROS);
    (units.next_power_of_two().ilog2() as usize).min(BUCKETS - 1)
}

/// The end of an interval that is nearest to a time.
pub(super) fn nearest_end(millis: u64) -> u64 {
    millis.saturating_add(INTERVAL_MILLIS / 2) / INTERVAL_MILLIS * INTERVAL_MILLIS
}

fn add(total: &mut TrafficSample, sample: &TrafficSample) {
    for (sums, counts) in [(&mut total.reads, &sample.reads), (&mut total.writes, &sample.writes)] {
        sums.resize(sums.len().max(counts.len().min(BUCKETS)), 0);
        sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    total.failed += sample.failed;
    total.rejected += sample.rejected;
}

#[derive(Default)]
pub(super) struct TrafficLog {
    /// Of all keyspaces together, including the intervals without calls.
    of_member: VecDeque<TrafficSample>,
    of_named: BTreeMap<KeyspaceId, NamedSamples>,
}

#[derive(Default)]
struct NamedSamples {
    /// Only the intervals with calls.
    samples: VecDeque<TrafficSample>,
    /// Until then, a missing sample may have been dropped.
    unknown_until_millis: u64,
}

impl TrafficLog {
    /// Takes the samples of the keyspaces that had calls.
    pub fn record(&mut self, end_millis: u64, samples: Vec<(KeyspaceId, TrafficSample)>) {
        let mut total = TrafficSample { end_millis, ..TrafficSample::default() };
        for (keyspace, sample) in samples {
            add(&mut total, &sample);
            if keyspace != KeyspaceId::DEFAULT {
                self.of_named.entry(keyspace).or_default().samples.push_back(TrafficSample { end_millis, ..sample });
            }
        }
        if self.of_member.len() == SAMPLES_MAX {
            self.of_member.pop_front();
        }
        self.of_member.push_back(total);

        let oldest_millis = self.of_member.front().map_or(0, |sample| sample.end_millis);
        let share = (NAMED_SAMPLES_MAX / self.of_named.len().max(1)).clamp(NAMED_SAMPLES_MIN, SAMPLES_MAX);
        self.of_named.retain(|_, NamedSamples { samples, unknown_until_millis }| {
            for dropped in samples.drain(..samples.len().saturating_sub(share)) {
                *unknown_until_millis = dropped.end_millis;
            }
            samples.shrink_to(share * 2);
            samples.back().is_some_and(|newest| newest.end_millis >= oldest_millis)
        });
    }

    /// The samples of a named keyspace, or of the whole member for the default one. Several may have the same end.
    pub fn recall(&self, keyspace: KeyspaceId, since_millis: u64) -> Vec<TrafficSample> {
        let is_recent = |sample: &TrafficSample| sample.end_millis >= since_millis;
        if keyspace == KeyspaceId::DEFAULT {
            return self.of_member.iter().filter(|sample| is_recent(sample)).cloned().collect();
        }
        let named = self.of_named.get(&keyspace);
        let unknown_until_millis = named.map_or(0, |named| named.unknown_until_millis);
        let ends = self.of_member.iter().map(|sample| sample.end_millis).filter(|end| *end > unknown_until_millis);
        let idle = ends.map(|end_millis| TrafficSample { end_millis, ..TrafficSample::default() });
        idle.chain(named.into_iter().flat_map(|named| named.samples.iter().cloned())).filter(is_recent).collect()
    }
}

/// Adds up the samples of each interval. Returns the intervals in order.
pub(super) fn combine(samples: impl Iterator<Item = TrafficSample>) -> Vec<TrafficInterval> {
    let mut totals: BTreeMap<u64, TrafficSample> = BTreeMap::new();
    for sample in samples {
        add(totals.entry(nearest_end(sample.end_millis)).or_default(), &sample);
    }
    let publish = |(end_millis, total): (u64, TrafficSample)| {
        let mut interval = TrafficInterval::default();
        interval.end_millis = end_millis;
        interval.reads = total.reads.iter().sum();
        interval.writes = total.writes.iter().sum();
        interval.read_p99_micros = p99_micros(&total.reads);
        interval.write_p99_micros = p99_micros(&total.writes);
        interval.failed = total.failed;
        interval.rejected = total.rejected;
        interval
    };
    totals.into_iter().map(publish).collect()
}

/// Interpolates within the bucket, which starts at half of its upper bound.
fn p99_micros(buckets: &[u64]) -> u64 {
    let mut rank = (buckets.iter().sum::<u64>() * 99).div_ceil(100);
    for (index, &count) in buckets.iter().enumerate().filter(|(_, count)| **count > 0) {
        if rank <= count {
            let half_micros = (FIRST_BUCKET_MICROS << index) / 2;
            return half_micros + half_micros * rank / count;
        }
        rank -= count;
    }
    0
}
