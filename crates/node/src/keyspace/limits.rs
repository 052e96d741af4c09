//! Measures the limits that each replica has of its own. Does not touch the disk.

use super::Group;
use super::quota::StateMemory;
use crate::common::config::Config;
use quorate_proto::limit::Limit;
use quorate_proto::quorate_v1::LimitUsage;
use quorate_proto::state::Holder;
use quorate_storage::Metrics;

impl Group {
    /// Leaves out the limits that are turned off.
    pub(crate) fn limits(&self, config: &Config) -> Vec<LimitUsage> {
        let store = &self.state.store;
        let metrics = store.metrics();
        let has_alarm = store.alarms().contains(&self.no_space_alarm());
        let counted = |limit: Limit, used: u64, max: usize| limit.usage(used, max as u64, used >= max as u64);
        let disk = store.last_engine_disk().map(|disk| {
            let used = disk.total_bytes.saturating_sub(disk.free_bytes);
            let max = disk.total_bytes.saturating_sub(disk.reserve_bytes());
            Limit::Disk.usage(used, max, has_alarm && self.is_disk_full())
        });
        let quota = self.space.quota_bytes().map(|max| {
            let used = metrics.tail_bytes + store.last_uncompressed_bytes();
            held_by_records(Limit::Quota.usage(used, max, has_alarm && self.space.is_alarm_for_quota(used)), &metrics)
        });
        let has_memory_limit = config.quota_bytes >= 0 && config.index_bytes_max != u64::MAX;
        let memory = has_memory_limit.then(|| state_memory(*self.space.state_memory.lock(), &metrics));
        let leases = config.options.leases_max.map(|max| counted(Limit::Leases, metrics.leases, max));
        let watchers = counted(Limit::Watchers, self.state.hub.counted_watchers(), config.watchers_max);
        [disk, quota, memory, leases, Some(watchers)].into_iter().flatten().collect()
    }
}

fn state_memory(memory: StateMemory, metrics: &Metrics) -> LimitUsage {
    let used = memory.index_bytes + memory.excess_bytes;
    let usage = Limit::StateMemory.usage(used, memory.bytes_max, memory.is_full);
    if memory.excess_bytes > memory.index_bytes {
        usage.held_by(Holder::Leases, "", memory.excess_bytes, used)
    } else {
        held_by_records(usage, metrics)
    }
}

fn held_by_records(usage: LimitUsage, metrics: &Metrics) -> LimitUsage {
    let old_versions = metrics.versions.saturating_sub(metrics.keys);
    if old_versions > metrics.keys {
        usage.held_by(Holder::History, "", old_versions, metrics.versions)
    } else {
        usage.held_by(Holder::Keys, "", metrics.keys, metrics.versions)
    }
}
