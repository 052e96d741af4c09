//! Decides how much of a group's log to purge.
//!
//! A group keeps a limited amount of its own log. All groups share the WAL's segments, so it also gives up entries that
//! are few but old, which would keep everything that the others have written since.

use super::Group;
use quorate_sabotage::rarely;

impl Group {
    /// Returns the index up to which the log may be purged, given what is durable in the engine. Retains about half of
    /// `keep_bytes` for lagging members, and everything that a snapshot transfer or a backup still needs.
    pub(super) fn purgeable(&self, durable_index: u64, keep_bytes: u64) -> Option<u64> {
        let bytes = self.log.bytes_after_purge();
        let state = self.log.state();
        let last = state.last.map(|(_, index)| index)?;
        let purged = state.purged.map_or(0, |(_, index)| index);
        let keep_bytes = if rarely!(LogPurge) { 0 } else { keep_bytes };
        let by_size = (bytes > keep_bytes && last > purged).then(|| {
            let excess = bytes - keep_bytes / 2;
            let share = u128::from(last - purged) * u128::from(excess) / u128::from(bytes);
            purged + u64::try_from(share).unwrap_or(0)
        });
        let wanted = by_size.max(self.log.last_pinning(keep_bytes))?;
        let archived = self.archive_hold.purge_limit(self.retained_bytes());
        let upto = wanted.min(durable_index).min(self.state.log_floor()).min(archived);
        (upto > purged).then_some(upto)
    }

    /// Whether to purge even entries that are still being sent to followers. A snapshot costs both sides as much as the
    /// state's size, so waiting is better until the log is twice that. Otherwise a follower that has just installed one
    /// snapshot would need another. A disk may only have room for twice the compressed size.
    pub(super) fn must_force_purge(&self, keep_bytes: u64, is_disk_low: bool) -> bool {
        let state_bytes =
            if is_disk_low { self.state.store.last_engine_usage().used_bytes } else { self.space.engine_bytes() };
        let bytes_max = keep_bytes.max(state_bytes).saturating_mul(2);
        self.retained_bytes() > bytes_max || self.log.is_short_of_space()
    }

    /// The size of the WAL that this group's entries keep on disk.
    fn retained_bytes(&self) -> u64 {
        self.log.bytes_after_purge().max(self.log.pinned_bytes())
    }
}
