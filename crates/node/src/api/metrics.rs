//! The node's metrics. Those that etcd also has keep etcd's names, types and labels; the others start with `quorate_`.
//! `docs/METRICS.md` is generated from the help texts.

use crate::common::metrics::{MetricsCollector, Scrape};
use crate::fleet::Replica;
use crate::lifecycle::Running;
use crate::{Node, QuotaUsage, raft};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

impl Node {
    /// Reads the node's metrics. May block on the disk.
    pub fn metrics(&self) -> Scrape {
        scrape(self.running())
    }

    /// The node's metrics in Prometheus text format.
    pub fn metrics_text(&self) -> String {
        self.metrics().encode()
    }

    /// A collector of the node's metrics, to register in your own registry. It does not keep the data directory locked.
    /// Metric names are fixed, so each node needs a separate registry.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// use quorate_node::prometheus::{Registry, TextEncoder};
    ///
    /// let node = quorate_node::Node::open(dir.path()).await?;
    /// let registry = Registry::new();
    /// registry.register(Box::new(node.metrics_collector()))?;
    /// let text = TextEncoder::new().encode_to_string(&registry.gather())?;
    /// assert!(text.contains("etcd_server_has_leader"));
    /// # node.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    pub fn metrics_collector(&self) -> MetricsCollector {
        MetricsCollector::new(&self.default.running, scrape)
    }
}

fn scrape(running: &Running) -> Scrape {
    let mut out = Scrape::default();
    for add in [membership, consensus, wal, quota, store, encryption, integrity, watches, leases, auth, keyspaces] {
        add(running, &mut out);
    }
    running.group.peers().scrape(&mut out);
    out
}

fn membership(running: &Running, out: &mut Scrape) {
    let (role, state) = (running.group.role(), &running.group.state);
    out.gauge("etcd_server_has_leader", "Whether a leader exists.", running.group.has_leader());
    out.gauge("etcd_server_is_leader", "Whether this member is the leader.", role.is_leader);
    out.gauge("etcd_server_is_learner", "Whether this member is a learner.", role.is_learner);
    out.counter("etcd_server_leader_changes_seen_total", "Leader changes seen.", &state.metrics.leader_changes);

    let membership = state.store.membership();
    let members = raft::members_of(&membership).unwrap_or_default();
    let voters = members.iter().filter(|member| member.voter).count();
    out.gauge("quorate_voters", "Voters in the membership that this member has applied.", voters);
    let is_joint = raft::is_joint(&membership).unwrap_or_default();
    out.gauge("quorate_voters_changing", "Whether the membership is in joint consensus.", is_joint);

    // As in etcd, the member lists itself.
    let mut known: BTreeMap<u64, bool> = members.iter().map(|member| (member.id, true)).collect();
    known.extend(state.store.removed_members().iter().map(|id| (id.get(), false)));
    let help = "1 for each member of the cluster, 0 for each removed member.";
    let mut family = out.gauge_vec("etcd_network_known_peers", help, &["Local", "Remote"]);
    for (remote, is_member) in known {
        family.sample([&format!("{:x}", state.member.get()), &format!("{remote:x}")], is_member);
    }
}

fn consensus(running: &Running, out: &mut Scrape) {
    let group = &running.group;
    let counters = &group.state.metrics;
    let committed = group.raft.commit_index();
    out.gauge("etcd_server_proposals_committed_total", "Proposals committed.", committed);
    out.gauge("etcd_server_proposals_applied_total", "Proposals applied.", group.state.applied().index);
    out.gauge("etcd_server_proposals_pending", "Proposals waiting to be committed.", group.pending());
    out.counter("etcd_server_proposals_failed_total", "Failed proposals.", &counters.proposals_failed);
    out.counter("etcd_server_read_indexes_failed_total", "Failed read indexes.", &counters.read_indexes_failed);
    let help = "ReadIndex requests that took over a second.";
    out.counter("etcd_server_slow_read_indexes_total", help, &counters.slow_read_indexes);
    let help = "Times that this member, as leader, sent a follower nothing for two heartbeat intervals.";
    out.counter("etcd_server_heartbeat_send_failures_total", help, &group.peers().late_heartbeats);
    let help = "1 while a snapshot from the leader is being received or applied.";
    out.gauge("etcd_server_snapshot_apply_in_progress_total", help, &counters.snapshots_in_flight);
    let help = "Entries that took longer than --warning-apply-duration to apply.";
    out.counter("etcd_server_slow_apply_total", help, &counters.slow_applies);
    counters.applies.scrape(out);
}

fn wal(running: &Running, out: &mut Scrape) {
    let wal = running.wal.metrics();
    out.counter("quorate_wal_fsyncs_total", "WAL fsyncs.", wal.fsyncs);
    out.gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the WAL.", wal.bytes_written);
    out.gauge("quorate_wal_segments", "WAL segments that hold records.", wal.segments);
    out.gauge("quorate_wal_queued_bytes", "Bytes waiting to be written to the WAL.", wal.queued_bytes);
    out.gauge("quorate_wal_short_of_space", "Whether the WAL disk is full.", wal.short_of_space);
    let help = "Time to write one batch to the WAL, without the fsync.";
    out.histogram("etcd_disk_wal_write_duration_seconds", help, &running.group.state.metrics.wal_writes);
}

fn quota(running: &Running, out: &mut Scrape) {
    let usage = QuotaUsage::of(&running.group);
    let help = "The quota, or without one the size that the files can reach.";
    out.gauge("etcd_server_quota_backend_bytes", help, usage.limit_bytes);
    out.gauge("etcd_mvcc_db_total_size_in_bytes", "Bytes that count against the quota.", usage.used_bytes);
    out.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Bytes of data in the database.", usage.data_bytes);
    out.gauge("quorate_db_file_bytes", "Bytes that the storage engine's files occupy on disk.", usage.file_bytes);
}

fn encryption(running: &Running, out: &mut Scrape) {
    let key_id = running.identity.data_key.map(|key| key.key_id().to_string());
    let help = "Whether the data directory is encrypted, and with which master key.";
    let mut family = out.gauge_vec("quorate_encryption_enabled", help, &["key_id"]);
    family.sample([key_id.as_deref().unwrap_or_default()], key_id.is_some());
}

fn store(running: &Running, out: &mut Scrape) {
    let (store, counters) = (running.group.state.store.metrics(), &running.group.state.metrics);
    out.counter("etcd_mvcc_put_total", "Puts applied by this member.", &counters.puts);
    out.gauge("etcd_debugging_mvcc_total_put_size_in_bytes", "Bytes of keys and values put.", &counters.put_bytes);
    out.counter("etcd_mvcc_delete_total", "Deletes applied by this member.", &counters.deletes);
    out.gauge("etcd_debugging_mvcc_keys_total", "Live keys.", store.keys);
    out.gauge("etcd_debugging_mvcc_current_revision", "The current revision.", store.revision.get());
    out.gauge("etcd_debugging_mvcc_compact_revision", "The revision of the last compaction.", store.compacted.get());
    out.counter("etcd_debugging_mvcc_db_compaction_keys_total", "Records compacted.", store.records_compacted);
    out.gauge("quorate_index_bytes", "Estimated memory used by the key index.", store.index_bytes);
    out.gauge("quorate_tail_bytes", "Bytes in the write buffer, not yet written to the engine.", store.tail_bytes);
    let help = "Times that apply waited for space in the write buffer.";
    out.counter("quorate_tail_full_waits_total", help, &counters.write_buffer_waits);
    out.gauge("quorate_checkpoint_keys", "Keys waiting to be written to the index checkpoint.", store.checkpoint_keys);
    let help = "Records that a restart would replay on top of the index checkpoint.";
    out.gauge("quorate_checkpoint_lag_records", help, store.checkpoint_lag_records);
    out.gauge("quorate_record_cache_bytes", "Bytes in the record cache.", store.cache_bytes);
    out.counter("quorate_record_cache_hits_total", "Record reads served from the cache.", store.cache_hits);
    out.counter("quorate_record_cache_misses_total", "Record reads that went to the engine.", store.cache_misses);
}

fn integrity(running: &Running, out: &mut Scrape) {
    let counters = &running.group.state.metrics;
    out.counter("quorate_corruption_checks_total", "Hash comparisons run as leader.", &counters.corruption_checks);
    out.counter("quorate_corruption_found_total", "Hash comparisons with a mismatch.", &counters.corruption_found);
    out.counter("quorate_scrub_bytes_total", "Bytes read by the scrubber.", &counters.scrub_bytes);
    out.counter("quorate_scrub_rounds_total", "Completed scrub passes.", &counters.scrub_rounds);
    out.counter("quorate_scrub_faults_total", "Corrupt rows and WAL segments found.", &counters.scrub_faults);
    let help = "When the last scrub pass completed; 0 if none has since startup.";
    out.gauge("quorate_scrub_last_completed_timestamp_seconds", help, &counters.scrub_completed_s);
    let help = "Whether this member is quarantined and rejects clients until it is rebuilt.";
    out.gauge("quorate_out_of_service", help, running.group.state.quarantine_reason().is_some());
}

fn watches(running: &Running, out: &mut Scrape) {
    let watch = running.group.state.hub.metrics();
    out.gauge("etcd_debugging_mvcc_watcher_total", "Watchers.", watch.watchers());
    out.gauge("etcd_debugging_mvcc_watch_stream_total", "Watch streams.", watch.streams());
    out.gauge("etcd_debugging_mvcc_slow_watcher_total", "Watchers that have fallen behind.", watch.slow_watchers());
    out.gauge("etcd_debugging_mvcc_pending_events_total", "Events waiting to be sent.", watch.pending_events());
    out.counter("etcd_debugging_mvcc_events_total", "Events sent by this member.", watch.events_total());
    out.gauge("quorate_watched_key_bytes", "Bytes of watched keys.", watch.watched_key_bytes());
    out.gauge("quorate_watch_pending_bytes", "Bytes of events queued for watchers.", watch.pending_bytes());
    let help = "Times that a watcher overflowed its queue and fell back to reading history.";
    out.counter("quorate_watch_overflows_total", help, watch.overflows_total());
}

fn leases(running: &Running, out: &mut Scrape) {
    let counters = &running.group.state.metrics;
    out.counter("etcd_debugging_lease_granted_total", "Leases granted.", &counters.lease_granted);
    out.counter("etcd_debugging_lease_revoked_total", "Leases revoked.", &counters.lease_revoked);
    out.counter("etcd_debugging_lease_renewed_total", "Lease renewals seen as leader.", &counters.lease_renewed);
    out.counter("etcd_debugging_server_lease_expired_total", "Leases that expired.", &counters.lease_expired);
}

fn auth(running: &Running, out: &mut Scrape) {
    let (auth, tokens) = (running.group.state.store.auth(), &running.group.state.tokens);
    out.gauge("etcd_debugging_auth_revision", "The current revision of the auth store.", auth.revision());
    out.gauge("quorate_auth_enabled", "Whether authentication is enabled.", auth.enabled());
    out.gauge("quorate_auth_tokens", "Simple tokens held by this member.", tokens.len());
    out.counter("quorate_auth_tokens_evicted_total", "Tokens evicted at --max-auth-tokens.", tokens.evicted());
}

/// All other metrics describe the default keyspace or the whole member.
fn keyspaces(running: &Running, out: &mut Scrape) {
    let count = running.fleet.catalog().map_or(0, |catalog| catalog.keyspaces().len());
    out.gauge("quorate_keyspaces", "Named keyspaces in the cluster.", count);
    let replicas = running.fleet.named_replicas();
    type Metric = (&'static str, &'static str, fn(&Replica) -> u64);
    let gauges: [Metric; 9] = [
        ("has_leader", "Whether this replica knows a leader.", |it| it.group.has_leader().into()),
        ("is_leader", "Whether this replica is the leader.", |it| it.group.role().is_leader.into()),
        ("is_serving", "Whether this replica votes, has caught up and has not failed.", |it| it.can_serve().into()),
        ("revision", "The current revision.", |it| it.group.state.store.revision().get().cast_unsigned()),
        ("keys", "Live keys.", |it| it.group.state.store.metrics().keys),
        ("size_bytes", "Bytes of data in the storage engine.", |it| it.group.space.engine_bytes()),
        ("quota_bytes", "The quota, or 0 without one.", |it| it.group.space.quota_bytes().unwrap_or(0)),
        ("alarms", "Active alarms.", |it| it.group.state.store.alarms().len() as u64),
        ("watchers", "Watchers on this replica.", |it| it.group.state.hub.metrics().watchers()),
    ];
    for (name, help, read) in gauges {
        let mut family = out.gauge_vec(&format!("quorate_keyspace_{name}"), help, &["keyspace"]);
        replicas.iter().for_each(|replica| family.sample([&replica.keyspace], read(replica)));
    }
    let counters: [Metric; 3] = [
        ("requests_total", "Client calls that this replica accepted.", |it| it.rate_limit.admitted.load(Relaxed)),
        ("throttled_total", "Client calls over the rate limit.", |it| it.rate_limit.rejected.load(Relaxed)),
        ("puts_total", "Puts applied by this replica.", |it| it.group.state.metrics.puts.load(Relaxed)),
    ];
    for (name, help, read) in counters {
        let mut family = out.counter_vec(&format!("quorate_keyspace_{name}"), help, &["keyspace"]);
        replicas.iter().for_each(|replica| family.sample([&replica.keyspace], read(replica)));
    }
}
