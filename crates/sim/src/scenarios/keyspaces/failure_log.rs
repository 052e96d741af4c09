//! Records the failures of replicas. Their replacement would otherwise hide them from every other check.

use parking_lot::Mutex;
use std::fmt::{Debug, Write};
use std::sync::Arc;
use tracing::field::Field;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, fmt};

#[derive(Clone, Default)]
pub struct FailureLog(Arc<Mutex<Vec<String>>>);

impl FailureLog {
    /// Sets the process's subscriber, which also prints what `RUST_LOG` selects.
    pub fn install() -> Self {
        let log = Self::default();
        let failures = log.clone().with_filter(Targets::new().with_target("quorate_node::fleet", Level::ERROR));
        let printed = fmt::layer().with_ansi(false).with_filter(EnvFilter::from_default_env());
        tracing_subscriber::registry().with(failures).with(printed).init();
        log
    }

    /// The failures since the last call, except those of members that a keyspace's new zones exclude.
    pub fn take(&self) -> Vec<String> {
        self.0.lock().drain(..).filter(|failure| !failure.contains("outside the keyspace's zones")).collect()
    }
}

impl<S: Subscriber> Layer<S> for FailureLog {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| write!(text, "{field}={value:?} ").unwrap());
        self.0.lock().push(text);
    }
}
