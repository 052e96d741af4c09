//! How close this member is to its limits, and what else its health report needs.

use crate::api::Node;
use crate::cluster::membership;
use crate::common::config::Config;
use crate::keyspace::Group;
use quorate_endpoint::same_endpoints;
use quorate_proto::quorate_v1::{LimitUsage, PeerUrlMismatch};
use quorate_storage::{DiskSpace, EngineUsage};
use std::time::Duration;

/// Use of the storage quota. NOSPACE is raised when `used_bytes` reaches `limit_bytes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QuotaUsage {
    /// Bytes that count against the quota: the uncompressed data if a quota is set, otherwise the engine's files.
    /// Includes the write buffer.
    pub used_bytes: u64,
    /// The part of `used_bytes` that defragmentation cannot reclaim.
    pub data_bytes: u64,
    /// The quota if one is set, otherwise the size that the files can reach before only the disk's reserve is free.
    /// 0 if the size of the disk is unknown.
    pub limit_bytes: u64,
    /// Bytes that the engine's files occupy on disk.
    pub file_bytes: u64,
}

impl QuotaUsage {
    pub(crate) fn of(group: &Group) -> Self {
        let store = &group.state.store;
        // Read first, so that a concurrent write-back makes data count twice rather than not at all.
        let buffered_bytes = store.write_buffer_bytes() as u64;
        let mut engine = store.last_engine_usage();
        let quota_bytes = group.space.quota_bytes();
        if quota_bytes.is_some() {
            engine.used_bytes = store.last_uncompressed_bytes();
        }
        Self::new(quota_bytes, engine, buffered_bytes, store.last_engine_disk())
    }

    fn new(quota_bytes: Option<u64>, engine: EngineUsage, buffered_bytes: u64, disk: Option<DiskSpace>) -> Self {
        let file_bytes = engine.file_bytes;
        if let Some(limit_bytes) = quota_bytes {
            let used_bytes = engine.used_bytes + buffered_bytes;
            return Self { used_bytes, data_bytes: used_bytes, limit_bytes, file_bytes };
        }
        let used_bytes = file_bytes + buffered_bytes;
        let limit_bytes = disk.map_or(0, |disk| used_bytes + disk.spare_bytes().saturating_sub(buffered_bytes));
        Self { used_bytes, data_bytes: engine.in_use_bytes() + buffered_bytes, limit_bytes, file_bytes }
    }
}

impl Node {
    /// How much of its quota this member uses, as of the last measurement, which is normally at most a second old.
    pub fn quota_usage(&self) -> QuotaUsage {
        QuotaUsage::of(self.group())
    }

    /// The limits of this handle's replica.
    #[doc(hidden)]
    pub fn limits(&self) -> Vec<LimitUsage> {
        self.default.replica.limits(self.config())
    }

    /// Whether this handle's replica votes, but cannot acknowledge writes until it has received a snapshot.
    #[doc(hidden)]
    pub fn is_voter_receiving_snapshot(&self) -> bool {
        self.group().is_receiving_snapshot() && !self.group().role().is_learner
    }

    /// This member's stored peer URLs, if it was started with others. Autopilot updates them by itself.
    #[doc(hidden)]
    pub fn peer_url_mismatch(&self) -> Option<PeerUrlMismatch> {
        let config = self.config();
        let advertised = &config.initial_advertise_peer_urls;
        // The flag is often left out after the first start.
        if config.options.autopilot.is_some() || *advertised == Config::default().initial_advertise_peer_urls {
            return None;
        }
        let mut mismatch = PeerUrlMismatch::default();
        mismatch.stored = membership::find(self.group(), self.member_id()).ok()?.node.peer_urls;
        mismatch.advertised.clone_from(advertised);
        (!same_endpoints(&mismatch.stored, advertised, |_| Vec::new())).then_some(mismatch)
    }

    /// The size of the record cache that all keyspaces share.
    #[doc(hidden)]
    pub fn record_cache_bytes(&self) -> u64 {
        self.default.replica.resources.record_cache.bytes()
    }

    /// Keeps that cache below `bytes`, as well as below its configured size.
    #[doc(hidden)]
    pub fn limit_record_cache(&self, bytes: u64) {
        self.default.replica.resources.record_cache.limit_to(bytes);
    }

    /// The 99th percentile of the write-ahead log's fsyncs in the last minute, or the age of the fsync in flight if
    /// that is greater. `None` if there was no fsync.
    #[doc(hidden)]
    pub fn recent_fsync_latency(&self) -> Option<Duration> {
        self.wal().recent_fsync_latency()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn usage_reaches_the_limit_where_nospace_is_raised() {
        // In MiB. The disk has 1024, of which 128 are the reserve.
        for (quota, files, data, buffered, free, expected) in [
            (Some(100), 101, 52, 0, 900, (52, 52, 100)),
            (Some(100), 200, 96, 4, 800, (100, 100, 100)),
            // sled compresses, but the quota counts uncompressed data.
            (Some(100), 10, 90, 0, 900, (90, 90, 100)),
            (None, 100, 40, 0, 900, (100, 40, 872)),
            (None, 100, 40, 2, 900, (102, 42, 872)),
            (None, 100, 40, 2, 130, (102, 42, 102)),
            (None, 100, 40, 0, 0, (100, 40, 100)),
        ] {
            let engine = EngineUsage { file_bytes: files * MIB, used_bytes: data * MIB };
            let disk = DiskSpace { total_bytes: 1024 * MIB, free_bytes: free * MIB };
            let usage = QuotaUsage::new(quota.map(|quota| quota * MIB), engine, buffered * MIB, Some(disk));
            let actual = (usage.used_bytes / MIB, usage.data_bytes / MIB, usage.limit_bytes / MIB);
            assert_eq!(actual, expected, "quota {quota:?}, {files} in files, {free} free");
        }
    }
}
