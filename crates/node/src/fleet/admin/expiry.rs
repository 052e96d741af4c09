//! Decides when the time of a deleted keyspace is up, even if a wall clock is wrong. Does no I/O.
//!
//! A member that sees a deletion happen counts the retention on its monotonic clock. One that starts later has only the
//! wall clock to tell how much is left. A machine can boot with a wrong one, so, like the backup's retention, the member
//! then waits for at least an hour.

use crate::cluster::catalog::{Catalog, Deleted};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The time that an operator or NTP has to correct the clock of a member that has started.
const TRUST_AFTER: Duration = Duration::from_hours(1);

/// A deletion that a member finds this soon after its start may be an old one, from the log that it is catching up on.
const CATCH_UP: Duration = Duration::from_mins(1);

pub(in crate::fleet) struct Expiry {
    started: Instant,
    /// By the IDs of the deleted keyspaces.
    sightings: BTreeMap<u32, Sighting>,
}

/// When this member first saw a tombstone, and how long that then had left.
#[derive(Clone, Copy)]
struct Sighting {
    at: Instant,
    remaining: Duration,
}

impl Expiry {
    pub fn new(started: Instant) -> Self {
        Self { started, sightings: BTreeMap::new() }
    }

    /// Notes the new tombstones. Returns the IDs of the keyspaces that have expired and are not being undeleted.
    pub fn observe(&mut self, catalog: &Catalog, wall_ms: u64, now: Instant) -> Vec<u32> {
        let earlier = std::mem::take(&mut self.sightings);
        let mut expired = Vec::new();
        for Deleted { record, tombstone } in catalog.deleted() {
            let retention = Duration::from_millis(tombstone.expires_millis.saturating_sub(tombstone.deleted_millis));
            let by_wall_clock = Duration::from_millis(tombstone.expires_millis.saturating_sub(wall_ms));
            let sighting = earlier.get(&record.id).copied().unwrap_or_else(|| {
                let may_be_old = now - self.started < CATCH_UP;
                Sighting { at: now, remaining: if may_be_old { by_wall_clock.max(TRUST_AFTER) } else { retention } }
            });
            self.sightings.insert(record.id, sighting);
            let watched = now - sighting.at;
            let has_expired = watched >= retention || (watched >= sighting.remaining && by_wall_clock.is_zero());
            if has_expired && catalog.get(tombstone.successor_id).is_none() {
                expired.push(record.id);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::fleet_v1::KeyspaceRecord;

    const HOUR_MS: u64 = 3_600_000;

    /// A keyspace is deleted at hour 1000, for 24 hours. Each case gives the member's uptime in hours when it first sees
    /// that, and its wall clock for each hour from then on.
    #[test]
    fn a_wrong_clock_neither_shortens_the_retention_nor_makes_it_endless() {
        type Clock = fn(u64) -> u64;
        let cases: [(&str, u64, Clock, u64); 9] = [
            ("a correct clock", 5, |hour| 1000 + hour, 24),
            ("a jump ahead", 5, |hour| if hour < 2 { 1000 + hour } else { 9000 + hour }, 24),
            ("a deletion by a leader whose clock was behind", 5, |hour| 9000 + hour, 24),
            ("a deletion by a leader whose clock was ahead", 5, |hour| hour, 24),
            ("a restart after 20 hours", 0, |hour| 1020 + hour, 4),
            ("the same, and a jump ahead", 0, |hour| if hour < 2 { 1020 + hour } else { 9000 }, 4),
            ("a restart with a clock that is soon corrected", 0, |hour| if hour < 1 { 9000 } else { 1020 + hour }, 4),
            ("a restart with a clock that stays behind", 0, |hour| hour, 24),
            ("a restart after the expiry", 0, |hour| 1050 + hour, 1),
        ];
        let record = KeyspaceRecord { id: 1, ..KeyspaceRecord::default() };
        let catalog =
            Catalog::default().edited(|edit| edit.add_tombstone(&record, 1000 * HOUR_MS, 1024 * HOUR_MS, None));
        for (case, uptime, clock, expected) in cases {
            let started = Instant::now();
            let mut expiry = Expiry::new(started);
            let expires_at = (0..100).find(|&hour| {
                let now = started + Duration::from_hours(uptime + hour);
                expiry.observe(&catalog, clock(hour) * HOUR_MS, now) == [1]
            });
            assert_eq!(expires_at, Some(expected), "{case}");
        }
    }
}
