//! The thresholds and the result of a health check.

use std::fmt;
use std::time::Duration;

use super::{Cause, Check};

/// How urgent a finding is, least urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Severity {
    /// Nothing needs attention.
    Ok,
    /// The cluster serves requests but needs attention.
    Warning,
    /// The cluster fails requests, or soon will.
    Critical,
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Ok => "OK",
            Self::Warning => "WARNING",
            Self::Critical => "CRITICAL",
        })
    }
}

/// The two thresholds of one measurement. A value that equals a threshold is still acceptable.
#[derive(Clone, Copy, Debug, PartialEq)]
#[non_exhaustive]
pub struct Levels<T> {
    /// Beyond this, the finding is a warning.
    pub warning: T,
    /// Beyond this, the finding is critical.
    pub critical: T,
}

impl<T> Levels<T> {
    /// Creates the pair.
    pub const fn new(warning: T, critical: T) -> Self {
        Self { warning, critical }
    }

    pub(super) fn severity(&self, is_beyond: impl Fn(&T) -> bool) -> Severity {
        match (is_beyond(&self.critical), is_beyond(&self.warning)) {
            (true, _) => Severity::Critical,
            (false, true) => Severity::Warning,
            (false, false) => Severity::Ok,
        }
    }
}

/// When a measurement becomes a finding.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Thresholds {
    /// The maximum number of committed entries that a member has not applied.
    pub lag_entries: Levels<u64>,
    /// The maximum usage of a file system or of the quota, in percent.
    pub disk_percent: Levels<f64>,
    /// The maximum recent fsync latency.
    pub fsync: Levels<Duration>,
    /// The minimum number of days until a certificate expires. An expired certificate is always critical.
    pub certificate_days: Levels<u32>,
    /// The maximum age of a write that the continuous backup has not archived.
    pub backup_lag: Levels<Duration>,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self {
            lag_entries: Levels::new(1000, 10_000),
            disk_percent: Levels::new(80.0, 90.0),
            // The limits of etcd's alert rules.
            fsync: Levels::new(Duration::from_millis(500), Duration::from_secs(1)),
            certificate_days: Levels::new(30, 7),
            backup_lag: Levels::new(Duration::from_mins(1), Duration::from_mins(15)),
        }
    }
}

/// One problem. Its texts include names and errors from the cluster, unescaped.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finding {
    /// [`Severity::Ok`] marks a note, such as about something that could not be checked.
    pub severity: Severity,
    /// What it is about.
    pub check: Check,
    /// Why it was found.
    pub cause: Cause,
    /// What applications suffer. Empty if they notice nothing yet.
    pub impact: &'static str,
    /// The named keyspaces that it concerns. Empty if it is about the selected keyspace or the cluster.
    pub keyspaces: Vec<String>,
    /// The member that it concerns, as in [`MemberObservation::label`](super::MemberObservation::label).
    pub member: Option<String>,
    /// What is wrong.
    pub message: String,
    /// What to do about it.
    pub remedy: &'static str,
}

impl Finding {
    /// The message, followed by the impact if there is one.
    pub fn headline(&self) -> String {
        if self.impact.is_empty() { self.message.clone() } else { format!("{}; {}", self.message, self.impact) }
    }
}

/// The worst value among the members for each measurement. `None` if no member provided it.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Measurements {
    /// Voting members.
    pub voters: usize,
    /// Voting members that responded.
    pub voters_up: usize,
    /// Active alarms, including those in named keyspaces.
    pub alarms: usize,
    /// Committed entries that a member has not applied.
    pub lag_entries: Option<u64>,
    /// File system usage in percent, rounded to a tenth.
    pub disk_percent: Option<f64>,
    /// Quota usage in percent, rounded to a tenth.
    pub quota_percent: Option<f64>,
    /// Recent fsync latency. Zero if there was no recent fsync.
    pub fsync: Option<Duration>,
    /// Whole days until a certificate expires. Negative once it has expired.
    pub certificate_days: Option<i64>,
    /// The age of the oldest write that the continuous backup has not archived. Only the leader provides it.
    pub backup_lag: Option<Duration>,
}

/// The result of a health check.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Assessment {
    /// The severity of the worst finding.
    pub severity: Severity,
    /// The [headline](Finding::headline) of the first finding, or the state of the cluster if it is healthy.
    pub summary: String,
    /// Worst first. At equal severity, those that applications notice come first.
    pub findings: Vec<Finding>,
    /// The values that were compared with the thresholds.
    pub measurements: Measurements,
}
