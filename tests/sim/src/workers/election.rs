//! Clients that follow etcd's election recipe. The candidate with the oldest key under `e/` is the leader, and writes
//! `f0` in transactions conditional on that key. The others wait.

use super::Worker;
use crate::history::{Condition, Field, KeyState, Op, Outcome, Span, Step, Transaction};

/// The key that only the leader writes. Its value is a unique value, a space and the leader's candidate key.
pub const FENCED_KEY: &str = "f0";

/// The range of candidate keys.
pub fn candidates() -> Span {
    Span::prefix("e/")
}

/// If `kv` is the fenced key, returns the key of the candidate that wrote it.
pub fn written_by(kv: &KeyState) -> Option<&str> {
    (kv.key == FENCED_KEY).then(|| kv.value.split_once(' ').map_or("", |(_, key)| key))
}

/// A candidate's key with its create revision, lease and TTL.
struct Candidacy {
    key: String,
    revision: i64,
    lease: i64,
    ttl: i64,
}

impl Worker {
    /// Campaigns, leads for a while, then resigns or lets the lease expire.
    pub async fn campaign_and_lead(mut self) {
        let mut counter = 0;
        while !self.stop.is_set() {
            self.pause().await;
            counter += 1;
            let member = self.any_member();
            let lease = self.new_lease(counter);
            let ttl = self.random.between(2, 5) as i64;
            if !self.rpc.grant(member, lease, ttl).await {
                continue;
            }
            let key = format!("e/{lease:x}");
            let campaign = Transaction {
                conditions: vec![Condition { key: key.clone(), field: Field::Create(0) }],
                success: vec![Step::Put {
                    key: key.clone(),
                    value: Some(self.unique_value(counter)),
                    lease: Some(lease),
                }],
                failure: vec![Step::Get(Span::key(&key))],
            };
            // If the outcome is unknown, abandon the candidacy. The key expires with its lease.
            if let Outcome::Txn { succeeded: true, revision, .. } =
                self.rpc.run(self.number, member, Op::Txn(campaign)).await
            {
                self.wait_for_leadership(Candidacy { key, revision, lease, ttl }, &mut counter).await;
            }
        }
    }

    async fn wait_for_leadership(&mut self, candidacy: Candidacy, counter: &mut u64) {
        for _ in 0..self.random.between(1, 30) {
            let member = self.any_member();
            let list = Op::Get { span: candidates(), serializable: false, revision: 0 };
            if let Outcome::Read { kvs, .. } = self.rpc.run(self.number, member, list).await {
                let oldest = kvs.iter().min_by_key(|kv| kv.create_revision);
                if oldest.is_some_and(|kv| kv.key == candidacy.key && kv.create_revision == candidacy.revision) {
                    return self.lead(candidacy, counter).await;
                }
            }
            if self.stop.is_set() || self.rpc.renew(member, candidacy.lease, candidacy.ttl).await == Some(false) {
                return;
            }
            let pause = self.random.millis(20, 400);
            tokio::time::sleep(pause).await;
        }
        self.withdraw(candidacy).await;
    }

    async fn lead(&mut self, candidacy: Candidacy, counter: &mut u64) {
        for _ in 0..self.random.between(1, 5) {
            *counter += 1;
            let member = self.any_member();
            let value_id = self.unique_value(*counter);
            let fenced = Transaction {
                conditions: vec![still_candidate(&candidacy)],
                success: vec![
                    Step::Put {
                        key: FENCED_KEY.to_owned(),
                        value: Some(format!("{value_id} {}", candidacy.key)),
                        lease: Some(0),
                    },
                    // Proclaim a new value, keeping the lease.
                    Step::Put { key: candidacy.key.clone(), value: Some(format!("{value_id}!")), lease: None },
                ],
                failure: vec![Step::Get(candidates())],
            };
            if let Outcome::Txn { succeeded: false, .. } = self.rpc.run(self.number, member, Op::Txn(fenced)).await {
                return;
            }
            // Some leaders keep writing after their lease has expired.
            let pause = self.random.millis(10, 1500);
            tokio::time::sleep(pause).await;
            if self.random.chance(600) {
                self.rpc.renew(member, candidacy.lease, candidacy.ttl).await;
            }
        }
        self.withdraw(candidacy).await;
    }

    async fn withdraw(&mut self, candidacy: Candidacy) {
        let member = self.any_member();
        let resign = Transaction {
            conditions: vec![still_candidate(&candidacy)],
            success: vec![Step::Delete(Span::key(&candidacy.key))],
            failure: vec![],
        };
        match self.random.below(3) {
            0 => drop(self.rpc.run(self.number, member, Op::Txn(resign)).await),
            1 => drop(self.rpc.run(self.number, member, Op::Revoke { lease: candidacy.lease }).await),
            _ => {}
        }
    }
}

fn still_candidate(candidacy: &Candidacy) -> Condition {
    Condition { key: candidacy.key.clone(), field: Field::Create(candidacy.revision) }
}
