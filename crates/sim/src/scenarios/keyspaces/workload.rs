//! Concurrent clients of several keyspaces, and the check of what they observed.
//!
//! Each incarnation of a keyspace has its own history. All use the same keys but no value twice, so data that leaks
//! from another keyspace, or from a deleted one of the same name, is a value that was never written.

use crate::clock::MachineClock;
use crate::random::Random;
use crate::scenarios::fleet::Fleet;
use crate::workers::execute_register_op;
use quorate_checker::history::{Entry, Op, Outcome};
use quorate_checker::register;
use quorate_node::Node;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot::{self, error::TryRecvError};

const KEYS: [&str; 3] = ["x", "y", "z"];
const CLIENTS_PER_KEYSPACE: usize = 2;

/// A keyspace's name and cluster ID.
pub type Incarnation = (String, u64);

pub struct Workload {
    clients: Vec<Client>,
    histories: BTreeMap<Incarnation, Vec<Entry>>,
    random: Random,
}

struct Client {
    keyspace: &'static str,
    /// Kept between calls, so that some go to a replica that has since moved away.
    session: Option<Session>,
    call: Option<Call>,
    next_call: Duration,
    /// The key that it has just written, and reads next through another member.
    written: Option<String>,
}

struct Session {
    machine: usize,
    /// Identifies the process.
    clock: Arc<MachineClock>,
    replica: Node,
}

struct Call {
    incarnation: Incarnation,
    start: Duration,
    op: Op,
    outcome: oneshot::Receiver<Outcome>,
}

fn incarnation(replica: &Node) -> Incarnation {
    (replica.keyspace_name().to_owned(), replica.cluster_id().get())
}

impl Client {
    fn finish_call(&mut self, now: Duration) -> Option<(Incarnation, Entry)> {
        let outcome = match self.call.as_mut()?.outcome.try_recv() {
            Ok(outcome) => outcome,
            Err(TryRecvError::Closed) => Outcome::Unknown,
            Err(TryRecvError::Empty) => return None,
        };
        let Call { incarnation, start, op, .. } = self.call.take()?;
        if let (Op::Put { key, .. }, Outcome::Wrote { .. }) = (&op, &outcome) {
            (self.written, self.next_call) = (Some(key.clone()), now);
        }
        if outcome == Outcome::Unknown {
            self.session = None;
        }
        // The response arrived during the previous step, so strictly before a call that starts now.
        Some((incarnation, Entry { start, end: now - Duration::from_nanos(1), op, outcome }))
    }

    fn start_call(&mut self, fleet: &Fleet, random: &mut Random) {
        let (now, handles) = (fleet.cluster.now, &fleet.cluster.handles);
        let is_running = |it: &Session| handles[it.machine].clock().is_some_and(|clock| Arc::ptr_eq(&clock, &it.clock));
        if self.written.is_some() || !self.session.as_ref().is_some_and(is_running) {
            let mut serving = fleet.serving(self.keyspace);
            random.shuffle(&mut serving);
            let open =
                |(machine, replica): (usize, _)| Some(Session { machine, clock: handles[machine].clock()?, replica });
            self.session = serving.pop().and_then(open);
        }
        self.next_call = now + random.millis(50, 900);
        let Some(Session { machine, replica, .. }) = &self.session else { return };
        let key = (*random.pick(&KEYS)).to_owned();
        let op = match self.written.take() {
            Some(key) => Op::Get { key, serializable: false },
            None if random.chance(300) => Op::Get { key, serializable: false },
            None => Op::Put { key, value: format!("{}-{:x}", self.keyspace, random.number()) },
        };
        let (target, request) = (replica.clone(), op.clone());
        let outcome = fleet.cluster.spawn(*machine, |_| execute_register_op(target, request));
        self.call = Some(Call { incarnation: incarnation(replica), start: now, op, outcome });
    }
}

impl Workload {
    pub fn new(keyspaces: impl Iterator<Item = &'static str>, random: Random) -> Self {
        let client =
            |keyspace| Client { keyspace, session: None, call: None, next_call: Duration::ZERO, written: None };
        let clients = keyspaces.flat_map(|keyspace| [keyspace; CLIENTS_PER_KEYSPACE]).map(client).collect();
        Self { clients, histories: BTreeMap::new(), random }
    }

    /// Records the calls that have ended, and starts those that are due if `may_start`.
    pub fn step(&mut self, fleet: &Fleet, may_start: bool) {
        for client in &mut self.clients {
            if let Some((incarnation, entry)) = client.finish_call(fleet.cluster.now) {
                self.histories.entry(incarnation).or_default().push(entry);
            }
            if may_start && client.call.is_none() && client.next_call <= fleet.cluster.now {
                client.start_call(fleet, &mut self.random);
            }
        }
    }

    pub fn is_idle(&self) -> bool {
        self.clients.iter().all(|client| client.call.is_none())
    }

    /// Every keyspace that has received a call.
    pub fn incarnations(&self) -> impl Iterator<Item = &Incarnation> {
        self.histories.keys()
    }

    /// Reads every key of a keyspace, which must succeed, so that a lost write shows in its history.
    pub fn read_back(&mut self, fleet: &mut Fleet, keyspace: &str) {
        for key in KEYS {
            let (start, op) = (fleet.cluster.now, Op::Get { key: key.into(), serializable: false });
            let (machine, replica) = self.random.pick(&fleet.serving(keyspace)).clone();
            let (history, request) = (self.histories.entry(incarnation(&replica)).or_default(), op.clone());
            let outcome = fleet.cluster.call(machine, |_| execute_register_op(replica, request));
            assert_ne!(outcome, Outcome::Unknown, "m{machine} cannot read from {keyspace}");
            history.push(Entry { start, end: fleet.cluster.now, op, outcome });
        }
    }

    /// Checks that every history is linearizable, and returns the number of acknowledged writes.
    pub fn verify(&self) -> usize {
        for (incarnation, history) in &self.histories {
            let violations = register::check(history);
            assert!(violations.is_empty(), "{incarnation:?}: {violations:#?}");
        }
        self.histories.values().flatten().filter(|entry| matches!(entry.outcome, Outcome::Wrote { .. })).count()
    }
}
