//! Measures every limit, for the member's report and its metrics. Does not touch the disk.

use super::SharedState;
use crate::request::limits::Limit;
use quorate_node::budget::Use;
use quorate_node::{DEFAULT_KEYSPACE, Node};
use quorate_proto::quorate_v1::LimitUsage;
use quorate_proto::state::Holder;

/// The limits of `node`'s replica and, if that is the default keyspace's, those of the whole member.
pub fn measure(shared: &SharedState, node: &Node) -> Vec<LimitUsage> {
    let keyspace = node.keyspace_name();
    let attribute = |usage: LimitUsage| match usage.limit() {
        Some(Limit::Watchers) => shared.metrics.watcher_holders.attribute(keyspace, usage),
        Some(_) | None => usage,
    };
    let mut usages: Vec<_> = node.limits().into_iter().map(attribute).collect();
    if keyspace == DEFAULT_KEYSPACE {
        usages.extend(Limit::ALL.into_iter().filter_map(|limit| of_member(shared, limit)));
    }
    usages
}

/// `None` for a limit that each keyspace has of its own.
fn of_member(shared: &SharedState, limit: Limit) -> Option<LimitUsage> {
    let SharedState { budgets, metrics, .. } = shared;
    let usage = |used: usize, max: usize| limit.usage(used as u64, max as u64, metrics.has_rejected_recently(limit));
    let charged = |purpose: Use| {
        let used = budgets.total.used(purpose);
        let usage = usage(used, budgets.total.cap(purpose));
        match budgets.largest_holder(purpose) {
            Some((name, part)) => usage.held_by(Holder::Keyspace, &name, part as u64, used as u64),
            None => usage,
        }
    };
    Some(match limit {
        Limit::Disk | Limit::Quota | Limit::StateMemory | Limit::Leases | Limit::Watchers | Limit::Rate => return None,
        Limit::Connections => {
            let open = metrics.connection_holders.total();
            let max = budgets.total.cap(Use::BoundConnections) as u64;
            metrics.connection_holders.attribute(DEFAULT_KEYSPACE, limit.usage(open, max, open >= max))
        }
        Limit::Memory => {
            let (used, max) = budgets.total.client_bytes();
            usage(used, max)
        }
        Limit::Requests => charged(Use::Calls),
        Limit::InflightBytes => charged(Use::Requests),
        Limit::ResponseBytes => charged(Use::Responses),
        Limit::ProposalBytes => charged(Use::Proposals),
        Limit::Heavy => charged(Use::Scans),
        Limit::LoginQueue => charged(Use::PasswordChecks),
        Limit::Backlog | Limit::Waiting | Limit::RequestBytes | Limit::TxnOps | Limit::WatchersPerStream => usage(0, 0),
    })
}
