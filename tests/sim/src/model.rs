//! A naive reference model of transactions, evaluated on the ledger's state. It shares no code with the implementation
//! under test.

use crate::history::{Condition, Event, Field, KeyState, Span, Step, StepResponse, Transaction};
use std::collections::{BTreeMap, BTreeSet};

/// The state that a transaction starts from.
pub trait State {
    fn get(&self, key: &str) -> Option<KeyState>;
    /// The existing keys in `span`, in order.
    fn keys(&self, span: &Span) -> Vec<String>;
}

/// The expected result of a transaction.
#[derive(Debug, PartialEq, Eq)]
pub struct Effect {
    pub succeeded: bool,
    pub responses: Vec<StepResponse>,
    /// The resulting changes, in order.
    pub events: Vec<Event>,
}

/// Evaluates `transaction` on `state`, writing at `revision`. Returns `None` if it must be rejected.
pub fn run(state: &dyn State, transaction: &Transaction, revision: i64) -> Option<Effect> {
    let mut run = Run { state, revision, changed: BTreeMap::new(), events: Vec::new() };
    let branches = run.branches(transaction);
    let responses = run.steps(transaction, &branches)?;
    Some(Effect { succeeded: branches.succeeded, responses, events: run.events })
}

/// Whether a condition holds in `state`.
pub fn holds(state: &dyn State, condition: &Condition) -> bool {
    let kv = state.get(&condition.key);
    let number = |of: fn(&KeyState) -> i64| kv.as_ref().map_or(0, of);
    match &condition.field {
        Field::Value(value) => kv.as_ref().is_some_and(|kv| kv.value == *value),
        Field::Version(version) => number(|kv| kv.version) == *version,
        Field::Create(create) => number(|kv| kv.create_revision) == *create,
        Field::Mod(modified) => number(|kv| kv.mod_revision) == *modified,
        Field::Lease(lease) => number(|kv| kv.lease) == *lease,
    }
}

/// The branch taken by a transaction and by each one nested in that branch.
struct Branches {
    succeeded: bool,
    nested: Vec<Branches>,
}

struct Run<'a> {
    state: &'a dyn State,
    revision: i64,
    /// What the transaction has changed so far.
    changed: BTreeMap<String, Option<KeyState>>,
    events: Vec<Event>,
}

impl Run<'_> {
    fn branches(&self, transaction: &Transaction) -> Branches {
        let succeeded = transaction.conditions.iter().all(|condition| holds(self.state, condition));
        let nested = branch(transaction, succeeded).iter().filter_map(|step| match step {
            Step::Nested(nested) => Some(self.branches(nested)),
            Step::Put { .. } | Step::Delete(_) | Step::Get(_) => None,
        });
        Branches { succeeded, nested: nested.collect() }
    }

    fn steps(&mut self, transaction: &Transaction, branches: &Branches) -> Option<Vec<StepResponse>> {
        let mut nested = branches.nested.iter();
        let steps = branch(transaction, branches.succeeded).iter();
        steps
            .map(|step| match step {
                Step::Put { key, value, lease } => self.put(key, value.as_deref(), *lease).map(StepResponse::Put),
                Step::Delete(span) => Some(StepResponse::Deleted(self.delete(span))),
                Step::Get(span) => {
                    Some(StepResponse::Range(self.keys(span).iter().filter_map(|key| self.get(key)).collect()))
                }
                Step::Nested(transaction) => {
                    let branches = nested.next()?;
                    Some(StepResponse::Nested(branches.succeeded, self.steps(transaction, branches)?))
                }
            })
            .collect()
    }

    fn get(&self, key: &str) -> Option<KeyState> {
        self.changed.get(key).cloned().unwrap_or_else(|| self.state.get(key))
    }

    fn keys(&self, span: &Span) -> BTreeSet<String> {
        let mut keys: BTreeSet<String> = self.state.keys(span).into_iter().collect();
        for (key, now) in self.changed.iter().filter(|(key, _)| span.contains(key)) {
            if now.is_some() {
                keys.insert(key.clone())
            } else {
                keys.remove(key)
            };
        }
        keys
    }

    /// Returns the previous state of the key, or `None` if the put must be rejected.
    fn put(&mut self, key: &str, value: Option<&str>, lease: Option<i64>) -> Option<Option<KeyState>> {
        let before = self.get(key);
        if before.is_none() && (value.is_none() || lease.is_none()) {
            return None;
        }
        let kept = before.clone().unwrap_or_default();
        let kv = KeyState {
            key: key.to_owned(),
            value: value.map_or(kept.value, str::to_owned),
            create_revision: if before.is_some() { kept.create_revision } else { self.revision },
            mod_revision: self.revision,
            version: kept.version + 1,
            lease: lease.unwrap_or(kept.lease),
        };
        self.changed.insert(key.to_owned(), Some(kv.clone()));
        self.events.push(Event::Put(kv));
        Some(before)
    }

    fn delete(&mut self, span: &Span) -> Vec<KeyState> {
        let keys = self.keys(span);
        let deleted = keys.iter().filter_map(|key| self.get(key)).collect();
        for key in keys {
            self.events.push(Event::Delete { key: key.clone(), revision: self.revision });
            self.changed.insert(key, None);
        }
        deleted
    }
}

fn branch(transaction: &Transaction, succeeded: bool) -> &[Step] {
    if succeeded { &transaction.success } else { &transaction.failure }
}

/// The values that a transaction may write.
pub fn written(transaction: &Transaction) -> Vec<&str> {
    let steps = transaction.success.iter().chain(&transaction.failure);
    steps
        .flat_map(|step| match step {
            Step::Put { value: Some(value), .. } => vec![value.as_str()],
            Step::Nested(nested) => written(nested),
            Step::Put { value: None, .. } | Step::Delete(_) | Step::Get(_) => Vec::new(),
        })
        .collect()
}

/// The spans in which a transaction may delete.
pub fn deleted(transaction: &Transaction) -> Vec<&Span> {
    let steps = transaction.success.iter().chain(&transaction.failure);
    steps
        .flat_map(|step| match step {
            Step::Delete(span) => vec![span],
            Step::Nested(nested) => deleted(nested),
            Step::Put { .. } | Step::Get(_) => Vec::new(),
        })
        .collect()
}

/// The keys that a transaction may write with `ignore_value`.
pub fn ignore_value_keys(transaction: &Transaction) -> Vec<&str> {
    let steps = transaction.success.iter().chain(&transaction.failure);
    steps
        .flat_map(|step| match step {
            Step::Put { key, value: None, .. } => vec![key.as_str()],
            Step::Nested(nested) => ignore_value_keys(nested),
            Step::Put { .. } | Step::Delete(_) | Step::Get(_) => Vec::new(),
        })
        .collect()
}
