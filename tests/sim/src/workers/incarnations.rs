//! A client of a keyspace that is repeatedly created and deleted.
//!
//! Each incarnation has its own history, so data that survives a deletion is a value that was never written.

use super::Worker;
use parking_lot::Mutex;
use quorate_checker::history::{Entry, Op, Outcome, Seen};
use quorate_core::{KeyRange, Op as CoreOp, Put, RangeRequest, Txn};
use quorate_node::Node;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// The history of each incarnation, by its cluster ID.
pub type Incarnations = Arc<Mutex<BTreeMap<u64, Vec<Entry>>>>;

impl Worker {
    /// Reads and writes a few of the keys that the other clients use in their keyspaces.
    pub async fn use_incarnations(mut self, histories: Incarnations) {
        let mut counter = 0;
        while !self.stop.is_set() {
            self.pause().await;
            counter += 1;
            let member = self.any_member();
            let key = super::key(self.random.below(3) as usize);
            let op = if self.random.chance(500) {
                Op::Put { key, value: format!("c{}.{counter}", self.number) }
            } else {
                Op::Get { key, serializable: false }
            };
            // Known even if the response is lost.
            let incarnation = Arc::new(OnceLock::new());
            let start = self.rpc.clock.world_now();
            let reached = incarnation.clone();
            let request = op.clone();
            let job = move |replica: Node| {
                reached.get_or_init(|| replica.cluster_id().get());
                execute_register_op(replica, request)
            };
            let outcome = self.rpc.call(member, job).await.unwrap_or(Outcome::Unknown);
            let entry = Entry { start, end: self.rpc.clock.world_now(), op, outcome };
            // A paused machine executes the request after its deadline.
            let histories = histories.clone();
            tokio::spawn(async move {
                while Arc::strong_count(&incarnation) > 1 {
                    tokio::time::sleep(super::CONNECT_BACKOFF).await;
                }
                if let Some(id) = incarnation.get() {
                    histories.lock().entry(*id).or_default().push(entry);
                }
            });
        }
    }
}

/// Executes a put or a linearizable get.
async fn execute_register_op(replica: Node, op: Op) -> Outcome {
    let outcome = match op {
        Op::Put { key, value } => {
            let response = replica
                .local()
                .execute(Txn::of(CoreOp::Put(Put { key: key.into(), value: value.into(), ..Put::default() })))
                .await;
            response.map(|response| Outcome::Wrote { revision: response.header.revision.get() })
        }
        Op::Get { key, .. } => {
            let response = replica.local().range(RangeRequest::new(KeyRange::Single(key.into()))).await;
            response.map(|response| Outcome::Read {
                revision: response.header.revision.get(),
                seen: response.body.kvs.first().map(|kv| Seen {
                    value: String::from_utf8_lossy(&kv.value).into_owned(),
                    create_revision: kv.create_revision.get(),
                    mod_revision: kv.mod_revision.get(),
                    version: kv.version,
                }),
            })
        }
        Op::Cas { .. } => unreachable!("no client sends one"),
    };
    outcome.unwrap_or(Outcome::Unknown)
}
