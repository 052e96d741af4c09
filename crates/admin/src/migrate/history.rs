//! Seeds a running, empty target with the keys that the source had at its compacted revision.
//!
//! A client cannot choose a key's revisions or version, so the lost history is replaced by one that has the same
//! result: empty values raise each version, and a scratch key fills unused revisions. Compacting the target then
//! removes it. This costs one transaction per revision, so a long history needs a snapshot instead.

use std::cmp::Reverse;

use bytes::Bytes;
use quorate_client::{Error as ClientError, Event, EventKind, KeyValue};

use super::cluster::{Cluster, FIRST_KEY, FIRST_PAGE_LIMIT, next_page_limit};
use super::error::Result;
use super::follow::compact_target;
use super::replay::Replayer;
use super::state::{LARGE_REVISION_BYTES, Migration, Revision};
use crate::report::Unit;
use crate::requests::successor;

/// Limits on what is seeded this way. The keys are held in memory.
const REVISIONS_MAX: i64 = 500_000;
const BYTES_MAX: usize = 256 << 20;
/// How often the keys are read before compactions count as too frequent.
const READS_MAX: usize = 3;

/// The most revisions that are generated ahead of the target.
const ROUND_REVISIONS_MAX: usize = 1024;

const SCRATCH_KEY: Bytes = Bytes::from_static(b"\0quorate-migrate");

/// The keys of the source at its oldest readable revision.
pub struct Base {
    revision: i64,
    keys: Vec<KeyValue>,
}

/// How an empty target gets the source's data.
pub enum Seeding {
    /// The source still has its whole history.
    Replay,
    Base(Base),
    /// Ordinary writes will not do, for this reason.
    Snapshot(String),
}

impl Base {
    /// Every compaction of the source removes the revision that this reads, so it then starts again.
    pub async fn read(source: &Cluster) -> Result<Seeding> {
        for _ in 0..READS_MAX {
            match Self::read_oldest(source).await {
                Err(error) if error.is(ClientError::is_compacted) => {}
                result => return result,
            }
        }
        Ok(Seeding::Snapshot("the source compacts its history faster than its keys can be read".to_owned()))
    }

    async fn read_oldest(source: &Cluster) -> Result<Seeding> {
        let revision = source.oldest_revision(1).await?;
        // Such a jump is far larger than the rest of the history, so it includes the middle.
        let newest = source.revision().await?;
        if newest - revision > REVISIONS_MAX && !source.is_readable(revision.midpoint(newest)).await? {
            return Ok(Seeding::Snapshot("--force-new-cluster has skipped revisions of the source".to_owned()));
        }
        if revision == 1 {
            return Ok(Seeding::Replay);
        }
        if revision > REVISIONS_MAX {
            return Ok(Seeding::Snapshot(format!("the source has compacted more than {REVISIONS_MAX} revisions")));
        }
        let mut keys = Vec::new();
        let mut bytes = 0;
        let mut next = Some((FIRST_KEY, FIRST_PAGE_LIMIT));
        while let Some((key, limit)) = next {
            let page = source.page(key, limit, revision).await?;
            bytes += page.kvs.iter().map(|kv| size_of::<KeyValue>() + kv.key.len() + kv.value.len()).sum::<usize>();
            if bytes > BYTES_MAX {
                return Ok(Seeding::Snapshot(format!("the source has more than {} MiB of keys", BYTES_MAX >> 20)));
            }
            next = page.kvs.last().filter(|_| page.more).map(|last| (successor(&last.key), next_page_limit(&page)));
            keys.extend(page.kvs);
        }
        let is_reproducible =
            |kv: &KeyValue| kv.key != SCRATCH_KEY && kv.create_revision + kv.version - 1 <= kv.mod_revision;
        if !keys.iter().all(is_reproducible) || revision == 2 && keys.is_empty() {
            return Ok(Seeding::Snapshot("ordinary writes cannot reproduce the source's keys".to_owned()));
        }
        Ok(Seeding::Base(Base { revision, keys }))
    }

    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Brings the target from revision 1 to this state.
    pub async fn write(self, migration: &Migration) -> Result<()> {
        migration.target.report(&format!(
            "Seeding the target with {} keys at revision {}",
            self.keys.len(),
            self.revision
        ))?;
        let last = self.revision;
        let progress = migration.target.reporter.progress("seeding", Unit::Revisions);
        let mut replayer = Replayer::new(migration);
        let mut revisions = self.history();
        while migration.applied.get() < last {
            replayer.apply(revisions.by_ref().take(ROUND_REVISIONS_MAX).collect()).await?;
            progress.update(migration.applied.get().unsigned_abs(), last.unsigned_abs());
        }
        compact_target(migration, last).await
    }

    /// The revisions from 2 to this one.
    fn history(self) -> impl Iterator<Item = Revision> {
        let Base { revision: last, mut keys } = self;
        // Both lists are consumed from the end.
        keys.sort_by_key(|kv| Reverse(kv.mod_revision));
        let mut creations = Vec::new();
        for written_together in keys.chunk_by(|one, other| one.mod_revision == other.mod_revision) {
            // Values that exceed one request were kept with `ignore_value`, so the keys must have them beforehand.
            let bytes: usize = written_together.iter().map(|kv| kv.value.len()).sum();
            let keeps_values = written_together.len() > 1 && bytes > LARGE_REVISION_BYTES;
            for kv in written_together.iter().filter(|kv| kv.version > 1) {
                let value = if keeps_values { kv.value.clone() } else { Bytes::new() };
                let filler = KeyValue { key: kv.key.clone(), value, ..Default::default() };
                creations.push((kv.create_revision, kv.version - 1, filler));
            }
        }
        creations.sort_by_key(|(revision, ..)| Reverse(*revision));
        // The last revision stays visible to watchers, so it deletes the scratch key only if it would be empty.
        let is_last_used = keys.first().is_some_and(|kv| kv.mod_revision == last);
        let scratch_end = (last > 2).then(|| (last - i64::from(is_last_used)).max(3));
        // Keys whose version is being raised, with the number of writes left before the final one.
        let mut raising: Vec<(i64, KeyValue)> = Vec::new();
        (2..=last).map(move |number| {
            let event = |kind, kv| Event { kind, kv, prev_kv: None };
            let empty = |key| KeyValue { key, ..Default::default() };
            while let Some((_, writes, filler)) = creations.pop_if(|(revision, ..)| *revision == number) {
                raising.push((writes, filler));
            }
            let mut events = Vec::new();
            raising.retain_mut(|(writes, filler)| {
                events.push(event(EventKind::Put, filler.clone()));
                *writes -= 1;
                *writes > 0
            });
            while let Some(kv) = keys.pop_if(|kv| kv.mod_revision == number) {
                events.push(event(EventKind::Put, kv));
            }
            if scratch_end == Some(number) {
                events.push(event(EventKind::Delete, empty(SCRATCH_KEY)));
            } else if scratch_end == Some(number + 1) || events.is_empty() {
                events.push(event(EventKind::Put, empty(SCRATCH_KEY)));
            }
            Revision { number, events }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_history_ends_in_the_same_keys() {
        /// A key's create revision, mod revision and version.
        type Metadata = (i64, i64, i64);
        let cases: [(i64, &[Metadata]); 7] = [
            (2, &[(2, 2, 1)]),
            (3, &[]),
            (3, &[(3, 3, 1)]),
            (3, &[(2, 3, 2)]),
            (9, &[(2, 9, 8), (2, 5, 2), (4, 4, 1), (4, 8, 3)]),
            (9, &[(5, 5, 1), (5, 5, 1)]),
            (20, &[(7, 19, 4), (19, 20, 2)]),
        ];
        for (last, metadata) in cases {
            let kv = |(index, &(create_revision, mod_revision, version)): (usize, _)| {
                let key = Bytes::from(index.to_string());
                KeyValue { value: key.clone(), key, create_revision, mod_revision, version, lease: 7 }
            };
            let keys: Vec<KeyValue> = metadata.iter().enumerate().map(kv).collect();
            let mut store: BTreeMap<Bytes, KeyValue> = BTreeMap::new();
            for Revision { number, events } in (Base { revision: last, keys: keys.clone() }).history() {
                assert!(!events.is_empty(), "revision {number} of {last} is empty");
                for Event { kind, kv, .. } in events {
                    let old = store.remove(&kv.key);
                    assert!(old.as_ref().map_or(kind == EventKind::Put, |old| old.mod_revision < number));
                    if kind == EventKind::Put {
                        let (create_revision, version) =
                            old.map_or((number, 1), |it| (it.create_revision, it.version + 1));
                        store.insert(kv.key.clone(), KeyValue { create_revision, mod_revision: number, version, ..kv });
                    }
                }
            }
            assert_eq!(store.into_values().collect::<Vec<_>>(), keys);
        }
    }
}
