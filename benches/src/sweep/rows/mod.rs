//! The table of operations, and the reason for each that has no row.

mod commands;
mod db;
mod etcd_api;
mod extensions;
mod preparations;
mod situations;

use super::row::Row;

/// Operations without a row of their own, and why.
pub const OMITTED: &[(&str, &str)] = &[
    ("rpc Cluster/MemberPromote", "it waits for a learner to catch up, which the scenario `catch-up` times"),
    ("rpc Maintenance/Downgrade", "it is one log entry, and its target depends on the version"),
    ("rpc Maintenance/MoveLeader", "the row `leadership moves` times it"),
    ("rpc Keyspaces/KeyspaceRestore", "the command `keyspace restore` times it"),
    ("rpc Past/ArchiveDiff", "callers poll it during a replay, which `diff --from-backup` times"),
    ("rpc ChangeLog/ArchiveRead", "callers poll it during a replay, which `get --from-backup` times"),
    ("rpc Recovery/TrashRestore", "it needs the replica that a split brain has left"),
    ("rpc Fleet/KeyspaceRecover", "it needs a lost quorum"),
    ("rpc Fleet/ScaleDown", "it needs autopilot, and only records the wish"),
    ("cli server, demo, ui, gateway, grpc-proxy, lease keep-alive", "they run until they are stopped"),
    ("cli make-mirror, migrate", "they follow a second cluster; `cargo xtask integration migrate` times a migration"),
    ("cli check perf, check datascale", "they are load tests"),
    (
        "cli member, move-leader, downgrade, auth enable, auth disable",
        "apart from `member list`, each adds nothing to its method",
    ),
    ("cli keyspace recover, trash restore, backup retire, debug", "they need a damaged or stopped cluster"),
    ("cli init, cert, context, man, completion, options", "they write local files or text; a few have a row"),
];

/// All rows. Those of the gateway follow those of gRPC.
pub fn rows() -> Vec<Row> {
    let methods = [etcd_api::rows(), extensions::rows()].concat();
    let routes = methods.iter().filter_map(Row::gateway_twin).collect();
    [situations::rows(), methods, routes, commands::rows(), db::rows()].concat()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::sweep::call::methods;
    use crate::sweep::row::Action;

    fn is_omitted(method: &str) -> bool {
        OMITTED.iter().any(|(name, _)| name.strip_prefix("rpc ") == Some(method))
    }

    #[test]
    fn every_grpc_method_has_either_a_row_or_a_reason() {
        let rows = rows();
        for (method, _) in methods() {
            let has_row = rows.iter().any(|row| matches!(row.timed.action, Action::Grpc(name, _) if name == method));
            assert_ne!(has_row, is_omitted(&method), "{method} needs either a row in the sweep or a reason in OMITTED");
        }
    }

    #[test]
    fn every_method_of_the_gateway_has_a_row_or_a_reason() {
        // This crate may not depend on the server, so the test reads its table of routes.
        let routes = include_str!("../../../../crates/server/src/http/gateway/routes.rs");
        let rows = rows();
        for (method, descriptor) in methods().into_iter().filter(|(method, _)| !is_omitted(method)) {
            let target = format!("\"/{}/{}\")", descriptor.parent_service().full_name(), descriptor.name());
            let has_row = rows.iter().any(|row| {
                matches!(row.timed.action, Action::Gateway(route, name, _)
                    if name == method && routes.contains(&format!("(\"{route}\", {target}")))
            });
            assert_eq!(has_row, routes.contains(&target), "a row of {method} must name its route with `and_route`");
        }
    }

    #[test]
    fn names_are_unique() {
        let mut names = BTreeSet::new();
        for row in rows() {
            assert!(names.insert(row.name.clone()), "{}", row.name);
        }
    }
}
