//! Checks that every etcd flag is deliberately supported, ignored with a warning or rejected, and that the flag
//! reference in `docs/reference/FLAGS.md` matches the flag table.

use super::flags::{self, FLAGS, Flag, Kind, Status};
use super::settings::Settings;
use std::collections::HashSet;
use std::ffi::OsString;

/// Flags of etcd 3.4 to 3.7 that Quorate implements.
const SUPPORTED: &str = "
    advertise-client-urls auth-token auth-token-ttl auto-compaction-mode auto-compaction-retention auto-tls cert-file
    cipher-suites client-cert-allowed-hostname client-cert-auth client-cert-file client-crl-file client-key-file
    compact-hash-check-time compaction-batch-limit compaction-sleep-interval config-file corrupt-check-time cors
    data-dir discovery-cacert discovery-cert discovery-dial-timeout discovery-endpoints
    discovery-insecure-skip-tls-verify discovery-insecure-transport discovery-keepalive-time discovery-keepalive-timeout
    discovery-key discovery-password discovery-request-timeout discovery-srv discovery-srv-name discovery-token
    discovery-user distributed-tracing-address distributed-tracing-instance-id distributed-tracing-sampling-rate
    distributed-tracing-service-name downgrade-check-time election-timeout enable-distributed-tracing
    enable-grpc-gateway enable-log-rotation enable-pprof experimental-compact-hash-check-enabled
    experimental-compact-hash-check-time experimental-compaction-batch-limit experimental-compaction-sleep-interval
    experimental-corrupt-check-time experimental-distributed-tracing-address
    experimental-distributed-tracing-instance-id experimental-distributed-tracing-sampling-rate
    experimental-distributed-tracing-service-name experimental-downgrade-check-time
    experimental-enable-distributed-tracing experimental-initial-corrupt-check experimental-max-learners
    experimental-memory-mlock experimental-peer-skip-client-san-verification experimental-warning-apply-duration
    experimental-warning-unary-request-duration experimental-watch-progress-notify-interval feature-gates
    force-new-cluster force-new-cluster-bump-amount
    grpc-keepalive-interval grpc-keepalive-min-time grpc-keepalive-timeout heartbeat-interval
    host-whitelist initial-advertise-peer-urls initial-cluster initial-cluster-state initial-cluster-token key-file
    listen-client-http-urls listen-client-urls listen-metrics-urls listen-peer-urls log-format log-level log-outputs
    log-rotation-config-json logger max-concurrent-streams max-learners max-request-bytes max-txn-ops memory-mlock
    metrics name peer-auto-tls peer-cert-allowed-cn peer-cert-allowed-hostname peer-cert-file peer-client-cert-auth
    peer-client-cert-file peer-client-key-file peer-crl-file peer-key-file peer-skip-client-san-verification
    peer-trusted-ca-file pre-vote quota-backend-bytes self-signed-cert-validity socket-reuse-port strict-reconfig-check
    tls-max-version tls-min-version trusted-ca-file unsafe-no-fsync wal-dir warning-apply-duration
    warning-unary-request-duration watch-progress-notify-interval";

/// Flags that are accepted but have no effect. The flag table gives the reason.
const NO_EFFECT: &str = "
    backend-batch-interval backend-batch-limit backend-bbolt-freelist-type bcrypt-cost
    bootstrap-defrag-threshold-megabytes cluster-active-size cluster-remove-delay cluster-sync-interval config debug
    disable-log-sampling discovery-fallback discovery-proxy enable-v2 experimental-backend-bbolt-freelist-type
    experimental-bootstrap-defrag-threshold-megabytes experimental-enable-lease-checkpoint
    experimental-enable-lease-checkpoint-persist experimental-enable-v2v3 experimental-snapshot-catchup-entries
    experimental-stop-grpc-service-on-defrag experimental-txn-mode-write-with-shared-buffer
    experimental-wait-cluster-ready-timeout force initial-election-tick-advance log-package-levels max-result-buffer
    max-retry-attempts max-snapshots max-wals peer-election-timeout peer-heartbeat-interval proxy-dial-timeout
    proxy-failure-wait proxy-read-timeout proxy-refresh-interval proxy-write-timeout raft-read-timeout
    raft-write-timeout retry-interval snapshot snapshot-catchup-entries snapshot-count socket-reuse-address
    test.coverprofile test.outputdir v v2-deprecation vv";

/// Flags that are unsafe to ignore: a member would found its own cluster instead of discovering one, or start in
/// place of a proxy.
const REJECTED: &str = "discovery proxy";

/// Flags that etcd does not have.
const QUORATE_ONLY: &str = "
    alarm-sticky audit-log-max-bytes audit-log-max-files audit-log-path audit-log-queue-bytes audit-log-reads
    audit-log-when-full client-cert-allowed-cn discovery-srv-server enable-ui engine-cache-bytes header-read-timeout
    initial-corrupt-check-bytes max-auth-tokens max-concurrent-requests max-connections
    max-header-bytes max-heavy-tasks max-inflight-bytes max-leases max-login-queue max-proposal-bytes
    max-waiting-requests max-watchers max-watchers-per-stream memory-mib
    record-cache-bytes scrub-bytes-per-second scrub-interval self-rebuild shutdown-timeout storage-engine
    early-commit wal-keep-bytes wal-segment-bytes watch-queue-events
    encryption-key-command encryption-key-command-timeout encryption-key-file encryption-old-key-command
    encryption-old-key-file allow-plaintext
    backup-base-interval backup-buffer-bytes backup-retention backup-revert-without-auth backup-url
    cluster-size dead-member-timeout drain-delay join join-token join-token-file rejoin-on zone
    advertise-keyspace-urls force-new-cluster-on force-new-cluster-without-keys keyspace-domain listen-keyspace-urls
    compression enable-auth max-response-buffer-bytes trash-retention write-buffer-bytes";

fn names(list: &'static str) -> impl Iterator<Item = &'static str> {
    list.split_whitespace()
}

/// Looks up a flag, following an alias to its target.
fn resolved(name: &str) -> &'static Flag {
    let flag = flags::find(name).unwrap_or_else(|| panic!("--{name} is not in the table"));
    match flag.status {
        Status::Alias(of) => flags::find(of).unwrap_or_else(|| panic!("--{of} is not in the table")),
        Status::Used | Status::Inert(_) | Status::Refused { .. } => flag,
    }
}

/// A valid value that differs from the flag's default.
fn non_default_value(flag: &Flag) -> &'static str {
    match flag.kind {
        Kind::Bool if flag.default == "true" => "false",
        Kind::Bool => "true",
        Kind::Integer | Kind::Bytes => "7",
        Kind::Duration => "7s",
        Kind::Text | Kind::List => "x",
        Kind::Urls => "http://127.0.0.1:7",
    }
}

/// Parses a single flag and returns its warnings or error.
fn read(name: &str, value: &str) -> Result<Vec<String>, String> {
    let args = [OsString::from(format!("--{name}={value}"))];
    Settings::read(args, []).map(|settings| settings.warnings).map_err(|error| error.to_string())
}

#[test]
fn a_file_must_give_a_unit_for_a_duration_unless_etcd_would_accept_it_without() {
    for flag in FLAGS.iter().filter(|flag| flag.kind == Kind::Duration) {
        let is_accepted = |value: &str| super::file::read(&format!("{}: {value}", flag.name)).is_ok();
        assert_eq!(is_accepted("7"), !names(QUORATE_ONLY).any(|name| name == flag.name), "{}", flag.name);
        assert!(["0", "7h", "5000000000"].into_iter().all(is_accepted), "{}", flag.name);
    }
}

#[test]
fn every_flag_is_in_one_class() {
    let mut seen = HashSet::new();
    for name in [SUPPORTED, NO_EFFECT, REJECTED, QUORATE_ONLY].into_iter().flat_map(names) {
        assert!(seen.insert(name), "--{name} is in two classes");
    }
    let table: HashSet<&str> = FLAGS.iter().map(|flag| flag.name).collect();
    assert_eq!(seen, table);
}

#[test]
fn supported_flags_are_used_and_aliases_warn() {
    for name in names(SUPPORTED).filter(|name| *name != "config-file") {
        assert_eq!(resolved(name).status, Status::Used, "--{name}");
        let warnings = read(name, non_default_value(resolved(name))).unwrap();
        let is_alias = resolved(name).name != name;
        assert_eq!(warnings.len(), usize::from(is_alias), "{warnings:?}");
    }
}

#[test]
fn ignored_flags_are_accepted_with_one_warning() {
    for name in names(NO_EFFECT) {
        let Status::Inert(why) = resolved(name).status else { panic!("--{name} is not inert") };
        let line = format!("--{name} has no effect: {why}");
        assert_eq!(read(name, non_default_value(resolved(name))), Ok(vec![line]), "--{name}");
    }
}

#[test]
fn rejected_flags_fail_with_a_reason_unless_disabled() {
    for name in names(REJECTED) {
        let Status::Refused { accepts, why } = resolved(name).status else { panic!("--{name} is not rejected") };
        assert_eq!(read(name, non_default_value(resolved(name))), Err(format!("--{name}: {why}")));
        assert_eq!(read(name, accepts), Ok(vec![]), "--{name}");
    }
}

/// One row of the flag reference.
fn reference_row(flag: &Flag) -> String {
    let default = if flag.default.is_empty() { String::new() } else { format!("`{}`", flag.default) };
    let description = match flag.status {
        Status::Used if names(QUORATE_ONLY).any(|name| name == flag.name) => format!("{} (Quorate only)", flag.help),
        Status::Used => flag.help.to_owned(),
        Status::Inert(why) => format!("No effect: {why}"),
        Status::Refused { why, .. } => format!("Rejected: {why}"),
        Status::Alias(of) => format!("Deprecated alias of --{of}"),
    };
    let description = description.replace('|', "\\|").replace('*', "\\*").replace('<', "\\<");
    format!("| `--{}` | {default} | {description} |\n", flag.name)
}

/// The generated part of the flag reference: one table per `--help` section, then the flags that `--help` hides.
fn reference_tables() -> String {
    const HEADER: &str = "| Flag | Default | Description |\n|---|---|---|\n";
    let mut sections: Vec<(&str, String)> = Vec::new();
    let mut hidden = String::new();
    for flag in FLAGS {
        let title = flag.section.title();
        let row = reference_row(flag);
        if flag.status != Status::Used {
            hidden.push_str(&row);
        } else if let Some(index) = sections.iter().position(|section| section.0 == title) {
            sections[index].1.push_str(&row);
        } else {
            sections.push((title, row));
        }
    }
    sections.push(("Deprecated and unsupported flags", hidden));
    let tables: Vec<String> = sections.iter().map(|(title, rows)| format!("\n## {title}\n\n{HEADER}{rows}")).collect();
    tables.concat()
}

#[test]
fn flag_reference_is_up_to_date() {
    const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/FLAGS.md");
    const COMMAND: &str = "UPDATE_DOCS=1 cargo test -p quorate-server --lib flag_reference";
    let marker = format!("<!-- Generated below this line by: {COMMAND} -->\n");
    let page = std::fs::read_to_string(PATH).unwrap();
    let (introduction, tables) = page.split_once(&marker).expect("docs/reference/FLAGS.md has the marker");
    let expected = reference_tables();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(PATH, format!("{introduction}{marker}{expected}")).unwrap();
    } else {
        assert!(tables == expected, "docs/reference/FLAGS.md is out of date; run `{COMMAND}`");
    }
}
