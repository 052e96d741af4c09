//! A chronological log of an episode.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The timeline of one episode. Each line is also printed immediately.
#[derive(Debug)]
pub struct Timeline {
    epoch: Instant,
    /// The start of every line that this handle logs.
    label: String,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    lines: Vec<String>,
    violations: Vec<String>,
}

impl Timeline {
    /// Starts an empty timeline.
    pub fn start() -> Timeline {
        Timeline { epoch: Instant::now(), label: String::new(), state: Arc::default() }
    }

    /// Returns a handle to the same timeline that starts each line with the keyspace's name, if there is one.
    pub fn for_keyspace(&self, keyspace: Option<&str>) -> Timeline {
        let label = keyspace.map(|name| format!("{name}: ")).unwrap_or_default();
        Timeline { epoch: self.epoch, label, state: self.state.clone() }
    }

    /// The start time.
    pub fn epoch(&self) -> Instant {
        self.epoch
    }

    /// The time since the start.
    pub fn now(&self) -> Duration {
        self.epoch.elapsed()
    }

    /// Logs a line.
    pub fn log(&self, text: &str) {
        let line = format!("{:8.2} s  {}{text}", self.now().as_secs_f64(), self.label);
        println!("{line}");
        self.locked(|state| state.lines.push(line));
    }

    /// Records and logs a violation by the server.
    pub fn violation(&self, text: String) {
        self.log(&format!("VIOLATION: {text}"));
        self.locked(|state| state.violations.push(format!("{}{text}", self.label)));
    }

    /// Returns all violations so far.
    pub fn violations(&self) -> Vec<String> {
        self.locked(|state| state.violations.clone())
    }

    /// All lines.
    pub fn text(&self) -> String {
        self.locked(|state| state.lines.join("\n"))
    }

    fn locked<T>(&self, access: impl FnOnce(&mut State) -> T) -> T {
        // The log is still useful after another thread has panicked.
        access(&mut self.state.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
