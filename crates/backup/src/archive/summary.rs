//! What an archive can restore, as shown to users.

use crate::catalog::{Catalog, Span};
use crate::format::{Cause, CopyFork};
use crate::restore_time;
use quorate_core::Revision;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// One history of one cluster. A restored or re-created cluster starts a new one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Timeline {
    /// The name of its directory, which starts with the cluster id.
    pub id: String,
    /// Those of the default keyspace, oldest first. Between two windows is a gap.
    pub windows: Vec<Window>,
    /// Missing objects, and other reasons why archived writes cannot be restored.
    pub problems: Vec<String>,
    /// The size of its objects.
    pub bytes: u64,
    /// The named keyspaces, by name. A name that was deleted and used again appears once for each use.
    pub keyspaces: Vec<KeyspaceBackup>,
    /// How it began. `None` if an earlier version began it.
    pub origin: Option<TimelineOrigin>,
    /// Whether it has been [set aside](super::Archive::retire).
    pub is_retired: bool,
}

/// Who began a timeline, when and why. `Display` says all of that in one line.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TimelineOrigin {
    cause: Cause,
    is_of_copy: bool,
    /// The time on the leader's clock.
    pub time: SystemTime,
    /// The name and the peer URLs of each voter at that time. Empty if that record is corrupt.
    pub members: Vec<String>,
}

impl TimelineOrigin {
    /// `created`, `restored`, `enabled`, `recovered`, `diverged` or `repaired`.
    pub fn cause(&self) -> &'static str {
        self.cause.name()
    }

    /// [`Self::time`] in the form of [`Point::rfc3339`].
    pub fn rfc3339(&self) -> String {
        rfc3339(self.time)
    }
}

impl fmt::Display for TimelineOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = match self.cause {
            Cause::Created => "with a new cluster",
            Cause::Restored if self.is_of_copy => "with a restored cluster that may be a drill",
            Cause::Restored => "with a restored cluster",
            Cause::Copied => "with a copy of another cluster",
            Cause::Enabled => "with a cluster that already had data",
            Cause::Recovered => "after a recovery",
            Cause::Diverged => "after machines were copied or reverted",
            Cause::Repaired => "to repair the backup",
        };
        let members = if self.members.is_empty() { "unknown members".to_owned() } else { self.members.join(", ") };
        write!(f, "began at {} {cause}, on {members}", self.rfc3339())
    }
}

/// What a timeline holds of one named keyspace.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyspaceBackup {
    /// The keyspace's name.
    pub name: String,
    /// False if it is limited to some zones, so that its writes are not archived here.
    pub is_covered: bool,
    /// When it was deleted.
    pub deleted: Option<SystemTime>,
    /// Oldest first. Between two windows is a gap or a recovery.
    pub windows: Vec<Window>,
    /// As [`Timeline::problems`].
    pub problems: Vec<String>,
    /// The size of its bases and segments.
    pub bytes: u64,
}

impl KeyspaceBackup {
    /// [`Self::deleted`] in the form of [`Point::rfc3339`].
    pub fn deleted_rfc3339(&self) -> Option<String> {
        self.deleted.map(rfc3339)
    }
}

/// A period in which every point can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Window {
    /// The earliest point.
    pub start: Point,
    /// The latest point.
    pub end: Point,
    /// The number of base snapshots.
    pub bases: usize,
    /// A rough estimate of how long restoring the latest point takes on two cores, from the sizes of its objects.
    pub restore_time: Duration,
}

/// A point in a cluster's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Point {
    /// The time on the leader's clock.
    pub time: SystemTime,
    /// The revision at that time.
    pub revision: Revision,
}

impl Timeline {
    pub(super) fn new(catalog: &Catalog) -> Self {
        let mut problems = catalog.missing();
        if problems.is_empty() && catalog.run_without_base().is_some() {
            problems.push("the base for the newest writes is missing, or is still uploading".into());
        }
        let sizes = catalog.bases.iter().map(|base| base.1).chain(catalog.segments.iter().map(|segment| segment.1));
        let windows = catalog.spans().iter().map(Window::new).collect();
        let origin = catalog.origin.map(|origin| TimelineOrigin {
            cause: origin.cause,
            time: system_time(origin.time_ms),
            is_of_copy: catalog.copies.iter().any(|copy| *copy != CopyFork::NONE),
            members: catalog.founders.iter().map(ToString::to_string).collect(),
        });
        Self {
            id: catalog.home.timeline().to_string(),
            windows,
            problems,
            bytes: sizes.sum(),
            keyspaces: Vec::new(),
            origin,
            is_retired: catalog.is_retired,
        }
    }

    /// Lines that help a person to tell this timeline from others: its origin, and whether it is retired.
    pub fn remarks(&self) -> Vec<String> {
        let retired = self.is_retired.then(|| "retired, so only --timeline restores it".to_owned());
        self.origin.iter().map(ToString::to_string).chain(retired).collect()
    }
}

impl Window {
    pub(super) fn new(span: &Span) -> Self {
        let point = |time_ms, revision| Point { time: system_time(time_ms), revision };
        let base = &span.bases[0].0;
        let start = point(span.start_time_ms, base.revision);
        let end = point(span.end_time_ms, span.end_revision);
        Self { start, end, bases: span.bases.len(), restore_time: restore_time::of_latest_point(span) }
    }
}

impl Point {
    /// The time in RFC 3339 form, in UTC with milliseconds.
    pub fn rfc3339(&self) -> String {
        rfc3339(self.time)
    }
}

pub(super) fn system_time(time_ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(time_ms)
}

pub(super) fn rfc3339(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}

impl fmt::Display for Window {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { start, end, .. } = self;
        write!(f, "{} to {}, revisions {} to {}", start.rfc3339(), end.rfc3339(), start.revision, end.revision)
    }
}
