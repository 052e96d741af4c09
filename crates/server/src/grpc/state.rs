//! Server state shared by all connections.

use super::budget::Budgets;
use super::findings::Findings;
use super::layer::ListRuntime;
use super::routing::Tunnels;
use crate::auth::{Passwords, Tokens};
use crate::config::{Access, ServerConfig};
use crate::request::method::Method;
use crate::telemetry::audit::AuditLog;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::slow_requests::SlowRequests;
use crate::telemetry::traces::Traces;
use crate::transport::tls::Security;
use quorate_node::Node;
use quorate_proto::quorate_v1::BackupReport;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

type KeyspaceReporter = dyn Fn(&str) -> BackupReport + Send + Sync;

/// Server state shared by all connections.
pub struct SharedState {
    /// The default keyspace with full privileges, for the server's own operations. Client requests must go through
    /// [`RequestContext::node`](super::context::RequestContext::node).
    pub system: Node,
    /// Issues and validates tokens.
    pub tokens: Tokens,
    /// Metrics of the API layer.
    pub metrics: Arc<Metrics>,
    /// The audit log, if enabled.
    pub audit: Option<AuditLog>,
    /// The span exporter, if tracing is enabled.
    pub traces: Option<Traces>,
    /// The TLS state of the listeners, including which are unencrypted.
    pub security: Arc<Security>,
    /// The limits on calls, for each keyspace.
    pub budgets: Budgets,
    /// Maximum request size.
    pub request_bytes_max: usize,
    /// Maximum operations in each list of a transaction.
    pub txn_ops_max: usize,
    /// Requests that take longer are logged.
    pub slow_request: Duration,
    /// Maximum number of leases.
    pub leases_max: usize,
    /// Access rules for browsers.
    pub access: Access,
    /// Whether `/debug/pprof` is enabled.
    pub pprof: bool,
    /// Canceled at shutdown, which ends all streams.
    pub stopping: CancellationToken,
    /// Tasks that outlive the call that spawned them. Each ends soon after `stopping`. Each counts as a request, except
    /// for the monitors of `tunnels`, of which there is one per member.
    pub detached: TaskTracker,
    /// Executes lists.
    pub lists: ListRuntime,
    /// Whether the JSON gateway is enabled.
    pub gateway: bool,
    /// Reports on the continuous backup, if one is running.
    pub backup: OnceLock<Box<dyn Fn() -> BackupReport + Send + Sync>>,
    /// Reports on the named keyspace with this name in that backup.
    pub keyspace_in_backup: OnceLock<Box<KeyspaceReporter>>,
    /// Reports on the backups of named keyspaces, by their names.
    pub keyspace_backups: parking_lot::Mutex<BTreeMap<String, Weak<dyn Fn() -> BackupReport + Send + Sync>>>,
    /// The result of the latest health check for the metrics.
    pub findings: Findings,
    /// The connections for calls to keyspaces that have no replica here.
    pub tunnels: Tunnels,
    /// `--keyspace-domain`.
    pub keyspace_domain: Option<String>,
    /// `--peer-cert-allowed-cn`.
    pub member_common_names: Vec<String>,
    pub slow_requests: SlowRequests,
}

impl SharedState {
    /// Creates the state, with limits from `config`.
    #[allow(clippy::too_many_arguments, reason = "called once, at start")]
    pub fn new(
        system: Node,
        tokens: Tokens,
        passwords: Passwords,
        config: &ServerConfig,
        keyspace_domain: Option<String>,
        metrics: Arc<Metrics>,
        audit: Option<AuditLog>,
        traces: Option<Traces>,
        security: Arc<Security>,
        stopping: CancellationToken,
    ) -> Self {
        Self {
            budgets: Budgets::new(system.clone(), &config.limits, passwords),
            system,
            tokens,
            metrics,
            audit,
            traces,
            security,
            request_bytes_max: config.limits.request_bytes_max,
            txn_ops_max: config.node.txn_ops_max,
            slow_request: config.slow_request,
            leases_max: config.limits.leases_max,
            access: config.access.clone(),
            pprof: config.pprof,
            stopping,
            detached: TaskTracker::new(),
            lists: ListRuntime::new(config.node.options.memory_bytes),
            gateway: config.gateway,
            backup: OnceLock::new(),
            keyspace_in_backup: OnceLock::new(),
            findings: Findings::default(),
            keyspace_backups: parking_lot::Mutex::default(),
            tunnels: Tunnels::default(),
            keyspace_domain,
            member_common_names: match &config.peer_tls.allowed {
                quorate_tls::Allowed::CommonNames(names) => names.clone(),
                quorate_tls::Allowed::Everybody | quorate_tls::Allowed::Hosts(_) => Vec::new(),
            },
            slow_requests: SlowRequests::default(),
        }
    }

    /// The audit log, if it records calls of `method`.
    pub fn audit_log(&self, method: Method) -> Option<&AuditLog> {
        self.audit.as_ref().filter(|audit| audit.is_audited(method))
    }
}
