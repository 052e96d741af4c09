//! [`Target`]: the point that a restore is to reach.

use super::summary::{Window, rfc3339};
use crate::error::{BackupError, Result};
use quorate_core::Revision;
use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The point to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target {
    /// Everything that is archived.
    Latest,
    /// Every write that was acknowledged by this time, and none that was sent after it.
    Time(SystemTime),
    /// The last moment at which the cluster was at this revision.
    Revision(Revision),
}

impl Target {
    /// Parses an RFC 3339 time, such as `2026-03-01T14:30:00Z`.
    ///
    /// # Errors
    /// [`BackupError::Config`] for any other text, including a time without a zone.
    pub fn parse_time(text: &str) -> Result<Self> {
        let expected = "expected an RFC 3339 time with a zone, such as 2026-03-01T14:30:00Z or ...T15:30:00+01:00";
        let time = OffsetDateTime::parse(text.trim(), &Rfc3339).ok().filter(|time| (1970..9999).contains(&time.year()));
        time.map(|time| Self::Time(time.into())).ok_or_else(|| BackupError::Config(expected.into()))
    }

    /// Whether something at this time and revision comes after the target.
    pub(super) fn precedes(self, time_ms: u64, revision: Revision) -> bool {
        match self {
            Self::Latest => false,
            Self::Time(time) => time.duration_since(UNIX_EPOCH).map_or(true, |at| at.as_millis() < time_ms.into()),
            Self::Revision(target) => target < revision,
        }
    }

    pub(super) fn time_ms(self) -> Option<u64> {
        let Self::Time(time) = self else { return None };
        Some(time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64)
    }

    pub(super) fn is_in(self, Window { start, end, .. }: Window) -> bool {
        match self {
            Self::Latest => true,
            Self::Time(time) => (start.time..=end.time).contains(&time),
            Self::Revision(revision) => (start.revision..=end.revision).contains(&revision),
        }
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Latest => f.write_str("the latest write"),
            Self::Time(time) => f.write_str(&rfc3339(*time)),
            Self::Revision(revision) => write!(f, "revision {revision}"),
        }
    }
}
