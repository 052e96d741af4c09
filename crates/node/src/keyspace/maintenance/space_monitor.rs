//! Monitors this member's disks and index memory, and raises or clears its NOSPACE alarm.

use super::disk_capacity::{Capacity, DiskUsage};
use super::state_size::TableSizes;
use crate::common::budget::StateShare;
use crate::keyspace::quota::{HYSTERESIS_PERCENT, SpaceStatus, StateMemory};
use crate::keyspace::{Group, GroupState};
use quorate_core::Command;
use quorate_storage::{EngineUsage, StorageError, Store};
use quorate_wal::Wal;
use std::sync::{Arc, Weak};

pub(super) struct SpaceMonitor {
    group: Weak<Group>,
    state: Arc<GroupState>,
    store: Arc<Store>,
    wal: Wal,
    /// The node's runtime, on which alarms are proposed. Maintenance has a thread of its own.
    handle: tokio::runtime::Handle,
    memory: StateShare,
    table_sizes: TableSizes,
    /// Whether the last write to the engine failed for lack of space.
    engine_full: bool,
    /// As of the last check; `None` before the first.
    capacity: Option<Capacity>,
    /// The engine's peak usage while it held two states, since the last disk check; otherwise 0.
    peak_bytes: u64,
    /// The engine's usage in bytes when its files were last trimmed.
    trimmed_at: u64,
    is_low: bool,
    /// The last index in the log when the member started.
    recovery_index: u64,
    /// Whether entries up to `recovery_index` are still being applied.
    is_replaying: bool,
}

impl SpaceMonitor {
    pub(super) fn new(group: &Arc<Group>, wal: Wal) -> Self {
        let recovery_index = group.log.state().last.map_or(0, |(_, index)| index);
        // An alarm that is raised now, or will be during replay, dates from before this start.
        group.space.record_alarm(group.state.store.alarms().contains(&group.no_space_alarm()), true);
        Self {
            group: Arc::downgrade(group),
            state: group.state.clone(),
            store: group.state.store.clone(),
            wal,
            handle: tokio::runtime::Handle::current(),
            memory: group.options.budget.state_share(),
            table_sizes: TableSizes::default(),
            engine_full: false,
            capacity: None,
            peak_bytes: 0,
            trimmed_at: 0,
            is_low: false,
            recovery_index,
            is_replaying: group.state.applied().index < recovery_index,
        }
    }

    /// Whether the engine's disk has less than twice its reserve free.
    pub(super) fn is_low(&self) -> bool {
        self.is_low
    }

    /// Whether neither the disk nor the engine's files have free space.
    pub(super) fn is_exhausted(&self) -> bool {
        matches!(self.capacity, Some(Capacity::Exhausted { .. }))
    }

    pub(super) fn is_engine_full(&self) -> bool {
        self.engine_full
    }

    /// Reports the engine's current size to the quota.
    pub(super) fn update_engine_bytes(&self) -> Result<(), StorageError> {
        self.group.upgrade().map_or(Ok(()), |group| self.record_engine_bytes(&group).map(drop))
    }

    /// A snapshot may be installed, and the old state removed, between two disk checks. This records the peak.
    pub(super) fn record_peak_usage(&mut self) -> Result<(), StorageError> {
        if self.capacity.is_some() && self.store.has_inactive_generation() {
            self.peak_bytes = self.peak_bytes.max(self.store.engine_usage()?.used_bytes);
        }
        Ok(())
    }

    pub(super) fn set_engine_full(&mut self, full: bool) {
        if self.engine_full != full
            && let Some(group) = self.group.upgrade()
        {
            group.space.record_engine_full(full);
        }
        self.engine_full = full;
    }

    /// Checks this member's space, and raises or clears its NOSPACE alarm. The alarm is raised while the disk still has
    /// space for the commands that remain allowed.
    pub(super) fn check(&mut self) -> Result<(), StorageError> {
        let Some(group) = self.group.upgrade() else { return Ok(()) };
        let usage = self.record_engine_bytes(&group)?;
        let Some(changing) = group.space.try_change() else { return Ok(()) };
        let alarm = group.no_space_alarm();
        let raised = self.store.alarms().contains(&alarm);
        group.space.record_alarm(raised, self.is_replaying);
        let buffered_bytes = self.store.write_buffer_bytes() as u64;
        let used = self.store.last_uncompressed_bytes() + buffered_bytes;
        let stored = usage.used_bytes + buffered_bytes;
        // The alarm's state is unknown until replay finishes, so leave it unchanged.
        let keeps_alarm = self.is_replaying && raised;
        let has_capacity = self.is_replaying
            || self.check_disk(usage.file_bytes, stored, raised || group.storage_fault().is_some())?;
        group.space.record_disk_low(self.is_low);
        let has_memory = self.is_replaying || self.has_memory(&group, raised);
        self.is_replaying &= self.state.applied().index < self.recovery_index;
        // Holding two generations is temporary, so a shortage caused by it must not block writes across the cluster.
        if !raised && self.store.has_inactive_generation() {
            return Ok(());
        }
        // A replica that is still joining would block the writes of a keyspace that does not need it yet, and could
        // clear its alarm only after it has applied the whole log. The reconciler moves it elsewhere instead.
        let is_joining = self.state.keyspace_id.kind().is_replaceable() && group.role().is_learner;
        if !raised && is_joining && has_memory {
            return Ok(());
        }
        group.space.record_disk_exhausted(!has_capacity);
        let lacks_disk = group.is_disk_full() && group.full_disk_stops_writes().unwrap_or(raised);
        let disk_full = keeps_alarm || lacks_disk || !has_memory;
        // A replica that is stuck on its full disk may never apply the alarm that it raised before it became unfit.
        let may_be_raised = !disk_full && group.storage_fault().is_some() && group.is_apply_waiting();
        let status = SpaceStatus { disk_full, used, raised: raised || may_be_raised };
        let Some(raise) = group.space.decide(status) else { return Ok(()) };
        let command = if raise { Command::AlarmActivate(alarm) } else { Command::AlarmDeactivate(alarm) };
        if raise {
            let resource = if has_memory { "disk space" } else { "memory for keys, leases and users" };
            tracing::error!("out of {resource}; raising NOSPACE and rejecting writes until some is freed");
            group.record_no_space(format_args!("it is out of {resource}"));
            group.space.claim_alarm(None);
        } else if group.storage_fault().is_some() {
            tracing::info!("the other replicas have space; clearing NOSPACE");
        } else {
            tracing::info!(used, "space is available again; clearing NOSPACE");
        }
        self.handle.spawn(async move {
            // The next step tries again.
            if let Err(error) = group.write(command).await {
                tracing::warn!(%error, "failed to update the NOSPACE alarm");
            }
            drop(changing);
        });
        Ok(())
    }

    /// Reports the engine's size to the quota, except while it temporarily holds two generations.
    fn record_engine_bytes(&self, group: &Group) -> Result<EngineUsage, StorageError> {
        let usage = self.store.engine_usage()?;
        if !self.store.has_inactive_generation() {
            group.space.record_engine_bytes(self.store.last_uncompressed_bytes());
        }
        Ok(usage)
    }

    /// Checks the engine's disk, and trims the engine's files when that frees space. Returns whether more data fits.
    /// `used` is the size of the rows in the engine and the write buffer.
    fn check_disk(&mut self, files: u64, used: u64, is_raised: bool) -> Result<bool, StorageError> {
        let Some(disk) = self.store.engine_disk()? else { return Ok(true) };
        let free = disk.free_bytes.saturating_sub(self.store.write_buffer_bytes() as u64);
        let usage = DiskUsage { free, reserve: disk.reserve_bytes(), files, rows: used };
        self.is_low = free < 2 * usage.reserve;
        self.wal.set_low_space(self.is_low);
        let capacity =
            self.capacity.map_or_else(|| Capacity::at_start(usage, is_raised), |capacity| capacity.next(usage));
        let capacity = capacity.with_peak_usage(std::mem::take(&mut self.peak_bytes), usage);
        let in_files = |capacity: Option<Capacity>| matches!(capacity, Some(Capacity::InFiles { .. }));
        // Trim again whenever the rows have halved, since fewer rows allow more space to be released.
        if in_files(Some(capacity)) && (!in_files(self.capacity) || used <= self.trimmed_at / 2) {
            match self.store.trim() {
                Err(error) if error.is_disk_full() => return Ok(false),
                outcome => outcome?,
            }
            self.trimmed_at = used;
            tracing::info!(free, "disk space is low; reusing free pages in the engine's files");
        }
        self.capacity = Some(capacity);
        Ok(capacity.accepts_puts(free, is_raised))
    }

    /// Whether the key index, the leases, the users and the roles are within their memory limit.
    fn has_memory(&mut self, group: &Group, is_raised: bool) -> bool {
        let index_bytes = self.store.metrics().index_bytes;
        let table_bytes = self.table_sizes.bytes(&self.store) as u64;
        let max = self.memory.update((index_bytes + table_bytes) as usize) as u64;
        let margin = if is_raised { max / 100 * HYSTERESIS_PERCENT } else { 0 };
        // The tables first use the quarter beyond the limit, which is also for tombstones. An expiry cannot be rejected
        // as a large delete is, so a lease must stop growing while its tombstones fit.
        let excess = (table_bytes + self.store.largest_revocation_bytes()).saturating_sub(max / 4);
        let is_full = index_bytes + excess >= max - margin;
        let mut memory = group.space.state_memory.lock();
        let unchecked_bytes = if is_full { memory.unchecked_bytes } else { 0 };
        *memory = StateMemory { index_bytes, excess_bytes: excess, bytes_max: max, is_full, unchecked_bytes };
        !is_full
    }
}
