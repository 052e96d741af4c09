//! Past states of keyspaces, replayed from the archive into temporary engines for as long as a revert reads them.
//!
//! Calls do not wait for a replay. They ask again, so any member can take over, and an abandoned replay ends.

mod job;

pub(super) use job::Job;

use super::staging::Staged;
use crate::common::ids::KeyspaceId;
use crate::env::blocking;
use crate::snapshot::archive_reader::Moment;
use parking_lot::Mutex;
use quorate_proto::quorate_v1::ReplayProgress;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The most points on one member, and of one keyspace there. Further callers wait.
const POINTS_MAX: usize = 3;
const KEYSPACE_POINTS_MAX: usize = 2;
/// A point is deleted after this long without a call. It outlasts the pause between a dry run and the revert.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The same, if another point is waiting for its place.
const CONTENDED_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a call waits before it returns the progress.
const CALL_WAIT: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) enum Replayed {
    Pending(ReplayProgress),
    Ready(Arc<Staged>),
    /// The reason is for the client.
    Failed(String),
}

#[derive(Default)]
pub(super) struct Points {
    slots: Mutex<Vec<Slot>>,
    /// Held during a replay, so that a member runs one at a time.
    turn: tokio::sync::Mutex<()>,
}

/// Dropping it ends its task, which deletes the engine.
struct Slot {
    keyspace: KeyspaceId,
    moment: Moment,
    state: watch::Receiver<Replayed>,
    last_call: Instant,
}

impl Slot {
    fn holds(&self, keyspace: KeyspaceId, moment: Moment) -> bool {
        let has_revision =
            matches!(&*self.state.borrow(), Replayed::Ready(past) if moment == Moment::Revision(past.store.revision()));
        self.keyspace == keyspace && (self.moment == moment || has_revision)
    }
}

impl Points {
    pub fn clear(&self) {
        self.slots.lock().clear();
    }

    /// Starts `job` unless the point has a slot, and waits briefly for its outcome.
    pub async fn replay(self: &Arc<Self>, keyspace: KeyspaceId, moment: Moment, job: impl FnOnce() -> Job) -> Replayed {
        let Some(mut state) = self.find_or_start(keyspace, moment, job) else {
            sleep(CALL_WAIT).await;
            return Replayed::Pending(ReplayProgress::default());
        };
        drop(timeout(CALL_WAIT, state.wait_for(|state| !matches!(state, Replayed::Pending(_)))).await);
        let outcome = state.borrow().clone();
        if matches!(outcome, Replayed::Failed(_)) {
            // The next call tries again.
            self.slots.lock().retain(|slot| !slot.state.same_channel(&state));
        }
        outcome
    }

    /// Returns `None` if the point has no slot and none is free.
    fn find_or_start(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
        moment: Moment,
        job: impl FnOnce() -> Job,
    ) -> Option<watch::Receiver<Replayed>> {
        let mut slots = self.slots.lock();
        if let Some(slot) = slots.iter_mut().find(|slot| slot.holds(keyspace, moment)) {
            slot.last_call = Instant::now();
            return Some(slot.state.clone());
        }
        let of_keyspace = slots.iter().filter(|slot| slot.keyspace == keyspace).count();
        if slots.len() >= POINTS_MAX || of_keyspace >= KEYSPACE_POINTS_MAX {
            slots.retain(|slot| slot.last_call.elapsed() < CONTENDED_IDLE_TIMEOUT);
            return None;
        }
        let (sender, state) = watch::channel(Replayed::Pending(ReplayProgress::default()));
        slots.push(Slot { keyspace, moment, state: state.clone(), last_call: Instant::now() });
        tokio::spawn(self.clone().run(job(), sender));
        Some(state)
    }

    async fn run(self: Arc<Self>, job: Job, state: watch::Sender<Replayed>) {
        let mut replay = Box::pin(async {
            state.send_replace(job.run(&self.turn, &state).await);
            std::future::pending::<()>().await;
        });
        loop {
            tokio::select! {
                biased;
                () = state.closed() => break,
                () = sleep(CONTENDED_IDLE_TIMEOUT) => {
                    self.slots.lock().retain(|slot| slot.last_call.elapsed() < IDLE_TIMEOUT);
                }
                () = &mut replay => {}
            }
        }
        blocking(|| drop(replay));
        blocking(|| drop(state));
    }
}
