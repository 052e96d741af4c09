//! What a long run has measured, and the figures that sum it up.

use std::ops::Range;
use std::time::Duration;

use crate::figure::Figure;
use crate::report::median;

/// Work beside the usual load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    Compaction,
    /// The upload of a backup's base, which the leader begins when it sees fit.
    Base,
    FullList,
    /// Until it serves again.
    KilledLeader,
    /// Until the new member votes and serves.
    ReplacedMember,
}

impl Event {
    pub const ALL: [Self; 5] = [Self::Compaction, Self::Base, Self::FullList, Self::KilledLeader, Self::ReplacedMember];

    pub fn name(self) -> &'static str {
        match self {
            Self::Compaction => "compaction",
            Self::Base => "backup base",
            Self::FullList => "full list",
            Self::KilledLeader => "killed leader",
            Self::ReplacedMember => "replaced member",
        }
    }
}

/// The largest value of any member at one time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    pub at: Duration,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
    pub backup_lag: Duration,
    pub has_backup_gap: bool,
}

/// All times count from the start of the run.
#[derive(Debug, Default)]
pub struct Record {
    pub length: Duration,
    /// When each write was due, and its latency, in milliseconds.
    writes: Vec<(f32, f32)>,
    pub events: Vec<(Event, Range<Duration>)>,
    pub samples: Vec<Sample>,
    pub watch_lag: Duration,
    pub failed_calls: u64,
}

fn millis(time: Duration) -> f32 {
    time.as_secs_f32() * 1e3
}

impl Record {
    pub fn new(length: Duration) -> Self {
        Self { length, ..Self::default() }
    }

    pub fn add_write(&mut self, due: Duration, latency: Duration) {
        self.writes.push((millis(due), millis(latency)));
    }

    /// In milliseconds, for each of `count` equal parts of the run that has any write.
    pub fn p99_over_time(&self, count: u32) -> Vec<(Duration, f64)> {
        let part = self.length / count;
        let mut parts = vec![Vec::new(); count as usize];
        for (due, latency) in &self.writes {
            parts[((due / millis(part)) as usize).min(count as usize - 1)].push(*latency);
        }
        (0..).zip(parts).filter_map(|(number, latencies)| Some((part * number + part / 2, p99(latencies)?))).collect()
    }

    /// Of the writes that were due during `event`, or during none. A killed leader hides the events that overlap it.
    fn p99_during(&self, event: Option<Event>) -> Option<f64> {
        let is_selected = |due: f32| {
            let current = self.events.iter().filter(|(_, span)| (millis(span.start)..millis(span.end)).contains(&due));
            let has = |event| current.clone().any(|(kind, _)| *kind == event);
            match event {
                Some(event) => has(event) && (event == Event::KilledLeader || !has(Event::KilledLeader)),
                None => current.count() == 0,
            }
        };
        p99(self.writes.iter().filter(|(due, _)| is_selected(*due)).map(|(_, latency)| *latency).collect())
    }

    /// The median of the last quarter, over that of the second. History and caches fill in the first.
    fn growth(&self, value: impl Fn(&Sample) -> u64) -> Option<f64> {
        let quarter = |number: u32| {
            let span = self.length / 4 * number..self.length / 4 * (number + 1);
            median(
                self.samples
                    .iter()
                    .filter(|sample| span.contains(&sample.at))
                    .map(|sample| value(sample) as f64)
                    .collect(),
            )
        };
        Some(quarter(3)? / quarter(1)?)
    }

    fn size_figures(&self, name: &str, bytes: fn(&Sample) -> u64) -> impl Iterator<Item = Figure> {
        let peak = self.samples.iter().map(bytes).max().map(|peak| Figure::size(format!("{name}: peak"), peak));
        peak.into_iter().chain(self.growth(bytes).map(|growth| Figure::new(format!("{name}: growth"), growth, "")))
    }

    /// An event that was too short to meet a write has no p99.
    pub fn figures(&self) -> Vec<Figure> {
        let rate = self.writes.len() as f64 / self.length.as_secs_f64();
        let mut figures =
            vec![Figure::new("writes", rate, "ops/s"), Figure::count("repeated calls", self.failed_calls)];
        figures.extend(self.p99_during(None).map(|p99| Figure::new("usual p99", p99, "ms")));
        for event in Event::ALL {
            let name = event.name();
            let lengths = self.events.iter().filter(|(kind, _)| *kind == event).map(|(_, span)| span.end - span.start);
            figures.extend(lengths.max().map(|longest| Figure::time(format!("{name}: longest"), longest)));
            figures.extend(self.p99_during(Some(event)).map(|p99| Figure::new(format!("{name}: p99"), p99, "ms")));
        }
        figures.extend(self.size_figures("memory", |sample| sample.memory_bytes));
        figures.extend(self.size_figures("disk", |sample| sample.disk_bytes));
        let backup_lag = self.samples.iter().map(|sample| sample.backup_lag).max();
        figures.extend(backup_lag.map(|lag| Figure::time("longest backup lag", lag)));
        figures.push(Figure::count("backup has a gap", self.samples.iter().any(|sample| sample.has_backup_gap).into()));
        figures.push(Figure::time("watch lag at the end", self.watch_lag));
        figures
    }
}

fn p99(mut latencies: Vec<f32>) -> Option<f64> {
    let rank = latencies.len() * 99 / 100;
    (!latencies.is_empty()).then(|| f64::from(*latencies.select_nth_unstable_by(rank, f32::total_cmp).1))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Writes take 2 ms, and 8 during a list. The disk grows throughout, and the memory only at first.
    pub fn example() -> Record {
        let second = Duration::from_secs;
        let mut record = Record::new(second(100));
        record.events.push((Event::FullList, second(40)..second(50)));
        for at in 0..100 {
            record.add_write(second(at), Duration::from_millis(if (40..50).contains(&at) { 8 } else { 2 }));
            let sample = Sample { at: second(at), memory_bytes: at.min(20), disk_bytes: at + 13, ..Sample::default() };
            record.samples.push(sample);
        }
        record
    }

    #[test]
    fn an_event_does_not_count_as_usual_and_a_warm_up_not_as_growth() {
        let figures = example().figures();
        let value = |name: &str| figures.iter().find(|figure| figure.name == name).map(|figure| figure.value.round());
        assert_eq!(
            [value("usual p99"), value("full list: p99"), value("compaction: p99")],
            [Some(2.0), Some(8.0), None]
        );
        assert_eq!([value("memory: growth"), value("disk: growth")], [Some(1.0), Some(2.0)]);
    }

    #[test]
    fn writes_that_wait_for_a_leader_count_only_for_that_event() {
        let mut record = example();
        let second = Duration::from_secs;
        record.events.extend([(Event::KilledLeader, second(40)..second(50)), (Event::Base, second(45)..second(60))]);
        let p99_during = |event| record.p99_during(Some(event));
        assert_eq!([Event::KilledLeader, Event::Base].map(p99_during), [Some(8.0), Some(2.0)]);
    }
}
