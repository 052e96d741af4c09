//! Counts how often a run takes the paths that the node marks with `rare_path::reached`.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Debug;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::Context;
use tracing_subscriber::registry::LookupSpan;

pub(crate) const INCOMING_SNAPSHOT: &str = "incoming snapshot";
pub(crate) const DRILL: &str = "drill on a retired host";

/// The paths that a run with `--mix` must reach.
pub const REQUIRED: &[&str] = &[
    "early commit",
    "quiescence",
    "leadership transfer",
    "handover by a slow leader",
    "takeover from a leader that is gone",
    INCOMING_SNAPSHOT,
    "rollback",
    "recovery from the archive",
    "trash transfer",
    DRILL,
    "relation Same",
    "relation Successor",
    "relation Winner",
    "relation Superseded",
    "relation Rival",
    "relation Unrelated",
    "course Serve",
    "course Prevail",
    "course StayOut",
    "course StayOut, as an equal",
    "course Follow",
    "course Follow, with the trash",
];

/// Each seed has its own process.
static COUNTS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());

/// The part of a subscriber that counts.
pub fn layer<S: Subscriber + for<'a> LookupSpan<'a>>() -> impl Layer<S> {
    Counter.with_filter(Targets::new().with_target("quorate_node::rare_path", Level::TRACE))
}

/// The paths that this process has taken.
pub fn reached() -> Vec<String> {
    COUNTS.lock().keys().cloned().collect()
}

/// Notes a path of the simulator itself.
pub(crate) fn record(path: &str) {
    *COUNTS.lock().entry(path.to_owned()).or_default() += 1;
}

pub(crate) fn count(path: &str) -> u64 {
    COUNTS.lock().get(path).copied().unwrap_or(0)
}

struct Counter;

impl<S: Subscriber> Layer<S> for Counter {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        event.record(&mut |_: &Field, path: &dyn Debug| record(&format!("{path:?}")));
    }
}
