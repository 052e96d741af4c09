//! Finds out, before the first write, whether the members will accept all of them.
//!
//! The API reports neither limits nor effective permissions, so this sends probes: transactions without conditions that
//! have the writes in their failure branch. A member validates and authorizes that branch, but never executes it.

use std::sync::atomic::Ordering;

use futures::future::try_join_all;
use quorate_client::store::Store as _;
use quorate_client::{Error as ClientError, Op, PutOptions, Txn};
use quorate_transfer::display_key;

use super::apply::CONCURRENCY;
use super::step::Step;
use super::{Error, Plan};
use crate::requests::exceeds_limit;
use crate::retries::with_retries;

/// What a member charges for a put in addition to its key and value, as etcd does.
const PUT_BYTES: usize = 256;

/// How much space remains after the revert.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    Ample,
    /// Less than the revert itself takes.
    Tight,
}

impl Plan {
    /// Checks that the whole plan fits the quota and the request limit, and that the caller may write it. Changes nothing.
    /// Applying the plan does this too, so call it only to find out earlier.
    ///
    /// # Errors
    /// [`Error::NoRoom`], [`Error::TooLarge`], or an [`Error::Client`] for a missing permission or an alarm.
    pub async fn check(&self) -> Result<(), Error> {
        self.preflight().await.map(drop)
    }

    pub(super) async fn preflight(&self) -> Result<Room, Error> {
        let mut written_bytes = 0;
        let mut largest: Option<Step> = None;
        for step in self.waves().flat_map(|wave| self.steps(wave)) {
            let step = step?;
            written_bytes += (PUT_BYTES + step.request_bytes()) as u64;
            if step.value.is_some() && largest.as_ref().is_none_or(|put| put.request_bytes() < step.request_bytes()) {
                largest = Some(step);
            }
        }
        // The space comes first, because even a probe raises the alarm if it exceeds the quota. Deletions always fit.
        let room = if largest.is_some() { self.check_room(written_bytes).await? } else { Room::Ample };
        if !self.is_authorized.load(Ordering::Relaxed) {
            self.check_permissions().await?;
            self.is_authorized.store(true, Ordering::Relaxed);
        }
        // This also finds an alarm, under which deletions would be written and puts would not.
        if let Some(step) = largest {
            self.check_size(step).await?;
        }
        Ok(room)
    }

    async fn check_room(&self, written_bytes: u64) -> Result<Room, Error> {
        // An engine's pages are not full.
        let needed_bytes = written_bytes + written_bytes / 8;
        match with_retries(|| self.store.provider().free_bytes()).await? {
            Some(free_bytes) if free_bytes <= needed_bytes => Err(Error::NoRoom { needed_bytes, free_bytes }),
            Some(free_bytes) if free_bytes <= 2 * needed_bytes => Ok(Room::Tight),
            Some(_) | None => Ok(Room::Ample),
        }
    }

    async fn check_size(&self, step: Step) -> Result<(), Error> {
        let padding = vec![0; step.request_bytes() - step.key.len()];
        match self.probe(vec![Op::put(&step.key[..], padding, None)]).await {
            Err(error) if exceeds_limit(&error) => Err(Error::TooLarge(step.key)),
            outcome => Ok(outcome?),
        }
    }

    async fn check_permissions(&self) -> Result<(), Error> {
        for wave in self.waves() {
            let mut batches = self.batches(wave);
            loop {
                let mut probes = Vec::new();
                for batch in batches.by_ref().take(CONCURRENCY) {
                    probes.push(self.authorize(batch?));
                }
                if try_join_all(probes).await?.is_empty() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Halves a batch that is rejected, until its parts are accepted or one key is to blame.
    async fn authorize(&self, batch: Vec<Step>) -> Result<(), Error> {
        let without_value = |step: &Step| match step.value {
            Some(_) => Op::put(&step.key[..], "", PutOptions::new().lease(step.lease)),
            None => step.op(),
        };
        let mut parts = vec![batch];
        while let Some(mut steps) = parts.pop() {
            let ops = steps.iter().map(without_value).collect();
            match self.probe(ops).await {
                Ok(()) => {}
                Err(error) if !error.is_permission_denied() && !exceeds_limit(&error) => return Err(error.into()),
                Err(_) if steps.len() > 1 => parts.extend([steps.split_off(steps.len() / 2), steps]),
                Err(error) if exceeds_limit(&error) => return Err(Error::TooLarge(steps.remove(0).key)),
                Err(error) => {
                    let others = if steps[0].lease == 0 { "" } else { " and all other keys of its lease" };
                    let message = format!("{error}; the revert must write {}{others}", display_key(&steps[0].key));
                    return Err(ClientError::Rejected { code: quorate_client::Code::PermissionDenied, message }.into());
                }
            }
        }
        Ok(())
    }

    async fn probe(&self, ops: Vec<Op>) -> Result<(), ClientError> {
        let probe = Txn::new().or_else(ops);
        with_retries(|| self.store.txn(probe.clone())).await.map(drop)
    }
}
