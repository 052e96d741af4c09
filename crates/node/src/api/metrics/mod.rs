//! The node's metrics. Those that etcd also has keep etcd's names, types and labels; the others start with `quorate_`.
//! `docs/reference/METRICS.md` is generated from the help texts.
//!
//! This file has the metrics of the member as a whole. Those of a replica are in [`table`].

mod replicas;
mod table;

use crate::api::Node;
use crate::common::metrics::{MetricsCollector, Scrape};
use crate::lifecycle::Running;
use crate::raft;
use quorate_core::MemberId;
use std::collections::BTreeMap;

impl Node {
    /// Reads the node's metrics.
    pub fn metrics(&self) -> Scrape {
        scrape(self.running())
    }

    /// Reads the metrics of this handle's replica, which show nothing of other keyspaces. They have the names of the
    /// default keyspace's metrics, so that dashboards for etcd work.
    #[doc(hidden)]
    pub fn replica_metrics(&self) -> Scrape {
        let mut out = Scrape::default();
        replicas::add_alone(&self.default.replica, &mut out);
        out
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
    replicas::add_unlabelled(&running.fleet.default, &mut out);
    for add in [peers, wal, encryption, scrubber, trash, replicas::add_named] {
        add(running, &mut out);
    }
    out
}

fn peers(running: &Running, out: &mut Scrape) {
    let state = &running.group.state;
    let members = raft::members_of(&state.store.membership()).unwrap_or_default();
    // As in etcd, the member lists itself.
    let mut known: BTreeMap<MemberId, bool> = members.iter().map(|member| (member.id, true)).collect();
    known.extend(state.store.removed_members().iter().map(|id| (*id, false)));
    let help = "1 for each member of the cluster, 0 for each removed member.";
    let mut family = out.gauge_vec("etcd_network_known_peers", help, &["Local", "Remote"]);
    for (remote, is_member) in known {
        family.sample([&format!("{:x}", state.member.get()), &format!("{remote:x}")], is_member);
    }
    let help = "Times that this member, as leader, sent a follower nothing for two heartbeat intervals.";
    out.counter("etcd_server_heartbeat_send_failures_total", help, &running.group.peers().late_heartbeats);
    running.group.peers().scrape(out);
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

fn encryption(running: &Running, out: &mut Scrape) {
    let key_id = running.identity.data_key.map(|key| key.key_id().to_string());
    let help = "Whether the data directory is encrypted, and with which master key.";
    let mut family = out.gauge_vec("quorate_encryption_enabled", help, &["key_id"]);
    family.sample([key_id.as_deref().unwrap_or_default()], key_id.is_some());
}

/// One scrubber reads the WAL and the engines of all replicas.
fn trash(running: &Running, out: &mut Scrape) {
    let catalog = running.fleet.catalog().unwrap_or_default();
    let trash = &running.fleet.trash;
    out.gauge(
        "quorate_trash_entries",
        "Replicas in this member's trash, without those of deleted keyspaces.",
        trash.count_recovered(&catalog),
    );
}

fn scrubber(running: &Running, out: &mut Scrape) {
    let counters = &running.group.state.metrics;
    out.counter("quorate_scrub_bytes_total", "Bytes read by the scrubber.", &counters.scrub_bytes);
    out.counter("quorate_scrub_rounds_total", "Completed scrub passes.", &counters.scrub_rounds);
    out.counter("quorate_scrub_faults_total", "Corrupt rows and WAL segments found.", &counters.scrub_faults);
    let help = "When the last scrub pass completed; 0 if none has since startup.";
    out.gauge("quorate_scrub_last_completed_timestamp_seconds", help, &counters.scrub_completed_s);
}
