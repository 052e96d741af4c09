//! [`Moment`]: an option that takes a revision or a time.

use std::str::FromStr;
use std::time::{Duration, SystemTime};

use crate::error::CliError;
use crate::{go_compat, time_input};

/// A time may be this far ahead of the local clock. Beyond that, it probably has the wrong zone.
const CLOCK_SKEW: Duration = Duration::from_secs(5);

/// A number is always a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    Revision(i64),
    Time(SystemTime),
}

/// Revision 0, which means the latest, or no limit.
impl Default for Moment {
    fn default() -> Self {
        Self::Revision(0)
    }
}

/// A time that is not in the future.
pub fn past_time(text: &str) -> Result<SystemTime, &'static str> {
    let time = time_input::time(text)?;
    if time > SystemTime::now() + CLOCK_SKEW {
        Err("that time is in the future; check its day and its zone")
    } else {
        Ok(time)
    }
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match go_compat::parse_flag_integer(text) {
            Ok(revision) => Ok(Self::Revision(revision)),
            Err(_) if time_input::resembles_time(text) => Ok(Self::Time(past_time(text)?)),
            Err(error) => Err(format!("expected a revision, or a time such as \"5m ago\" ({error})")),
        }
    }
}

impl Moment {
    /// The revision, for a request that is built without a connection.
    pub fn revision(self) -> Result<i64, CliError> {
        match self {
            Self::Revision(revision) => Ok(revision),
            Self::Time(_) => Err(CliError::usage("a read in a transaction takes a revision, not a time")),
        }
    }
}
