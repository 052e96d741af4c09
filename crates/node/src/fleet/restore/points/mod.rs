//! Past states of keyspaces, replayed from the archive into temporary engines for as long as clients read them.
//!
//! Calls do not wait for a replay. They ask again, so any member can take over, and an abandoned replay ends.

mod job;
mod period;

pub(super) use job::Job;
pub(crate) use period::Period;

use crate::common::ids::KeyspaceId;
use crate::env::blocking;
use crate::snapshot::archive_reader::Moment;
use parking_lot::Mutex;
use quorate_core::Revision;
use quorate_proto::quorate_v1::ReplayProgress;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// The most points on one member, and of one keyspace there. Further callers wait.
const POINTS_MAX: usize = 3;
const KEYSPACE_POINTS_MAX: usize = 2;
/// A point is deleted after this long without a call. It outlasts the pause in which a user reads the last answer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The same, if another point is waiting for its place.
const CONTENDED_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a call waits before it returns the progress.
const CALL_WAIT: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) enum Replayed {
    Pending(ReplayProgress),
    /// With the revision at the moment that was asked for.
    Ready(Arc<Period>, Revision),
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
    /// The state at an earlier moment, if the replay has passed it and kept it.
    fn on_the_way(&self, moment: Moment, now_ms: u64) -> Option<Replayed> {
        let Replayed::Ready(period, _) = &*self.state.borrow() else { return None };
        Some(Replayed::Ready(period.clone(), period.revision_at(moment, now_ms)?))
    }
}

impl Points {
    pub fn clear(&self) {
        self.slots.lock().clear();
    }

    /// Starts `job` unless the point has a slot, and waits briefly for its outcome.
    pub async fn replay(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
        moment: Moment,
        now_ms: u64,
        job: impl FnOnce() -> Job,
    ) -> Replayed {
        if let Some(ready) = self.find_kept(keyspace, moment, now_ms) {
            return ready;
        }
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

    fn find_kept(&self, keyspace: KeyspaceId, moment: Moment, now_ms: u64) -> Option<Replayed> {
        self.slots.lock().iter_mut().filter(|slot| slot.keyspace == keyspace).find_map(|slot| {
            let ready = slot.on_the_way(moment, now_ms)?;
            slot.last_call = Instant::now();
            Some(ready)
        })
    }

    /// Returns `None` if the point has no slot and none is free.
    fn find_or_start(
        self: &Arc<Self>,
        keyspace: KeyspaceId,
        moment: Moment,
        job: impl FnOnce() -> Job,
    ) -> Option<watch::Receiver<Replayed>> {
        let mut slots = self.slots.lock();
        if let Some(slot) = slots.iter_mut().find(|slot| slot.keyspace == keyspace && slot.moment == moment) {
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
