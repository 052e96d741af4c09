//! The metrics of a replica. One row gives both the default keyspace's metric and that of the named keyspaces.
//!
//! To add a metric, add a row and regenerate `docs/reference/METRICS.md`. If an alert uses it, mark it
//! [`for_every_replica`](Row::for_every_replica).

use crate::api::QuotaUsage;
use crate::common::metrics::Value;
use crate::keyspace::{Group, GroupMetrics};
use crate::raft;
use crate::replica::Replica;
use std::cell::OnceCell;

pub(super) const ROWS: &[Row] = &[
    // Leadership and membership
    gauge("has_leader", "Whether a leader exists.", |it| it.group.has_leader().to_f64())
        .unlabelled("etcd_server_has_leader")
        .for_every_replica(),
    gauge("is_leader", "Whether this member is the leader.", |it| it.group.role().is_leader.to_f64())
        .unlabelled("etcd_server_is_leader")
        .for_every_replica(),
    gauge("is_learner", "Whether this member is a learner.", |it| it.group.role().is_learner.to_f64())
        .unlabelled("etcd_server_is_learner"),
    gauge("is_serving", "Whether this replica votes, has caught up and has not failed.", |it| {
        it.replica.can_serve().to_f64()
    })
    .for_every_replica(),
    gauge(
        "is_stalled",
        "Whether this replica has had no leader or made no progress for 10 s, or alone has a full disk.",
        |it| it.group.stall().is_some().to_f64(),
    )
    .unlabelled("quorate_is_stalled")
    .for_every_replica(),
    gauge("is_quiescent", "Whether the keyspace is idle, so that its periodic work is suspended.", |it| {
        it.group.raft.is_quiescent().to_f64()
    }),
    counter("leader_changes_total", "Leader changes seen.", |it| it.counters.leader_changes.to_f64())
        .unlabelled("etcd_server_leader_changes_seen_total")
        .for_every_replica(),
    gauge("voters", "Voters in the membership that this member has applied.", |it| it.voters().to_f64())
        .unlabelled("quorate_voters"),
    gauge("voters_changing", "Whether the membership is in joint consensus.", |it| it.is_joint().to_f64())
        .unlabelled("quorate_voters_changing"),
    // Consensus
    gauge("committed_index", "Proposals committed.", |it| it.group.raft.commit_index().to_f64())
        .unlabelled("etcd_server_proposals_committed_total"),
    gauge("applied_index", "Proposals applied.", |it| it.group.state.applied().index.to_f64())
        .unlabelled("etcd_server_proposals_applied_total")
        .for_every_replica(),
    gauge("proposals_pending", "Proposals waiting to be committed.", |it| it.group.pending().to_f64())
        .unlabelled("etcd_server_proposals_pending"),
    counter("proposals_failed_total", "Failed proposals.", |it| it.counters.proposals_failed.to_f64())
        .unlabelled("etcd_server_proposals_failed_total"),
    counter("read_indexes_failed_total", "Failed read indexes.", |it| it.counters.read_indexes_failed.to_f64())
        .unlabelled("etcd_server_read_indexes_failed_total"),
    counter("slow_read_indexes_total", "ReadIndex requests that took over a second.", |it| {
        it.counters.slow_read_indexes.to_f64()
    })
    .unlabelled("etcd_server_slow_read_indexes_total"),
    gauge("snapshots_in_progress", "1 while a snapshot from the leader is being received or applied.", |it| {
        it.counters.snapshots_in_flight.to_f64()
    })
    .unlabelled("etcd_server_snapshot_apply_in_progress_total"),
    counter("slow_applies_total", "Entries that took longer than --warning-apply-duration to apply.", |it| {
        it.counters.slow_applies.to_f64()
    })
    .unlabelled("etcd_server_slow_apply_total"),
    // Requests
    counter("requests_total", "Reads and writes that this replica accepted.", |it| {
        it.replica.rate_limit.admitted.to_f64()
    })
    .for_every_replica(),
    counter("throttled_total", "Client calls over the rate limit.", |it| it.replica.rate_limit.throttled.to_f64())
        .for_every_replica(),
    // Space
    gauge("size_bytes", "Bytes of data in the storage engine, before compression.", |it| {
        it.group.space.engine_bytes().to_f64()
    })
    .unlabelled("quorate_db_uncompressed_bytes")
    .for_every_replica(),
    gauge("quota_bytes", "The quota, or 0 without one.", |it| it.group.space.quota_bytes().unwrap_or(0).to_f64())
        .for_every_replica(),
    gauge("alarms", "Active alarms.", |it| it.group.state.store.alarms().len().to_f64()).for_every_replica(),
    gauge("limit_bytes", "The quota, or without one the size that the files can reach.", |it| {
        it.usage().limit_bytes.to_f64()
    })
    .unlabelled("etcd_server_quota_backend_bytes"),
    gauge("used_bytes", "Bytes that count against the quota.", |it| it.usage().used_bytes.to_f64())
        .unlabelled("etcd_mvcc_db_total_size_in_bytes"),
    gauge("data_bytes", "Bytes of data in the database.", |it| it.usage().data_bytes.to_f64())
        .unlabelled("etcd_mvcc_db_total_size_in_use_in_bytes"),
    gauge("file_bytes", "Bytes that the storage engine's files occupy on disk.", |it| it.usage().file_bytes.to_f64())
        .unlabelled("quorate_db_file_bytes"),
    // The store
    counter("puts_total", "Puts applied by this member.", |it| it.counters.puts.to_f64())
        .unlabelled("etcd_mvcc_put_total")
        .for_every_replica(),
    gauge("put_bytes", "Bytes of keys and values put.", |it| it.counters.put_bytes.to_f64())
        .unlabelled("etcd_debugging_mvcc_total_put_size_in_bytes"),
    counter("deletes_total", "Deletes applied by this member.", |it| it.counters.deletes.to_f64())
        .unlabelled("etcd_mvcc_delete_total"),
    gauge("keys", "Live keys.", |it| it.store.keys.to_f64())
        .unlabelled("etcd_debugging_mvcc_keys_total")
        .for_every_replica(),
    gauge("revision", "The current revision.", |it| it.store.revision.get().to_f64())
        .unlabelled("etcd_debugging_mvcc_current_revision")
        .for_every_replica(),
    gauge("compact_revision", "The revision of the last compaction.", |it| it.store.compacted.get().to_f64())
        .unlabelled("etcd_debugging_mvcc_compact_revision"),
    counter("records_compacted_total", "Records compacted.", |it| it.store.records_compacted.to_f64())
        .unlabelled("etcd_debugging_mvcc_db_compaction_keys_total"),
    gauge("index_bytes", "Estimated memory used by the key index.", |it| it.store.index_bytes.to_f64())
        .unlabelled("quorate_index_bytes"),
    gauge("write_buffer_bytes", "Bytes in the write buffer, not yet written to the engine.", |it| {
        it.store.tail_bytes.to_f64()
    })
    .unlabelled("quorate_tail_bytes"),
    counter("write_buffer_waits_total", "Times that apply waited for space in the write buffer.", |it| {
        it.counters.write_buffer_waits.to_f64()
    })
    .unlabelled("quorate_tail_full_waits_total"),
    gauge("checkpoint_keys", "Keys waiting to be written to the index checkpoint.", |it| {
        it.store.checkpoint_keys.to_f64()
    })
    .unlabelled("quorate_checkpoint_keys"),
    gauge("checkpoint_lag_records", "Records that a restart would replay on top of the index checkpoint.", |it| {
        it.store.checkpoint_lag_records.to_f64()
    })
    .unlabelled("quorate_checkpoint_lag_records"),
    gauge("record_cache_bytes", "Bytes in the record cache.", |it| it.store.cache_bytes.to_f64())
        .unlabelled("quorate_record_cache_bytes"),
    counter("record_cache_hits_total", "Record reads served from the cache.", |it| it.store.cache_hits.to_f64())
        .unlabelled("quorate_record_cache_hits_total"),
    counter("record_cache_misses_total", "Record reads that went to the engine.", |it| it.store.cache_misses.to_f64())
        .unlabelled("quorate_record_cache_misses_total"),
    // Integrity
    counter("corruption_checks_total", "Hash comparisons run as leader.", |it| it.counters.corruption_checks.to_f64())
        .unlabelled("quorate_corruption_checks_total"),
    counter("corruption_found_total", "Hash comparisons with a mismatch.", |it| it.counters.corruption_found.to_f64())
        .unlabelled("quorate_corruption_found_total")
        .for_every_replica(),
    gauge("out_of_service", "Whether this member is quarantined and rejects clients until it is rebuilt.", |it| {
        it.group.state.quarantine_reason().is_some().to_f64()
    })
    .unlabelled("quorate_out_of_service")
    .for_every_replica(),
    gauge("split_brain", "Whether this member knows of a rival timeline.", |it| {
        it.group.raft.lineage.split_brain().is_some().to_f64()
    })
    .unlabelled("quorate_split_brain")
    .for_every_replica(),
    // Watches
    gauge("watchers", "Watchers.", |it| it.group.state.hub.metrics().watchers().to_f64())
        .unlabelled("etcd_debugging_mvcc_watcher_total")
        .for_every_replica(),
    gauge("watch_streams", "Watch streams.", |it| it.group.state.hub.metrics().streams().to_f64())
        .unlabelled("etcd_debugging_mvcc_watch_stream_total"),
    gauge("slow_watchers", "Watchers that have fallen behind.", |it| {
        it.group.state.hub.metrics().slow_watchers().to_f64()
    })
    .unlabelled("etcd_debugging_mvcc_slow_watcher_total"),
    gauge("watch_pending_events", "Events waiting to be sent.", |it| {
        it.group.state.hub.metrics().pending_events().to_f64()
    })
    .unlabelled("etcd_debugging_mvcc_pending_events_total"),
    counter("watch_events_total", "Events sent by this member.", |it| {
        it.group.state.hub.metrics().events_total().to_f64()
    })
    .unlabelled("etcd_debugging_mvcc_events_total"),
    gauge("watched_key_bytes", "Bytes of watched keys.", |it| {
        it.group.state.hub.metrics().watched_key_bytes().to_f64()
    })
    .unlabelled("quorate_watched_key_bytes"),
    gauge("watch_pending_bytes", "Bytes of events queued for watchers.", |it| {
        it.group.state.hub.metrics().pending_bytes().to_f64()
    })
    .unlabelled("quorate_watch_pending_bytes"),
    counter(
        "watch_overflows_total",
        "Times that a watcher overflowed its queue and fell back to reading history.",
        |it| it.group.state.hub.metrics().overflows_total().to_f64(),
    )
    .unlabelled("quorate_watch_overflows_total"),
    // Leases
    counter("leases_granted_total", "Leases granted.", |it| it.counters.lease_granted.to_f64())
        .unlabelled("etcd_debugging_lease_granted_total"),
    counter("leases_revoked_total", "Leases revoked.", |it| it.counters.lease_revoked.to_f64())
        .unlabelled("etcd_debugging_lease_revoked_total"),
    counter("leases_renewed_total", "Lease renewals seen as leader.", |it| it.counters.lease_renewed.to_f64())
        .unlabelled("etcd_debugging_lease_renewed_total"),
    counter("leases_expired_total", "Leases that expired.", |it| it.counters.lease_expired.to_f64())
        .unlabelled("etcd_debugging_server_lease_expired_total"),
    // Authentication
    gauge("auth_revision", "The current revision of the auth store.", |it| {
        it.group.state.store.auth().revision().to_f64()
    })
    .unlabelled("etcd_debugging_auth_revision"),
    gauge("auth_enabled", "Whether authentication is enabled.", |it| it.group.state.store.auth().enabled().to_f64())
        .unlabelled("quorate_auth_enabled"),
    gauge("auth_tokens", "Simple tokens held by this member.", |it| it.group.state.tokens.len().to_f64())
        .unlabelled("quorate_auth_tokens"),
    counter("auth_tokens_evicted_total", "Tokens evicted at --max-auth-tokens.", |it| {
        it.group.state.tokens.evicted().to_f64()
    })
    .unlabelled("quorate_auth_tokens_evicted_total"),
];

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Counter,
    Gauge,
}

pub(super) struct Row {
    pub kind: Kind,
    /// Follows `quorate_keyspace_` in the name of the metric that has the `keyspace` label.
    pub suffix: &'static str,
    pub unlabelled_name: Option<&'static str>,
    pub help: &'static str,
    pub read: fn(&Reading) -> f64,
    pub is_for_every_replica: bool,
}

const fn gauge(suffix: &'static str, help: &'static str, read: fn(&Reading) -> f64) -> Row {
    Row { kind: Kind::Gauge, suffix, unlabelled_name: None, help, read, is_for_every_replica: false }
}

const fn counter(suffix: &'static str, help: &'static str, read: fn(&Reading) -> f64) -> Row {
    Row { kind: Kind::Counter, ..gauge(suffix, help, read) }
}

impl Row {
    /// Names the metric for the default keyspace, which has no label. This is etcd's name if etcd has the metric.
    const fn unlabelled(self, name: &'static str) -> Self {
        Self { unlabelled_name: Some(name), ..self }
    }

    /// Exports the metric however many replicas the member has, so it must not touch the disk.
    const fn for_every_replica(self) -> Self {
        Self { is_for_every_replica: true, ..self }
    }
}

/// One replica during one scrape.
pub(super) struct Reading<'a> {
    pub replica: &'a Replica,
    group: &'a Group,
    counters: &'a GroupMetrics,
    store: quorate_storage::Metrics,
    usage: OnceCell<QuotaUsage>,
}

impl<'a> Reading<'a> {
    pub fn new(replica: &'a Replica) -> Self {
        let group = &*replica.group;
        let store = group.state.store.metrics();
        Self { replica, group, counters: &group.state.metrics, store, usage: OnceCell::new() }
    }

    /// May block on the disk.
    fn usage(&self) -> &QuotaUsage {
        self.usage.get_or_init(|| QuotaUsage::of(self.group))
    }

    fn voters(&self) -> usize {
        let members = raft::members_of(&self.group.state.store.membership()).unwrap_or_default();
        members.iter().filter(|member| member.voter).count()
    }

    fn is_joint(&self) -> bool {
        raft::is_joint(&self.group.state.store.membership()).unwrap_or_default()
    }
}
