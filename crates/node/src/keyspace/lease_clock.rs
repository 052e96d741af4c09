//! Tracks lease deadlines on the leader. This is a plain data structure: the caller supplies the time.
//!
//! Leases are replicated but deadlines are not. They start when a member becomes leader and are discarded when it steps
//! down. The clock only reports expiry; a lease is removed when its revocation is applied from the log.
//!
//! A lease never expires early. Its deadline is at least the full TTL (or the checkpointed remainder) after the grant,
//! the renewal or the start of the leadership. Reported seconds are rounded down and checkpointed seconds are rounded
//! up. A lease past its deadline cannot be renewed, because its revocation may be in flight.
//!
//! `now` is measured from an arbitrary origin and must not decrease during a leadership.
//! `LeaseTime` provides it.

use super::lease_time::LeaseTime;
use quorate_core::{Lease, LeaseId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The lease deadlines of one group. Operations are O(log leases), except those that return a list.
#[derive(Debug)]
pub struct LeaseClock {
    retry_interval: Duration,
    /// `None` unless this member is the leader.
    leading: Option<LeaderState>,
}

#[derive(Debug, Default)]
struct LeaderState {
    leases: BTreeMap<LeaseId, Entry>,
    /// Leases ordered by deadline or, once reported as expired, by the time of the next retry.
    due: BTreeSet<(Duration, LeaseId)>,
    /// Leases ordered by when they were last granted, renewed or considered for a checkpoint.
    checkpoint_queue: BTreeSet<(Duration, LeaseId)>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    ttl_seconds: i64,
    deadline: Duration,
    /// The lease's key in `LeaderState::due`.
    due: Duration,
    /// The lease's key in `LeaderState::checkpoint_queue`.
    queued_at: Duration,
    /// The remaining seconds stored in the replicated lease, or 0 if it has no checkpoint.
    checkpoint: i64,
    /// The latest checkpoint issued for proposal and not yet applied, in seconds.
    checkpoint_proposed: Option<i64>,
}

/// A clock that excludes time during which the process was suspended, because clients cannot renew leases then.
#[derive(Debug)]
pub struct AwakeTime(LeaseTime);

impl AwakeTime {
    /// Creates a clock that must be read at least every `gap_max`. A longer gap is treated as a suspension.
    pub fn new(gap_max: Duration) -> Self {
        // It is told of no renewals, so the limit on their wait never applies.
        Self(LeaseTime::new(gap_max, Duration::ZERO))
    }

    /// Converts the monotonic time `now` to awake time. The result never decreases.
    pub fn at(&mut self, now: Duration) -> Duration {
        self.0.at(now)
    }
}

/// The result of renewing a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewal {
    /// The TTL from now, in seconds.
    pub ttl_seconds: i64,
    /// Whether the log holds, or may soon hold, a checkpoint that predates this renewal. A new leader would resume from
    /// it and expire the lease early, so the caller must apply a checkpoint of 0 for the lease before responding.
    pub clear_checkpoint: bool,
}

impl LeaseClock {
    /// Creates a stopped clock. An expired lease is reported again every `retry_interval` until it is revoked.
    pub fn new(retry_interval: Duration) -> Self {
        Self { retry_interval, leading: None }
    }

    /// Whether [`become_leader`](Self::become_leader) has been called since the last [`resign`](Self::resign).
    pub fn is_leading(&self) -> bool {
        self.leading.is_some()
    }

    /// Starts all deadlines, giving each lease its full TTL or its checkpointed remainder.
    ///
    /// Call this after applying the entries of earlier leaders. Otherwise deadlines may be later than necessary, and
    /// [`remaining`](Self::remaining) may report more time than the next leader allows.
    pub fn become_leader(&mut self, now: Duration, leases: impl IntoIterator<Item = Lease>) {
        let mut leading = LeaderState::default();
        for lease in leases {
            leading.start(now, lease);
        }
        self.leading = Some(leading);
    }

    /// Discards all deadlines.
    pub fn resign(&mut self) {
        self.leading = None;
    }

    /// Records an applied lease. An unknown lease is a new grant and starts its deadline. An id is never reused before
    /// it is revoked, so for a known lease this is the same as [`checkpointed`](Self::checkpointed).
    pub fn grant(&mut self, now: Duration, lease: Lease) {
        let Some(leading) = &mut self.leading else { return };
        if leading.leases.contains_key(&lease.id) {
            self.checkpointed(now, lease.id, lease.remaining_ttl_seconds);
        } else {
            leading.start(now, lease);
        }
    }

    /// Renews a lease. Returns `None` if it is unknown or expired, or if this member is not the leader.
    pub fn renew(&mut self, now: Duration, id: LeaseId) -> Option<Renewal> {
        let leading = self.leading.as_mut()?;
        let mut entry = leading.leases.get(&id).copied().filter(|entry| now < entry.deadline)?;
        let clear_checkpoint = entry.checkpoint != 0 || entry.checkpoint_proposed.is_some();
        if clear_checkpoint {
            entry.checkpoint_proposed = Some(0);
        }
        entry.extend(now);
        leading.update(id, entry);
        Some(Renewal { ttl_seconds: entry.ttl_seconds, clear_checkpoint })
    }

    /// Gives a lease its full TTL again, even if it has expired. No revocation of it may have been proposed.
    pub(super) fn restart(&mut self, now: Duration, id: LeaseId) {
        if let Some(leading) = &mut self.leading
            && let Some(mut entry) = leading.leases.get(&id).copied()
        {
            entry.extend(now);
            leading.update(id, entry);
        }
    }

    /// Removes a lease whose revocation has been applied.
    pub fn revoke(&mut self, id: LeaseId) {
        if let Some(leading) = &mut self.leading {
            leading.stop(id);
        }
    }

    /// Records an applied checkpoint. A value of 0 marks a renewal, possibly by an earlier leader, and restores the
    /// full TTL.
    pub fn checkpointed(&mut self, now: Duration, id: LeaseId, remaining_seconds: i64) {
        let Some(leading) = &mut self.leading else { return };
        let Some(mut entry) = leading.leases.get(&id).copied() else { return };
        entry.checkpoint = remaining_seconds;
        if entry.checkpoint_proposed == Some(remaining_seconds) {
            entry.checkpoint_proposed = None;
        }
        // A lease that has expired in the meantime stays expired.
        if remaining_seconds == 0 && now < entry.deadline {
            entry.extend(now);
        }
        leading.update(id, entry);
    }

    /// Returns the whole seconds remaining, which is 0 for a lease that has expired but is not yet revoked. Returns
    /// `None` if the lease is unknown or this member is not the leader.
    pub fn remaining(&self, now: Duration, id: LeaseId) -> Option<i64> {
        let entry = self.leading.as_ref()?.leases.get(&id)?;
        Some(seconds_floor(entry.deadline.saturating_sub(now)))
    }

    /// Returns up to `max` expired leases, most overdue first, for the caller to revoke. A lease that is still present
    /// after the retry interval is returned again.
    pub fn expired(&mut self, now: Duration, max: usize) -> Vec<LeaseId> {
        let Some(leading) = &mut self.leading else { return Vec::new() };
        let due: Vec<LeaseId> =
            leading.due.iter().take_while(|(due, _)| *due <= now).take(max).map(|(_, id)| *id).collect();
        for id in &due {
            if let Some(mut entry) = leading.leases.get(id).copied() {
                debug_assert!(entry.deadline <= now, "INVARIANT(lease-early): {id:?} has time left");
                entry.due = now + self.retry_interval;
                leading.update(*id, entry);
            }
        }
        due
    }

    /// The next time at which [`expired`](Self::expired) will return a lease, if any.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.leading.as_ref()?.due.first().map(|(due, _)| *due)
    }

    /// All leases, earliest deadline first.
    pub fn by_expiry(&self) -> Vec<LeaseId> {
        let Some(leading) = &self.leading else { return Vec::new() };
        let mut leases: Vec<_> = leading.leases.iter().map(|(id, entry)| (entry.deadline, *id)).collect();
        leases.sort_unstable();
        leases.into_iter().map(|(_, id)| id).collect()
    }

    /// Returns up to `max` leases to checkpoint in one command, with their remaining seconds.
    ///
    /// A lease qualifies if it has more than `every` remaining and at least `every` has passed since its grant, its
    /// renewal or the last call that returned it.
    pub fn checkpoints(&mut self, now: Duration, every: Duration, max: usize) -> Vec<(LeaseId, i64)> {
        let Some(leading) = &mut self.leading else { return Vec::new() };
        let visited: Vec<LeaseId> = leading
            .checkpoint_queue
            .iter()
            .take_while(|(since, _)| *since + every <= now)
            .take(max)
            .map(|(_, id)| *id)
            .collect();
        let mut checkpoints = Vec::new();
        for id in visited {
            let Some(mut entry) = leading.leases.get(&id).copied() else { continue };
            let remaining = entry.deadline.saturating_sub(now);
            let remaining_seconds = seconds_ceil(remaining);
            // INVARIANT(lease-early): no checkpoint is proposed while a renewal's clearing checkpoint is in flight.
            // Equal checkpoints from before and after the renewal would be indistinguishable at apply. Applying the
            // first would mark the second as applied, and the next renewal would fail to clear it.
            let clearing = entry.checkpoint_proposed == Some(0);
            if remaining > every && remaining_seconds < entry.ttl_seconds && !clearing {
                entry.checkpoint_proposed = Some(remaining_seconds);
                checkpoints.push((id, remaining_seconds));
            }
            // Requeue leases that need no checkpoint too, or every call would visit them.
            entry.queued_at = now;
            leading.update(id, entry);
        }
        checkpoints
    }

    /// Whether [`checkpoints`](Self::checkpoints) has more leases to visit.
    pub fn owes_checkpoints(&self, now: Duration, every: Duration) -> bool {
        let first = self.leading.as_ref().and_then(|leading| leading.checkpoint_queue.first());
        first.is_some_and(|(since, _)| *since + every <= now)
    }
}

impl LeaderState {
    fn start(&mut self, now: Duration, lease: Lease) {
        let remaining = if lease.remaining_ttl_seconds > 0 { lease.remaining_ttl_seconds } else { lease.ttl_seconds };
        let deadline = now + seconds(remaining);
        self.leases.insert(
            lease.id,
            Entry {
                ttl_seconds: lease.ttl_seconds,
                deadline,
                due: deadline,
                queued_at: now,
                checkpoint: lease.remaining_ttl_seconds,
                checkpoint_proposed: None,
            },
        );
        self.due.insert((deadline, lease.id));
        self.checkpoint_queue.insert((now, lease.id));
    }

    fn stop(&mut self, id: LeaseId) {
        if let Some(entry) = self.leases.remove(&id) {
            self.due.remove(&(entry.due, id));
            self.checkpoint_queue.remove(&(entry.queued_at, id));
        }
    }

    /// Stores a modified entry and updates both orderings.
    fn update(&mut self, id: LeaseId, entry: Entry) {
        let Some(old) = self.leases.insert(id, entry) else { return };
        if old.due != entry.due {
            self.due.remove(&(old.due, id));
            self.due.insert((entry.due, id));
        }
        if old.queued_at != entry.queued_at {
            self.checkpoint_queue.remove(&(old.queued_at, id));
            self.checkpoint_queue.insert((entry.queued_at, id));
        }
    }
}

impl Entry {
    /// Restarts the full TTL at `now`.
    fn extend(&mut self, now: Duration) {
        self.deadline = now + seconds(self.ttl_seconds);
        self.due = self.deadline;
        self.queued_at = now;
    }
}

/// Converts a TTL to a duration. The state machine never grants a TTL below 1.
fn seconds(ttl_seconds: i64) -> Duration {
    Duration::from_secs(ttl_seconds.try_into().unwrap_or(0))
}

fn seconds_floor(time: Duration) -> i64 {
    time.as_secs().try_into().unwrap_or(i64::MAX)
}

fn seconds_ceil(time: Duration) -> i64 {
    seconds_floor(time).saturating_add(i64::from(time.subsec_nanos() > 0))
}

#[cfg(test)]
mod tests;
