//! Implements openraft's log storage as a thin layer over the node-wide WAL.
//!
//! As openraft requires, an appended entry is readable immediately. Only `save_vote` waits for the disk; all other
//! writes are queued in order. A write that would break an invariant fails, which stops the replica with its log intact.

use super::codec;
use super::durable_marks::DurableMarks;
use super::early_commit::EarlyCommit;
use super::lineage::Lineage;
use super::log_reads::{self, READ_BYTES_MAX};
use super::types::{Entry, LogId, RaftLogId, Types, Vote};
use crate::condition::Syncs;
use crate::data_dir::storage::wal_completion;
use futures::{Stream, StreamExt, stream};
use openraft::OptionalSend;
use openraft::entry::{EntryPayload, RaftEntry};
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use quorate_core::Term;
use quorate_wal::{Completion, GroupLog, LogEntry};
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

/// The log of one group. Clones share it.
#[derive(Clone)]
pub(super) struct LogStore {
    pub(super) log: GroupLog,
    durable: DurableMarks,
    pub(super) early_commit: Arc<EarlyCommit>,
    /// Stamps a leader's first entry. openraft replicates and applies that as it reads it back from the log.
    pub(super) lineage: Option<Arc<Lineage>>,
    pub(super) syncs: Syncs,
    /// Counts appends. Clones only read.
    appends: u64,
}

impl LogStore {
    pub(super) fn new(log: GroupLog, durable: DurableMarks) -> Self {
        Self { log, durable, early_commit: Arc::default(), lineage: None, syncs: Syncs::default(), appends: 0 }
    }

    fn encode(&self, entry: &Entry) -> io::Result<LogEntry> {
        let id = LogId::from(entry.log_id());
        let lineage = self.lineage.as_ref().filter(|_| matches!(entry.payload, EntryPayload::Blank));
        let stamp = lineage.map(|lineage| lineage.stamp(id)).transpose()?.flatten();
        Ok(LogEntry {
            term: id.term.get(),
            index: id.index,
            body: stamp.unwrap_or_else(|| codec::entry_to_body(entry)),
        })
    }

    /// INVARIANT(once): terms never decrease in the log. Otherwise a resent batch could be applied twice.
    fn check_terms(&self, entries: &[LogEntry]) -> io::Result<()> {
        let mut previous = self.log.state().last.map_or(0, |(term, _)| term);
        for LogEntry { term, index, .. } in entries {
            if *term < previous {
                return Err(io::Error::other(format!("entry {index} of term {term} would follow term {previous}")));
            }
            previous = *term;
        }
        Ok(())
    }

    /// INVARIANT(committed-stays): Raft replaces only entries that this replica does not know to be committed.
    fn check_uncommitted_after(&self, last_kept: Option<u64>) -> io::Result<()> {
        let state = self.log.state();
        let committed = state.committed.as_ref().map(codec::log_id_from_bytes).transpose()?.map(|id| id.index());
        let [purged, last] = [state.purged, state.last].map(|position| position.map(|(_, index)| index));
        match committed.min(last) {
            Some(index) if Some(index) > last_kept.max(purged) => {
                Err(io::Error::other(format!("the committed entry {index} would be truncated")))
            }
            Some(_) | None => Ok(()),
        }
    }
}

fn half_open(range: &impl RangeBounds<u64>) -> Range<u64> {
    let from = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(start) => start + 1,
        Bound::Unbounded => 0,
    };
    let to = match range.end_bound() {
        Bound::Included(end) => end + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    from..to
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        log_reads::read(&self.log, half_open(&range), u64::MAX)
    }

    /// openraft calls this only for the entries that it is about to apply.
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend {
        match log_reads::read_batch(&self.log, half_open(&range)) {
            Ok(entries) => stream::iter(entries).map(Ok).left_stream(),
            Err(error) => stream::iter([Err(error)]).right_stream(),
        }
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        self.log.state().vote.as_ref().map(codec::vote_from_bytes).transpose()
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        log_reads::read(&self.log, start..end, READ_BYTES_MAX)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let state = self.log.state();
        let purged = state.purged.map(|(term, index)| codec::log_id(term, index));
        let last = state.last.map(|(term, index)| codec::log_id(term, index));
        Ok(LogState { last_purged_log_id: purged, last_log_id: last.or(purged) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let _timer = self.syncs.start();
        let (completion, durable) = wal_completion();
        self.log.save_vote(codec::vote_to_bytes(vote), completion).map_err(io::Error::other)?;
        match durable.await {
            Ok(result) => result.map_err(io::Error::other),
            Err(_) => Err(io::Error::other("the write-ahead log has stopped")),
        }
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed {
            self.log.save_committed(codec::log_id_to_bytes(&committed)).map_err(io::Error::other)?;
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<RaftLogId>, io::Error> {
        self.log.state().committed.as_ref().map(codec::log_id_from_bytes).transpose()
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(|entry| self.encode(&entry)).collect::<io::Result<Vec<_>>>()?;
        self.check_terms(&entries)?;
        let last = entries.last().map(|entry| LogId { term: Term::new(entry.term), index: entry.index });
        let early_commit = self.early_commit.clone();
        let durable = self.durable.clone();
        self.appends += 1;
        let append = self.appends;
        let timer = self.syncs.start();
        let completion = Completion::new(move |result| {
            drop(timer);
            if let (Ok(()), Some(last)) = (&result, last) {
                durable.mark(append, last.index);
                early_commit.record_durable(last);
            }
            callback.io_completed(result.map_err(io::Error::other));
        });
        self.log.append(entries, completion).await.map_err(io::Error::other)
    }

    async fn truncate_after(&mut self, last_log_id: Option<RaftLogId>) -> Result<(), io::Error> {
        let last_kept = last_log_id.map(|id| id.index());
        self.check_uncommitted_after(last_kept)?;
        self.log.truncate_after(last_kept).map_err(io::Error::other)
    }

    async fn purge(&mut self, log_id: RaftLogId) -> Result<(), io::Error> {
        self.log.purge(log_id.committed_leader_id().term, log_id.index()).map_err(io::Error::other)
    }
}
