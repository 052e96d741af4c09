//! Gives each keyspace a [share](Limiter::share) of the server's limits, so that its clients cannot use them up.

use crate::auth::Passwords;
use crate::config::Limits;
use crate::request::limits::{Limiter, Queue, Slots};
use crate::telemetry::activity::{self, Activity};
use crate::telemetry::metrics::Traffic;
use parking_lot::RwLock;
use quorate_node::{DEFAULT_KEYSPACE, KeyspaceError, Node};
use quorate_proto::quorate_v1::TopResponse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

/// The limits that a client's calls count against.
pub struct Budget {
    /// Connections that a listener or a TLS server name has bound to a keyspace.
    pub connections: Arc<Limiter>,
    /// Requests and streams in flight.
    pub requests: Slots,
    /// Bytes of requests being read or executed.
    pub inflight: Arc<Limiter>,
    /// Bytes of large responses waiting to be sent.
    pub response_bytes: Arc<Limiter>,
    /// Writes that are executing, or waiting for that.
    pub writes: Queue,
    /// Calls that wait for the keyspace's rate limit.
    pub over_rate: Queue,
    /// Calls that wait for `response_bytes`.
    pub large_responses: Queue,
    /// Hashes and verifies passwords.
    pub passwords: Passwords,
    /// The calls that this member has served, if the budget is a named keyspace's.
    pub traffic: Traffic,
    /// The sources of the calls that this member has served recently.
    pub activity: Activity,
}

impl Budget {
    fn share(&self) -> Arc<Self> {
        Arc::new(Self {
            connections: self.connections.share(),
            requests: self.requests.share(),
            inflight: self.inflight.share(),
            response_bytes: self.response_bytes.share(),
            writes: self.writes.neighbour(),
            over_rate: self.over_rate.neighbour(),
            large_responses: self.large_responses.neighbour(),
            passwords: self.passwords.share(),
            traffic: Traffic::default(),
            activity: Activity::default(),
        })
    }
}

/// The server's budget, and the shares of the keyspaces that it has served or forwarded.
pub struct Budgets {
    node: Node,
    /// Includes the usage of all shares.
    pub total: Arc<Budget>,
    default: Arc<Budget>,
    named: RwLock<BTreeMap<String, Arc<Budget>>>,
}

impl Budgets {
    pub fn new(node: Node, limits: &Limits, passwords: Passwords) -> Self {
        let total = Arc::new(Budget {
            connections: Arc::new(Limiter::new(limits.connections_max)),
            requests: Slots::new(limits.requests_max),
            inflight: Arc::new(Limiter::new(limits.inflight_bytes_max)),
            response_bytes: Arc::new(Limiter::new(limits.answer_bytes_max)),
            writes: Queue::for_writes(),
            over_rate: Queue::single_file(),
            large_responses: Queue::single_file(),
            passwords,
            traffic: Traffic::default(),
            activity: Activity::default(),
        });
        Self { node, default: total.share(), total, named: RwLock::default() }
    }

    /// The budget of a keyspace. The default keyspace has the whole server while it is the only one. Unknown names
    /// count against it too, so that a client cannot get more by inventing them.
    pub fn of(&self, keyspace: &str) -> Arc<Budget> {
        if keyspace != DEFAULT_KEYSPACE
            && let Some(budget) = self.of_named(keyspace)
        {
            return budget;
        }
        Arc::clone(if self.node.has_named_keyspaces() { &self.default } else { &self.total })
    }

    fn of_named(&self, keyspace: &str) -> Option<Arc<Budget>> {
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
        Some(Arc::clone(named.entry(keyspace.to_owned()).or_insert_with(|| self.total.share())))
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

    /// Whether a response may be rejected although it is no larger than those that wait to be sent. That begins at half
    /// of the limit, or at a quarter if a keyspace can have only half.
    pub fn is_response_memory_low(&self) -> bool {
        self.total.response_bytes.has_used_one_in(if self.node.has_named_keyspaces() { 4 } else { 2 })
    }
}
