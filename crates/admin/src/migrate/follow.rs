//! Follows the source: receives and replays its watch events, mirrors its leases and compactions, and reports the lag.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_client::{Batch, Error as ClientError, Event, Watch, WatchOptions};
use quorate_proto::etcdserverpb::CompactionRequest;
use tokio::time::{Instant, sleep, timeout};

use super::cluster::{Cluster, FIRST_KEY};
use super::error::{Error, Result};
use super::replay::Replayer;
use super::spool::Spool;
use super::state::{Migration, Revision};
use crate::retries::Retries;

const TICK: Duration = Duration::from_secs(1);

/// The most samples of the source's revision that are kept to measure the lag in seconds.
const LAG_SAMPLES_MAX: usize = 3600;

/// Puts every revision of the source into the spool, once that has started.
pub async fn receive(source: &Cluster, spool: &Spool) -> Result<!> {
    let mut assembler = Assembler { next: spool.started().await, events: Vec::new() };
    let mut watch = open_watch(source, assembler.next).await?;
    loop {
        let ended = || Err(ClientError::WatchCanceled { reason: "the stream ended".to_owned() });
        let mut revisions = Vec::new();
        match watch.next().await.unwrap_or_else(ended) {
            Err(ClientError::WatchCompacted { compact_revision }) => {
                return Err(Error::Overtaken { applied: assembler.next - 1, compacted: compact_revision });
            }
            batch => assembler.push(source.tag(batch)?, &mut revisions)?,
        }
        spool.push(revisions).await.map_err(Error::Spool)?;
    }
}

async fn open_watch(source: &Cluster, start_revision: i64) -> Result<Watch> {
    let retries = Retries::new(&source.reporter);
    loop {
        let options = WatchOptions::new().from_key().start_revision(start_revision);
        if let Some(watch) = retries.tolerate(source.tag(source.client.watch(FIRST_KEY, options).await))? {
            return Ok(watch);
        }
        sleep(TICK).await;
    }
}

/// Replays every revision after the target's.
pub async fn replay(migration: &Migration, spool: &Spool) -> Result<!> {
    spool.start_after(migration.applied.get());
    let mut replayer = Replayer::new(migration);
    loop {
        // An idle round still checks that nothing else has written to the target.
        let mut revisions = timeout(TICK, spool.take()).await.unwrap_or(Ok(Vec::new())).map_err(Error::Spool)?;
        // The snapshot that seeded the target has some of the first ones.
        let next = migration.applied.get() + 1;
        revisions.retain(|revision| revision.number >= next);
        if revisions.first().is_some_and(|first| first.number > next) {
            return Err(Error::Gap { missing: next });
        }
        replayer.apply(revisions).await?;
    }
}

/// Groups watch events into whole revisions, which may span several batches.
struct Assembler {
    /// The revision that must be completed next.
    next: i64,
    /// The events of incomplete revisions.
    events: Vec<Event>,
}

impl Assembler {
    fn push(&mut self, batch: Batch, revisions: &mut Vec<Revision>) -> Result<()> {
        self.events.extend(batch.events);
        let complete = self.events.partition_point(|event| event.kv.mod_revision <= batch.revision);
        let mut events = self.events.drain(..complete).peekable();
        while events.peek().is_some() {
            let number = self.next;
            let events: Vec<Event> = std::iter::from_fn(|| events.next_if(|it| it.kv.mod_revision == number)).collect();
            if events.is_empty() {
                return Err(Error::Gap { missing: number });
            }
            revisions.push(Revision { number, events });
            self.next += 1;
        }
        Ok(())
    }
}

/// Mirrors what the watch does not report: leases without keys, and compactions.
pub async fn mirror_leases_and_compactions(migration: &Migration) -> Result<!> {
    let retries = Retries::new(&migration.target.reporter);
    let mut compacted = 1;
    loop {
        let result = async {
            migration.leases.sync(&migration.writing).await?;
            let oldest = migration.source.oldest_revision(compacted).await?;
            if (compacted + 1..=migration.applied.get()).contains(&oldest) {
                compact_target(migration, oldest).await?;
                compacted = oldest;
            }
            Result::<()>::Ok(())
        };
        retries.tolerate(result.await)?;
        sleep(TICK).await;
    }
}

pub async fn compact_target(Migration { target, .. }: &Migration, revision: i64) -> Result<()> {
    match target.client.kv().compact(CompactionRequest { revision, physical: false }).await {
        Err(error) if error.is_compacted() => Ok(()),
        result => target.tag(result).map(drop),
    }
}

/// Reports the lag once a second, unless nothing has changed.
pub async fn report_lag(migration: &Migration) -> Result<!> {
    let retries = Retries::new(&migration.target.reporter);
    let mut samples: VecDeque<(i64, Instant)> = VecDeque::new();
    let mut reported = String::new();
    loop {
        let before = migration.applied.get();
        if let Some(found) = retries.tolerate(migration.source.revision().await)? {
            if found < before {
                return Err(Error::SourceRewound { applied: before, found });
            }
            let applied = migration.applied.get();
            let source = found.max(applied);
            migration.newest.set(source);
            if samples.len() < LAG_SAMPLES_MAX {
                samples.push_back((source, Instant::now()));
            }
            samples.retain(|(revision, _)| *revision > applied);
            let seconds = samples.front().map_or(0, |(_, seen)| seen.elapsed().as_secs());
            let line =
                format!("Source revision {source}, target revision {applied}, lag {} ({seconds} s)", source - applied);
            if line != reported {
                migration.target.report(&line)?;
                reported = line;
            }
        }
        sleep(TICK).await;
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::{EventKind, KeyValue};
    use std::assert_matches;

    use super::*;

    /// Pushes events with these revisions, and returns the number and size of each completed revision.
    fn push(assembler: &mut Assembler, events: &[i64], revision: i64) -> Result<Vec<(i64, usize)>> {
        let kv = |mod_revision| KeyValue { mod_revision, ..Default::default() };
        let events = events.iter().map(|number| Event { kind: EventKind::Put, kv: kv(*number), prev_kv: None });
        let mut revisions = Vec::new();
        assembler.push(Batch { revision, events: events.collect() }, &mut revisions)?;
        Ok(revisions.iter().map(|revision| (revision.number, revision.events.len())).collect())
    }

    #[test]
    fn fragments_form_whole_revisions_and_a_gap_is_an_error() {
        let mut assembler = Assembler { next: 5, events: Vec::new() };
        assert_eq!(push(&mut assembler, &[5, 6, 6], 5).unwrap(), [(5, 1)]);
        assert_eq!(push(&mut assembler, &[6], 5).unwrap(), []);
        assert_eq!(push(&mut assembler, &[6, 7], 7).unwrap(), [(6, 4), (7, 1)]);
        assert_matches!(push(&mut assembler, &[9], 9), Err(Error::Gap { missing: 8 }));
    }
}
