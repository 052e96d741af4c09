//! Transactional workloads: bank accounts with a constant total, append-only lists, sets, locks, and objects accessed
//! as Kubernetes does.

use super::Worker;
use crate::history::{Condition, Field, KeyState, Op, Outcome, Span, Step, StepResponse, Transaction};
use std::collections::BTreeMap;

/// Number of accounts, stored as `b0`, `b1`, ...
pub const ACCOUNTS: usize = 5;

/// The sum of all balances.
pub const TOTAL_BALANCE: i64 = 100 * ACCOUNTS as i64;

/// Parses an account's balance. The rest of the value identifies the writer, which keeps values unique.
pub fn account_balance(kv: &KeyState) -> Option<i64> {
    let balance = kv.key.strip_prefix('b').and(kv.value.split_once(' '))?.0;
    balance.parse().ok()
}

impl Worker {
    pub(super) fn unique_value(&self, counter: u64) -> String {
        format!("c{}.{counter}", self.number)
    }

    /// Reads `span`. Returns `None` if the read fails.
    async fn read_span(&mut self, member: usize, span: Span) -> Option<BTreeMap<String, KeyState>> {
        let get = Op::Get { span, serializable: false, revision: 0 };
        match self.rpc.run(self.number, member, get).await {
            Outcome::Read { kvs, .. } => Some(kvs.into_iter().map(|kv| (kv.key.clone(), kv)).collect()),
            Outcome::Done { .. }
            | Outcome::Txn { .. }
            | Outcome::Page { .. }
            | Outcome::Rejected(_)
            | Outcome::Unknown => None,
        }
    }

    /// Transfers money between accounts, creating them all if they are missing.
    pub async fn transfer_money(mut self) {
        let mut counter = 0;
        while !self.stop.is_set() {
            self.pause().await;
            counter += 1;
            let member = self.any_member();
            let Some(accounts) = self.read_span(member, Span::prefix("b")).await else { continue };
            let transaction = match self.transfer(&accounts, counter) {
                Some(transfer) => transfer,
                None => Transaction {
                    conditions: (0..ACCOUNTS).map(|index| absent(&format!("b{index}"))).collect(),
                    success: (0..ACCOUNTS)
                        .map(|index| put(&format!("b{index}"), format!("100 {}/{index}", self.unique_value(counter))))
                        .collect(),
                    failure: vec![Step::Get(Span::prefix("b"))],
                },
            };
            self.rpc.run(self.number, member, Op::Txn(transaction)).await;
        }
    }

    fn transfer(&mut self, accounts: &BTreeMap<String, KeyState>, counter: u64) -> Option<Transaction> {
        let from = self.random.below(ACCOUNTS as u64) as usize;
        let to = (from + 1 + self.random.below(ACCOUNTS as u64 - 1) as usize) % ACCOUNTS;
        let from = accounts.get(&format!("b{from}"))?;
        let to = accounts.get(&format!("b{to}"))?;
        let amount = self.random.between(1, 50) as i64;
        let value_id = self.unique_value(counter);
        Some(Transaction {
            conditions: vec![unchanged(from), unchanged(to)],
            success: vec![
                put(&from.key, format!("{} {value_id}-", account_balance(from)? - amount)),
                put(&to.key, format!("{} {value_id}+", account_balance(to)? + amount)),
                // A read inside the transaction must see both writes.
                Step::Get(Span::prefix("b")),
            ],
            failure: vec![Step::Get(Span::key(&from.key)), Step::Get(Span::key(&to.key))],
        })
    }

    /// Appends to the lists `n0` and `n1`, comparing either the value or the mod revision.
    pub async fn grow_lists(mut self) {
        let mut counter = 0;
        while !self.stop.is_set() {
            self.pause().await;
            counter += 1;
            let member = self.any_member();
            let key = format!("n{}", self.random.below(2));
            let Some(list) = self.read_span(member, Span::key(&key)).await else { continue };
            let (condition, value) = match list.get(&key) {
                None => (absent(&key), self.unique_value(counter)),
                Some(kv) => {
                    let by_value = self.random.chance(500);
                    let condition = if by_value { equal(&key, Field::Value(kv.value.clone())) } else { unchanged(kv) };
                    (condition, format!("{},{}", kv.value, self.unique_value(counter)))
                }
            };
            let transaction = Transaction {
                conditions: vec![condition],
                success: vec![put(&key, value)],
                failure: vec![Step::Get(Span::key(&key))],
            };
            self.rpc.run(self.number, member, Op::Txn(transaction)).await;
        }
    }

    /// Adds, removes and lists the elements of a set under `s/`.
    pub async fn update_set(mut self) {
        let mut counter = 0;
        while !self.stop.is_set() {
            self.pause().await;
            counter += 1;
            let member = self.any_member();
            let key = format!("s/{}.{}", self.number, self.random.below(12));
            let transaction = match self.random.below(4) {
                0 => Transaction {
                    conditions: vec![equal(&key, Field::Version(1))],
                    success: vec![Step::Delete(Span::key(&key)), Step::Get(Span::prefix("s/"))],
                    failure: vec![],
                },
                1 => Transaction { success: vec![Step::Get(Span::prefix("s/"))], ..Transaction::default() },
                _ => Transaction {
                    conditions: vec![absent(&key)],
                    success: vec![put(&key, self.unique_value(counter)), Step::Get(Span::prefix("s/"))],
                    failure: vec![Step::Get(Span::key(&key))],
                },
            };
            self.rpc.run(self.number, member, Op::Txn(transaction)).await;
        }
    }

    /// Competes for the lease-based locks `m0` and `m1`.
    pub async fn take_locks(mut self) {
        let mut counter = 0;
        while !self.stop.is_set() {
            self.pause().await;
            counter += 1;
            let member = self.any_member();
            let key = format!("m{}", self.random.below(2));
            let ttl = 3;
            let lease = self.new_lease(counter);
            if !self.rpc.grant(member, lease, ttl).await {
                continue;
            }
            let value = self.unique_value(counter);
            let campaign = Transaction {
                conditions: vec![equal(&key, Field::Create(0))],
                success: vec![Step::Put { key: key.clone(), value: Some(value), lease: Some(lease) }],
                failure: vec![Step::Get(Span::key(&key))],
            };
            let outcome = self.rpc.run(self.number, member, Op::Txn(campaign)).await;
            if let Outcome::Txn { succeeded: true, revision, .. } = outcome {
                self.hold_lock(&key, lease, ttl, revision, counter).await;
            } else if self.random.chance(500) {
                let member = self.any_member();
                self.rpc.run(self.number, member, Op::Revoke { lease }).await;
            }
        }
    }

    /// Makes writes that are conditional on holding the lock, then releases or abandons it.
    async fn hold_lock(&mut self, key: &str, lease: i64, ttl: i64, revision: i64, counter: u64) {
        for round in 0..self.random.between(1, 4) {
            let pause = self.random.millis(50, 1500);
            tokio::time::sleep(pause).await;
            let member = self.any_member();
            if self.rpc.renew(member, lease, ttl).await == Some(false) {
                return;
            }
            let guarded = Transaction {
                conditions: vec![equal(key, Field::Create(revision)), equal(key, Field::Lease(lease))],
                // Update the value, keeping the lease.
                success: vec![Step::Put {
                    key: key.to_owned(),
                    value: Some(format!("{}/{round}", self.unique_value(counter))),
                    lease: None,
                }],
                failure: vec![Step::Get(Span::key(key))],
            };
            self.rpc.run(self.number, member, Op::Txn(guarded)).await;
        }
        let member = self.any_member();
        let resign = Transaction {
            conditions: vec![equal(key, Field::Create(revision))],
            success: vec![Step::Delete(Span::key(key))],
            failure: vec![],
        };
        match self.random.below(3) {
            0 => drop(self.rpc.run(self.number, member, Op::Txn(resign)).await),
            1 => drop(self.rpc.run(self.number, member, Op::Revoke { lease }).await),
            _ => {}
        }
    }

    /// Lists the objects under `o/` page by page, then updates one if it is unchanged.
    pub async fn update_objects(mut self) {
        let mut counter = 0;
        while !self.stop.is_set() {
            self.pause().await;
            counter += 1;
            let member = self.any_member();
            let Some(objects) = self.list(member).await else { continue };
            let key = format!("o/{}", self.random.below(10));
            let value_id = self.unique_value(counter);
            let transaction = match objects.get(&key) {
                None => Transaction {
                    conditions: vec![equal(&key, Field::Mod(0))],
                    success: vec![put(&key, value_id)],
                    failure: vec![Step::Get(Span::key(&key))],
                },
                Some(kv) if self.random.chance(250) => Transaction {
                    conditions: vec![unchanged(kv)],
                    success: vec![Step::Delete(Span::key(&key))],
                    failure: vec![Step::Get(Span::key(&key))],
                },
                Some(kv) => Transaction {
                    conditions: vec![unchanged(kv)],
                    success: vec![put(&key, value_id)],
                    failure: vec![Step::Get(Span::key(&key))],
                },
            };
            self.rpc.run(self.number, member, Op::Txn(transaction)).await;
        }
    }

    /// Lists all objects at one revision. Returns `None` if a page fails.
    async fn list(&mut self, member: usize) -> Option<BTreeMap<String, KeyState>> {
        let mut span = Span::prefix("o/");
        let mut revision = 0;
        let mut found = BTreeMap::new();
        if self.random.chance(200) {
            let count = Op::Page { span: span.clone(), limit: 0, revision: 0, count_only: true };
            self.rpc.run(self.number, member, count).await;
        }
        loop {
            let page = Op::Page { span: span.clone(), limit: 3, revision, count_only: false };
            let Outcome::Page { revision: at, kvs, more, .. } = self.rpc.run(self.number, member, page).await else {
                return None;
            };
            revision = if revision == 0 { at } else { revision };
            // Continue from the next possible key.
            span.from = kvs.last().map_or(span.from, |kv| format!("{}\0", kv.key));
            found.extend(kvs.into_iter().map(|kv| (kv.key.clone(), kv)));
            if !more || self.stop.is_set() {
                return Some(found);
            }
        }
    }
}

fn equal(key: &str, field: Field) -> Condition {
    Condition { key: key.to_owned(), field }
}

fn unchanged(kv: &KeyState) -> Condition {
    equal(&kv.key, Field::Mod(kv.mod_revision))
}

fn absent(key: &str) -> Condition {
    equal(key, Field::Mod(0))
}

fn put(key: &str, value: String) -> Step {
    Step::Put { key: key.to_owned(), value: Some(value), lease: Some(0) }
}

/// All key states in a transaction's responses, including nested ones.
pub(super) fn reads(responses: &[StepResponse]) -> Vec<KeyState> {
    responses
        .iter()
        .flat_map(|response| match response {
            StepResponse::Put(before) => before.iter().cloned().collect(),
            StepResponse::Deleted(kvs) | StepResponse::Range(kvs) => kvs.clone(),
            StepResponse::Nested(_, responses) => reads(responses),
        })
        .collect()
}
