//! [`Plan`]: the result of a preview.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::SystemTime;

use bytes::Bytes;
use quorate_client::store::AnyStore;

use super::source::read_key;
use super::spool::Spool;
use super::step::{self, Action, Change, Step};
use super::{Counts, Error};
use crate::report::Reporter;

/// The writes of a revert. It holds the old values, so it stays valid when the history is compacted.
pub struct Plan {
    /// The revision to which the keys go back.
    pub revision: i64,
    /// When the keyspace was at that revision, to a second. `None` if it has no record of that.
    pub time: Option<SystemTime>,
    /// The ID in the keyspace's response headers.
    pub cluster_id: u64,
    /// The keyspace's revision when the preview began.
    pub current_revision: i64,
    /// Whether the history lacked the point.
    pub is_from_backup: bool,
    /// What [`Plan::apply`] will do, unless keys change meanwhile.
    pub counts: Counts,
    /// Up to 1,000 of the keys that [`Counts::lease_ended`] counts.
    pub lease_ended: Vec<Bytes>,
    /// Up to 1,000 of the keys that [`Counts::leased`] counts.
    pub leased: Vec<Bytes>,
    /// How many transactions the writes take under the server's default limits. [`Plan::apply_atomically`] needs it to be
    /// one.
    pub transactions: u64,
    /// Prefixes that select nothing, and what threatens a Kubernetes namespace. Each gives a remedy.
    pub warnings: Vec<String>,
    /// They cover every key of the plan, except a Kubernetes namespace itself and the reservations of its addresses.
    pub prefixes: Vec<Bytes>,
    /// Whether the Kubernetes namespace itself is missing.
    pub creates_namespace: bool,
    /// The UID with which it returns, unless it is encrypted.
    pub namespace_uid: Option<String>,
    /// If set, only these keys are written, in the order of their numbers.
    pub(super) stages: Option<BTreeMap<Bytes, usize>>,
    /// The stages whose keys must appear at once.
    pub(super) indivisible: BTreeSet<usize>,
    /// Whether [`Plan::check`] has found that the caller may write every key.
    pub(super) is_authorized: AtomicBool,
    /// The stages that follow a pause. They divide the plan into waves.
    pub(super) pauses: BTreeSet<usize>,
    pub(super) spool: Spool,
    pub(super) store: AnyStore,
    pub(super) reporter: Arc<dyn Reporter>,
}

impl Plan {
    /// Each key that will be written, and what happens to it.
    pub fn changes(&self) -> impl Iterator<Item = Result<(Action, Bytes), Error>> {
        self.changes_with_values().map(|change| change.map(|change| (change.action, change.key)))
    }

    /// As [`Plan::changes`], with the values.
    pub fn changes_with_values(&self) -> impl Iterator<Item = Result<Change, Error>> {
        self.waves().flat_map(|wave| self.steps(wave)).map(|step| Ok(step?.into()))
    }

    /// The keyspace's revision now. If the plan is applied next, reverting to it undoes that, even after a crash.
    ///
    /// # Errors
    /// The keyspace cannot be read, or has been replaced.
    pub async fn undo_revision(&self) -> Result<i64, Error> {
        let Some(step) = self.spool.steps().next() else { return Ok(self.current_revision) };
        let header = read_key(&self.store, &step?.key, None).await?.header.unwrap_or_default();
        if header.cluster_id == self.cluster_id { Ok(header.revision) } else { Err(Error::Replaced) }
    }

    pub(super) fn waves(&self) -> RangeInclusive<usize> {
        0..=self.pauses.len()
    }

    pub(super) fn steps(&self, wave: usize) -> Box<dyn Iterator<Item = io::Result<Step>> + Send + '_> {
        let Some(stages) = &self.stages else { return Box::new(self.spool.steps()) };
        let in_wave = stages.values().filter(|stage| self.pauses.range(..=**stage).count() == wave);
        Box::new(BTreeSet::from_iter(in_wave).into_iter().flat_map(move |stage| {
            self.spool
                .steps()
                .filter(move |step| step.as_ref().map_or(true, |step| stages.get(&step.key) == Some(stage)))
        }))
    }

    /// A batch may span stages. An owner and its dependants then appear at once, and no controller can come between them.
    pub(super) fn batches(&self, wave: usize) -> Box<dyn Iterator<Item = io::Result<Vec<Step>>> + Send + '_> {
        let unit = |step: &Step| self.indivisible.get(self.stages.as_ref()?.get(&step.key)?).copied();
        Box::new(step::batches(self.steps(wave), unit))
    }

    /// Fills in the numbers of writes and transactions.
    pub(super) fn counted(self) -> Result<Self, Error> {
        let mut counts = self.counts;
        let mut transactions = 0;
        for batch in self.waves().flat_map(|wave| self.batches(wave)) {
            batch?.iter().for_each(|step| counts.add(step.action()));
            transactions += 1;
        }
        Ok(Self { counts, transactions, ..self })
    }
}
