//! A queue in which calls wait for a place, in [turns] between their connections.
//!
//! It rejects calls only under lasting [pressure], beginning with those of the connection that has the most waiting.
//! Each waiting call has been [charged](super::take_call), which limits the queue's length.

mod pressure;
#[cfg(test)]
mod tests;
mod turns;

use crate::request::connection::Remote;
use parking_lot::{Mutex, MutexGuard};
use pressure::{Pressure, WINDOW};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use turns::{Turn, Turns};

/// The places that the keyspaces with unfinished writes divide among them, and the fewest that one has.
const SHARED_PLACES: usize = 256;
const KEYSPACE_PLACES_MIN: usize = 4;

/// How much work one busy keyspace may have in flight, and each of many. With more, Raft's tasks would run so seldom
/// that leaders lose contact with their followers.
const WORK_MAX: Duration = Duration::from_secs(1);
const WORK_MIN: Duration = Duration::from_millis(250);

/// However slow the member is, this many waiting calls for each place are no overload. They may come from a fixed number
/// of clients that wait for their responses.
const SHORT_LENGTH_PER_PLACE: usize = 4;

/// Why a call got no place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Calls arrive faster than they finish.
    Overloaded,
    /// The call has waited for its whole timeout, and no other has succeeded lately.
    Stalled,
}

/// One keyspace's queue for one resource.
pub struct Queue {
    places: Places,
    state: Mutex<State>,
}

#[derive(Clone)]
enum Places {
    /// The holder waits for the resource, and the others for their turn to do so.
    One,
    /// As many as the keyspace finishes in its part of [`WORK_MAX`], and at least its part of [`SHARED_PLACES`]. More
    /// would only make every write slow. Between distant members, the number grows until they are busy.
    ///
    /// No keyspace waits for a place that another holds, so one without a quorum cannot block the rest.
    ByRate { busy_keyspaces: Arc<AtomicUsize> },
}

struct State {
    running: usize,
    turns: Turns,
    pressure: Pressure,
    transit_time: Duration,
    next_transit_reading: Instant,
}

impl Queue {
    /// A queue with one place.
    pub fn single_file() -> Self {
        Self::new(Places::One)
    }

    /// A member's first queue for writes.
    pub fn for_writes() -> Self {
        Self::new(Places::ByRate { busy_keyspaces: Arc::default() })
    }

    /// The same kind of queue, for another keyspace.
    pub fn neighbour(&self) -> Self {
        Self::new(self.places.clone())
    }

    fn new(places: Places) -> Self {
        let state = State {
            running: 0,
            turns: Turns::default(),
            pressure: Pressure::new(),
            transit_time: Duration::ZERO,
            next_transit_reading: Instant::now(),
        };
        Self { places, state: Mutex::new(state) }
    }

    /// Whether no call holds a place or waits for one.
    pub fn is_idle(&self) -> bool {
        self.state.lock().running == 0
    }

    /// Refuses a call that [`Self::enter`] would refuse at once, so that no work is spent on it.
    ///
    /// # Errors
    /// [`Refusal::Overloaded`].
    pub fn check(&self, remote: Remote) -> Result<(), Refusal> {
        self.check_locked(&mut self.state.lock(), remote)
    }

    /// Waits for a place. Cancel-safe.
    ///
    /// # Errors
    /// The queue is overloaded, or no place became free within `timeout`.
    pub async fn enter(&self, remote: Remote, timeout: Duration) -> Result<Place<'_>, Refusal> {
        self.enter_distant(remote, timeout, || Duration::ZERO).await
    }

    /// As [`Self::enter`]. `transit_time` tells how long a call holds its place only because the members are far apart.
    /// The queue asks it only while it has no free place.
    pub async fn enter_distant(
        &self,
        remote: Remote,
        timeout: Duration,
        transit_time: impl FnOnce() -> Duration,
    ) -> Result<Place<'_>, Refusal> {
        let ticket = {
            let mut state = self.lock();
            if !self.has_free_place(&state) && Instant::now() >= state.next_transit_reading {
                state.transit_time = transit_time();
                state.next_transit_reading = Instant::now() + WINDOW;
            }
            if self.has_free_place(&state) {
                self.set_running(&mut state, |running| running + 1);
                return Ok(Place { queue: self, has_succeeded: false });
            }
            self.check_locked(&mut state, remote)?;
            if self.is_full(&state) {
                state.pressure.count_rejection();
                state.turns.reject_last();
            }
            let (turn, admitted) = state.turns.push(remote, Instant::now());
            Ticket { queue: self, turn, admitted }
        };
        // Boxed so that it does not enlarge the future of every call.
        Box::pin(ticket.wait(timeout)).await
    }

    fn has_free_place(&self, state: &State) -> bool {
        state.turns.len() == 0 && state.running < self.places(state)
    }

    fn check_locked(&self, state: &mut State, remote: Remote) -> Result<(), Refusal> {
        if self.is_full(state) && state.turns.would_be_last(remote) {
            state.pressure.count_rejection();
            state.turns.record_arrival(remote, Instant::now());
            return Err(Refusal::Overloaded);
        }
        Ok(())
    }

    /// In an overload, a second of work may wait.
    fn is_full(&self, state: &State) -> bool {
        state.pressure.is_overloaded() && state.turns.len() >= state.pressure.per_second().max(1)
    }

    fn short_length(&self) -> usize {
        match &self.places {
            Places::One => 2,
            Places::ByRate { busy_keyspaces } => SHORT_LENGTH_PER_PLACE * places_min(busy_keyspaces.load(Relaxed)),
        }
    }

    fn places(&self, state: &State) -> usize {
        let Places::ByRate { busy_keyspaces } = &self.places else { return 1 };
        let busy_keyspaces = busy_keyspaces.load(Relaxed);
        let part = (WORK_MAX / busy_keyspaces.max(1) as u32).max(WORK_MIN);
        let work = (part + state.transit_time).min(WORK_MAX);
        // Until the rate is known, a distant keyspace would otherwise look overloaded.
        let for_distance = 1.0 + state.transit_time.min(WORK_MAX).div_duration_f32(WORK_MIN);
        let fewest = places_min(busy_keyspaces) as f32 * for_distance;
        (state.pressure.per_second() as f32 * work.as_secs_f32()).max(fewest) as usize
    }

    fn set_running(&self, state: &mut State, change: impl FnOnce(usize) -> usize) {
        let before = state.running;
        state.running = change(before);
        if let Places::ByRate { busy_keyspaces } = &self.places {
            match (before, state.running) {
                (0, 1..) => _ = busy_keyspaces.fetch_add(1, Relaxed),
                (1.., 0) => _ = busy_keyspaces.fetch_sub(1, Relaxed),
                _ => {}
            }
        }
    }

    /// Locks the state and brings it up to date. The queue has no timer.
    fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let now = Instant::now();
        let length = state.turns.len();
        let short_length = self.short_length();
        let Some(has_progressed) = state.pressure.advance(now, length, short_length) else { return state };
        state.turns.forget_quiet_callers(now);
        if let Some(length_max) = state.pressure.length_max().filter(|_| has_progressed) {
            while state.turns.len() > length_max.max(short_length) {
                state.pressure.count_rejection();
                state.turns.reject_last();
            }
        }
        state
    }

    fn leave(&self, has_succeeded: bool) {
        let mut state = self.lock();
        if has_succeeded {
            state.pressure.count_success();
        }
        let mut running = state.running - 1;
        let places = self.places(&state);
        while running < places && state.turns.admit_first() {
            running += 1;
        }
        self.set_running(&mut state, |_| running);
    }
}

fn places_min(busy_keyspaces: usize) -> usize {
    (SHARED_PLACES / busy_keyspaces.max(1)).max(KEYSPACE_PLACES_MIN)
}

/// A call that waits.
struct Ticket<'a> {
    queue: &'a Queue,
    turn: Turn,
    admitted: oneshot::Receiver<()>,
}

impl<'a> Ticket<'a> {
    async fn wait(mut self, timeout: Duration) -> Result<Place<'a>, Refusal> {
        match tokio::time::timeout(timeout, &mut self.admitted).await {
            Ok(Ok(())) => Ok(Place { queue: self.queue, has_succeeded: false }),
            Ok(Err(_rejected)) => Err(Refusal::Overloaded),
            Err(_elapsed) if self.queue.lock().pressure.per_second() == 0 => Err(Refusal::Stalled),
            Err(_elapsed) => Err(Refusal::Overloaded),
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let was_waiting = self.queue.state.lock().turns.cancel(self.turn);
        // The call was given a place, but has not taken it.
        if !was_waiting && self.admitted.try_recv().is_ok() {
            self.queue.leave(false);
        }
    }
}

/// A place, which goes to the next call when it is dropped.
pub struct Place<'a> {
    queue: &'a Queue,
    has_succeeded: bool,
}

impl Place<'_> {
    /// Failures take little work or none, so only successes count towards the queue's rate.
    pub fn finish(mut self, has_succeeded: bool) {
        self.has_succeeded = has_succeeded;
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.queue.leave(self.has_succeeded);
    }
}
