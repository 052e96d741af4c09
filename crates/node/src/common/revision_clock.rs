//! The clock from which restores and recoveries take their first revision, so that a later one starts higher.

use std::time::Duration;

/// The Unix time of revision 0: the start of 2025.
const EPOCH: Duration = Duration::from_secs(1_735_689_600);

/// More than a keyspace's average write rate. Revisions stay below 10^14 until 2056, which Lua and JavaScript print
/// exactly.
const REVISIONS_PER_MILLISECOND: u64 = 100;

/// The revision at which a restore starts, if it runs at this time since the Unix epoch. See
/// [`bump_to`](crate::bump_to).
pub fn revision_at(time: Duration) -> u64 {
    (time.saturating_sub(EPOCH).as_millis() as u64).saturating_mul(REVISIONS_PER_MILLISECOND)
}
