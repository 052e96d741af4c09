//! The state that the concurrent activities of a migration share. They all run in one task.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use quorate_client::Event;
use tokio::sync::Mutex;

use super::cluster::Cluster;
use super::leases::Leases;

/// The most keys that wait for verification. Beyond that, the whole keyspace is compared again.
const CHANGED_KEYS_MAX: usize = 500_000;

/// A revision with more bytes than this may be near the default request limit of 1.5 MiB, or beyond it.
pub const LARGE_REVISION_BYTES: usize = 1 << 20;

/// All changes of one revision, in the source's order. Never empty.
#[derive(Debug)]
pub struct Revision {
    pub number: i64,
    pub events: Vec<Event>,
}

impl Revision {
    /// The size of its keys and values.
    pub fn bytes(&self) -> usize {
        self.events.iter().map(|event| event.kv.key.len() + event.kv.value.len()).sum()
    }

    /// The leases that it attaches keys to.
    pub fn leases(&self) -> impl Iterator<Item = i64> {
        self.events.iter().map(|event| event.kv.lease).filter(|id| *id != 0)
    }
}

/// A revision number that one activity sets and others read.
#[derive(Default)]
pub struct SharedRevision(AtomicI64);

impl SharedRevision {
    pub fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    pub fn set(&self, revision: i64) {
        self.0.store(revision, Ordering::Relaxed);
    }
}

pub struct Migration {
    pub source: Cluster,
    pub target: Cluster,
    pub leases: Leases,
    /// The target's `--max-txn-ops`.
    pub txn_ops_max: usize,
    /// Held while revisions are in flight, and while a lease is revoked for having no keys.
    pub writing: Mutex<()>,
    /// The source's revision, as of about a second ago.
    pub newest: SharedRevision,
    /// The revision that the target has reached.
    pub applied: SharedRevision,
    /// The newest revision at which all keys are known to match, or 0.
    pub verified: SharedRevision,
    /// The keys written since the verifier last took this set. `None` if it must compare all keys.
    pub changed: parking_lot::Mutex<Option<BTreeSet<Bytes>>>,
}

impl Migration {
    pub fn new(source: Cluster, target: Cluster, txn_ops_max: usize) -> Self {
        Migration {
            leases: Leases::new(source.clone(), target.clone()),
            source,
            target,
            txn_ops_max,
            writing: Mutex::default(),
            newest: SharedRevision::default(),
            applied: SharedRevision::default(),
            verified: SharedRevision::default(),
            changed: parking_lot::Mutex::default(),
        }
    }

    /// Records that the target has applied `revision`.
    pub fn record_applied(&self, revision: &Revision) {
        self.applied.set(revision.number);
        let mut changed = self.changed.lock();
        if let Some(keys) = changed.as_mut() {
            // Copied, because an event's key shares the buffer of a whole watch response.
            keys.extend(revision.events.iter().map(|event| Bytes::copy_from_slice(&event.kv.key)));
        }
        changed.take_if(|keys| keys.len() > CHANGED_KEYS_MAX);
    }
}
