//! The metrics of the continuous backup.

use crate::grpc::SharedState;
use quorate_node::metrics::Scrape;
use quorate_proto::quorate_v1::BackupReport;

pub(super) fn add(out: &mut Scrape, report: &BackupReport) {
    out.gauge("quorate_backup_active", "1 if this member uploads the backup, which the leader does.", report.is_active);
    out.gauge(
        "quorate_backup_lag_seconds",
        "Age of the oldest write that is not archived. 0 if there is none, and on followers.",
        report.lag_millis as f64 / 1000.0,
    );
    out.gauge(
        "quorate_backup_last_success_timestamp_seconds",
        "When the archive last caught up with the log. 0 on followers.",
        report.last_success,
    );
    out.gauge(
        "quorate_backup_last_base_timestamp_seconds",
        "When the newest base snapshot was taken. 0 on followers.",
        report.last_base,
    );
    out.counter("quorate_backup_failures_total", "Failed attempts to read or write the archive.", report.failures);
    out.counter("quorate_backup_gaps_total", "Times that the log was purged before it was archived.", report.gaps);
    out.counter(
        "quorate_backup_requests_total",
        "Requests to the archive's store, for all keyspaces.",
        report.requests,
    );
    out.counter("quorate_backup_uploaded_bytes_total", "Bytes written to the archive.", report.uploaded_bytes);
}

pub(super) fn add_keyspaces(out: &mut Scrape, shared: &SharedState) {
    let backups = shared.keyspace_backups.lock().clone();
    let reports: Vec<_> = backups.iter().filter_map(|(name, report)| Some((name, report.upgrade()?()))).collect();
    let help = "Age of the oldest write that is not archived. 0 if there is none, and on followers.";
    let mut lag = out.gauge_vec("quorate_keyspace_backup_lag_seconds", help, &["keyspace"]);
    reports.iter().for_each(|(name, report)| lag.sample([name], report.lag_millis as f64 / 1000.0));
    let help = "Failed attempts to read or write the archive.";
    let mut failures = out.counter_vec("quorate_keyspace_backup_failures_total", help, &["keyspace"]);
    reports.iter().for_each(|(name, report)| failures.sample([name], report.failures));
    let help = "Times that the log was purged before it was archived.";
    let mut gaps = out.counter_vec("quorate_keyspace_backup_gaps_total", help, &["keyspace"]);
    reports.iter().for_each(|(name, report)| gaps.sample([name], report.gaps));
}
