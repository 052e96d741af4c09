//! What an audit can find, and how often it looks.

use std::time::Duration;

/// The time between audits, unless the retention or the base interval is very short.
pub(super) const INTERVAL: Duration = Duration::from_secs(40);

#[derive(PartialEq, Eq)]
pub(super) enum Finding {
    Encrypted,
    Damage(String),
    Diverged(String),
}
