//! This member's report on its disks, certificates, backup and requests, for clients and for the other members.
//! The quota, the backup and, in a named keyspace, the requests are those of the keyspace in which it was requested.

use super::context::RequestContext;
use super::{Rule, SharedState, limit_usage};
use crate::os::filesystem;
use crate::request::limits::Limit;
use crate::request::method::Method;
use crate::request::status::status;
use crate::telemetry::metrics::{Histogram, Traffic};
use crate::transport::tls::{self, expiries};
use prost::Message;
use quorate_node::{DEFAULT_KEYSPACE, Node};
use quorate_proto::quorate_v1 as pb;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tonic::Status;

/// Builds the report on another thread, so that a hung disk does not block the other requests of this one.
pub async fn collect(ctx: &RequestContext) -> Result<pb::MemberReportResponse, Status> {
    let ctx = ctx.clone();
    tokio::task::spawn_blocking(move || redact(&ctx, report(&ctx, &ctx.system)))
        .await
        .map_err(|_| status(quorate_node::Error::Stopped))
}

/// Removes what the client must not see. An error of the object store may quote the backup's URL.
pub fn redact(ctx: &RequestContext, mut report: pb::MemberReportResponse) -> pb::MemberReportResponse {
    if is_cluster_admin(ctx) {
        return report;
    }
    for usage in &mut report.limits {
        usage.holder_name.clear();
    }
    if let Some(backup) = &mut report.backup {
        backup.location.clear();
        if !backup.error.is_empty() {
            backup.error = "the member's log has the cause".to_owned();
        }
    }
    report
}

/// The root of a named keyspace counts only while the default keyspace is open to every client.
pub fn is_cluster_admin(ctx: &RequestContext) -> bool {
    let is_default = ctx.node.keyspace_name() == DEFAULT_KEYSPACE;
    let is_root = Rule::Root.check(&ctx.system.auth(), ctx.node.caller()).is_ok();
    !ctx.is_tenant() && is_root && (is_default || !ctx.shared().system.auth().enabled())
}

/// Lets the other members request the report, and the recent load, over the peer network.
pub fn share_with_peers(shared: &Arc<SharedState>) {
    // The state owns the node, so a strong reference would be a cycle.
    let weak = Arc::downgrade(shared);
    shared.system.set_reporter(move |keyspace| {
        let encoded = weak.upgrade().and_then(|shared| {
            let node = match keyspace {
                DEFAULT_KEYSPACE => shared.system.clone(),
                name => shared.system.local_replicas().into_iter().find(|(_, it)| it.keyspace_name() == name)?.1,
            };
            Some(report(&shared, &node).encode_to_vec())
        });
        encoded.unwrap_or_default().into()
    });
    let weak = Arc::downgrade(shared);
    shared.system.set_activity_reporter(move |keyspace| {
        weak.upgrade().map(|shared| shared.budgets.activity(keyspace)).unwrap_or_default().encode_to_vec().into()
    });
}

fn report(shared: &SharedState, node: &Node) -> pb::MemberReportResponse {
    let quota = node.quota_usage();
    let fsync_latency = shared.system.recent_fsync_latency().unwrap_or_default();
    let mut report = pb::MemberReportResponse::default();
    report.member_id = node.member_id().get();
    report.zone = node.zone().unwrap_or_default().to_owned();
    report.quota_used_bytes = quota.used_bytes;
    report.quota_bytes = quota.limit_bytes;
    report.fsync_latency_micros = u64::try_from(fsync_latency.as_micros()).unwrap_or(u64::MAX);
    report.history_id = node.history_id();
    report.version = crate::version::BUILD.to_owned();
    report.max_request_bytes = node.config().request_bytes_max as u64;
    report.min_lease_ttl_seconds = node.config().lease_ttl_seconds_min();
    report.limits = limit_usage::measure(shared, node);
    report.is_encrypted = node.is_encrypted();
    report.is_default_keyspace = node.keyspace_name() == DEFAULT_KEYSPACE;
    if report.is_default_keyspace {
        let of_member = |method: &Method| shared.metrics.method(*method).requests.iter().flatten();
        report.reads = latency(Traffic::READS.iter().flat_map(of_member));
        report.writes = latency(Traffic::WRITES.iter().flat_map(of_member));
        report.has_named_keyspaces = node.has_named_keyspaces();
        report.is_overloaded = shared.metrics.has_rejected_recently(Limit::Backlog);
        report.peer_url_mismatch = node.peer_url_mismatch();
        report.is_short_of_memory = shared.system.budget().is_short();
        report.backup = shared.backup.get().map(|backup| backup());
        if let Some(backup) = &mut report.backup {
            backup.refuses_clients = node.local().lost_cluster().is_some();
        }
    } else {
        report.is_receiving_default_keyspace = shared.system.is_voter_receiving_snapshot();
        let traffic = &shared.budgets.of(node.keyspace_name()).traffic;
        report.reads = latency([&traffic.reads]);
        report.writes = latency([&traffic.writes]);
        let backup = shared.keyspace_backups.lock().get(node.keyspace_name()).and_then(Weak::upgrade);
        report.backup = backup.map(|backup| backup());
    }
    for (directory, filesystem) in
        [("data", filesystem::of_data(node.config())), ("wal", filesystem::of_wal(node.config()))]
    {
        let Some(filesystem) = filesystem else { continue };
        let mut disk = pb::DiskUsage::default();
        disk.directory = directory.to_owned();
        disk.used_bytes = filesystem.used_bytes;
        disk.free_bytes = filesystem.free_bytes;
        report.disks.push(disk);
    }
    for (side, expiry) in expiries(&shared.security) {
        for (is_ca, not_after) in [(false, expiry.certificate), (true, expiry.ca)] {
            let Some(not_after) = not_after else { continue };
            let mut certificate = pb::CertificateExpiry::default();
            certificate.side = side.to_owned();
            certificate.is_ca = is_ca;
            certificate.not_after = not_after;
            report.certificates.push(certificate);
        }
    }
    // They name files and hosts, which a tenant must not see.
    if report.is_default_keyspace {
        report.tls_problems = tls::problems(&shared.security);
        report.accepts_clients_as_peers = node.auth().enabled() && shared.security.accepts_clients_as_peers();
    }
    report
}

/// Combines latency histograms.
fn latency<'a>(histograms: impl IntoIterator<Item = &'a Histogram>) -> Vec<pb::LatencyBucket> {
    let mut buckets: BTreeMap<u64, pb::LatencyBucket> = BTreeMap::new();
    for histogram in histograms {
        for (seconds, count) in histogram.buckets().into_iter().filter(|(_, count)| *count > 0) {
            let max_micros = (seconds * 1e6).round() as u64;
            let bucket = buckets.entry(max_micros).or_default();
            bucket.max_micros = max_micros;
            bucket.count += count;
        }
    }
    buckets.into_values().collect()
}
