//! Simulated clients. Each call crosses the simulated network, has a deadline and is recorded in the history.

use crate::clock::MachineClock;
use crate::grpc::GrpcClient;
use crate::history::{
    Condition, Entry, Event, Field, KeyState, Op, Outcome, Refusal, Renewal, SharedHistory, Span, Step, StepResponse,
    Transaction,
};
use crate::machine::MachineHandles;
use crate::network::Network;
use crate::oracle::Rule;
use bytes::Bytes;
use quorate_core::{
    Caller, Change, Compare, CompareResult, CompareTarget, DeleteRange, KeyRange, KeyValue, LeaseId, Op as CoreOp,
    OpReply, Put, RangeRequest, Record, Rejection, Revision, Txn,
};
use quorate_node::{Error, Node};
use std::sync::Arc;
use std::time::Duration;

/// State shared by all clients. They run on one extra machine, whose index follows the members'.
#[derive(Clone)]
pub struct Rpc {
    /// One handle per member.
    pub handles: MachineHandles,
    pub network: Network,
    /// The client machine's clock.
    pub clock: Arc<MachineClock>,
    /// The keyspace of all calls.
    pub keyspace: &'static str,
    pub history: SharedHistory,
    /// Index of the client machine.
    pub me: usize,
    /// Timeout for each call.
    pub deadline: Duration,
    /// Set in `full` mode. In `fast` mode, calls go directly to the node.
    pub grpc: Option<GrpcClient>,
}

impl Rpc {
    /// The machines that serve the keyspace.
    pub fn replicas(&self) -> Vec<usize> {
        (0..self.handles.len()).filter(|machine| self.handles[*machine].replica(self.keyspace).is_some()).collect()
    }

    /// The first machine that believes it leads the keyspace.
    pub fn leader(&self) -> Option<usize> {
        self.handles.iter().position(|handle| handle.replica(self.keyspace).is_some_and(|replica| replica.leads()))
    }

    /// Runs `job` on `member`'s replica. Returns `None` if it has none, is down, or the deadline passes.
    pub async fn call<T, F>(&self, member: usize, job: impl FnOnce(Node) -> F + Send + 'static) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        self.call_in(Some(self.keyspace), member, job).await
    }

    /// As [`Rpc::call`], for the node itself. A catalog-only member takes such calls too.
    pub async fn call_member<T, F>(&self, member: usize, job: impl FnOnce(Node) -> F + Send + 'static) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        self.call_in(None, member, job).await
    }

    async fn call_in<T, F>(
        &self,
        keyspace: Option<&'static str>,
        member: usize,
        job: impl FnOnce(Node) -> F + Send + 'static,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let network = self.network.clone();
        let me = self.me;
        let handle = self.handles[member].clone();
        let exchange = async {
            tokio::time::sleep(network.delay(me, member)).await;
            if network.is_blocked(me, member) {
                std::future::pending::<()>().await;
            }
            let sender_handle = handle.clone();
            let sent = handle.send(Box::new(move |node| {
                Box::pin(async move {
                    let Ok(replica) = keyspace.map_or_else(|| Ok(node.clone()), |name| node.in_keyspace(name)) else {
                        return;
                    };
                    let result = job(replica).await;
                    // A process sends nothing after a fatal error, but responses sent before it still arrive.
                    if sender_handle.fatal().is_none() {
                        let _ = sender.send(result);
                    }
                })
            }));
            if !sent {
                return None;
            }
            let result = receiver.await.ok();
            tokio::time::sleep(network.delay(member, me)).await;
            if network.is_blocked(member, me) {
                std::future::pending::<()>().await;
            }
            result
        };
        tokio::time::timeout(self.deadline, exchange).await.ok().flatten()
    }

    /// Executes `op` and records the outcome.
    pub async fn run(&self, client: usize, member: usize, op: Op) -> Outcome {
        self.run_as(client, member, None, op).await
    }

    /// Like [`Rpc::run`], on behalf of `caller`.
    pub async fn run_as(&self, client: usize, member: usize, caller: Option<Caller>, op: Op) -> Outcome {
        let start = self.clock.world_now();
        if let Some(grpc) = &self.grpc {
            let outcome = grpc.perform(member, &op).await;
            self.record(client, member, start, op, outcome.clone());
            return outcome;
        }
        let request = op.clone();
        let job = move |node: Node| perform(caller.map_or(node.clone(), |caller| node.on_behalf_of(caller)), request);
        let outcome = self.call(member, job).await.unwrap_or(Outcome::Unknown);
        self.record(client, member, start, op, outcome.clone());
        outcome
    }

    /// Records a call that started at `start` and ends now.
    pub fn record(&self, client: usize, member: usize, start: Duration, op: Op, outcome: Outcome) {
        let end = self.clock.world_now();
        self.history.lock().entries.push(Entry { client, member, start, end, op, outcome });
    }

    /// Grants a lease with the given id. Returns whether the grant was acknowledged.
    pub async fn grant(&self, member: usize, lease: i64, ttl_seconds: i64) -> bool {
        let start = self.clock.world_now();
        let granted = match &self.grpc {
            Some(grpc) => grpc.grant(member, lease, ttl_seconds).await,
            None => {
                let id = LeaseId::new(lease);
                let grant =
                    self.call(member, move |node| async move { node.local().lease_grant(id, ttl_seconds).await });
                grant.await.and_then(Result::ok).map(|response| response.body.1)
            }
        };
        self.record_renewal(lease, granted.unwrap_or(ttl_seconds), start, granted.is_some());
        granted.is_some()
    }

    /// Renews a lease. Returns whether it still exists, or `None` if the renewal failed.
    pub async fn renew(&self, member: usize, lease: i64, ttl_seconds: i64) -> Option<bool> {
        let start = self.clock.world_now();
        let renewed = match &self.grpc {
            Some(grpc) => grpc.renew(member, lease, self.deadline).await,
            None => {
                let rpc = self.clone();
                self.call(member, move |node| rpc.renew_on(node, lease)).await.flatten()
            }
        };
        if renewed != Some(0) {
            self.record_renewal(lease, renewed.unwrap_or(ttl_seconds), start, renewed.is_some());
        }
        renewed.map(|ttl_seconds| ttl_seconds > 0)
    }

    /// Runs on the member, so it sees the outcome even if the client has given up.
    async fn renew_on(self, node: Node, lease: i64) -> Option<i64> {
        let arrival = self.clock.world_now();
        let leadership = || node.leads().then(|| node.local().header().raft_term);
        let before = leadership();
        let ttl_seconds = node.local().lease_keep_alive(LeaseId::new(lease)).await.ok()?.body;
        if ttl_seconds == 0 && before.is_some() && before == leadership() {
            self.history.lock().refusals.push(Refusal { lease, arrival, wait_max: node.config().election_timeout });
        }
        Some(ttl_seconds)
    }

    fn record_renewal(&self, lease: i64, ttl_seconds: i64, start: Duration, acknowledged: bool) {
        let end = self.clock.world_now();
        self.history.lock().renewals.push(Renewal { lease, ttl_seconds, start, end, acknowledged });
    }

    /// Records a violation that a client detected itself.
    pub fn report_violation(&self, rule: Rule, text: String) {
        self.history.lock().violations.push((rule, text));
    }
}

/// Only errors that guarantee the request had no effect count as rejections.
fn outcome_of(error: &Error) -> Outcome {
    let overloaded = matches!(error, Error::TooManyWaiting | Error::TooManyHeavy | Error::TooManyProposalBytes);
    if overloaded || matches!(error, Error::Rejected(_) | Error::NotSupportedForLearner) {
        Outcome::Rejected(error.to_string())
    } else {
        Outcome::Unknown
    }
}

/// Executes `op` on `node`.
pub async fn perform(node: Node, op: Op) -> Outcome {
    let result = match op {
        Op::Put { key, value, lease } => {
            let put = Put { key: key.into(), value: value.into(), lease: LeaseId::new(lease), ..Put::default() };
            node.local().execute(Txn::of(CoreOp::Put(put))).await.map(|response| done(response.header.revision, 0))
        }
        Op::Delete { span } => {
            let delete = DeleteRange { range: range_of(&span), prev_kv: false };
            node.local().execute(Txn::of(CoreOp::DeleteRange(delete))).await.map(|response| {
                let [OpReply::DeleteRange { deleted, .. }] = response.body.responses[..] else {
                    panic!("not the reply to a deletion: {:?}", response.body)
                };
                done(response.header.revision, deleted)
            })
        }
        Op::Get { span, serializable, revision } => {
            let request =
                RangeRequest { serializable, revision: Revision::new(revision), ..RangeRequest::new(range_of(&span)) };
            node.local().range(request).await.map(|response| Outcome::Read {
                revision: response.header.revision.get(),
                kvs: response.body.kvs.iter().map(key_state).collect(),
            })
        }
        Op::Swap { parts } => node.local().execute(swap(&parts)).await.map(|response| {
            let revision = response.header.revision;
            if response.body.succeeded { done(revision, 0) } else { read(revision, response.body.responses) }
        }),
        Op::Revoke { lease } => {
            node.local().lease_revoke(LeaseId::new(lease)).await.map(|response| done(response.header.revision, 0))
        }
        Op::Txn(transaction) => node.local().execute(txn(&transaction)).await.map(|response| Outcome::Txn {
            revision: response.header.revision.get(),
            succeeded: response.body.succeeded,
            responses: response.body.responses.iter().map(step_response).collect(),
        }),
        Op::Page { span, limit, revision, count_only } => {
            let revision = Revision::new(revision);
            let request = RangeRequest { limit, revision, count_only, ..RangeRequest::new(range_of(&span)) };
            node.local().range(request).await.map(|response| Outcome::Page {
                revision: response.header.revision.get(),
                kvs: response.body.kvs.iter().map(key_state).collect(),
                more: response.body.more,
                count: response.body.count,
            })
        }
        // Half of the compactions are physical.
        Op::Compact { revision } => node
            .local()
            .compact(Revision::new(revision), revision % 2 == 0)
            .await
            .map(|response| done(response.header.revision, 0)),
    };
    result.unwrap_or_else(|error| outcome_of(&error))
}

/// After this many chunks, a chunked read fetches the rest at once.
const SMALL_CHUNKS_MAX: u32 = 8;

/// Reads a range in chunks of `keys_max` keys, pausing between chunks.
///
/// # Errors
/// The node rejected the read midway for a reason other than compaction.
pub async fn read_in_chunks(node: Node, span: Span, keys_max: usize, pause: Duration) -> Result<Outcome, String> {
    let mut reader = match node.local().range_chunks(RangeRequest::new(range_of(&span))).await {
        Ok(reader) => reader,
        Err(error) => return Ok(outcome_of(&error)),
    };
    let revision = reader.header().revision.get();
    let mut kvs = Vec::new();
    let mut chunks = 0;
    loop {
        let keys_max = if chunks < SMALL_CHUNKS_MAX { keys_max } else { usize::MAX };
        match reader.next_chunk(keys_max, 1 << 20) {
            Ok(chunk) => {
                kvs.extend(chunk.kvs.iter().map(key_state));
                if chunk.totals.is_some() {
                    return Ok(Outcome::Read { revision, kvs });
                }
            }
            // A compaction may overtake the read.
            Err(Error::Rejected(Rejection::Compacted)) => return Ok(Outcome::Unknown),
            Err(error @ Error::Rejected(_)) => return Err(error.to_string()),
            Err(_) => return Ok(Outcome::Unknown),
        }
        chunks += 1;
        tokio::time::sleep(pause).await;
    }
}

fn done(revision: Revision, deleted: i64) -> Outcome {
    Outcome::Done { revision: revision.get(), deleted }
}

fn read(revision: Revision, replies: Vec<OpReply>) -> Outcome {
    let mut kvs = Vec::new();
    for reply in replies {
        if let OpReply::Range { reply, .. } = reply {
            kvs.extend(reply.kvs.iter().map(key_state));
        }
    }
    Outcome::Read { revision: revision.get(), kvs }
}

fn swap(parts: &[(String, i64, String)]) -> Txn {
    let compare = |(key, expected, _): &(String, i64, String)| Compare {
        range: KeyRange::Single(Bytes::from(key.clone())),
        result: CompareResult::Equal,
        target: CompareTarget::Mod(Revision::new(*expected)),
    };
    let put = |(key, _, value): &(String, i64, String)| {
        CoreOp::Put(Put { key: key.clone().into(), value: value.clone().into(), ..Put::default() })
    };
    let first = parts.first().map_or("", |(key, _, _)| key);
    Txn {
        compares: parts.iter().map(compare).collect(),
        success: parts.iter().map(put).collect(),
        failure: vec![CoreOp::Range(RangeRequest::new(KeyRange::Single(Bytes::from(first.to_owned()))))],
    }
}

fn txn(transaction: &Transaction) -> Txn {
    Txn {
        compares: transaction.conditions.iter().map(compare).collect(),
        success: transaction.success.iter().map(core_op).collect(),
        failure: transaction.failure.iter().map(core_op).collect(),
    }
}

fn compare(condition: &Condition) -> Compare {
    let target = match &condition.field {
        Field::Value(value) => CompareTarget::Value(value.clone().into()),
        Field::Version(version) => CompareTarget::Version(*version),
        Field::Create(revision) => CompareTarget::Create(Revision::new(*revision)),
        Field::Mod(revision) => CompareTarget::Mod(Revision::new(*revision)),
        Field::Lease(lease) => CompareTarget::Lease(LeaseId::new(*lease)),
    };
    Compare { range: KeyRange::Single(condition.key.clone().into()), result: CompareResult::Equal, target }
}

fn core_op(step: &Step) -> CoreOp {
    match step {
        Step::Put { key, value, lease } => CoreOp::Put(Put {
            key: key.clone().into(),
            value: value.clone().unwrap_or_default().into(),
            lease: LeaseId::new(lease.unwrap_or(0)),
            prev_kv: true,
            ignore_value: value.is_none(),
            ignore_lease: lease.is_none(),
        }),
        Step::Delete(span) => CoreOp::DeleteRange(DeleteRange { range: range_of(span), prev_kv: true }),
        Step::Get(span) => CoreOp::Range(RangeRequest::new(range_of(span))),
        Step::Nested(transaction) => CoreOp::Txn(txn(transaction)),
    }
}

fn step_response(reply: &OpReply) -> StepResponse {
    match reply {
        OpReply::Put { prev_kv, .. } => StepResponse::Put(prev_kv.as_ref().map(key_state)),
        OpReply::DeleteRange { prev_kvs, .. } => StepResponse::Deleted(prev_kvs.iter().map(key_state).collect()),
        OpReply::Range { reply, .. } => StepResponse::Range(reply.kvs.iter().map(key_state).collect()),
        OpReply::Txn(reply) => {
            StepResponse::Nested(reply.succeeded, reply.responses.iter().map(step_response).collect())
        }
    }
}

pub fn range_of(span: &Span) -> KeyRange {
    let until = span.until.clone().map_or_else(Bytes::new, Bytes::from);
    KeyRange::from_wire(Bytes::from(span.from.clone()), until)
}

/// Clients only write UTF-8.
pub fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub fn key_state(kv: &KeyValue) -> KeyState {
    KeyState {
        key: text(&kv.key),
        value: text(&kv.value),
        create_revision: kv.create_revision.get(),
        mod_revision: kv.mod_revision.get(),
        version: kv.version,
        lease: kv.lease.get(),
    }
}

pub fn event(record: &Record) -> Event {
    match record.key_value() {
        Some(kv) => Event::Put(key_state(&kv)),
        None => {
            debug_assert!(matches!(record.change, Change::Delete));
            Event::Delete { key: text(&record.key), revision: record.rev.main.get() }
        }
    }
}
