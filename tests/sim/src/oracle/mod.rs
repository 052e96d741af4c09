//! Checks that a client history is one that a correct replicated store could produce.
//!
//! Every write has a revision, so no search is needed. After the last fault heals, the *ledger* (all events in revision
//! order) is read from the members. A history is valid if:
//!
//! 1. The ledger has no gaps, and each event's create revision and version follow from earlier events.
//! 2. Each acknowledged write is in the ledger at its revision, complete and alone. Every event comes from a request,
//!    no request is applied twice, and no rejected request is applied.
//! 3. A call that starts after another has ended has at least the same revision, or a higher one if it writes.
//! 4. Each read matches the ledger's state at its revision, and no read returns compacted data.
//! 5. Each transaction's effects and responses match the reference `model`, run on the preceding state.
//! 6. Each watcher receives the ledger's events exactly once, in order, with the correct `prev_kv`. Progress
//!    notifications never run ahead of events.
//! 7. No lease expires before its last acknowledged renewal plus its TTL. Once faults end, none outlives that by more
//!    than an election and a second. Expiry deletes all of a lease's keys, and every other delete comes from a request.
//! 8. The workloads' invariants hold at every revision: the account total is constant, lists only grow, and only the
//!    oldest election candidate writes the fenced key.
//! 9. No two clients hold the same lock or leadership at once.
//!
//! As a cross-check, the calls on one key also go through a published linearizability checker that ignores revisions.

mod calls;
mod hash;
mod leases;
mod linearizability;
mod order;
mod watch;

pub use hash::hash_kv;
pub use linearizability::REGISTER_KEY;

use crate::history::{Entry, Event, History, KeyState, Op, Span};
use crate::model;
use crate::workers::{ACCOUNTS, TOTAL_BALANCE, account_balance, candidates, written_by};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

/// Prefix of the keys used by locks and elections.
pub const RECIPES: &str = "recipe/";

/// All events by revision. Those up to `compacted` may be missing.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// The events of each revision, in order.
    pub revisions: BTreeMap<i64, Vec<Event>>,
    /// Revisions up to this one may be incomplete.
    pub compacted: i64,
    /// The newest revision.
    pub newest: i64,
}

/// Timing information that the lease rules need in addition to the history.
#[derive(Clone, Debug)]
pub struct LeaseTimes {
    /// Fraction of its TTL that a lease must live, in world time. Below 1 if clocks can run fast.
    pub ttl_factor_min: f64,
    /// Fraction of its TTL that a lease may live. Above 1 if clocks can run slow.
    pub ttl_factor_max: f64,
    /// From this time on, there were no faults and one leader had a quorum.
    pub settled: Duration,
    /// When each lease that still existed after the faults was last observed.
    pub last_seen: BTreeMap<i64, Duration>,
}

/// Returns a description of every way in which `history` contradicts `ledger`.
pub fn check(ledger: &Ledger, history: &History, leases: &LeaseTimes) -> Vec<String> {
    let mut oracle = Oracle::new(ledger, &history.entries);
    oracle.check_ledger();
    oracle.check_accounts();
    oracle.check_lists();
    oracle.check_elections();
    for (rule, text) in &history.violations {
        oracle.rule = *rule;
        oracle.violation(text.clone());
    }
    oracle.rule = Rule::Call;
    oracle.check_calls(&history.entries);
    oracle.check_origins(&history.entries);
    oracle.rule = Rule::Order;
    oracle.check_order(&history.entries);
    if !linearizability::is_linearizable(&history.entries) {
        oracle.violation(format!("the calls on {REGISTER_KEY} are not linearizable"));
    }
    oracle.rule = Rule::Watch;
    let compacted = history.entries.iter().filter_map(|entry| match entry.op {
        Op::Compact { revision } => Some(revision),
        Op::Put { .. }
        | Op::Delete { .. }
        | Op::Get { .. }
        | Op::Swap { .. }
        | Op::Revoke { .. }
        | Op::Txn(_)
        | Op::Page { .. } => None,
    });
    let compacted = compacted.max().unwrap_or(0);
    for watch_log in &history.watch_logs {
        oracle.check_watcher(&watch_log.lock(), compacted);
    }
    oracle.rule = Rule::Lease;
    oracle.check_leases(history, leases);
    oracle.check_deletes(&history.entries);
    oracle.check_holds(&history.holds, leases);
    oracle.violations
}

/// All keys that exist at `revision`.
pub fn state(ledger: &Ledger, revision: i64) -> Vec<KeyState> {
    Oracle::new(ledger, &[]).state(&Span::all(), revision).into_iter().cloned().collect()
}

/// The category of a violation, printed as its prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The ledger is internally consistent.
    Ledger,
    /// Responses match the ledger.
    Call,
    /// Calls respect real-time order.
    Order,
    /// Watchers receive the right events.
    Watch,
    /// Leases expire on time.
    Lease,
    /// All members hold the same data.
    Replicas,
    /// Permissions are enforced.
    Auth,
    /// A snapshot or a continuous backup restores the data of its point.
    Backup,
    /// Each term has at most one leader, and terms never decrease.
    Leadership,
    /// Removed and wiped members do not participate.
    Membership,
    /// Processes exit when they must, and only then.
    Process,
    /// Service resumes in time after faults.
    Recovery,
}

impl std::fmt::Display for Rule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Rule::Ledger => "ledger",
            Rule::Call => "call",
            Rule::Order => "order",
            Rule::Watch => "watch",
            Rule::Lease => "lease",
            Rule::Replicas => "replicas",
            Rule::Auth => "auth",
            Rule::Backup => "backup",
            Rule::Leadership => "leadership",
            Rule::Membership => "membership",
            Rule::Process => "process",
            Rule::Recovery => "recovery",
        })
    }
}

struct Oracle<'a> {
    ledger: &'a Ledger,
    /// The states of each key by revision. `None` is a tombstone.
    keys: BTreeMap<&'a str, BTreeMap<i64, Option<&'a KeyState>>>,
    /// The revision at which each value was first written.
    values: BTreeMap<&'a str, i64>,
    /// The rule being checked.
    rule: Rule,
    violations: Vec<String>,
}

impl<'a> Oracle<'a> {
    fn new(ledger: &'a Ledger, entries: &[Entry]) -> Oracle<'a> {
        let kept: BTreeSet<&str> = entries
            .iter()
            .flat_map(|entry| {
                if let Op::Txn(transaction) = &entry.op { model::ignore_value_keys(transaction) } else { Vec::new() }
            })
            .collect();
        let mut keys: BTreeMap<&str, BTreeMap<i64, Option<&KeyState>>> = BTreeMap::new();
        let mut values = BTreeMap::new();
        let mut violations = Vec::new();
        for (&revision, events) in &ledger.revisions {
            for event in events {
                let kv = match event {
                    Event::Put(kv) => Some(kv),
                    Event::Delete { .. } => None,
                };
                keys.entry(event.key()).or_default().insert(revision, kv);
                let Some(kv) = kv else { continue };
                // The client library writes lock and election keys with requests that are not in the history.
                if kv.key.starts_with(RECIPES) && kv.lease != 0 {
                    continue;
                }
                // A put with `ignore_value` repeats a value, so only the first occurrence counts as its write.
                let first = *values.entry(kv.value.as_str()).or_insert(revision);
                if first != revision && !kept.contains(kv.key.as_str()) {
                    let rule = Rule::Ledger;
                    let value = &kv.value;
                    violations.push(format!("{rule}: {value} was written at {first} and again at {revision}"));
                }
            }
        }
        Oracle { ledger, keys, values, rule: Rule::Ledger, violations }
    }

    fn violation(&mut self, text: String) {
        self.violations.push(format!("{}: {text}", self.rule));
    }

    /// The state of `key` at `revision`. Only meaningful where the ledger is complete.
    fn at(&self, key: &str, revision: i64) -> Option<&'a KeyState> {
        self.keys.get(key)?.range(..=revision).next_back().and_then(|(_, kv)| *kv)
    }

    fn state(&self, span: &Span, revision: i64) -> Vec<&'a KeyState> {
        let keys = self
            .keys
            .range::<str, _>((Bound::Included(span.from.as_str()), Bound::Unbounded))
            .take_while(|(key, _)| span.contains(key));
        keys.filter_map(|(key, _)| self.at(key, revision)).collect()
    }

    fn is_known(&self, revision: i64) -> bool {
        revision > self.ledger.compacted
    }

    fn events(&self, revision: i64) -> &'a [Event] {
        self.ledger.revisions.get(&revision).map_or(&[], Vec::as_slice)
    }

    /// Rule 1.
    fn check_ledger(&mut self) {
        let ledger = self.ledger;
        for revision in ledger.compacted + 1..=ledger.newest {
            if revision > 1 && !ledger.revisions.contains_key(&revision) {
                self.violation(format!("revision {revision} of {} has no events", ledger.newest));
            }
        }
        for (&revision, events) in ledger.revisions.range(ledger.compacted + 1..) {
            for event in events {
                let Event::Put(kv) = event else { continue };
                let before = self.at(&kv.key, revision - 1);
                let (create, version) = before.map_or((revision, 1), |b| (b.create_revision, b.version + 1));
                // The previous event may be in the incomplete part of the ledger.
                let known = before.is_some() || ledger.compacted == 0 || kv.create_revision > ledger.compacted;
                if known && (kv.create_revision, kv.version) != (create, version) {
                    self.violation(format!(
                        "{} at {revision} has create {} version {}, expected create {create} version {version}",
                        kv.key, kv.create_revision, kv.version
                    ));
                }
            }
        }
    }

    /// Rule 8: transfers preserve the total balance.
    fn check_accounts(&mut self) {
        let mut balances: BTreeMap<&str, i64> = BTreeMap::new();
        let mut found = Vec::new();
        for (revision, events) in &self.ledger.revisions {
            for event in events {
                match event {
                    Event::Put(kv) => {
                        if let Some(balance) = account_balance(kv) {
                            balances.insert(&kv.key, balance);
                        }
                    }
                    Event::Delete { key, .. } => drop(balances.remove(key.as_str())),
                }
            }
            let sum: i64 = balances.values().sum();
            if balances.len() == ACCOUNTS && sum != TOTAL_BALANCE && self.ledger.compacted == 0 {
                found
                    .push(format!("at revision {revision} the accounts hold {sum}, not {TOTAL_BALANCE}: {balances:?}"));
            }
        }
        found.into_iter().take(1).for_each(|text| self.violation(text));
    }

    /// Rule 8: lists are append-only.
    fn check_lists(&mut self) {
        let mut found = Vec::new();
        for (key, history) in self.keys.range("n".."o") {
            for (before, after) in history.values().zip(history.values().skip(1)) {
                if let (Some(before), Some(after)) = (before, after)
                    && !after.value.starts_with(&before.value)
                {
                    found.push(format!(
                        "{key} changed from {} to {}, which is not an append",
                        before.value, after.value
                    ));
                }
            }
        }
        found.into_iter().for_each(|text| self.violation(text));
    }
}

impl Oracle<'_> {
    /// Rule 8: only the candidate with the oldest key writes the fenced key.
    fn check_elections(&mut self) {
        let mut found = Vec::new();
        for (&revision, events) in self.ledger.revisions.range(self.ledger.compacted + 2..) {
            for event in events {
                let Event::Put(kv) = event else { continue };
                let Some(leader) = written_by(kv) else { continue };
                let campaigning = self.state(&candidates(), revision - 1);
                let oldest = campaigning.iter().min_by_key(|kv| kv.create_revision).map(|kv| kv.key.as_str());
                if oldest != Some(leader) {
                    found.push(format!("{leader} led at {revision}, but the oldest candidate was {oldest:?}"));
                }
            }
        }
        found.into_iter().for_each(|text| self.violation(text));
    }
}

impl model::State for (&Oracle<'_>, i64) {
    fn get(&self, key: &str) -> Option<KeyState> {
        self.0.at(key, self.1).cloned()
    }

    fn keys(&self, span: &Span) -> Vec<String> {
        self.0.state(span, self.1).into_iter().map(|kv| kv.key.clone()).collect()
    }
}

/// The values that a call writes.
fn written(op: &Op) -> Vec<&str> {
    match op {
        Op::Put { value, .. } => vec![value],
        Op::Swap { parts } => parts.iter().map(|(_, _, value)| value.as_str()).collect(),
        Op::Txn(transaction) => model::written(transaction),
        Op::Delete { .. } | Op::Get { .. } | Op::Revoke { .. } | Op::Page { .. } | Op::Compact { .. } => Vec::new(),
    }
}

/// Formats a call on one line.
pub fn show(entry: &Entry) -> String {
    let start = entry.start.as_secs_f64();
    let end = entry.end.as_secs_f64();
    format!("c{} via m{} [{start:.4}..{end:.4}] {:?}", entry.client, entry.member, entry.op)
}

#[cfg(test)]
mod tests;
