//! The text of the files that `init` writes.

use serde_json::json;

use super::plan::{Address, Plan};

/// Installs a member's directory for the systemd unit of the package.
pub(super) const INSTALL_SCRIPT: &str = include_str!("install.sh");

/// A file for Prometheus's `scrape_config_files`, and also a complete configuration.
pub(super) fn prometheus_job(plan: &Plan) -> String {
    let job = json!(format!("quorate-{}", plan.name));
    format!(
        "\
# A complete configuration, which can also be listed under `scrape_config_files` (Prometheus 2.43 or later).
# Paths are relative to this file.
scrape_configs:
  - job_name: {job}
    # The alert QuorateKeyspaceCannotCommit relies on this interval.
    scrape_interval: 5s
    scheme: https
    tls_config:
      ca_file: ca.crt
      cert_file: monitor.crt
      key_file: monitor.key
    file_sd_configs:
      - files: [targets/*.json]
"
    )
}

/// The labels are those that the alert rules and the dashboard in `deploy/prometheus` select.
pub(super) fn prometheus_target(plan: &Plan, member: &Address) -> String {
    let labels = json!({ "job": "quorate", "quorate_cluster": plan.name });
    format!("{:#}\n", json!([{ "targets": [member.client().address()], "labels": labels }]))
}

/// A member's configuration file. With `only_joins`, the member can never found a cluster.
pub(super) fn member_config(plan: &Plan, member: &Address, only_joins: bool) -> String {
    // JSON strings are valid YAML, whatever they contain.
    let [name, token, backup_url] = [&member.name(), &plan.token, &plan.backup_url].map(|text| json!(text));
    let data_dir = if plan.shares_machine(member) { "${config-dir}/data" } else { "/var/lib/quorate" };
    let [listen_client, listen_peer] = member.listeners();
    let client = member.client();
    let peer = member.peer();
    let join: String = plan.hosts.iter().map(|host| format!("\n  - {}", host.peer())).collect();
    let backup_off = if plan.backup_url.is_empty() { "#" } else { "" };
    let size = plan.cluster_size;
    let state = if only_joins { "existing" } else { "new" };
    format!(
        "\
# Written by `quorate init`. The keys are the flags of `quorate server`.
# ${{config-dir}} is the directory of this file. Check changes with `quorate config check FILE`.
name: {name}
data-dir: {data_dir}

listen-client-urls: {listen_client}
advertise-client-urls: {client}
listen-peer-urls: {listen_peer}
initial-advertise-peer-urls: {peer}

# Autopilot forms the cluster through these addresses, and replaces members that are lost.
join:{join}
cluster-size: {size}
initial-cluster-token: {token}
initial-cluster-state: {state}
#zone: rack-1

# Every client needs a certificate from the cluster's CA. Its common name is the user.
enable-auth: true
client-transport-security:
  cert-file: ${{config-dir}}/member.crt
  key-file: ${{config-dir}}/member.key
  trusted-ca-file: ${{config-dir}}/ca.crt
  client-cert-auth: true
peer-transport-security:
  cert-file: ${{config-dir}}/member.crt
  key-file: ${{config-dir}}/member.key
  trusted-ca-file: ${{config-dir}}/ca.crt
  client-cert-auth: true
  # Clients have the same CA. Without this, one could connect as a peer and bypass authentication.
  allowed-cn: member

# The web console. Requests from other web pages are rejected.
enable-ui: true
cors: self
host-whitelist: self

# The backup is encrypted with this key too, so a restore needs it.
encryption-key-file: ${{config-dir}}/encryption.key
{backup_off}backup-url: {backup_url}
{backup_off}backup-retention: 168h
auto-compaction-retention: 1h
"
    )
}
