//! Gives each keyspace its share of the member's budget, and the queues in which its calls wait for room.

use super::anonymous::Seats;
use crate::auth::Passwords;
use crate::config::Limits;
use crate::request::limits::{Queue, Strangers, connections_max, with_call_caps};
use crate::telemetry::activity::{self, Activity};
use crate::telemetry::metrics::Traffic;
use parking_lot::RwLock;
use quorate_node::budget::{Budget, Use};
use quorate_node::journal::{CallCounts, TrafficSample};
use quorate_node::{DEFAULT_KEYSPACE, KeyspaceError, Node};
use quorate_proto::quorate_v1::TopResponse;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Instant;

/// The limits that a client's calls count against.
pub struct KeyspaceBudget {
    share: Budget,
    /// The calls of clients that have not logged in.
    pub anonymous: Seats,
    /// The connections that may be closed for another: those bound to the keyspace, or all in the server's budget.
    pub strangers: Strangers,
    /// Writes that are executing, or waiting for that.
    pub writes: Queue,
    /// Calls that wait for the keyspace's rate limit.
    pub over_rate: Queue,
    /// Calls that wait for memory for their responses.
    pub large_responses: Queue,
    /// Hashes and verifies passwords.
    pub passwords: Passwords,
    /// The calls that this member has served, if the budget is a named keyspace's.
    pub traffic: Traffic,
    /// The sources of the calls that this member has served recently.
    pub activity: Activity,
    /// How the calls of the clients that dialed this member have ended, since the last sample.
    pub call_counts: CallCounts,
}

impl Deref for KeyspaceBudget {
    type Target = Budget;

    fn deref(&self) -> &Budget {
        &self.share
    }
}

impl KeyspaceBudget {
    fn share(&self, keyspace: &str) -> Arc<Self> {
        Arc::new(Self {
            share: self.share.keyspace(keyspace),
            anonymous: Seats::default(),
            strangers: Strangers::default(),
            writes: self.writes.neighbour(),
            over_rate: self.over_rate.neighbour(),
            large_responses: self.large_responses.neighbour(),
            passwords: self.passwords.share(keyspace),
            traffic: Traffic::default(),
            activity: Activity::default(),
            call_counts: CallCounts::default(),
        })
    }
}

/// The server's budget, and the shares of the keyspaces that it has served or forwarded.
pub struct Budgets {
    node: Node,
    /// Includes the usage of all shares.
    pub total: Arc<KeyspaceBudget>,
    default: Arc<KeyspaceBudget>,
    named: RwLock<BTreeMap<String, Arc<KeyspaceBudget>>>,
}

impl Budgets {
    pub fn new(node: Node, limits: &Limits, passwords: Passwords) -> Self {
        let connections_max = connections_max(limits.connections_max, node.config().options.memory_bytes);
        let share = with_call_caps(node.budget().clone(), limits.requests_max, limits.inflight_bytes_max)
            .with_cap(Use::BoundConnections, connections_max)
            .with_cap(Use::Responses, limits.answer_bytes_max)
            .with_cap(Use::SmallResponses, limits.answer_bytes_max);
        let total = Arc::new(KeyspaceBudget {
            share,
            anonymous: Seats::default(),
            strangers: Strangers::default(),
            writes: Queue::for_writes(),
            over_rate: Queue::single_file(),
            large_responses: Queue::single_file(),
            passwords,
            traffic: Traffic::default(),
            activity: Activity::default(),
            call_counts: CallCounts::default(),
        });
        Self { node, default: total.share(DEFAULT_KEYSPACE), total, named: RwLock::default() }
    }

    /// The budget of a keyspace. The default keyspace has the whole server while it is the only one. Unknown names
    /// count against it too, so that a client cannot get more by inventing them.
    pub fn of(&self, keyspace: &str) -> Arc<KeyspaceBudget> {
        if keyspace != DEFAULT_KEYSPACE
            && let Some(budget) = self.of_named(keyspace)
        {
            return budget;
        }
        Arc::clone(if self.node.has_named_keyspaces() { &self.default } else { &self.total })
    }

    fn of_named(&self, keyspace: &str) -> Option<Arc<KeyspaceBudget>> {
        if let Some(budget) = self.named.read().get(keyspace) {
            return Some(Arc::clone(budget));
        }
        let exists = |name: &str| !matches!(self.node.in_keyspace(name), Err(KeyspaceError::NotFound(_)));
        if !exists(keyspace) {
            return None;
        }
        let mut named = self.named.write();
        // Looking for deleted keyspaces at every insertion would take quadratic time after a start.
        if named.len().is_power_of_two() {
            named.retain(|name, _| exists(name));
        }
        Some(Arc::clone(named.entry(keyspace.to_owned()).or_insert_with(|| self.total.share(keyspace))))
    }

    /// The keyspace that has charged most to a use, with that amount. `None` while `default` is the only one.
    pub fn largest_holder(&self, purpose: Use) -> Option<(String, usize)> {
        let named = self.named.read();
        let shares = named.iter().map(|(name, budget)| (name.as_str(), budget.used(purpose)));
        let largest = shares.chain([(DEFAULT_KEYSPACE, self.default.used(purpose))]).max_by_key(|(_, used)| *used);
        largest.filter(|_| self.node.has_named_keyspaces()).map(|(name, used)| (name.to_owned(), used))
    }

    /// Ends a sample. Returns the keyspaces that had calls, of which the default one can appear twice.
    pub fn take_call_counts(&self) -> Vec<(String, TrafficSample)> {
        let named = self.named.read();
        let default = [(DEFAULT_KEYSPACE, &self.total), (DEFAULT_KEYSPACE, &self.default)];
        let budgets = named.iter().map(|(name, budget)| (name.as_str(), budget)).chain(default);
        budgets.filter_map(|(name, budget)| budget.call_counts.take().map(|sample| (name.to_owned(), sample))).collect()
    }

    /// This member's recent load in a named keyspace, or in all keyspaces if `keyspace` is the default.
    pub fn activity(&self, keyspace: &str) -> TopResponse {
        let mut response = TopResponse::default();
        let now = Instant::now();
        let is_default = keyspace == DEFAULT_KEYSPACE;
        if is_default {
            // Its calls use either budget, depending on whether there were named keyspaces when they started.
            for budget in [&self.total, &self.default] {
                budget.activity.report(self.node.cluster_id(), DEFAULT_KEYSPACE, now, &mut response);
            }
        }
        for (_, replica) in self.node.local_replicas() {
            let name = replica.keyspace_name();
            if let Some(budget) = self.named.read().get(name).filter(|_| is_default || name == keyspace) {
                budget.activity.report(replica.cluster_id(), name, now, &mut response);
            }
        }
        activity::combine(&mut response);
        response
    }
}
