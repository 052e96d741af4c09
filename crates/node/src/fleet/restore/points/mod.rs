//! Past states of keyspaces, replayed from the archive into temporary engines for as long as clients read them.
//!
//! Calls do not wait for a replay. They ask again, so any member can take over, and an abandoned replay ends.

mod job;
mod period;

pub(super) use job::Job;
pub(crate) use period::Period;

use crate::common::budget::{Budget, Charge, Use};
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

/// A point is deleted after this long without a call. It outlasts the pause in which a user reads the last answer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The same, if another point is waiting for its place, or the member is short of memory.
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
    /// The memory that each point takes.
    pub point_bytes: usize,
    /// The keyspace's share.
    pub budget: &'a Budget,
}

impl Wanted<'_> {
    /// The number of points that the member has memory for, once all others are deleted.
    fn points_max(&self) -> usize {
        if self.budget.is_short() { 0 } else { self.budget.room_beside_state() / self.point_bytes }
    }
}

/// What one point holds of the budget, until its engine is deleted.
struct Place {
    count: Charge,
    memory: Charge,
}

impl Place {
    fn try_take(Wanted { budget, point_bytes, .. }: Wanted<'_>) -> Option<Self> {
        let count = budget.try_charge(Use::Points, 1).ok()?;
        Some(Self { count, memory: budget.try_charge(Use::Copies, point_bytes).ok()? })
    }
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
    /// Present until the replay starts.
    unstarted: Option<(watch::Sender<Replayed>, Place)>,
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
        let Wanted { keyspace, now_ms, .. } = wanted;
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
        missing.truncate(wanted.points_max().saturating_sub(held.len()));
        let Some(places) = missing.iter().map(|_| Place::try_take(wanted)).collect::<Option<Vec<_>>>() else {
            slots.retain(|slot| slot.last_call.elapsed() < CONTENDED_IDLE_TIMEOUT);
            return false;
        };
        let last_call = Instant::now();
        held.into_iter().for_each(|index| slots[index].last_call = last_call);
        slots.extend(missing.into_iter().zip(places).map(|(moment, place)| {
            let (sender, state) = watch::channel(Replayed::Pending(ReplayProgress::default()));
            Slot { keyspace, moment, state, unstarted: Some((sender, place)), last_call }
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
                let fits = wanted.moments.len() <= wanted.points_max();
                return if fits {
                    Replayed::Pending(ReplayProgress::default())
                } else {
                    Replayed::Failed(NO_MEMORY.into())
                };
            };
            if let Some((sender, place)) = slot.unstarted.take() {
                tokio::spawn(self.clone().run(job(moment), place, sender));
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

    async fn run(self: Arc<Self>, job: Job, place: Place, state: watch::Sender<Replayed>) {
        let budget = place.memory.budget().clone();
        let mut replay = Box::pin(async {
            state.send_replace(job.run(place, &self.turn, &state).await);
            std::future::pending::<()>().await;
        });
        loop {
            tokio::select! {
                biased;
                () = state.closed() => break,
                () = sleep(CONTENDED_IDLE_TIMEOUT) => {
                    let timeout = if budget.is_short() { CONTENDED_IDLE_TIMEOUT } else { IDLE_TIMEOUT };
                    self.slots.lock().retain(|slot| slot.last_call.elapsed() < timeout);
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

    const POINT_BYTES: usize = 10 << 20;

    /// A keyspace's share of a budget with the memory for this many points.
    fn budget(points: usize) -> Budget {
        Budget::new(None).with_cap(Use::Points, 3).with_cap(Use::State, points * POINT_BYTES / 5 * 4).keyspace("a")
    }

    fn moments(revisions: &[i64]) -> Vec<Moment> {
        revisions.iter().map(|revision| Moment::Revision(Revision::new(*revision))).collect()
    }

    fn wanted<'a>(moments: &'a [Moment], budget: &'a Budget) -> Wanted<'a> {
        Wanted { keyspace: KeyspaceId::DEFAULT, moments, now_ms: 0, point_bytes: POINT_BYTES, budget }
    }

    #[tokio::test(start_paused = true)]
    async fn a_caller_gets_all_of_its_places_or_holds_none() {
        let points = Points::default();
        let budget = budget(10);
        let reserve = |revisions: &[i64]| points.reserve(wanted(&moments(revisions), &budget));
        assert!(reserve(&[4, 1]));
        assert!(!reserve(&[4, 2]));
        sleep(CONTENDED_IDLE_TIMEOUT / 2).await;
        assert!(!reserve(&[4, 2]));
        sleep(CONTENDED_IDLE_TIMEOUT / 2).await;
        assert!(!reserve(&[4, 2]));
        assert!(points.slots.lock().is_empty(), "the waiting caller has renewed nothing");
        assert!(reserve(&[4, 2]));
    }

    #[tokio::test(start_paused = true)]
    async fn two_diffs_never_hold_one_place_each() {
        let points = Points::default();
        let budget = budget(10);
        assert!(points.reserve(wanted(&moments(&[9]), &budget)));
        for diff in [[4, 1], [5, 2]] {
            assert!(!points.reserve(wanted(&moments(&diff), &budget)));
            assert_eq!((budget.used(Use::Points), budget.used(Use::Copies)), (1, POINT_BYTES));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn points_share_the_memory() {
        for (fitting, has_second) in [(1, false), (2, true)] {
            let points = Points::default();
            let budget = budget(fitting);
            assert!(points.reserve(wanted(&moments(&[1]), &budget)));
            assert_eq!(points.reserve(wanted(&moments(&[2]), &budget)), has_second);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_point_is_refused_if_it_can_never_fit_or_the_member_is_short() {
        let short = budget(10);
        short.set_short(true);
        for budget in [budget(0), short] {
            let points = Arc::new(Points::default());
            let outcomes = points.replay(wanted(&moments(&[1]), &budget), |_| panic!("a replay has started")).await;
            assert!(matches!(&outcomes[..], [Replayed::Failed(reason)] if reason == NO_MEMORY));
        }
    }
}
