//! Writes a plan. Every write is guarded, so sending it again after a lost response overwrites nothing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_client::store::Store as _;
use quorate_client::{Error as ClientError, Txn};

use super::preflight::Room;
use super::source::read_key;
use super::step::Step;
use super::{Counts, Error, Outcome, Plan, leases};
use crate::report::Unit;
use crate::requests::exceeds_limit;
use crate::retries::with_retries;

/// Transactions in flight, unless their order matters.
pub(super) const CONCURRENCY: usize = 8;
/// The time that Kubernetes' garbage collector gets to see one wave before the next.
const PAUSE: Duration = Duration::from_secs(1);

impl Plan {
    /// Writes the keys that are still as the preview saw them, and skips the others, so it is never atomic. If this is
    /// canceled, a new revert does the rest.
    ///
    /// # Errors
    /// Those of [`Plan::check`]. If a write fails nevertheless, and an earlier one may have been applied, that is
    /// [`Error::Incomplete`].
    pub async fn apply(&self) -> Result<Outcome, Error> {
        let room = self.preflight().await?;
        let writer = Writer::new(self);
        let result = writer.write_all(room).await;
        writer.finish(result)
    }

    /// Writes all keys in one transaction, or none.
    ///
    /// # Errors
    /// Those of [`Plan::check`], [`Error::NotAtomic`] and [`Error::Changed`]. [`Error::Incomplete`] means that the response
    /// was lost, so that either all keys or none were written.
    pub async fn apply_atomically(&self) -> Result<Outcome, Error> {
        if self.transactions > 1 {
            return Err(Error::NotAtomic);
        }
        self.preflight().await?;
        let writer = Writer::new(self);
        let steps = self.waves().flat_map(|wave| self.steps(wave)).collect::<Result<Vec<_>, _>>()?;
        let result = if steps.is_empty() { Ok(()) } else { writer.write_all_or_none(steps).await };
        writer.finish(result)
    }
}

/// Only the first of these has written anything.
enum Attempt {
    Applied,
    GuardFailed,
    KeyspaceReplaced,
}

struct Writer<'a> {
    plan: &'a Plan,
    outcome: Mutex<Outcome>,
}

impl<'a> Writer<'a> {
    fn new(plan: &'a Plan) -> Self {
        let counts = Counts { created: 0, changed: 0, deleted: 0, ..plan.counts };
        Self { plan, outcome: Mutex::new(Outcome { counts, ..Outcome::default() }) }
    }

    fn finish(self, result: Result<(), Error>) -> Result<Outcome, Error> {
        let outcome = self.outcome.into_inner();
        match result {
            Ok(()) => Ok(outcome),
            Err(error) if outcome.undo_revision.is_none() => Err(error),
            Err(error) => Err(Error::Incomplete { outcome: Box::new(outcome), source: Box::new(error) }),
        }
    }

    async fn write_all_or_none(&self, mut steps: Vec<Step>) -> Result<(), Error> {
        let has_lost_response = AtomicBool::new(false);
        match with_retries(|| self.commit(&steps, &has_lost_response)).await {
            Ok(Attempt::Applied) => Ok(()),
            Ok(Attempt::KeyspaceReplaced) => Err(Error::Replaced),
            Ok(Attempt::GuardFailed) => {
                let keys: Vec<_> = steps.iter().map(|step| step.key.clone()).collect();
                let unchanged = self.without_changed_keys(steps, has_lost_response.into_inner()).await?;
                let mut outcome = self.outcome.lock();
                if unchanged.is_empty() {
                    // Without a key that has another value, the whole revert is in place.
                    return outcome.left_alone.first().map_or(Ok(()), |key| Err(Error::Changed(key.clone())));
                }
                // An attempt whose response was lost would have written the unchanged keys too.
                outcome.undo_revision = None;
                let changed = keys.iter().find(|key| unchanged.iter().all(|step| step.key != **key));
                Err(Error::Changed(changed.unwrap_or(&keys[0]).clone()))
            }
            Err(error) if error.is_lease_lost() => {
                let ended = leases::remove_ended(&self.plan.store, &mut steps).await?.pop();
                Err(ended.map_or(error.into(), |step| Error::Changed(step.key)))
            }
            Err(error) if exceeds_limit(&error) => Err(Error::NotAtomic),
            Err(error) => Err(error.into()),
        }
    }

    async fn write_all(&self, room: Room) -> Result<(), Error> {
        // A member may count a transaction twice against the quota while it is in flight.
        let concurrency = if self.plan.stages.is_some() || room == Room::Tight { 1 } else { CONCURRENCY };
        for wave in self.plan.waves() {
            if wave > 0 {
                tokio::time::sleep(PAUSE).await;
            }
            self.write_wave(wave, concurrency).await?;
        }
        Ok(())
    }

    /// After a failure, waits for the transactions in flight, so that the outcome counts them.
    async fn write_wave(&self, wave: usize, concurrency: usize) -> Result<(), Error> {
        let progress = self.plan.reporter.progress("reverting", Unit::Keys);
        let mut batches = self.plan.batches(wave);
        let mut in_flight = FuturesUnordered::new();
        let mut result = Ok(());
        loop {
            while result.is_ok()
                && in_flight.len() < concurrency
                && let Some(batch) = batches.next()
            {
                in_flight.push(async move { self.write(batch?).await });
            }
            let Some(written) = in_flight.next().await else { break };
            result = result.and(written);
            progress.update(self.outcome.lock().counts.written(), self.plan.counts.written());
        }
        progress.clear();
        result
    }

    async fn write(&self, batch: Vec<Step>) -> Result<(), Error> {
        let has_lost_response = AtomicBool::new(false);
        // The last part is written first.
        let mut parts = vec![batch];
        while let Some(mut steps) = parts.pop() {
            match with_retries(|| self.commit(&steps, &has_lost_response)).await {
                Ok(Attempt::Applied) => continue,
                Ok(Attempt::KeyspaceReplaced) => return Err(Error::Replaced),
                Ok(Attempt::GuardFailed) => {
                    steps = self.without_changed_keys(steps, has_lost_response.load(Ordering::Relaxed)).await?;
                }
                Err(error) if error.is_lease_lost() => {
                    match leases::remove_ended(&self.plan.store, &mut steps).await?.len() as u64 {
                        0 => return Err(error.into()),
                        ended => self.outcome.lock().counts.lease_ended += ended,
                    }
                }
                Err(error) if !exceeds_limit(&error) => return Err(error.into()),
                Err(_) if steps.len() > 1 => parts.push(steps.split_off(steps.len() / 2)),
                Err(_) => self.outcome.lock().add_too_large(&steps.remove(0).key),
            }
            if !steps.is_empty() {
                parts.push(steps);
            }
        }
        Ok(())
    }

    async fn commit(&self, steps: &[Step], has_lost_response: &AtomicBool) -> Result<Attempt, ClientError> {
        // The guards could hold in a new keyspace of the same name too, and a transaction cannot compare the cluster ID.
        let header = read_key(&self.plan.store, &steps[0].key, None).await?.header.unwrap_or_default();
        if header.cluster_id != self.plan.cluster_id {
            return Ok(Attempt::KeyspaceReplaced);
        }
        let txn = Txn::new().when(steps.iter().map(Step::guard)).then(steps.iter().map(Step::op));
        let result = self.plan.store.txn(txn).await;
        let mut outcome = self.outcome.lock();
        match &result {
            Ok(response) if response.succeeded => {
                steps.iter().for_each(|step| outcome.counts.add(step.action()));
                outcome.transactions += 1;
                outcome.may_have_written_after(response.revision - 1);
            }
            Err(error) if error.is_unknown_outcome() => {
                has_lost_response.store(true, Ordering::Relaxed);
                outcome.may_have_written_after(self.plan.current_revision);
            }
            Ok(_) | Err(_) => {}
        }
        result.map(|response| if response.succeeded { Attempt::Applied } else { Attempt::GuardFailed })
    }

    /// Reads the keys one at a time, because their values may have become large.
    async fn without_changed_keys(&self, steps: Vec<Step>, has_lost_response: bool) -> Result<Vec<Step>, Error> {
        let mut unchanged = Vec::new();
        for step in steps {
            let current = with_retries(|| self.plan.store.get(step.key.to_vec())).await?;
            if step.is_as_previewed(current.as_ref()) {
                unchanged.push(step);
            } else if !step.is_done(current.as_ref()) {
                if step.is_required {
                    return Err(Error::Changed(step.key));
                }
                self.outcome.lock().add_left_alone(&step.key);
            } else if has_lost_response {
                self.outcome.lock().counts.add(step.action());
            } else {
                self.outcome.lock().counts.already_reverted += 1;
            }
        }
        Ok(unchanged)
    }
}
