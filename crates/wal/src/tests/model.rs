//! A reference model of a multi-group log, compared with the real log across restarts and power cuts.
//!
//! The model records its state after every record since the last acknowledged one. After a crash, the real log must
//! match one of those states: nothing acknowledged is lost, nothing is torn, and order is preserved across groups.

use super::{DIR, Running, open, settle};
use crate::fault::FaultDisk;
use crate::{Completion, LogEntry, WalError, WalOptions};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub(super) const GROUPS: u32 = 3;

/// One test step. Its numbers are relative to the current state.
#[derive(Debug, Clone)]
pub(super) enum Step {
    Append {
        group: u32,
        entries: u8,
        body_bytes: u16,
    },
    Truncate {
        group: u32,
        back: u64,
    },
    /// Purges `ahead + 1` entries. Purging past the last entry simulates installing a snapshot.
    Purge {
        group: u32,
        ahead: u64,
    },
    Vote {
        group: u32,
    },
    Committed {
        group: u32,
    },
    /// Reads a range of a group's log.
    Read {
        group: u32,
        skip: u64,
        len: u64,
        bytes_max: u64,
    },
    /// Runs the background tasks until they are idle.
    Settle,
    /// Closes cleanly and reopens.
    Reopen,
    /// Kills the process and restarts it.
    Kill,
    PowerCut {
        seed: u64,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct GroupModel {
    vote: Option<Bytes>,
    purged: Option<(u64, u64)>,
    entries: BTreeMap<u64, (u64, Bytes)>,
}

impl GroupModel {
    fn last(&self) -> Option<(u64, u64)> {
        self.entries.last_key_value().map(|(&index, &(term, _))| (term, index)).or(self.purged)
    }
}

type Groups = BTreeMap<u32, GroupModel>;

pub(super) struct Model {
    now: Groups,
    /// The states since the last known durable one, each with the number of the record that produced it.
    history: VecDeque<(u64, Groups)>,
    records: u64,
    /// The number of the last acknowledged record.
    acknowledged: Arc<AtomicU64>,
    /// Each group's committed positions since the last recovery, oldest first.
    committed: BTreeMap<u32, Vec<Option<Bytes>>>,
}

/// The real log and its disk, paired with the model.
pub(super) struct Harness {
    pub disk: FaultDisk,
    pub options: WalOptions,
    log: Running,
    model: Model,
    /// Makes every body unique.
    counter: u64,
}

impl Harness {
    pub fn new(disk: FaultDisk, options: WalOptions) -> Result<Harness, WalError> {
        let log = open(&disk, &options)?;
        let now: Groups = (0..GROUPS).map(|group| (group, GroupModel::default())).collect();
        let model = Model {
            history: VecDeque::from([(0, now.clone())]),
            now,
            records: 0,
            acknowledged: Arc::default(),
            committed: (0..GROUPS).map(|group| (group, vec![None])).collect(),
        };
        Ok(Harness { disk, options, log, model, counter: 0 })
    }

    /// Applies a step to both the log and the model. An error means that the log has stopped.
    pub async fn step(&mut self, step: &Step) -> Result<(), WalError> {
        match *step {
            Step::Append { group, entries, body_bytes } => self.append(group, entries, body_bytes).await?,
            Step::Truncate { group, back } => {
                let last = self.model.now[&group].last().map(|(_, index)| index);
                let keep = last.and_then(|last| last.checked_sub(back));
                self.log.wal.group(group).truncate_after(keep)?;
                self.record(group, |modeled| {
                    modeled.entries.retain(|&index, _| keep.is_some_and(|keep| index <= keep))
                });
            }
            Step::Purge { group, ahead } => {
                let modeled = &self.model.now[&group];
                let first = modeled.purged.map_or(0, |(_, index)| index + 1);
                let index = first + ahead;
                let last_term = modeled.last().map_or(1, |(term, _)| term);
                let term = modeled.entries.get(&index).map_or(last_term, |&(term, _)| term);
                self.log.wal.group(group).purge(term, index)?;
                self.record(group, |modeled| {
                    modeled.purged = Some((term, index));
                    modeled.entries.retain(|&at, _| at > index);
                });
            }
            Step::Vote { group } => {
                let vote = Bytes::from(format!("vote {}", self.count()));
                let done = self.acknowledge(self.model.records + 1);
                self.log.wal.group(group).save_vote(vote.clone(), done)?;
                self.record(group, |modeled| modeled.vote = Some(vote));
            }
            Step::Committed { group } => {
                let committed = Bytes::from(format!("committed {}", self.count()));
                self.log.wal.group(group).save_committed(committed.clone())?;
                self.model.committed.get_mut(&group).unwrap().push(Some(committed));
            }
            Step::Read { group, skip, len, bytes_max } => self.read(group, skip, len, bytes_max),
            Step::Settle => settle().await,
            Step::Reopen => self.reopen().await?,
            Step::Kill => self.crash(FaultDisk::kill).await?,
            Step::PowerCut { seed } => self.crash(|disk| disk.power_cut(seed)).await?,
        }
        let within_limit = self.log.wal.metrics().queued_bytes <= u64::from(self.options.queue_bytes);
        assert!(within_limit, "the queue exceeds its limit");
        Ok(())
    }

    async fn append(&mut self, group: u32, entries: u8, body_bytes: u16) -> Result<(), WalError> {
        let modeled = &self.model.now[&group];
        let (term, mut index) = modeled.last().map_or((1, 0), |(term, index)| (term, index + 1));
        let term = term + u64::from(entries.is_multiple_of(3));
        // Only one group turns compression on, so that both kinds of entries share segments.
        self.log.wal.set_compression(group == 2);
        let mut added = Vec::new();
        for _ in 0..entries {
            let mut body = self.count().to_le_bytes().to_vec();
            body.resize(8 + usize::from(body_bytes), body[0]);
            added.push(LogEntry { term, index, body: Bytes::from(body) });
            index += 1;
        }
        let done = self.acknowledge(self.model.records + added.len() as u64);
        self.log.wal.group(group).append(added.clone(), done).await?;
        for LogEntry { term, index, body } in added {
            self.record(group, |modeled| drop(modeled.entries.insert(index, (term, body))));
        }
        Ok(())
    }

    /// Crashes the process with `how`, restarts it and checks the recovered state.
    pub async fn crash(&mut self, how: impl FnOnce(&FaultDisk)) -> Result<(), WalError> {
        how(&self.disk);
        let log = open(&self.disk, &self.options)?;
        std::mem::replace(&mut self.log, log).abandon().await;
        self.check_recovered();
        Ok(())
    }

    async fn reopen(&mut self) -> Result<(), WalError> {
        // The old log must be closed before the new one opens.
        self.log.wal.close();
        settle().await;
        assert!(self.log.fatal.lock().is_empty());
        let log = open(&self.disk, &self.options)?;
        std::mem::replace(&mut self.log, log).close().await;
        assert_eq!(self.observe(), self.model.now, "state after a clean restart");
        for (group, values) in &self.model.committed {
            let saved = self.log.wal.group(*group).state().committed;
            assert_eq!(saved.as_ref(), values.last().unwrap().as_ref(), "committed of group {group} after close");
        }
        self.check_recovered();
        Ok(())
    }

    /// Asserts that the log matches a past model state that includes every acknowledged record, and resets the model to
    /// that state.
    fn check_recovered(&mut self) {
        let observed = self.observe();
        let model = &mut self.model;
        let acknowledged = model.acknowledged.load(Ordering::Relaxed);
        let possible = model.history.iter().any(|(record, groups)| *record >= acknowledged && *groups == observed);
        assert!(
            possible,
            "no model state from acknowledged record {acknowledged} to {} matches:\n{observed:#?}\nlatest:\n{:#?}",
            model.records, model.now
        );
        for (group, values) in &mut model.committed {
            let saved = self.log.wal.group(*group).state().committed;
            assert!(values.contains(&saved), "recovered a committed position that was never saved: {saved:?}");
            *values = vec![saved];
        }
        model.history = VecDeque::from([(model.records, observed.clone())]);
        model.acknowledged = Arc::new(AtomicU64::new(model.records));
        model.now = observed;
    }

    /// Asserts that the log's current state and entries match the model.
    pub fn check_now(&self) {
        assert_eq!(self.observe(), self.model.now);
    }

    fn observe(&self) -> Groups {
        let group = |id| {
            let group = self.log.wal.group(id);
            let state = group.state();
            let entries = group.read(0..u64::MAX, u64::MAX).unwrap();
            let entries = entries.into_iter().map(|entry| (entry.index, (entry.term, entry.body))).collect();
            let modeled = GroupModel { vote: state.vote, purged: state.purged, entries };
            assert_eq!(modeled.last(), state.last);
            (id, modeled)
        };
        (0..GROUPS).map(group).collect()
    }

    fn read(&self, group: u32, skip: u64, len: u64, bytes_max: u64) {
        let modeled = &self.model.now[&group];
        let from = modeled.purged.map_or(0, |(_, index)| index) + skip;
        let mut bytes = 0;
        let mut expected = Vec::new();
        for (&index, (term, body)) in modeled.entries.range(from..from + len) {
            bytes += body.len() as u64;
            if bytes > bytes_max && !expected.is_empty() {
                break;
            }
            expected.push(LogEntry { term: *term, index, body: body.clone() });
        }
        let group = self.log.wal.group(group);
        assert_eq!(group.read(from..from + len, bytes_max).unwrap(), expected);
        for entry in expected {
            assert_eq!(group.term_at(entry.index), Some(entry.term));
        }
    }

    fn count(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    fn acknowledge(&self, record: u64) -> Completion {
        let acknowledged = Arc::clone(&self.model.acknowledged);
        Completion::new(move |outcome| {
            if outcome.is_ok() {
                acknowledged.fetch_max(record, Ordering::Relaxed);
            }
        })
    }

    fn record(&mut self, group: u32, change: impl FnOnce(&mut GroupModel)) {
        let model = &mut self.model;
        change(model.now.get_mut(&group).unwrap());
        model.records += 1;
        model.history.push_back((model.records, model.now.clone()));
        let acknowledged = model.acknowledged.load(Ordering::Relaxed);
        while model.history.front().is_some_and(|(record, _)| *record < acknowledged) {
            model.history.pop_front();
        }
    }

    /// Whether the fatal hook was called.
    pub fn is_fatal(&self) -> bool {
        !self.log.fatal.lock().is_empty()
    }

    pub fn segments(&self) -> u64 {
        self.log.wal.metrics().segments
    }

    /// Number of files in the directory.
    pub fn files(&self) -> usize {
        use crate::Disk;
        self.disk.list(std::path::Path::new(DIR)).unwrap().len()
    }
}
