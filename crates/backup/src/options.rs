//! [`BackupOptions`]: where a continuous backup goes, and how much of it is kept.

use crate::error::{BackupError, Result};
use crate::store::{BackupUrl, Location};
use std::time::Duration;

/// The settings of a continuous backup. Give every member the same ones.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BackupOptions {
    /// Where the archive is. Credentials come from the cloud's usual environment variables.
    pub url: BackupUrl,
    /// How far back a restore can go. Zero keeps everything.
    pub retention: Duration,
    /// The longest time between base snapshots of a keyspace that changes. A busy one gets them sooner, so that a restore
    /// replays a limited amount of log, and an idle one after seven intervals. At least one second.
    pub base_interval: Duration,
}

impl BackupOptions {
    /// A base every day, and a retention of seven days.
    pub fn new(url: BackupUrl) -> Self {
        Self { url, retention: Duration::from_hours(7 * 24), base_interval: Duration::from_hours(24) }
    }

    /// Validates the options and the cloud's environment variables. Sends no request.
    ///
    /// # Errors
    /// [`BackupError::Config`], naming the flag at fault.
    pub fn check(&self) -> Result<()> {
        self.open().map(drop)
    }

    pub(crate) fn open(&self) -> Result<Location> {
        if self.base_interval < Duration::from_secs(1) {
            return Err(BackupError::Config("--backup-base-interval must be at least 1s".into()));
        }
        Location::open(&self.url).map_err(|error| BackupError::Config(format!("--backup-url: {error}")))
    }
}
