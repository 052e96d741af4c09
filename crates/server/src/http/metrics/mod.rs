//! The `/metrics` page: the node's metrics, then those of the API layer and the process. `docs/reference/METRICS.md`
//! is generated from the help texts.

mod backup;
mod tls;

use crate::grpc::{SharedState, limit_usage};
use crate::os::filesystem;
use crate::request::limits::{Limit, open_calls};
use crate::request::method::Method;
use crate::telemetry::audit::AuditLog;
use crate::telemetry::close::CloseCounters;
use crate::telemetry::health_checks::CHECKS;
use crate::telemetry::metrics::{CLIENT_API_MINORS, Counter, MethodMetrics, Metrics, ProxyMetrics, code_name};
use crate::transport::tls::Security;
use crate::version;
use quorate_core::AlarmKind;
use quorate_node::Node;
use quorate_node::budget::{Budget, Use};
use quorate_node::metrics::Scrape;
use quorate_node::stages::Stage;
use quorate_proto::limit::fullest;
use std::sync::atomic::Ordering::Relaxed;

const METHOD_LABELS: &[&str; 3] = &["grpc_type", "grpc_service", "grpc_method"];

/// Values of the `success` label, in the order of the histograms that they describe.
const SUCCESS: [&str; 2] = ["false", "true"];

/// Renders the metrics of a running member.
pub fn render(shared: &SharedState) -> String {
    with_process(scrape(shared))
}

/// Renders the metrics that are available while the node is starting.
pub fn render_starting(security: &Security) -> String {
    let mut out = Scrape::default();
    listeners(&mut out, security, true);
    with_process(out)
}

/// Renders the metrics of a gRPC proxy.
pub fn render_proxy(metrics: &ProxyMetrics, budget: &Budget) -> String {
    let mut out = Scrape::default();
    handled(&mut out, |method| &metrics.handled[method as usize]);
    closes(&mut out, &metrics.closes);
    in_flight(&mut out, budget);
    with_process(out)
}

/// Reads the metrics of the node and the API layer. Those of the process are left out, because a program that embeds
/// the server reports them itself.
pub fn scrape(shared: &SharedState) -> Scrape {
    let mut out = shared.system.metrics();
    member(&mut out, &shared.system);
    calls(&mut out, &shared.metrics);
    latencies(&mut out, &shared.metrics);
    maintenance(&mut out, &shared.metrics);
    health(&mut out, &shared.metrics);
    shared.findings.scrape(&mut out);
    clients(&mut out, shared);
    limits(&mut out, shared);
    if let Some(log) = &shared.audit {
        audit(&mut out, log);
    }
    if let Some(report) = shared.backup.get() {
        backup::add(&mut out, &report());
    }
    backup::add_keyspaces(&mut out, shared);
    let help = "Calls forwarded to another member, because their keyspace has no replica here that can serve them.";
    out.counter("quorate_keyspace_forwarded_total", help, &shared.metrics.forwarded);
    listeners(&mut out, &shared.security, false);
    out
}

/// Adds the metrics of the process and encodes the result.
fn with_process(mut out: Scrape) -> String {
    let help = "Log lines lost because an output was blocked or failing.";
    out.counter("quorate_log_lines_dropped_total", help, crate::telemetry::log::dropped_lines());
    if let Some(process) = quorate_os::process_stats() {
        out.counter("process_cpu_seconds_total", "User and system CPU time.", process.cpu_seconds);
        out.gauge("process_resident_memory_bytes", "Resident memory size.", process.resident_bytes);
        out.gauge("process_virtual_memory_bytes", "Virtual memory size.", process.virtual_bytes);
        out.gauge("process_open_fds", "Open file descriptors.", process.open_fds);
        out.gauge("process_max_fds", "File descriptor limit.", process.max_fds);
        out.gauge("process_virtual_memory_max_bytes", "Virtual memory limit.", process.virtual_max_bytes);
        out.gauge("os_fd_used", "Open file descriptors.", process.open_fds);
        out.gauge("os_fd_limit", "File descriptor limit.", process.max_fds);
        out.gauge("process_start_time_seconds", "Process start time as a Unix timestamp.", process.start_seconds);
    }
    out.encode()
}

fn listeners(out: &mut Scrape, security: &Security, starting: bool) {
    let help = "Whether the member is starting: loading data, waiting for peers or rebuilding.";
    out.gauge("quorate_starting", help, starting);
    tls::scrape(out, security);
}

fn member(out: &mut Scrape, node: &Node) {
    let status = node.status();
    let is_raised = |kind| status.alarms.iter().any(|alarm| alarm.kind == kind);
    out.gauge("quorate_alarm_no_space", "Whether a NOSPACE alarm is raised.", is_raised(AlarmKind::NoSpace));
    out.gauge("quorate_alarm_corrupt", "Whether a CORRUPT alarm is raised.", is_raised(AlarmKind::Corrupt));
    let id = format!("{:x}", node.member_id().get());
    let cluster = status.versions.current.unwrap_or(quorate_node::API_VERSION).to_string();
    for (name, help, label, value) in [
        ("etcd_server_id", "The member's ID.", &["server_id"], id.as_str()),
        ("etcd_server_version", "The etcd version whose API is served.", &["server_version"], version::ETCD_SERVER),
        ("etcd_cluster_version", "The cluster version.", &["cluster_version"], cluster.as_str()),
        ("quorate_build_info", "The Quorate version.", &["version"], version::BUILD),
    ] {
        out.gauge_vec(name, help, label).sample([value], true);
    }
    if let Some(disk) = filesystem::of_data(node.config()) {
        out.gauge("quorate_disk_total_bytes", "Size of the file system of --data-dir.", disk.total_bytes);
        out.gauge("quorate_disk_free_bytes", "Space available for --data-dir.", disk.free_bytes);
    }
    if let Some(disk) = filesystem::of_wal(node.config()) {
        out.gauge("quorate_wal_disk_total_bytes", "Size of the file system of --wal-dir.", disk.total_bytes);
        out.gauge("quorate_wal_disk_free_bytes", "Space available for --wal-dir.", disk.free_bytes);
    }
}

/// The values of [`METHOD_LABELS`].
fn labels(method: Method) -> [&'static str; 3] {
    let (service, name) = method.names();
    [method.kind().label(), service, name]
}

fn calls(out: &mut Scrape, metrics: &Metrics) {
    let mut by_method = |name, help, read: fn(&MethodMetrics) -> &Counter| {
        let mut family = out.counter_vec(name, help, METHOD_LABELS);
        for method in Method::ALL {
            family.sample(labels(*method), read(metrics.method(*method)));
        }
    };
    by_method("grpc_server_started_total", "RPCs started.", |method| &method.started);
    by_method("grpc_server_msg_received_total", "Messages received from clients.", |method| &method.received);
    by_method("grpc_server_msg_sent_total", "Messages sent to clients.", |method| &method.sent);
    handled(out, |method| &metrics.method(method).handled);
    let ranges = metrics.succeeded(Method::Range);
    out.counter("etcd_mvcc_range_total", "Range requests served by this member.", ranges);
    out.counter("etcd_debugging_mvcc_range_total", "Old name of etcd_mvcc_range_total.", ranges);
    out.counter("etcd_mvcc_txn_total", "Transactions served by this member.", metrics.succeeded(Method::Txn));

    let help = "RPCs by client API version and type.";
    let mut family = out.counter_vec("etcd_server_client_requests_total", help, &["client_api_version", "type"]);
    for (kind, versions) in ["unary", "stream"].into_iter().zip(&metrics.client_requests) {
        for (minor, counter) in versions.iter().enumerate().filter(|(_, counter)| counter.get() > 0) {
            let version = if minor == CLIENT_API_MINORS { "unknown".into() } else { format!("3.{minor}") };
            family.sample([&version, kind], counter);
        }
    }
    let help = "Requests rejected by a limit, by the flag that sets it.";
    let mut family = out.counter_vec("quorate_requests_refused_total", help, &["limit"]);
    for limit in Limit::ALL.into_iter().filter(|limit| limit.is_counted()) {
        family.sample([limit.label()], &metrics.rejected[limit as usize]);
    }
}

fn handled<'a>(out: &mut Scrape, by_code: impl Fn(Method) -> &'a [Counter]) {
    let names = &["grpc_code", "grpc_method", "grpc_service", "grpc_type"];
    let mut family = out.counter_vec("grpc_server_handled_total", "RPCs completed, by status code.", names);
    for method in Method::ALL {
        let [kind, service, name] = labels(*method);
        // Zero counters are exported too, so that the first error with a given code shows as an increase.
        for (code, counter) in by_code(*method).iter().enumerate() {
            family.sample([&code_name(code), name, service, kind], counter);
        }
    }
}

fn latencies(out: &mut Scrape, metrics: &Metrics) {
    let methods = || Method::ALL.iter().map(|method| (*method, metrics.method(*method)));
    let extensive: Vec<_> = methods().filter_map(|(method, it)| Some((method, it.latency.as_ref()?))).collect();
    if !extensive.is_empty() {
        let help = "RPC latency; needs --metrics=extensive.";
        let mut family = out.histogram_vec("grpc_server_handling_seconds", help, METHOD_LABELS);
        for (method, latency) in extensive {
            family.histogram(labels(method), latency);
        }
    }
    let help = "Request latency by type.";
    let mut family = out.histogram_vec("etcd_server_request_duration_seconds", help, &["success", "type"]);
    for (kind, requests) in methods().filter_map(|(method, it)| method.request_type().zip(it.requests.as_ref())) {
        // As in etcd, a series appears only after its first observation.
        for (success, durations) in SUCCESS.into_iter().zip(requests).filter(|(_, durations)| !durations.is_empty()) {
            family.histogram([success, &kind], durations);
        }
    }
    let help = "Time that a Range request spends reading the store, excluding ReadIndex.";
    let mut family = out.histogram_vec("etcd_server_range_duration_seconds", help, &["success"]);
    for (success, durations) in SUCCESS.into_iter().zip(&metrics.ranges) {
        family.histogram([success], durations);
    }
    let mut family = out.histogram_vec("quorate_request_stage_seconds", "Unary request latency by stage.", &["stage"]);
    for stage in Stage::ALL {
        family.histogram([stage.name()], &metrics.stages[stage as usize]);
    }
    out.counter("quorate_requests_slow_total", "Requests slower than the warning threshold.", &metrics.slow_requests);
    out.histogram("etcd_disk_wal_fsync_duration_seconds", "WAL fsync latency.", &metrics.fsyncs);
    out.histogram("etcd_disk_backend_commit_duration_seconds", "Storage engine flush latency.", &metrics.flushes);
}

fn maintenance(out: &mut Scrape, metrics: &Metrics) {
    let ended = metrics.defragmentations_ended.get();
    let defragmenting = metrics.defragmentations_started.get().saturating_sub(ended);
    out.gauge("etcd_disk_defrag_inflight", "Defragmentations in progress.", defragmenting);
    out.histogram("etcd_disk_backend_defrag_duration_seconds", "Defragmentation duration.", &metrics.defragmentations);
    let help = "Time to send a snapshot to a client.";
    out.histogram("etcd_disk_backend_snapshot_duration_seconds", help, &metrics.snapshots);
    let help = "Snapshot downloads ended because a stalled client blocked compaction.";
    out.counter("quorate_snapshot_downloads_stalled_total", help, &metrics.snapshots_stalled);
    out.histogram("etcd_mvcc_hash_duration_seconds", "Time to hash the whole store.", &metrics.hashes);
    out.histogram("etcd_mvcc_hash_rev_duration_seconds", "Time to hash up to a revision.", &metrics.revision_hashes);
}

fn health(out: &mut Scrape, metrics: &Metrics) {
    out.counter("etcd_server_health_success", "Successful health checks.", &metrics.health_success);
    out.counter("etcd_server_health_failures", "Failed health checks.", &metrics.health_failures);
    let mut family =
        out.counter_vec("etcd_server_healthchecks_total", "Health checks by outcome.", &["name", "status", "type"]);
    for (check, counts) in CHECKS.iter().zip(&metrics.checks.0) {
        family.sample([check.name, "success", check.endpoint], &counts.success);
        family.sample([check.name, "error", check.endpoint], &counts.error);
    }
    let mut family =
        out.gauge_vec("etcd_server_healthcheck", "Outcome of the last health check: 1 is success.", &["name", "type"]);
    for (check, counts) in CHECKS.iter().zip(&metrics.checks.0) {
        family.sample([check.name, check.endpoint], counts.last_succeeded());
    }
}

fn clients(out: &mut Scrape, shared: &SharedState) {
    let metrics = &shared.metrics;
    for (name, help, counter) in [
        ("etcd_network_client_grpc_received_bytes_total", "Bytes received from gRPC clients.", &metrics.received_bytes),
        ("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to gRPC clients.", &metrics.sent_bytes),
        ("quorate_auth_logins_total", "Successful logins.", &metrics.logins),
        ("quorate_auth_logins_failed_total", "Failed logins.", &metrics.logins_failed),
        ("quorate_auth_tokens_refused_total", "Requests rejected for an invalid token.", &metrics.tokens_rejected),
        ("quorate_auth_denied_total", "Requests and watchers denied for lack of permission.", &metrics.denied),
        ("quorate_connections_accepted_total", "Client connections accepted.", &metrics.connections_accepted),
    ] {
        out.counter(name, help, counter);
    }
    let total = &shared.budgets.total;
    out.gauge("quorate_auth_passwords_queued", "Password checks running or queued.", total.passwords.queued());
    out.gauge("quorate_connections_open", "Open client connections.", metrics.open_connections());
    closes(out, &metrics.closes);
    in_flight(out, total);
    let response_bytes = total.used(Use::Responses) + total.used(Use::SmallResponses);
    out.gauge("quorate_answers_bytes", "Bytes of large responses waiting to be sent.", response_bytes);
    let (charged_bytes, budget_bytes) = total.charged_bytes();
    out.gauge("quorate_memory_charged_bytes", "Memory held for clients and jobs.", charged_bytes);
    out.gauge("quorate_memory_budget_bytes", "The most memory that clients and jobs may hold.", budget_bytes);
}

fn limits(out: &mut Scrape, shared: &SharedState) {
    let named = shared.system.local_replicas().into_iter().flat_map(|(_, replica)| replica.limits());
    let usages = limit_usage::measure(shared, &shared.system).into_iter().chain(named);
    let usages: Vec<_> = fullest(usages, |usage| usage).into_iter().map(|(_, usage)| usage).collect();
    let measured = || usages.iter().filter(|usage| usage.max > 0);
    let help = "Bytes or items in use of each limit of the member, or of the keyspace that is closest to it.";
    let mut family = out.gauge_vec("quorate_limit_used", help, &["limit"]);
    for usage in measured() {
        family.sample([usage.limit.as_str()], usage.used);
    }
    let mut family = out.gauge_vec("quorate_limit_max", "The maximum of quorate_limit_used.", &["limit"]);
    for usage in measured() {
        family.sample([usage.limit.as_str()], usage.max);
    }
    let help = "Whether this member's limit rejects calls, or did so within the last minute.";
    let mut family = out.gauge_vec("quorate_limit_reached", help, &["limit"]);
    for usage in &usages {
        family.sample([usage.limit.as_str()], usage.is_reached);
    }
}

fn closes(out: &mut Scrape, closes: &CloseCounters) {
    let help = "Client connections closed by a protocol limit.";
    let mut family = out.counter_vec("quorate_connections_dropped_total", help, &["reason"]);
    for (reason, count) in closes.iter() {
        family.sample([reason], count);
    }
}

fn in_flight(out: &mut Scrape, budget: &Budget) {
    out.gauge("quorate_requests_open", "Requests and streams in flight.", open_calls(budget));
    let request_bytes = budget.used(Use::Requests) + budget.used(Use::AnonymousRequests);
    out.gauge("quorate_requests_bytes", "Request bytes in flight.", request_bytes);
}

fn audit(out: &mut Scrape, log: &AuditLog) {
    let metrics = log.metrics();
    out.counter("quorate_audit_lines_total", "Lines written to the audit log.", &metrics.written);
    out.counter("quorate_audit_lost_total", "Audit lines dropped because the queue was full.", &metrics.lost);
    out.counter("quorate_audit_waits_total", "Responses delayed by a full audit queue.", &metrics.waits);
    out.counter("quorate_audit_write_failures_total", "Failed audit log writes.", &metrics.failures);
    out.gauge("quorate_audit_failing", "Whether the last audit log write failed.", metrics.failing.load(Relaxed));
    out.gauge("quorate_audit_queued_bytes", "Bytes waiting in the audit queue.", log.queued_bytes());
}
