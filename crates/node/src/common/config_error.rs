//! Why a configuration is invalid. The API reports it as [`Error::Fatal`].

use crate::common::error::Error;
use std::time::Duration;

#[derive(Debug, thiserror::Error)]
pub(crate) enum ConfigError {
    #[error("{0}")]
    PeerUrl(String),
    #[error(
        "--election-timeout[{}ms] should be at least as 5 times as --heartbeat-interval[{}ms]",
        .election.as_millis(),
        .heartbeat.as_millis()
    )]
    ShortElection { election: Duration, heartbeat: Duration },
    #[error("this build has no {0}; enable the `{0}` feature of quorate-node")]
    MissingFeature(&'static str),
    #[error("{name} must be at least {min}")]
    TooSmall { name: &'static str, min: usize },
    #[error("--zone must be 1 to {bytes_max} bytes without control characters")]
    Zone { bytes_max: usize },
    #[error("the retention must not be zero; to keep all history, use `Retention::Forever`")]
    ZeroRetention,
    #[error("{0}")]
    Autopilot(String),
    #[error(
        "other members encrypt their data, and this one would store the same data in plaintext; give it a key \
         (--encryption-key-file), or start it with --allow-plaintext"
    )]
    KeyMissing,
}

impl From<ConfigError> for Error {
    fn from(error: ConfigError) -> Self {
        Self::fatal(error)
    }
}
