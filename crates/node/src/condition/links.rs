//! What this member's probes have shown of its link to one peer.

use quorate_core::MemberId;
use quorate_proto::peer::{LinkCondition, LinkState, MemberCondition};
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

const WINDOW_SAMPLES: usize = 16;

/// A window ignores this many of its longest samples. A link that loses a fifth of its packets delays about six.
const OUTLIERS: usize = 2;

/// After one or two of these, a longer route is the usual one.
const USUAL_PERIOD: Duration = Duration::from_secs(1800);

/// The latest samples of a delay.
#[derive(Default)]
pub(super) struct Window(VecDeque<Duration>);

impl Window {
    pub fn record(&mut self, sample: Duration) {
        if self.0.len() == WINDOW_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(sample);
    }

    /// The longest sample that is no outlier.
    pub fn slow(&self) -> Duration {
        let mut samples = Vec::from_iter(self.0.iter().copied());
        samples.sort_unstable();
        samples.into_iter().nth_back(OUTLIERS).unwrap_or_default()
    }

    fn fastest(&self) -> Duration {
        self.0.iter().min().copied().unwrap_or_default()
    }
}

pub(crate) enum ProbeOutcome {
    Answered {
        round_trip: Duration,
        /// `None` if the peer's version reports none.
        condition: Option<MemberCondition>,
        cannot_dial_back: bool,
    },
    Unanswered,
    /// Nothing listens on the peer's port.
    Refused,
}

/// Whether a link delivers more than small requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LargePackets {
    #[default]
    Pass,
    /// A probe that tests this is late.
    InDoubt,
    Dropped,
}

#[derive(Default)]
pub(super) struct Link {
    /// Whether the latest probe has failed.
    pub is_down: bool,
    is_one_way: bool,
    pub large_packets: LargePackets,
    /// How many probes in a row were answered.
    pub answers: u64,
    pub round_trips: Window,
    usual: Option<Usual>,
    /// When the peer last answered, and what it reported.
    pub report: Option<(Instant, Option<MemberCondition>)>,
}

/// The fastest round trips of the current period and of the one before.
#[derive(Clone, Copy)]
struct Usual {
    since: Instant,
    current: Duration,
    previous: Duration,
}

impl Link {
    pub fn record(&mut self, outcome: ProbeOutcome) {
        match outcome {
            ProbeOutcome::Answered { round_trip, condition, cannot_dial_back } => {
                let now = Instant::now();
                self.is_down = false;
                self.is_one_way = cannot_dial_back;
                self.answers += 1;
                self.round_trips.record(round_trip);
                self.report = Some((now, condition));
                self.usual = Some(match self.usual {
                    Some(usual) if now - usual.since < USUAL_PERIOD => {
                        Usual { current: usual.current.min(round_trip), ..usual }
                    }
                    Some(usual) => Usual { since: now, current: round_trip, previous: usual.current },
                    None => Usual { since: now, current: round_trip, previous: round_trip },
                });
            }
            ProbeOutcome::Unanswered => {
                self.is_down = true;
                self.answers = 0;
            }
            // The peer may start again in another place.
            ProbeOutcome::Refused => *self = Self { is_down: true, ..Self::default() },
        }
    }

    pub fn state(&self) -> LinkState {
        if self.is_down {
            LinkState::Down
        } else if self.large_packets == LargePackets::Dropped {
            LinkState::DropsLargePackets
        } else if self.is_one_way {
            LinkState::OneWay
        } else {
            LinkState::Up
        }
    }

    pub fn reported(&self) -> Option<&MemberCondition> {
        self.report.as_ref()?.1.as_ref()
    }

    pub fn describe(&self, peer: MemberId) -> LinkCondition {
        LinkCondition {
            member_id: peer.get(),
            state: self.state().into(),
            slow_micros: micros(self.round_trips.slow()),
            fastest_micros: micros(self.round_trips.fastest()),
            usual_micros: self.usual.map_or(0, |usual| micros(usual.current.min(usual.previous))),
        }
    }
}

pub(super) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
