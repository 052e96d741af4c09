//! Decides how much of a group's log to purge.
//!
//! A group keeps a limited amount of its own log. All groups share the WAL's segments, so it also gives up entries that
//! are few but old, which would keep everything that the others have written since.

use super::Group;
use crate::common::config::{Config, WAL_KEEP_BYTES_DEFAULT, fitted};
use quorate_sabotage::rarely;
use quorate_storage::DiskSpace;

/// Limits what a restart reads, and the memory for the entries. Also below the default buffer of a backup, which counts
/// the whole log.
const GROWN_LOG_BYTES_MAX: u64 = 512 << 20;

/// How much log a group keeps for lagging members.
///
/// A member that has missed more needs a snapshot, whose cost grows with the data. The log therefore grows with the data
/// too, so that a large and busy keyspace is not copied after every restart.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogRetention {
    configured_bytes: u64,
    may_grow: bool,
}

impl LogRetention {
    /// An operator who has lowered the amount, or has given the WAL a disk of its own, may have no space for more.
    pub(super) fn of(config: &Config) -> Self {
        let may_grow = config.wal_keep_bytes >= WAL_KEEP_BYTES_DEFAULT && config.wal_dir.is_none();
        Self { configured_bytes: config.wal_keep_bytes, may_grow }
    }

    fn on_disk_of(self, disk_bytes: Option<u64>) -> Self {
        let share = disk_bytes.map(|bytes| bytes / 8);
        Self { configured_bytes: fitted(self.configured_bytes, WAL_KEEP_BYTES_DEFAULT, share), ..self }
    }

    fn bytes(self, stored_bytes: u64, spare_disk_bytes: u64) -> u64 {
        let grown = (stored_bytes / 4).min(spare_disk_bytes / 8).min(GROWN_LOG_BYTES_MAX);
        if self.may_grow { self.configured_bytes.max(grown) } else { self.configured_bytes }
    }
}

impl Group {
    /// The size of the log above which it is purged. Never blocks.
    pub(crate) fn log_keep_bytes(&self) -> u64 {
        let store = &self.state.store;
        let spare_disk_bytes = store.last_engine_disk().map_or(0, DiskSpace::spare_bytes);
        self.options
            .log_retention
            .on_disk_of(self.log.disk_bytes())
            .bytes(store.last_engine_usage().used_bytes, spare_disk_bytes)
    }

    /// The last entry that keeps too many old segments of the shared WAL, if any does.
    pub(super) fn last_pinning(&self) -> Option<u64> {
        self.log.last_pinning(self.log_keep_bytes())
    }

    /// Returns the index up to which the log may be purged, given what is durable in the engine. Retains about half of
    /// [`Self::log_keep_bytes`] for lagging members, and everything that a snapshot transfer or a backup still needs.
    pub(super) fn purgeable(&self, durable_index: u64) -> Option<u64> {
        let bytes = self.log.bytes_after_purge();
        let state = self.log.state();
        let last = state.last.map(|(_, index)| index)?;
        let purged = state.purged.map_or(0, |(_, index)| index);
        let keep_bytes = if rarely!(LogPurge) { 0 } else { self.log_keep_bytes() };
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
    pub(super) fn must_force_purge(&self, is_disk_low: bool) -> bool {
        let state_bytes =
            if is_disk_low { self.state.store.last_engine_usage().used_bytes } else { self.space.engine_bytes() };
        let bytes_max = self.log_keep_bytes().max(state_bytes).saturating_mul(2);
        self.retained_bytes() > bytes_max || self.log.is_short_of_space()
    }

    /// The size of the WAL that this group's entries keep on disk.
    fn retained_bytes(&self) -> u64 {
        self.log.bytes_after_purge().max(self.log.pinned_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All sizes are in MiB.
    fn kept(config: &Config, stored: u64, spare: u64) -> u64 {
        LogRetention::of(config).bytes(stored << 20, spare << 20) >> 20
    }

    #[test]
    fn the_log_grows_with_the_data_while_the_disk_has_room() {
        let config = Config::default();
        assert_eq!([0, 256, 1000, 50_000].map(|stored| kept(&config, stored, 100_000)), [64, 64, 250, 512]);
        assert_eq!([0, 500, 800].map(|spare| kept(&config, 50_000, spare)), [64, 64, 100]);
    }

    #[test]
    fn the_log_does_not_outgrow_what_an_operator_has_planned() {
        let lowered = Config { wal_keep_bytes: 8 << 20, ..Config::default() };
        let raised = Config { wal_keep_bytes: 4096 << 20, ..Config::default() };
        let own_disk = Config { wal_dir: Some("/wal".into()), ..Config::default() };
        assert_eq!([lowered, raised, own_disk].map(|config| kept(&config, 50_000, 100_000)), [8, 4096, 64]);
    }
}
