//! The health endpoints: `/health`, `/livez`, `/readyz` and `/leader`.
//!
//! `/livez` describes the process. The others describe the keyspace that the connection or the request selects. For a
//! named keyspace without a replica here, the replica to which calls would be forwarded responds.

use super::middleware::{get_only, get_or_head};
use super::response::{Failure, HEALTHY};
use crate::grpc::{self, Probed, SharedState};
use crate::request::connection::{Connection, Scope};
use crate::request::readiness::NotReady;
use crate::telemetry::health_checks::{CHECKS, Check, CheckKind};
use axum::Router;
use axum::extract::{FromRequestParts, State};
use axum::response::{IntoResponse, Response};
use axum::routing::MethodRouter;
use bytes::Bytes;
use http::{StatusCode, Uri, header, request};
use quorate_client::health::NOT_READY;
use quorate_core::{AlarmKind, KeyRange, RangeRequest};
use quorate_node::{DEFAULT_KEYSPACE, Error, Node};
use std::collections::HashSet;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

const DRAINING: &str = "shutting down";

/// Timeout of one health check. It is meant to expire before the prober's own timeout.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a member without a leader waits for one. That covers a transfer, and is below Kubernetes' probe timeout.
const LEADERLESS_TIMEOUT: Duration = Duration::from_millis(500);

/// The health routes of a running member.
pub fn routes() -> Router<Arc<SharedState>> {
    named_checks(get_only(run_checks))
        .route("/health", get_only(health))
        .route("/livez", get_only(run_checks))
        .route("/readyz", get_only(run_checks))
        .route("/leader", get_or_head(leader).options(leader))
}

/// Routes the path of each single check, such as `/readyz/non_learner`, to `route`.
pub fn named_checks<S: Clone + Send + Sync + 'static>(route: MethodRouter<S>) -> Router<S> {
    let paths = CHECKS.iter().map(|check| format!("/{}/{}", check.endpoint, check.name));
    paths.fold(Router::new(), |router, path| router.route(&path, route.clone()))
}

/// The query parameters of the health endpoints.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Query {
    exclude: HashSet<String>,
    serializable: bool,
    /// `scope=member`: another member's CORRUPT alarm does not count. A load balancer would otherwise drop all members,
    /// and so every named keyspace. Nor does it count that the cluster is empty in place of a lost one, because `quorate
    /// recover` must reach it. Earlier versions ignore the parameter, so it is safe during an upgrade.
    is_member_scope: bool,
    /// Whether to list each check in addition to the overall result.
    verbose: bool,
}

impl Query {
    /// Ignores unknown parameters. axum's `Query` would reject a repeated `exclude`.
    fn parse(query: &str) -> Self {
        let mut parsed = Self::default();
        for part in query.split('&') {
            match part.split_once('=').unwrap_or((part, "")) {
                // Alarm and check names never need percent-decoding.
                ("exclude", name) => _ = parsed.exclude.insert(name.to_owned()),
                ("serializable", value) => parsed.serializable = value == "true",
                ("scope", value) => parsed.is_member_scope = value == "member",
                ("verbose", _) => parsed.verbose = true,
                _ => {}
            }
        }
        parsed
    }
}

impl<S: Sync> FromRequestParts<S> for Query {
    type Rejection = !;

    async fn from_request_parts(head: &mut request::Parts, _: &S) -> Result<Self, !> {
        Ok(Self::parse(head.uri.query().unwrap_or_default()))
    }
}

/// What a request to a health endpoint asks about.
struct Probe {
    keyspace: String,
    /// Whether the connection serves only that keyspace.
    is_bound: bool,
    /// Whether another member has sent it through a tunnel.
    is_forwarded: bool,
    /// Whether the member that the prober would use is about to shut down.
    is_draining: bool,
    /// Whether the listener that it came to serves no data yet.
    is_early: bool,
}

impl FromRequestParts<Arc<SharedState>> for Probe {
    type Rejection = Failure;

    async fn from_request_parts(head: &mut request::Parts, shared: &Arc<SharedState>) -> Result<Self, Failure> {
        let connection: Option<&Arc<Connection>> = head.extensions.get();
        let invalid = || Failure(StatusCode::BAD_REQUEST, "the keyspace is invalid, or not this connection's".into());
        let keyspace = grpc::selected_keyspace(&head.headers, connection).ok_or_else(invalid)?;
        let is_forwarded = connection.is_some_and(|connection| connection.scope == Scope::Tunnel);
        let is_bound = connection.is_some_and(|connection| matches!(connection.scope, Scope::Keyspace(_)));
        let is_early = head.extensions.get::<NotReady>().is_some();
        Ok(Self {
            keyspace,
            is_bound,
            is_forwarded,
            is_early,
            is_draining: !is_forwarded && shared.system.is_stopping(),
        })
    }
}

impl Probe {
    /// Whether it checks the member itself. Only such probes are counted in the metrics.
    fn is_of_member(&self) -> bool {
        self.keyspace == DEFAULT_KEYSPACE
    }

    /// The error is the reason why the keyspace cannot be checked.
    async fn route(&self, shared: &Arc<SharedState>, uri: &Uri) -> Result<Probed, String> {
        if self.is_of_member() {
            return Ok(Probed::Here(shared.system.clone()));
        }
        if self.is_early {
            return Err(NOT_READY.to_owned());
        }
        let probed = Box::pin(grpc::probe(shared, &self.keyspace, uri, self.is_forwarded)).await;
        probed.map_err(|failure| failure.message().to_owned())
    }
}

/// 200 on a leader that has a quorum and serves clients, 503 elsewhere.
async fn leader(State(shared): State<Arc<SharedState>>, probe: Probe) -> Result<&'static str, Failure> {
    let serves = |node: &Node| node.out_of_service().is_none() && node.local().lost_cluster().is_none();
    let leads = |node: Node| node.leads() && node.has_leader() && serves(&node);
    if probe.is_draining {
        Err(Failure::unavailable(DRAINING))
    } else if !probe.is_early && shared.system.in_keyspace(&probe.keyspace).is_ok_and(leads) {
        Ok("leader\n")
    } else {
        Err(Failure::unavailable("not leader"))
    }
}

async fn health(
    State(shared): State<Arc<SharedState>>,
    probe: Probe,
    uri: Uri,
    query: Query,
) -> Result<Response, Failure> {
    if probe.is_draining {
        return Err(Failure::unhealthy(DRAINING));
    }
    let reason = match probe.route(&shared, &uri).await {
        Ok(Probed::Here(node)) => unhealthy_reason(&node, &query).await,
        Ok(Probed::Relayed(response)) => return Ok(response.map(Into::into)),
        Ok(Probed::ReadSucceeded) => None,
        Err(reason) => Some(reason),
    };
    let reason = reason.or_else(|| probe.is_early.then(|| NOT_READY.to_owned()));
    if probe.is_of_member() {
        if reason.is_some() { &shared.metrics.health_failures } else { &shared.metrics.health_success }.increment();
    }
    let Some(reason) = reason else { return Ok(HEALTHY.into_response()) };
    tracing::warn!(keyspace = probe.keyspace, reason, "health check failed");
    Err(Failure::unhealthy(&reason))
}

async fn unhealthy_reason(node: &Node, query: &Query) -> Option<String> {
    if let Some(reason) = node.out_of_service() {
        return Some(reason);
    }
    for alarm in node.alarms() {
        let name = alarm.kind.name();
        if !query.exclude.contains(name) {
            return Some(format!("ALARM {name}"));
        }
    }
    if !query.serializable && !node.has_leader() {
        return Some("RAFT NO LEADER".to_owned());
    }
    if let Err(reason) = check_not_lost(node, query).await {
        return Some(reason);
    }
    check_read(node, query.serializable).await.err().map(|error| format!("RANGE ERROR:{error}"))
}

/// Checks that the member can read its local state, which needs no leader.
///
/// A member that is out of service until it can rebuild counts as live: it still votes, so killing it could cost the
/// cluster its quorum.
///
/// # Errors
/// Returns the error of the failed read.
pub async fn check_liveness(node: &Node) -> Result<(), Error> {
    match probe_read(node).await {
        Err(Error::Rebuild(_)) => Ok(()),
        result => result,
    }
}

/// Reads a single key, which need not exist, so the cost does not grow with the data. This also works on a learner,
/// which rejects only client requests. A catalog-only member has no key to read.
async fn probe_read(node: &Node) -> Result<(), Error> {
    // The store is empty then, and `check_not_lost` covers what that means for clients.
    if node.local().withholds_data() {
        return Ok(());
    }
    let key = KeyRange::Single(Bytes::from_static(b"\0"));
    match node.local().range(RangeRequest { keys_only: true, serializable: true, ..RangeRequest::new(key) }).await {
        Ok(_) | Err(Error::NotSupportedForLearner) => Ok(()),
        Err(error) => Err(error),
    }
}

async fn check_not_lost(node: &Node, query: &Query) -> Result<(), String> {
    // Without a leader, the search has not begun, and other checks fail.
    if query.is_member_scope || !node.has_leader() {
        return Ok(());
    }
    with_check_timeout(node.local().check_not_lost()).await
}

async fn check_read(node: &Node, serializable: bool) -> Result<(), String> {
    with_check_timeout(async {
        if !serializable {
            node.local().catch_up().await?;
        }
        probe_read(node).await
    })
    .await
}

async fn check_linearizable_read(node: &Node) -> Result<(), String> {
    let read = check_read(node, false);
    if node.has_leader() {
        return read.await;
    }
    tokio::time::timeout(LEADERLESS_TIMEOUT, read).await.unwrap_or_else(|_| Err(Error::NoLeader.to_string()))
}

async fn with_check_timeout(check: impl Future<Output = Result<(), Error>>) -> Result<(), String> {
    match tokio::time::timeout(CHECK_TIMEOUT, check).await {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_) => Err("context deadline exceeded".to_owned()),
    }
}

/// Returns the checks that `path` selects, with their indexes: all checks of an endpoint, or a single named one. `path`
/// has no leading slash.
fn find_checks(path: &str) -> impl Iterator<Item = (usize, &'static Check)> {
    let (endpoint, name) = path.split_once('/').map_or((path, None), |(endpoint, name)| (endpoint, Some(name)));
    let is_selected = move |check: &Check| check.endpoint == endpoint && name.is_none_or(|name| name == check.name);
    CHECKS.iter().enumerate().filter(move |(_, check)| is_selected(check))
}

async fn run_checks(
    State(shared): State<Arc<SharedState>>,
    mut probe: Probe,
    uri: Uri,
    query: Query,
) -> Result<Response, Failure> {
    let path = uri.path().trim_start_matches('/');
    if path.starts_with("livez") {
        // Restarting the process would not help a keyspace, and would harm its neighbours.
        DEFAULT_KEYSPACE.clone_into(&mut probe.keyspace);
    }
    if path == "readyz" && probe.is_draining {
        return Err(Failure::unavailable(format!("[-]shutdown failed: {DRAINING}\n")));
    }
    if path == "readyz"
        && probe.is_of_member()
        && !probe.is_early
        && let Some(keyspace) = shared.system.rejoining_keyspace()
    {
        let keyspace = if probe.is_bound { "a keyspace" } else { &keyspace };
        return Err(Failure::unavailable(format!("[-]keyspaces failed: still rejoining {keyspace}\n")));
    }
    let node = match probe.route(&shared, &uri).await {
        Ok(Probed::Here(node)) => node,
        Ok(Probed::Relayed(response)) => return Ok(response.map(Into::into)),
        Ok(Probed::ReadSucceeded) => return Ok(passed("[+]linearizable_read ok\n", &query)),
        Err(reason) => return Err(Failure::unavailable(format!("[-]keyspace failed: {reason}\n"))),
    };
    let mut report = String::new();
    let mut failed = false;
    for (index, check) in find_checks(path) {
        // `exclude` applies only to a whole endpoint. A check requested by name always runs.
        if !path.contains('/') && query.exclude.contains(check.name) {
            continue;
        }
        let result = run_check(&node, check.kind, &query).await;
        if probe.is_of_member() {
            shared.metrics.checks.0[index].count(result.is_ok());
        }
        let _ = match result {
            Ok(()) => writeln!(report, "[+]{} ok", check.name),
            Err(reason) => {
                failed = true;
                writeln!(report, "[-]{} failed: {reason}", check.name)
            }
        };
    }
    if path == "readyz"
        && let Err(reason) = check_not_lost(&node, &query).await
    {
        failed = true;
        let _ = writeln!(report, "[-]data failed: {reason}");
    }
    if probe.is_early && path.starts_with("readyz") {
        failed = true;
        let _ = writeln!(report, "[-]started failed: {NOT_READY}");
    }
    if failed {
        tracing::error!(keyspace = probe.keyspace, path, report, "health check failed");
        return Err(Failure::unavailable(report));
    }
    Ok(passed(&report, &query))
}

/// Builds the response for when all checks have passed.
pub fn passed(report: &str, query: &Query) -> Response {
    let report = if query.verbose { report } else { "" };
    ([(header::X_CONTENT_TYPE_OPTIONS, "nosniff")], format!("{report}ok\n")).into_response()
}

async fn run_check(node: &Node, kind: CheckKind, query: &Query) -> Result<(), String> {
    match kind {
        CheckKind::DataCorruption => {
            if let Some(reason) = node.out_of_service() {
                return Err(reason);
            }
            let counts = |member| !query.is_member_scope || member == node.member_id();
            if node.alarms().iter().any(|alarm| alarm.kind == AlarmKind::Corrupt && counts(alarm.member)) {
                return Err(format!("alarm activated: {}", AlarmKind::Corrupt.name()));
            }
            Ok(())
        }
        CheckKind::Liveness => with_check_timeout(check_liveness(node)).await,
        CheckKind::SerializableRead => check_read(node, true).await,
        CheckKind::LinearizableRead => check_linearizable_read(node).await,
        CheckKind::NonLearner => {
            if node.is_standby() {
                return Err("not supported for learner".to_owned());
            }
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_selects_all_checks_of_an_endpoint_or_one() {
        let names = |path: &str| find_checks(path).map(|(_, check)| check.name).collect::<Vec<_>>();
        assert_eq!(names("livez"), ["serializable_read"]);
        assert_eq!(names("readyz").len(), 4);
        assert_eq!(names("readyz/non_learner"), ["non_learner"]);
        assert!(names("readyz/nonsense").is_empty() && names("").is_empty() && names("livez/non_learner").is_empty());
    }

    #[test]
    fn the_query_is_parsed_as_in_etcd() {
        let query = Query::parse("exclude=NOSPACE&exclude=CORRUPT&serializable=true&verbose");
        assert_eq!(query.exclude.len(), 2);
        assert!(query.serializable && query.verbose);
        assert_eq!(Query::parse(""), Query::default());
    }
}
