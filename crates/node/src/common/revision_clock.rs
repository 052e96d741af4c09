//! The clock from which restores and recoveries take their first revision and term, so that a later one starts higher.

use quorate_core::Revision;
use quorate_storage::{REVISION_BUMP, bump_amount};
use std::time::Duration;

/// The Unix time of revision 0: the start of 2025.
const EPOCH: Duration = Duration::from_secs(1_735_689_600);

/// More than a keyspace's average write rate. Revisions stay below 10^14 until 2056, which Lua and JavaScript print
/// exactly.
const REVISIONS_PER_MILLISECOND: u64 = 100;

/// A revision bump for the members of a new cluster, which are restored separately and so cannot each read their own
/// clock. Each keyspace's first leader then logs a bump to [its time](revision_at), before any write.
// As an amount, this would overflow any revision.
pub const BUMP_AT_START: u64 = u64::MAX;

/// The revision at which a restore starts, if it runs at this time since the Unix epoch. See
/// [`bump_to`](crate::bump_to).
pub fn revision_at(time: Duration) -> u64 {
    (time.saturating_sub(EPOCH).as_millis() as u64).saturating_mul(REVISIONS_PER_MILLISECOND)
}

/// The revision at which to continue now, if clients may have seen revisions after `known`.
pub(crate) fn revision_after(known: Revision, now_ms: u64) -> Revision {
    let by_clock = Revision::new(i64::try_from(revision_at(Duration::from_millis(now_ms))).unwrap_or(0));
    if by_clock > known { by_clock } else { Revision::new(known.get().saturating_add_unsigned(REVISION_BUMP)) }
}

/// The lowest term for a log that a recovery or a keyspace's restore begins now, with this `revision_bump`.
///
/// Patroni rejects every response whose term is below one that it has seen under the same cluster ID. A cluster that is
/// rebuilt with the same flags has the IDs of the lost one, but knows nothing of its terms. The term therefore jumps as
/// the revision does, which is further than any number of elections would take it.
pub(crate) fn first_term(revision_bump: u64, now_ms: u64) -> u64 {
    bump_amount(Revision::ZERO, revision_bump).max(revision_at(Duration::from_millis(now_ms)))
}
