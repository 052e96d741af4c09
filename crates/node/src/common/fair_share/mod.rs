//! Shares a member between its keyspaces, by pacing the bulk work of the busy ones.
//!
//! The [`census`] decides which keyspaces are busy, and how many steps of bulk work each may have in progress.
//! A [`lane`] spaces the starts of those steps accordingly. Small requests, heartbeats and committed entries are never
//! paced, and neither is a keyspace whose neighbours are idle.
//!
//! No keyspace waits for something that another holds, so one that has lost its quorum cannot block the rest.

mod census;
mod lane;
#[cfg(test)]
mod tests;

pub(crate) use lane::Turn;

use census::Census;
use lane::Lane;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};

/// Work of up to this size is not bulk work.
pub(crate) const SMALL_BYTES_MAX: usize = 8 << 10;

/// The size at which a step of paced work ends. A neighbour's request can wait behind one such step.
pub(crate) const STEP_BYTES: usize = 128 << 10;

/// Handling a key costs about as much as this many bytes of a value.
const KEY_COST_BYTES: usize = 256;

/// Each kind of bulk work is paced separately, so that a keyspace's own lists do not starve its writes.
#[derive(Clone, Copy)]
pub(crate) enum Bulk {
    Write,
    Read,
    Watch,
}

/// One replica's share of the member.
pub(crate) struct Share {
    census: Arc<Mutex<Census>>,
    weight: AtomicU32,
    /// Since the last census.
    requests: AtomicU64,
    cost_bytes: AtomicU64,
    standing: Mutex<Standing>,
    lanes: [Arc<Lane>; 3],
}

/// What the last census found.
#[derive(Clone, Copy, Default)]
struct Standing {
    /// The average number of steps in progress that each lane allows. `None` for any number.
    concurrency: Option<[f64; 3]>,
    has_quiet_neighbour: bool,
    /// The cost per second over the last minutes.
    load: f64,
}

/// The cost of reading, writing or sending keys with this total size.
pub(crate) fn cost_bytes(keys: usize, bytes: usize) -> usize {
    keys * KEY_COST_BYTES + bytes
}

impl Share {
    /// The first share of a member.
    pub fn new(cores: usize) -> Arc<Self> {
        Self::join(&Arc::new(Mutex::new(Census::new(cores))))
    }

    /// The share of another replica on the same member.
    pub fn neighbour(&self) -> Arc<Self> {
        Self::join(&self.census)
    }

    fn join(census: &Arc<Mutex<Census>>) -> Arc<Self> {
        let share = Arc::new(Self {
            census: census.clone(),
            weight: AtomicU32::new(1),
            requests: AtomicU64::new(0),
            cost_bytes: AtomicU64::new(0),
            standing: Mutex::default(),
            lanes: Default::default(),
        });
        census.lock().add(&share);
        share
    }

    /// 0 selects the default, which is 1.
    pub fn set_weight(&self, weight: u32) {
        self.weight.store(weight.max(1), Relaxed);
    }

    /// Counts work that was done for a client, whether or not it was paced.
    pub fn record(&self, cost_bytes: usize) {
        self.requests.fetch_add(1, Relaxed);
        self.cost_bytes.fetch_add(cost_bytes as u64, Relaxed);
    }

    /// Whether bulk work must now be done in steps of [`STEP_BYTES`]. That starts before the pacing does: a flood counts
    /// as one only once its first steps are done, and a quiet neighbour would wait behind those.
    pub fn needs_small_steps(&self) -> bool {
        let standing = self.standing();
        standing.concurrency.is_some() || standing.has_quiet_neighbour
    }

    /// Whether each step of bulk work must now wait for its [turn](Self::turn).
    pub fn is_paced(&self) -> bool {
        self.standing().concurrency.is_some()
    }

    /// Whether another keyspace is quiet. One request can cause much work, so this one need not be busy to delay it.
    pub fn has_quiet_neighbour(&self) -> bool {
        self.standing().has_quiet_neighbour
    }

    /// Waits until the next step may start. Hold the result until the step has ended. Cancel-safe.
    pub async fn turn(&self, kind: Bulk) -> Option<Turn> {
        self.standing().concurrency?;
        Box::pin(self.lanes[kind as usize].turn(|| Some(self.standing().concurrency?[kind as usize]))).await
    }

    /// The cost per second over the last minutes.
    pub fn load(&self) -> u64 {
        self.standing().load as u64
    }

    fn standing(&self) -> Standing {
        self.census.lock().update_if_due();
        *self.standing.lock()
    }
}
