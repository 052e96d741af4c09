//! The health endpoints: `/health`, `/livez`, `/readyz` and `/leader`.

use super::middleware::{get_only, get_or_head};
use super::response::{Failure, HEALTHY};
use crate::grpc::SharedState;
use crate::grpc::convert::alarm_name;
use crate::telemetry::health_checks::{CHECKS, Check, CheckKind};
use axum::Router;
use axum::extract::{FromRequestParts, State};
use axum::response::{IntoResponse, Response};
use axum::routing::MethodRouter;
use bytes::Bytes;
use http::{Uri, header, request};
use quorate_core::{AlarmKind, KeyRange, RangeRequest};
use quorate_node::{Error, Node};
use std::collections::HashSet;
use std::convert::Infallible;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

const DRAINING: &str = "shutting down";

/// Timeout of one health check. It is meant to expire before the prober's own timeout.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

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
                ("verbose", _) => parsed.verbose = true,
                _ => {}
            }
        }
        parsed
    }
}

impl<S: Sync> FromRequestParts<S> for Query {
    type Rejection = Infallible;

    async fn from_request_parts(head: &mut request::Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self::parse(head.uri.query().unwrap_or_default()))
    }
}

/// 200 on a leader that has a quorum and serves clients, 503 elsewhere.
async fn leader(State(shared): State<Arc<SharedState>>) -> Result<&'static str, Failure> {
    let node = &shared.system;
    if shared.is_draining() {
        Err(Failure::unavailable(DRAINING))
    } else if node.leads() && node.has_leader() && node.out_of_service().is_none() {
        Ok("leader\n")
    } else {
        Err(Failure::unavailable("not leader"))
    }
}

async fn health(State(shared): State<Arc<SharedState>>, query: Query) -> Result<&'static str, Failure> {
    if shared.is_draining() {
        return Err(Failure::unhealthy(DRAINING));
    }
    if let Some(reason) = unhealthy_reason(&shared, &query).await {
        shared.metrics.health_failures.increment();
        tracing::warn!(reason, "health check failed");
        return Err(Failure::unhealthy(&reason));
    }
    shared.metrics.health_success.increment();
    Ok(HEALTHY)
}

async fn unhealthy_reason(shared: &SharedState, query: &Query) -> Option<String> {
    if let Some(reason) = shared.system.out_of_service() {
        return Some(reason);
    }
    for alarm in shared.system.alarms() {
        let name = alarm_name(alarm.kind);
        if !query.exclude.contains(name) {
            return Some(format!("ALARM {name}"));
        }
    }
    if !query.serializable && !shared.system.has_leader() {
        return Some("RAFT NO LEADER".to_owned());
    }
    check_read(shared, query.serializable).await.err().map(|error| format!("RANGE ERROR:{error}"))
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
    let key = KeyRange::Single(Bytes::from_static(b"\0"));
    match node.range(RangeRequest { keys_only: true, serializable: true, ..RangeRequest::new(key) }).await {
        Ok(_) | Err(Error::NotSupportedForLearner) => Ok(()),
        Err(error) => Err(error),
    }
}

async fn check_read(shared: &SharedState, serializable: bool) -> Result<(), String> {
    with_check_timeout(async {
        if !serializable {
            shared.system.catch_up().await?;
        }
        probe_read(&shared.system).await
    })
    .await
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

async fn run_checks(State(shared): State<Arc<SharedState>>, uri: Uri, query: Query) -> Result<Response, Failure> {
    let path = uri.path().trim_start_matches('/');
    if path == "readyz" && shared.is_draining() {
        return Err(Failure::unavailable(format!("[-]shutdown failed: {DRAINING}\n")));
    }
    if path == "readyz"
        && let Some(keyspace) = shared.system.rejoining_keyspace()
    {
        return Err(Failure::unavailable(format!("[-]keyspaces failed: still rejoining {keyspace}\n")));
    }
    let mut report = String::new();
    let mut failed = false;
    for (index, check) in find_checks(path) {
        // `exclude` applies only to a whole endpoint. A check requested by name always runs.
        if !path.contains('/') && query.exclude.contains(check.name) {
            continue;
        }
        let result = run_check(&shared, check.kind).await;
        shared.metrics.checks.0[index].count(result.is_ok());
        let _ = match result {
            Ok(()) => writeln!(report, "[+]{} ok", check.name),
            Err(reason) => {
                failed = true;
                writeln!(report, "[-]{} failed: {reason}", check.name)
            }
        };
    }
    if failed {
        tracing::error!(path, report, "health check failed");
        return Err(Failure::unavailable(report));
    }
    Ok(passed(&report, &query))
}

/// Builds the response for when all checks have passed.
pub fn passed(report: &str, query: &Query) -> Response {
    let report = if query.verbose { report } else { "" };
    ([(header::X_CONTENT_TYPE_OPTIONS, "nosniff")], format!("{report}ok\n")).into_response()
}

async fn run_check(shared: &SharedState, kind: CheckKind) -> Result<(), String> {
    match kind {
        CheckKind::DataCorruption => {
            if let Some(reason) = shared.system.out_of_service() {
                return Err(reason);
            }
            if shared.system.alarms().iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) {
                return Err(format!("alarm activated: {}", alarm_name(AlarmKind::Corrupt)));
            }
            Ok(())
        }
        CheckKind::Liveness => with_check_timeout(check_liveness(&shared.system)).await,
        CheckKind::SerializableRead => check_read(shared, true).await,
        CheckKind::LinearizableRead => check_read(shared, false).await,
        CheckKind::NonLearner => {
            if shared.system.is_standby() {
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
