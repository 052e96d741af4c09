//! [`Absence`]: tells an outage from an election, or from a start.

use std::time::Duration;

pub(super) const SAMPLES_PER_ELECTION: u32 = 4;

/// For how many samples a peer, or a leader, has been missing.
#[derive(Default)]
pub(super) struct Absence {
    samples: u32,
    was_ever_present: bool,
}

impl Absence {
    /// Returns its length once it is longer than an election or a start should take.
    pub fn observe(&mut self, is_present: bool, interval: Duration) -> Option<Duration> {
        self.was_ever_present |= is_present;
        self.samples = if is_present { 0 } else { self.samples.saturating_add(1) };
        let elections = if self.was_ever_present { 2 } else { 10 };
        (self.samples > elections * SAMPLES_PER_ELECTION).then(|| interval * (self.samples - 1))
    }
}
