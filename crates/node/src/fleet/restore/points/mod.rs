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

const NO_MEMORY: &str = "the member lacks the memory for a temporary copy of the keyspace";

#[derive(Clone)]
pub(crate) enum Replayed {
    Pending(ReplayProgress),
    /// With the revision at the moment that was asked for.
    Ready(Arc<Period>, Revision),
    /// The reason is for the client.
    Failed(String),
}

/// What one call reads.
#[derive(Clone, Copy)]
pub(super) struct Wanted<'a> {
    pub keyspace: KeyspaceId,
    /// In the order in which they are replayed. A replay often keeps the moments shortly before its own.
    pub moments: &'a [Moment],
    pub now_ms: u64,
    /// The memory that each point takes, and that all of the member's points may take.
    pub point_bytes: u64,
    pub bytes_max: u64,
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
    bytes: u64,
    state: watch::Receiver<Replayed>,
    /// Present until the replay starts.
    unstarted: Option<watch::Sender<Replayed>>,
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

    /// Reserves the places of all the moments, starts the first replay that is missing, and waits briefly for it.
    /// Returns an outcome for each moment, up to the first that is not ready.
    pub async fn replay(self: &Arc<Self>, wanted: Wanted<'_>, job: impl Fn(Moment) -> Job) -> Vec<Replayed> {
        if !self.reserve(wanted) {
            sleep(CALL_WAIT).await;
            return vec![Replayed::Pending(ReplayProgress::default())];
        }
        let mut outcomes = Vec::new();
        for &moment in wanted.moments {
            outcomes.push(self.outcome(wanted, moment, &job).await);
            if !matches!(outcomes.last(), Some(Replayed::Ready(..))) {
                break;
            }
        }
        outcomes
    }

    /// Gives each moment a slot, as far as an idle member has the memory for that. Otherwise returns false and renews no
    /// slot, so that two callers never hold what the other waits for.
    fn reserve(&self, wanted: Wanted<'_>) -> bool {
        let Wanted { keyspace, now_ms, point_bytes, bytes_max, .. } = wanted;
        let mut slots = self.slots.lock();
        let mut held = Vec::new();
        let mut missing = Vec::new();
        for &moment in wanted.moments {
            let own = || slots.iter().enumerate().filter(|(_, slot)| slot.keyspace == keyspace);
            let keeping = own().find(|(_, slot)| slot.on_the_way(moment, now_ms).is_some());
            match keeping.or_else(|| own().find(|(_, slot)| slot.moment == moment)) {
                Some((index, _)) => held.push(index),
                None if missing.contains(&moment) => {}
                None => missing.push(moment),
            }
        }
        held.dedup();
        let points_max = usize::try_from(bytes_max / point_bytes).unwrap_or(usize::MAX);
        missing.truncate(points_max.saturating_sub(held.len()));
        let of_keyspace = slots.iter().filter(|slot| slot.keyspace == keyspace).count();
        let bytes = slots.iter().map(|slot| slot.bytes).sum::<u64>() + point_bytes * missing.len() as u64;
        let has_room = slots.len() + missing.len() <= POINTS_MAX
            && of_keyspace + missing.len() <= KEYSPACE_POINTS_MAX
            && bytes <= bytes_max;
        if !missing.is_empty() && !has_room {
            slots.retain(|slot| slot.last_call.elapsed() < CONTENDED_IDLE_TIMEOUT);
            return false;
        }
        let last_call = Instant::now();
        held.into_iter().for_each(|index| slots[index].last_call = last_call);
        slots.extend(missing.into_iter().map(|moment| {
            let (sender, state) = watch::channel(Replayed::Pending(ReplayProgress::default()));
            Slot { keyspace, moment, bytes: point_bytes, state, unstarted: Some(sender), last_call }
        }));
        true
    }

    async fn outcome(self: &Arc<Self>, wanted: Wanted<'_>, moment: Moment, job: impl Fn(Moment) -> Job) -> Replayed {
        let mut state = {
            let mut slots = self.slots.lock();
            let is_own = |slot: &Slot| slot.keyspace == wanted.keyspace;
            let kept = slots.iter().filter(|slot| is_own(slot)).find_map(|slot| slot.on_the_way(moment, wanted.now_ms));
            if let Some(ready) = kept {
                slots.retain(|slot| !(is_own(slot) && slot.moment == moment && slot.unstarted.is_some()));
                return ready;
            }
            let Some(slot) = slots.iter_mut().find(|slot| is_own(slot) && slot.moment == moment) else {
                let fits = wanted.point_bytes * wanted.moments.len() as u64 <= wanted.bytes_max;
                return if fits {
                    Replayed::Pending(ReplayProgress::default())
                } else {
                    Replayed::Failed(NO_MEMORY.into())
                };
            };
            if let Some(sender) = slot.unstarted.take() {
                tokio::spawn(self.clone().run(job(moment), sender));
            }
            slot.state.clone()
        };
        drop(timeout(CALL_WAIT, state.wait_for(|state| !matches!(state, Replayed::Pending(_)))).await);
        let outcome = state.borrow().clone();
        if matches!(outcome, Replayed::Failed(_)) {
            // The next call tries again.
            self.slots.lock().retain(|slot| !slot.state.same_channel(&state));
        }
        outcome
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

#[cfg(test)]
mod tests {
    use super::*;

    fn reserve(points: &Points, revisions: &[i64], bytes_max: u64) -> bool {
        let moments: Vec<_> = revisions.iter().map(|revision| Moment::Revision(Revision::new(*revision))).collect();
        points.reserve(Wanted {
            keyspace: KeyspaceId::DEFAULT,
            moments: &moments,
            now_ms: 0,
            point_bytes: 10,
            bytes_max,
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_gets_all_of_its_places_or_holds_none() {
        let points = Points::default();
        assert!(reserve(&points, &[4, 1], 100));
        assert!(!reserve(&points, &[4, 2], 100));
        sleep(CONTENDED_IDLE_TIMEOUT / 2).await;
        assert!(!reserve(&points, &[4, 2], 100));
        sleep(CONTENDED_IDLE_TIMEOUT / 2).await;
        assert!(!reserve(&points, &[4, 2], 100));
        assert!(points.slots.lock().is_empty(), "the waiting caller has renewed nothing");
        assert!(reserve(&points, &[4, 2], 100));
    }

    #[tokio::test(start_paused = true)]
    async fn points_share_the_memory() {
        let points = Points::default();
        assert!(reserve(&points, &[1], 15));
        assert!(!reserve(&points, &[2], 15));
        assert!(reserve(&points, &[2], 20));
    }
}
