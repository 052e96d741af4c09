//! What the rest of the member hands to the journal.

use crate::common::ids::KeyspaceId;
use quorate_core::MemberId;
use quorate_proto::peer::{EventKind, EventSeverity};
use std::fmt;
use std::time::Duration;

/// Something that happened.
#[derive(Clone, Debug)]
pub struct Event {
    pub(super) severity: EventSeverity,
    pub(super) message: String,
    pub(super) detail: String,
    pub(super) age: Duration,
}

impl Event {
    pub(super) fn new(severity: EventSeverity, message: impl Into<String>) -> Self {
        Self { severity, message: message.into(), detail: String::new(), age: Duration::ZERO }
    }

    /// Part of normal operation.
    pub fn info(message: impl Into<String>) -> Self {
        Self::new(EventSeverity::Info, message)
    }

    /// A fault that the cluster can work around.
    pub fn warning(message: impl Into<String>) -> Self {
        Self::new(EventSeverity::Warning, message)
    }

    /// A fault that stops work.
    pub fn critical(message: impl Into<String>) -> Self {
        Self::new(EventSeverity::Critical, message)
    }

    /// Adds what varies, such as a number or an error. Events are merged only if their messages are equal.
    pub fn detail(self, detail: impl Into<String>) -> Self {
        Self { detail: detail.into(), ..self }
    }

    /// Dates it back, because it took this long to be sure of it.
    pub fn age(self, age: Duration) -> Self {
        Self { age, ..self }
    }

    /// Makes it the start of a problem, whose end has this message.
    pub fn until(self, ending: impl Into<String>) -> Problem {
        Problem { start: self, end: Self::new(EventSeverity::Resolved, ending) }
    }
}

/// A state that lasts for as long as it is reported. Its start's message identifies it.
#[derive(Clone, Debug)]
pub struct Problem {
    pub(super) start: Event,
    pub(super) end: Event,
}

impl Problem {
    /// Dates its end back.
    pub fn end_age(self, age: Duration) -> Self {
        Self { end: self.end.age(age), ..self }
    }
}

/// Where events come from. One source cannot displace the events of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Source {
    /// The default keyspace also stands for the whole member.
    pub keyspace: KeyspaceId,
    pub kind: EventKind,
    /// The member that the events are about.
    pub member: MemberId,
}

/// A member in a message. It is written as an ID, which a reader gets as the name. A new member has no name yet.
#[derive(Clone, Copy, Debug)]
pub struct Mention(pub MemberId);

impl Mention {
    const DIGITS: usize = 16;

    /// Replaces each mention in `text` for which there is a name.
    pub(super) fn resolve<'a>(text: &str, name_of: impl Fn(MemberId) -> Option<&'a str>) -> String {
        let is_separator = |character: char| !character.is_ascii_alphanumeric();
        let mut resolved = String::with_capacity(text.len());
        for piece in text.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            let id = u64::from_str_radix(word, 16).ok().filter(|_| word.len() == Self::DIGITS);
            resolved.push_str(id.map(MemberId::new).and_then(&name_of).unwrap_or(word));
            resolved.push_str(&piece[word.len()..]);
        }
        resolved
    }
}

impl fmt::Display for Mention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:0digits$x}", self.0.get(), digits = Self::DIGITS)
    }
}

/// Such as `0.4s`, `34s`, `12m 5s` or `3h 20m`.
pub(crate) fn length(duration: Duration) -> String {
    match duration.as_secs() {
        0..10 => format!("{:.1}s", duration.as_secs_f64()),
        seconds @ 10..120 => format!("{seconds}s"),
        seconds @ 120..7200 => format!("{}m {}s", seconds / 60, seconds % 60),
        seconds => format!("{}h {}m", seconds / 3600, seconds / 60 % 60),
    }
}
