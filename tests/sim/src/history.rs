//! The client-side record of a run: requests, responses, their times, and watch events.

use crate::oracle::Rule;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The keys in `from..until`, or the single key `from` if `until` is `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Span {
    /// First key.
    pub from: String,
    /// Exclusive end.
    pub until: Option<String>,
}

impl Span {
    /// One key.
    pub fn key(key: &str) -> Span {
        Span { from: key.to_owned(), until: None }
    }

    /// Every key that the simulation writes.
    pub fn all() -> Span {
        Span { from: " ".to_owned(), until: Some("~".to_owned()) }
    }

    /// All keys that start with `prefix`.
    pub fn prefix(prefix: &str) -> Span {
        Span { from: prefix.to_owned(), until: Some(format!("{prefix}~")) }
    }

    /// Whether the span contains `key`.
    pub fn contains(&self, key: &str) -> bool {
        match &self.until {
            None => key == self.from,
            Some(until) => key >= self.from.as_str() && key < until.as_str(),
        }
    }
}

/// A key with its value and MVCC metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyState {
    /// The key.
    pub key: String,
    /// The value.
    pub value: String,
    /// Revision at which the key was last created.
    pub create_revision: i64,
    /// Revision of the last write.
    pub mod_revision: i64,
    /// Number of writes since creation.
    pub version: i64,
    /// The attached lease, or 0.
    pub lease: i64,
}

/// A client request. Every written value is unique within a run, so a value identifies its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// Write a key.
    Put {
        /// The key.
        key: String,
        /// The value.
        value: String,
        /// The lease, or 0.
        lease: i64,
    },
    /// Delete keys.
    Delete {
        /// The keys to delete.
        span: Span,
    },
    /// Read keys.
    Get {
        /// The keys to read.
        span: Span,
        /// Read the member's local state.
        serializable: bool,
        /// Revision to read at, or 0 for the latest.
        revision: i64,
    },
    /// Compare-and-swap. Writes all keys if each has its expected mod revision (0 if absent), and otherwise reads the
    /// first key.
    Swap {
        /// Key, expected revision, new value.
        parts: Vec<(String, i64, String)>,
    },
    /// Revoke a lease, which deletes its keys.
    Revoke {
        /// The lease.
        lease: i64,
    },
    /// A general transaction.
    Txn(Transaction),
    /// Read one page of a range.
    Page {
        /// The keys to read.
        span: Span,
        /// Maximum number of keys, or 0 for no limit.
        limit: i64,
        /// Revision to read at, or 0 for the latest.
        revision: i64,
        /// Return only the count.
        count_only: bool,
    },
    /// Compact the history.
    Compact {
        /// The oldest revision to keep.
        revision: i64,
    },
}

/// An etcd transaction. All conditions, including nested ones, are evaluated before any step runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    /// All must hold for `success` to run.
    pub conditions: Vec<Condition>,
    /// Runs if all conditions hold.
    pub success: Vec<Step>,
    /// Runs otherwise.
    pub failure: Vec<Step>,
}

/// An equality comparison on one field of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// The key.
    pub key: String,
    /// The field and its expected value.
    pub field: Field,
}

/// A field and its expected value. For a missing key, numeric fields are 0 and value comparisons fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Field {
    /// The value.
    Value(String),
    /// The version.
    Version(i64),
    /// The create revision.
    Create(i64),
    /// The mod revision.
    Mod(i64),
    /// The lease.
    Lease(i64),
}

/// One operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Write a key.
    Put {
        /// The key.
        key: String,
        /// The value. `None` keeps the current one.
        value: Option<String>,
        /// The lease, or 0. `None` keeps the current one.
        lease: Option<i64>,
    },
    /// Delete keys.
    Delete(Span),
    /// Read keys.
    Get(Span),
    /// A nested transaction.
    Nested(Transaction),
}

/// The response to a [`Step`]. Writes always request `prev_kv`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepResponse {
    /// The previous state of the key.
    Put(Option<KeyState>),
    /// The deleted keys.
    Deleted(Vec<KeyState>),
    /// The keys read.
    Range(Vec<KeyState>),
    /// Whether the nested transaction succeeded, and its responses.
    Nested(bool, Vec<StepResponse>),
}

/// The result of a call, as the client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// An acknowledged write, including a delete that matched no keys.
    Done {
        /// Header revision.
        revision: i64,
        /// Number of keys deleted by a delete.
        deleted: i64,
    },
    /// The result of a get, or of a swap whose comparison failed.
    Read {
        /// Header revision.
        revision: i64,
        /// The results, sorted by key.
        kvs: Vec<KeyState>,
    },
    /// An executed transaction.
    Txn {
        /// Header revision.
        revision: i64,
        /// Whether the success branch ran.
        succeeded: bool,
        /// One response per step.
        responses: Vec<StepResponse>,
    },
    /// One page of a range.
    Page {
        /// Header revision.
        revision: i64,
        /// The results, sorted by key.
        kvs: Vec<KeyState>,
        /// Whether more keys follow.
        more: bool,
        /// Total number of keys in the range.
        count: i64,
    },
    /// Definitely rejected: the request had no effect and never will.
    Rejected(String),
    /// No response, or an error that leaves the outcome unknown.
    Unknown,
}

/// One call with its outcome.
#[derive(Clone, Debug)]
pub struct Entry {
    /// Client number.
    pub client: usize,
    /// Index of the target member.
    pub member: usize,
    /// World time of the request.
    pub start: Duration,
    /// World time of the response.
    pub end: Duration,
    /// The request.
    pub op: Op,
    /// The outcome.
    pub outcome: Outcome,
}

/// A watch event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A put.
    Put(KeyState),
    /// A delete.
    Delete {
        /// The key.
        key: String,
        /// Revision of the delete.
        revision: i64,
    },
}

impl Event {
    /// The key.
    pub fn key(&self) -> &str {
        match self {
            Event::Put(kv) => &kv.key,
            Event::Delete { key, .. } => key,
        }
    }

    /// The revision of the change.
    pub fn revision(&self) -> i64 {
        match self {
            Event::Put(kv) => kv.mod_revision,
            Event::Delete { revision, .. } => *revision,
        }
    }
}

/// Everything one watcher received, across reconnections.
#[derive(Clone, Debug, Default)]
pub struct WatchLog {
    /// Name used in reports.
    pub name: String,
    /// The watched keys.
    pub span: Span,
    /// Start revision.
    pub from: i64,
    /// Whether puts are filtered out.
    pub no_put: bool,
    /// Whether deletes are filtered out.
    pub no_delete: bool,
    /// Events in arrival order, each with its arrival time.
    pub events: Vec<(Duration, Event)>,
    /// Key, revision and `prev_kv` of each event for which `prev_kv` was requested.
    pub prev_kvs: Vec<(String, i64, Option<KeyState>)>,
    /// The server has promised that all events up to this revision were delivered.
    pub complete_to: i64,
    /// Violations that the watcher detected itself.
    pub violations: Vec<String>,
    /// Inclusive revision ranges that were skipped because of compaction.
    pub gaps: Vec<(i64, i64)>,
}

impl WatchLog {
    /// Starts a watch from the current revision, which the server reported as `revision`. Returns the first revision to
    /// expect.
    pub fn start_after(&mut self, revision: i64) -> i64 {
        self.from = revision + 1;
        self.complete_to = revision;
        self.from
    }

    /// Records an event that arrived at world time `now`. All revisions before `next` have already been delivered.
    pub fn record_event(
        &mut self,
        now: Duration,
        event: Event,
        prev_kv: Option<KeyState>,
        next: i64,
        wants_prev_kv: bool,
    ) {
        if event.revision() < next {
            self.violations.push(format!("received {event:?}, but all revisions before {next} were already delivered"));
        }
        if wants_prev_kv {
            self.prev_kvs.push((event.key().to_owned(), event.revision(), prev_kv));
        } else if prev_kv.is_some() {
            self.violations.push(format!("received {event:?} with unrequested prev_kv {prev_kv:?}"));
        }
        self.events.push((now, event));
    }

    /// Discards events from revision `next` on, because the watch restarts there. Does nothing if `next` is 0.
    pub fn discard_from(&mut self, next: i64) {
        if next > 0 {
            self.events.retain(|(_, event)| event.revision() < next);
            self.prev_kvs.retain(|(_, revision, _)| *revision < next);
        }
    }

    /// Records that the watch was canceled at revision `next` by a compaction to `compacted`. Returns the revision to
    /// resume from.
    pub fn record_compaction(&mut self, compacted: i64, next: i64) -> i64 {
        if compacted < next {
            self.violations.push(format!("canceled by compaction to {compacted}, but {next} is still readable"));
        }
        self.gaps.push((next, compacted - 1));
        next.max(compacted)
    }
}

/// A lease grant or renewal.
#[derive(Clone, Debug)]
pub struct Renewal {
    /// The lease.
    pub lease: i64,
    /// The lease's TTL.
    pub ttl_seconds: i64,
    /// When the request was sent. If it was acknowledged, the lease must live until at least `start` plus the TTL.
    pub start: Duration,
    /// When the response arrived or the client gave up.
    pub end: Duration,
    /// Whether it was acknowledged.
    pub acknowledged: bool,
}

/// A renewal that found its lease gone.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The lease.
    pub lease: i64,
    /// When the renewal reached the leader.
    pub arrival: Duration,
    /// How long the lease may go on ageing after that: an election timeout.
    pub wait_max: Duration,
}

/// A period in which a client held a lock or led an election.
#[derive(Clone, Debug)]
pub struct Hold {
    /// Client number.
    pub client: usize,
    /// Name of the lock or election.
    pub name: String,
    /// When the client acquired it.
    pub start: Duration,
    /// When the client learned that it was lost, or started to release it.
    pub end: Duration,
    /// The fencing token.
    pub token: i64,
}

/// Everything that clients observed.
#[derive(Debug, Default)]
pub struct History {
    /// Calls.
    pub entries: Vec<Entry>,
    /// Grants and renewals.
    pub renewals: Vec<Renewal>,
    /// The renewals that a leader refused in the term in which they reached it.
    pub refusals: Vec<Refusal>,
    /// Locks and leaderships that were held.
    pub holds: Vec<Hold>,
    /// One log per watcher.
    pub watch_logs: Vec<Arc<Mutex<WatchLog>>>,
    /// Violations that clients detected without the ledger.
    pub violations: Vec<(Rule, String)>,
}

/// Shared by all clients.
pub type SharedHistory = Arc<Mutex<History>>;
